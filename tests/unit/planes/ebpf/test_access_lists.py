"""Deny and allow lists: conflicts between commands and files, and replacement of a list."""

from __future__ import annotations

import pytest

from relevo.errors import PlaneError
from relevo.model.access_lists import Access, AccessChange, AccessPart
from relevo.planes.ebpf.access_lists import AccessLists
from tests.unit.planes.ebpf.maps import instance


def test_command_entry_overrides_list_file() -> None:
    """An administrator has allowed a customer who is still on last night's published deny list."""
    memory = instance()
    lists = AccessLists(memory)
    lists.change(AccessChange(allow=("192.0.2.7",)))
    for _ in range(2):
        lists.read(AccessPart(access=Access.DENY, file="list", lines=b"192.0.2.7\n192.0.2.8\n"))
        listed = {(each.prefix, each.access, each.from_file) for each in lists.listings(9).first}
        assert listed == {("192.0.2.7", Access.ALLOW, False), ("192.0.2.8", Access.DENY, True)}
        lists = AccessLists(memory)  # simulates a daemon restart
    memory.close()


def test_invalid_file_keeps_previous_list_and_empty_file_clears_it() -> None:
    memory = instance()
    lists = AccessLists(memory)
    lists.read(AccessPart(access=Access.DENY, file="list", lines=b"192.0.2.7\n"))
    result = lists.read(AccessPart(access=Access.DENY, file="list", lines=b"<html>\n"))
    assert result.mistakes.startswith("line 1 ")
    assert result.mistakes.endswith("; the file has no valid line, so the previous list stays in effect")
    assert [listed.prefix for listed in lists.listings(9).first] == ["192.0.2.7"]
    lists.read(AccessPart(access=Access.DENY, file="list", lines=b"# nobody\n"))
    assert lists.listings(9).first == ()
    memory.close()


def read(lists: AccessLists, *parts: range, access: Access = Access.DENY) -> None:
    """Load a list file, in chunks, with the addresses in 192.0.2.0/24 that end in these numbers."""
    for part in parts:
        lines = "".join(f"192.0.2.{number}\n" for number in part).encode()
        lists.read(AccessPart(access=access, file="list", lines=lines, first=part is parts[0], last=part is parts[-1]))


def last_octets(lists: AccessLists, access: Access = Access.DENY) -> list[int]:
    return sorted(int(listing.prefix.split(".")[3]) for listing in lists.listings(99).first if listing.access is access)


def test_full_list_can_be_replaced_and_oversized_list_changes_nothing() -> None:
    memory = instance()
    memory.maps["listings"].max_entries = 10
    lists = AccessLists(memory)
    lists.change(AccessChange(deny=("192.0.2.99",)))
    read(lists, range(9))
    read(lists, range(7, 12), range(12, 16))
    for parts in ((range(20, 25), range(25, 30)), (range(20, 40), range(40, 41))):
        with pytest.raises(PlaneError, match="the access lists are limited to 10 prefixes; the previous lists stay in effect"):
            read(lists, *parts)
    with pytest.raises(PlaneError, match="limited to 10 prefixes"):
        lists.change(AccessChange(allow=("192.0.2.7", "192.0.2.50")))
    assert (last_octets(lists), lists.counts()) == ([*range(7, 16), 99], (10, 0))
    lists.change(AccessChange(allow=("192.0.2.7",)))
    read(lists, range(1))
    assert (last_octets(lists), lists.counts()) == ([0, 99], (2, 1))
    memory.close()


def test_incomplete_file_changes_nothing() -> None:
    memory = instance()
    lists = AccessLists(memory)
    read(lists, range(2))
    lists.read(AccessPart(access=Access.DENY, file="list", lines=b"192.0.2.7\n", last=False))
    assert last_octets(lists) == [0, 1]
    memory.close()


def test_prefix_in_both_files_stays_allowed_throughout_reload() -> None:
    """A client that was briefly denied during each reload would lose its connections."""
    memory = instance()
    lists = AccessLists(memory)
    read(lists, range(3))
    for access, part in ((Access.ALLOW, range(1)), (Access.DENY, range(3))):
        read(lists, part, access=access)
        assert (last_octets(lists, Access.ALLOW), last_octets(lists), lists.counts()) == ([0], [1, 2], (2, 1))
    memory.close()
