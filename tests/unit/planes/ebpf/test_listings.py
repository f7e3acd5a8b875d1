"""Prefixes that a command and a file disagree about."""

from __future__ import annotations

from relevo.model.access import Access, AccessChange, AccessPart
from relevo.planes.ebpf.listings import AccessLists
from tests.unit.planes.ebpf.maps import instance


def test_what_a_command_has_listed_stays_whatever_files_say() -> None:
    """The customer whom an administrator has let in is still on the list that was published last night."""
    memory = instance()
    lists = AccessLists(memory)
    lists.change(AccessChange(allow=("192.0.2.7",)))
    for _ in range(2):
        lists.read(AccessPart(access=Access.DENY, file="list", lines=b"192.0.2.7\n192.0.2.8\n"))
        listed = {(each.prefix, each.access, each.from_file) for each in lists.listings(9).first}
        assert listed == {("192.0.2.7", Access.ALLOW, False), ("192.0.2.8", Access.DENY, True)}
        lists = AccessLists(memory)  # the next daemon's
    memory.close()


def test_a_file_without_any_right_line_replaces_no_list_and_an_empty_one_does() -> None:
    memory = instance()
    lists = AccessLists(memory)
    lists.read(AccessPart(access=Access.DENY, file="list", lines=b"192.0.2.7\n"))
    told = lists.read(AccessPart(access=Access.DENY, file="list", lines=b"<html>\n"))
    assert told.mistakes == "line 1 has no address or prefix; as no line is right, what it had before counts"
    assert [listed.prefix for listed in lists.listings(9).first] == ["192.0.2.7"]
    lists.read(AccessPart(access=Access.DENY, file="list", lines=b"# nobody\n"))
    assert lists.listings(9).first == ()
    memory.close()
