"""``virtual_server_group`` and ``local_address_group``: named lists of addresses.

::

    virtual_server_group shops {
        192.0.2.80 443
        192.0.2.96-103 443
        192.0.2.81 8000-8099
        fwmark 7
    }
    local_address_group outside {
        10.0.0.192/28
    }

One pool serves all members of a ``virtual_server_group``. A ``local_address_group`` holds the source addresses that FULLNAT uses
for connections to real servers, as in DPVS.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.argument_types import Located, entries, listing
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword, Repeat, Role
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.port_ranges import KeyIndex

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv6Address

MAX_MEMBERS: Final = 16_384
"""Maximum group size. Each address is a separate service in the data plane, which a /8 would fill. A port range counts once."""
MAX_MARK: Final = 0xFFFFFFFF
"""Firewall marks have 32 bits."""
PORT_RANGE: Final = re.compile(r"([0-9]{1,9})-([0-9]{1,9})")


class Member(msgspec.Struct, frozen=True):
    """An address and port or port range, or a firewall mark with the unspecified address of its IP version."""

    endpoint: Endpoint
    mark: int = 0
    any_version: bool = False
    """Whether this is a mark without an IP version, which takes the version of each service that uses the group."""
    last_port: int = 0

    def key(self, protocol: Protocol) -> ServiceKey:
        """Return the data plane key. A mark has no protocol, so its key always has TCP and equal marks compare equal."""
        return ServiceKey(Protocol.TCP if self.mark else protocol, self.endpoint, self.mark, self.last_port)


class Group(msgspec.Struct, frozen=True):
    name: str
    members: tuple[Member, ...]
    lines: tuple[tuple[Member, Member], ...]
    """The first and the last member of each line."""


def addresses(cursor: Cursor) -> list[str]:
    """Read ``ADDRESS``, ``ADDRESS-LAST``, ``ADDRESS-ADDRESS`` or ``NETWORK/LENGTH``; return all addresses."""
    word = cursor.word("an address, a range or a network")
    if "/" in word:
        return _network(cursor, word)
    first_text, dash, last_text = word.partition("-")
    address = cursor.as_address(first_text, "an IP address")
    if not dash:
        return [address]
    from ipaddress import ip_address

    first = ip_address(address)
    last = _range_end(cursor, first, last_text)
    if last < int(first):
        raise cursor.reject(f"invalid range {word}: the end is below the start", "write the lower address first")
    if last == int(first):
        cursor.warn(f"the range '{word}' contains a single address; keepalived ignores the line", f"write {first}")
    return _expand(cursor, word, first, last - int(first) + 1)


def _range_end(cursor: Cursor, first: IPv4Address | IPv6Address, text: str) -> int:
    """Return the last address of a range; its end is an address or the last byte of one (IPv6: last 16 bits, hexadecimal)."""
    digits, base, bits = ("[0-9]{1,9}", 10, 8) if first.version == 4 else ("[0-9a-fA-F]+", 16, 16)
    if re.fullmatch(digits, text) and int(text, base) < 1 << bits:
        return (int(first) >> bits << bits) | int(text, base)  # 192.0.2.96-103: the last byte is replaced
    from ipaddress import ip_address

    last = ip_address(cursor.as_address(text, "the end of a range"))
    if last.version != first.version:
        raise cursor.reject(f"{first} and {last} have different IP versions", "use one IP version")
    return int(last)


def _network(cursor: Cursor, word: str) -> list[str]:
    from ipaddress import ip_network

    try:
        network = ip_network("" if "%" in word else word, strict=False)  # Python accepts a zone, but a service key has none
    except ValueError:
        raise cursor.reject(f"invalid network '{word}'", "write 192.0.2.0/28") from None
    if not word.startswith(f"{network.network_address}/"):
        message = f"'{word}' is treated as the network {network}; keepalived ignores the line"
        cursor.warn(message, f"write {network}")
    return _expand(cursor, word, network.network_address, network.num_addresses)


def _expand(cursor: Cursor, word: str, first: IPv4Address | IPv6Address, count: int) -> list[str]:
    if count > MAX_MEMBERS:  # check before expanding: a /64 would never finish
        raise cursor.reject(f"{word} contains {count} addresses: the maximum is {MAX_MEMBERS}", "use a firewall mark instead")
    return [str(first + offset) for offset in range(count)]


def mark(cursor: Cursor) -> int:
    return cursor.integer(1, MAX_MARK, "a firewall mark")


def _service_members(line: Cursor) -> Iterator[Member]:
    if line.accept("fwmark"):
        number = mark(line)
        family = line.choice(("inet", "inet6"), "an IP version") if line.has_more() else ""
        yield Member(ServiceKey.of_mark(number, ipv6=family == "inet6").endpoint, number, any_version=not family)
        return
    listed, (port, last_port) = addresses(line), _ports(line)
    if line.has_more():
        line.warn(f"'{line.word()}' and the rest of the line are ignored", "write a line for each address and port")
    for address in listed:
        yield Member(Endpoint(address, port), last_port=last_port)


def _ports(line: Cursor) -> tuple[int, int]:
    """Read ``PORT`` or ``PORT-LAST``; the last port is 0 unless there are several. The default port 0 means every port."""
    ends = PORT_RANGE.fullmatch(line.peek())
    if ends is None:
        return line.port() if line.has_more() else 0, 0
    word = line.word()
    first, last = map(int, ends.groups())
    if not 1 <= first <= last <= 65_535:
        raise line.reject(f"invalid port range {word}", "write two ports from 1 to 65535, the lower one first")
    return first, last if last > first else 0


def _local_members(line: Cursor) -> Iterator[Member]:
    for address in addresses(line):
        yield Member(Endpoint(address))
    if line.has_more():
        message = f"interface '{line.word()}' is ignored: the address is used on whichever interface has it"
        line.warn(message, "remove the interface")


def _group(members: Callable[[Cursor], Iterator[Member]], cursor: Cursor) -> Located[Group]:
    name = str(cursor.word("a name"))
    listed: dict[Member, None] = {}  # an ordered set: the first member determines the IP version
    index, lines = KeyIndex(), []
    for line in entries(cursor):
        with suppress(Rejected):  # the line is reported and skipped; the group remains
            of_line = list(members(line))
            lines.append((of_line[0], of_line[-1]))
            for member in of_line:
                if member in listed and not member.last_port:
                    line.warn(f"duplicate member {member.mark or member.endpoint}: ignored", word=1)
                else:
                    listed.update(dict.fromkeys(_new_ports(member, index, line)))
    if len(listed) > MAX_MEMBERS:
        message = f"group '{name}' has {len(listed)} members: the maximum is {MAX_MEMBERS}"
        raise cursor.reject(message, "use a firewall mark instead")
    if not listed:
        cursor.warn(f"group '{name}' is empty", "add at least one address", word=1)
    return Located(Group(name, tuple(listed), tuple(lines)), cursor.statement)


def _new_ports(member: Member, earlier: KeyIndex, line: Cursor) -> list[Member]:
    """Return the parts of a member that the ``earlier`` members of its group do not cover, and add them to that index."""
    key = member.key(Protocol.TCP)  # a group has no protocol
    overlapping = earlier.overlapping(key)
    parts = earlier.free_parts(key) if overlapping else [key]
    for part in parts:
        earlier.add(part)
    if not overlapping:
        return [member]
    line.warn(
        f"{key.socket_address} overlaps {overlapping[0].socket_address}: the duplicate ports are ignored",
        "list each port once",
        word=1,
    )
    return [Member(part.endpoint, last_port=part.last_port) for part in parts]


def named_groups(root: Fields, keyword_def: Keyword[Any]) -> dict[str, Group]:
    groups: dict[str, Group] = {}
    declared: list[Located[Group]] = root.given(keyword_def, [])
    for group in declared:
        name = group.value.name
        if name in groups and groups[name].members:  # keepalived discards an empty group
            message = f"duplicate {keyword_def.name} '{name}': ignored"
            root.diagnostics.add(Severity.ERROR, group.at.position(1), message, "rename one of the two", keyword_def.name)
        else:
            groups[name] = group.value
    return groups


_SERVICE_GROUP: Final = listing(partial(_group, _service_members), "NAME { ADDRESS[-LAST|/LENGTH] [PORT[-LAST]] | fwmark N … }")
_LOCAL_GROUP: Final = listing(partial(_group, _local_members), "NAME { ADDRESS[-LAST|/LENGTH] … }")
SERVICE_GROUPS: Final[Keyword[Any]] = Keyword(
    "virtual_server_group",
    _SERVICE_GROUP,
    "named list of addresses, ports and firewall marks that one `virtual_server group NAME` serves",
    repeat=Repeat.EACH,
)
LOCAL_GROUPS: Final[Keyword[Any]] = Keyword(
    "local_address_group",
    _LOCAL_GROUP,
    "named list of source addresses for FULLNAT, selected with `laddr_group_name`",
    repeat=Repeat.EACH,
    role=Role.OWN_ADDRESSES,
)
