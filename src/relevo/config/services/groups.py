"""``virtual_server_group`` and ``local_address_group``: lists of addresses under a name.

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

All members of the first are served by one pool; FULLNAT takes the addresses of connections to servers from the second, as in
DPVS.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from relevo.config.language.arguments import Located, entries, listing
from relevo.config.language.cursor import Cursor, Rejected
from relevo.config.language.fields import Fields
from relevo.config.language.registry import OURS, Again, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint, ServiceKey

if TYPE_CHECKING:
    from ipaddress import IPv4Address, IPv6Address

MAX_MEMBERS: Final = 16_384
"""Largest group: each address and port is a service of its own in the plane, and a /8 would fill it."""
MAX_MARK: Final = 0xFFFFFFFF
"""Marks of packets have 32 bits."""
PORT_RANGE: Final = re.compile(r"([0-9]{1,9})-([0-9]{1,9})")


class Member(msgspec.Struct, frozen=True):
    """An address and port, or a firewall mark with the unspecified address of its IP version."""

    endpoint: Endpoint
    mark: int = 0
    any_version: bool = False
    """Whether it is a mark that names no IP version, and so has that of each service that uses its group."""


class Group(msgspec.Struct, frozen=True):
    """A named list."""

    name: str
    members: tuple[Member, ...]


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
    last = _end(cursor, first, last_text)
    if last < int(first):
        raise cursor.reject(f"the range {word} ends before it begins", "write the lower address first")
    if last == int(first):
        cursor.warn(f"'{word}' is a single address; keepalived leaves the line out", f"write {first}")
    return _counted(cursor, word, first, last - int(first) + 1)


def _end(cursor: Cursor, first: IPv4Address | IPv6Address, text: str) -> int:
    """Return the last address of a range; its end is an address or the last byte of one (IPv6: last 16 bits, hexadecimal)."""
    digits, base, bits = ("[0-9]{1,9}", 10, 8) if first.version == 4 else ("[0-9a-fA-F]+", 16, 16)
    if re.fullmatch(digits, text) and int(text, base) < 1 << bits:
        return (int(first) >> bits << bits) | int(text, base)  # 192.0.2.96-103: the last byte is replaced
    from ipaddress import ip_address

    last = ip_address(cursor.as_address(text, "the end of a range"))
    if last.version != first.version:
        raise cursor.reject(f"{first} and {last} are of different IP versions", "write one family")
    return int(last)


def _network(cursor: Cursor, word: str) -> list[str]:
    from ipaddress import ip_network

    try:
        network = ip_network("" if "%" in word else word, strict=False)  # a zone, which Python takes, is no part of a key
    except ValueError:
        raise cursor.reject(f"'{word}' is not a network", "write 192.0.2.0/28") from None
    if not word.startswith(f"{network.network_address}/"):
        message = f"'{word}' is taken for the network {network}; keepalived leaves the line out"
        cursor.warn(message, f"write {network}")
    return _counted(cursor, word, network.network_address, network.num_addresses)


def _counted(cursor: Cursor, word: str, first: IPv4Address | IPv6Address, count: int) -> list[str]:
    if count > MAX_MEMBERS:  # before any is made: a /64 would never end
        raise cursor.reject(f"{word} is {count} addresses: at most {MAX_MEMBERS}", "use a firewall mark for so many")
    return [str(first + offset) for offset in range(count)]


def mark(cursor: Cursor) -> int:
    """Read a firewall mark."""
    return cursor.integer(1, MAX_MARK, "a firewall mark")


def _service_members(line: Cursor) -> Iterator[Member]:
    if line.takes("fwmark"):
        number = mark(line)
        family = line.choice(("inet", "inet6"), "an IP version") if line.more() else ""
        yield Member(ServiceKey.of_mark(number, ipv6=family == "inet6").endpoint, number, any_version=not family)
        return
    listed, ports = addresses(line), _ports(line)
    if (count := len(listed) * len(ports)) > MAX_MEMBERS:
        message = f"the line has {count} members: at most {MAX_MEMBERS}"
        raise line.reject(message, "use a firewall mark for so many, or leave the port out to serve all")
    if line.more():
        line.warn(f"'{line.word()}' and what follows on this line is ignored", "write a line for each address and port")
    for address in listed:
        for port in ports:
            yield Member(Endpoint(address, port))


def _ports(line: Cursor) -> Sequence[int]:
    """Read ``PORT`` or ``PORT-LAST``; without either it is 0, which stands for every port."""
    ends = PORT_RANGE.fullmatch(line.peek())
    if ends is None:
        return (line.port() if line.more() else 0,)
    word = line.word()
    first, last = map(int, ends.groups())
    if not 1 <= first <= last <= 65_535:
        raise line.reject(f"{word} is not a range of ports", "write two ports from 1 to 65535, the lower one first")
    return range(first, last + 1)


def _local_members(line: Cursor) -> Iterator[Member]:
    for address in addresses(line):
        yield Member(Endpoint(address))
    if line.more():
        line.warn(f"interface '{line.word()}' is ignored: the address is used where the node has it", "remove the word")


def _group(members: Callable[[Cursor], Iterator[Member]], cursor: Cursor) -> Located[Group]:
    name = str(cursor.word("a name"))
    listed: dict[Member, None] = {}  # a set that keeps its order: the first member decides the IP version
    for line in entries(cursor):
        with suppress(Rejected):  # that line is left out, with its finding, and the group stays
            for member in members(line):
                if member in listed:
                    line.warn(f"{member.mark or member.endpoint} is listed twice: the second is left out", word=1)
                listed[member] = None
    if len(listed) > MAX_MEMBERS:
        raise cursor.reject(f"'{name}' has {len(listed)} members: at most {MAX_MEMBERS}", "use a firewall mark for so many")
    if not listed:
        cursor.warn(f"'{name}' lists nothing", "list addresses", word=1)
    return Located(Group(name, tuple(listed)), cursor.statement)


def named_groups(root: Fields, row: Keyword[Any]) -> dict[str, Group]:
    """Return the groups that ``row`` declares, by name."""
    groups: dict[str, Group] = {}
    declared: list[Located[Group]] = root.given(row, [])
    for group in declared:
        name = group.value.name
        if name in groups:
            message = f"{row.name} '{name}' is there already: the first one counts"
            root.findings.add(Severity.ERROR, group.at.place(1), message, "rename one of the two", row.name)
        groups.setdefault(name, group.value)
    return groups


_SERVICE_GROUP: Final = listing(partial(_group, _service_members), "NAME { ADDRESS[-LAST|/LENGTH] [PORT[-LAST]] | fwmark N … }")
_LOCAL_GROUP: Final = listing(partial(_group, _local_members), "NAME { ADDRESS[-LAST|/LENGTH] … }")
SERVICE_GROUPS: Final[Keyword[Any]] = Keyword(
    "virtual_server_group", _SERVICE_GROUP, "addresses and firewall marks that one pool serves", again=Again.EACH
)
LOCAL_GROUPS: Final[Keyword[Any]] = Keyword(
    "local_address_group", _LOCAL_GROUP, "source addresses for FULLNAT", again=Again.EACH, since=OURS
)
