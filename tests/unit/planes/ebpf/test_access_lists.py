"""Prefixes that a command and a file disagree about, and lists that replace each other."""

from __future__ import annotations

import pytest

from relevo.errors import PlaneError
from relevo.model.access_lists import Access, AccessChange, AccessPart
from relevo.planes.ebpf.access_lists import AccessLists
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


def read(lists: AccessLists, *parts: range, access: Access = Access.DENY) -> None:
    """A file with the addresses of 192.0.2.0/24 that have these numbers."""
    for part in parts:
        lines = "".join(f"192.0.2.{number}\n" for number in part).encode()
        lists.read(AccessPart(access=access, file="list", lines=lines, first=part is parts[0], last=part is parts[-1]))


def numbers(lists: AccessLists, access: Access = Access.DENY) -> list[int]:
    return sorted(int(listing.prefix.split(".")[3]) for listing in lists.listings(99).first if listing.access is access)


def test_a_list_that_fills_the_map_is_replaced_by_another_and_one_without_room_changes_nothing() -> None:
    memory = instance()
    memory.maps["listings"].max_entries = 10
    lists = AccessLists(memory)
    lists.change(AccessChange(deny=("192.0.2.99",)))
    read(lists, range(9))
    read(lists, range(7, 12), range(12, 16))
    for parts in ((range(20, 25), range(25, 30)), (range(20, 40), range(40, 41))):
        with pytest.raises(PlaneError, match="no more than 10 prefixes can be listed: what was listed before counts"):
            read(lists, *parts)
    with pytest.raises(PlaneError, match="no more than 10"):
        lists.change(AccessChange(allow=("192.0.2.7", "192.0.2.50")))
    assert (numbers(lists), lists.counts()) == ([*range(7, 16), 99], (10, 0))
    lists.change(AccessChange(allow=("192.0.2.7",)))
    read(lists, range(1))
    assert (numbers(lists), lists.counts()) == ([0, 99], (2, 1))
    memory.close()


def test_a_file_whose_end_never_comes_changes_nothing() -> None:
    memory = instance()
    lists = AccessLists(memory)
    read(lists, range(2))
    lists.read(AccessPart(access=Access.DENY, file="list", lines=b"192.0.2.7\n", last=False))
    assert numbers(lists) == [0, 1]
    memory.close()


def test_who_is_in_both_files_is_allowed_after_each_of_them() -> None:
    """Denied for a moment at each reload, he would lose his connections."""
    memory = instance()
    lists = AccessLists(memory)
    read(lists, range(3))
    for access, part in ((Access.ALLOW, range(1)), (Access.DENY, range(3))):
        read(lists, part, access=access)
        assert (numbers(lists, Access.ALLOW), numbers(lists), lists.counts()) == ([0], [1, 2], (2, 1))
    memory.close()
