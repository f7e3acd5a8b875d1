"""Source NAT rules as entries of legacy iptables.

They are the first rules of their chain, and the equivalent of this::

    -A POSTROUTING ! -d 192.0.2.80 ! -o lo -p tcp -m conntrack --ctproto 6 --ctorigdst 192.0.2.80 --ctorigdstport 80
        -m comment --comment "NAME: …" -j MASQUERADE --to-ports 1024-65535 --random-fully

The timeout of a UDP flow cannot be extended here: a saved rule that refers to a timeout policy would fail to load at boot.
A remote UDP client therefore keeps its own port if that is free, and so gets the same one after its tracking entry has expired.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import Final

from relevo.wire.firewall import xtables
from relevo.wire.firewall.nftables import POSTROUTING
from relevo.wire.firewall.snat_rule import (
    MAP_ADDRESSES,
    PORTS_SPECIFIED,
    RANDOM_PORTS,
    SOURCE_PORTS,
    TRACKING_COMMENT,
    SnatRule,
    parse_rule,
)
from relevo.wire.firewall.xtables import ConntrackMatch, Entry, Extension, Table

_MATCH_STATE, _MATCH_PROTO, _MATCH_ORIGDST, _MATCH_ORIGDST_PORT, _MATCH_REPLSRC_PORT = 0x1, 0x2, 0x8, 0x200, 0x400
_STATE_INVALID: Final = 1  # such packets do not pass the nat table
_STATISTIC: Final = struct.Struct("=H2xI16x")  # the mode, and the number of packets to skip
_MODE_NTH: Final = 1
_MARK: Final = struct.Struct("=IIx")  # value and mask
_FROM_THIS_HOST: Final = Extension("addrtype", 1, struct.pack("=HHI", 1 << 2, 0, 0))  # --src-type LOCAL
_COMMENT_SIZE: Final = 256
_IPV6_TESTS_PROTOCOL: Final = 0x1
_RANGE: Final = struct.Struct("=I16s16s4s")  # struct nf_nat_range: flags, first and last address, ports
_IPV4_RANGES: Final = struct.Struct("=II4s4s4s")  # struct nf_nat_ipv4_multi_range_compat: a count, then the same fields


def read_rules(table: Table, name: str) -> list[SnatRule] | None:
    """Return the rules with this name; ``None`` if the table has no such entry."""
    entries = [entry for _, entry in _own_entries(table, name) if _FROM_THIS_HOST not in entry.matches]
    if not entries:
        return None
    return [parse_rule(entry.comment.removeprefix(f"{name}: "), _source_of(entry)) for entry in entries[1:]]


def with_rules(table: Table, name: str, rules: Sequence[SnatRule] | None, source_ports: range) -> Table:
    """Return the table with these rules instead of the previous ones of this name. ``None`` leaves no entry."""
    entries = []
    if rules is not None:
        never = Extension("conntrack", 3, bytes(ConntrackMatch(match_flags=_MATCH_STATE, state_mask=_STATE_INVALID)))
        matches = [never, _comment(name, TRACKING_COMMENT)]
        entries.append(Entry(xtables.HEADERS[table.version](), matches, xtables.standard_target(xtables.ACCEPT)))
        entries += (entry for rule in rules for entry in _entries(table.version, name, rule, source_ports))
    return table.edited(POSTROUTING, entries, deleted={offset for offset, _ in _own_entries(table, name)})


def _own_entries(table: Table, name: str) -> Iterator[tuple[int, Entry]]:
    for offset, entry in table.entries(table.info.rules_at(POSTROUTING)):
        if entry.comment.startswith(f"{name}: "):
            yield offset, entry


def _entries(version: int, name: str, rule: SnatRule, source_ports: range) -> Iterator[Entry]:
    header = xtables.HEADERS[version]()
    header.proto = rule.protocol
    if version == 6:
        header.flags = _IPV6_TESTS_PROTOCOL
    header.outiface[:2] = b"lo"
    header.outiface_mask[:3] = b"\xff" * 3  # including the terminator
    header.invflags = xtables.INVERT_OUTPUT
    header.dst[:] = ip_address(rule.server.address or rule.virtual).packed
    header.dmsk[:] = b"\xff" * len(header.dmsk)
    if not rule.server.address:
        header.invflags |= xtables.INVERT_DESTINATION
    matches = [_service_match(rule)]
    if rule.every > 1:
        matches.append(Extension("statistic", 0, _STATISTIC.pack(_MODE_NTH, rule.every - 1)))
    matches.append(_comment(name, rule.comment))
    with_random_port = _target(version, rule.source, source_ports, is_random=True)
    if rule.is_udp:
        yield Entry(header, [_FROM_THIS_HOST, *matches], with_random_port)
        yield Entry(header, matches, _target(version, rule.source, SOURCE_PORTS, is_random=False))
    else:
        yield Entry(header, matches, with_random_port)


def _service_match(rule: SnatRule) -> Extension:
    if rule.mark:
        return Extension("mark", 1, _MARK.pack(rule.mark, 0xFFFFFFFF))
    match = ConntrackMatch(l4proto=rule.protocol, origdst_port=rule.ports[0], origdst_port_high=rule.ports[-1])
    match.match_flags = _MATCH_PROTO | _MATCH_ORIGDST | _MATCH_ORIGDST_PORT
    address = ip_address(rule.virtual).packed
    match.origdst_addr[: len(address)] = address
    match.origdst_mask[: len(address)] = b"\xff" * len(address)
    if rule.server.port:
        match.match_flags |= _MATCH_REPLSRC_PORT
        match.replsrc_port = match.replsrc_port_high = rule.server.port
    return Extension("conntrack", 3, bytes(match))


def _comment(name: str, text: str) -> Extension:
    return Extension("comment", 0, f"{name}: {text}".encode().ljust(_COMMENT_SIZE, b"\0"))


def _target(version: int, source: str, source_ports: range, *, is_random: bool) -> Extension:
    flags, address = PORTS_SPECIFIED, b""
    if is_random:
        flags |= RANDOM_PORTS
    if source:
        flags |= MAP_ADDRESSES
        address = ip_address(source).packed
    name, ports = "SNAT" if source else "MASQUERADE", struct.pack("!HH", source_ports[0], source_ports[-1])
    if version == 4:  # older releases of iptables cannot print a later revision
        return Extension(name, 0, _IPV4_RANGES.pack(1, flags, address, address, ports))
    return Extension(name, 1 if source else 0, _RANGE.pack(flags, address, address, ports))


def _source_of(entry: Entry) -> str:
    if entry.target.name != "SNAT":
        return ""
    *_, address, _ports = (_RANGE if entry.target.revision else _IPV4_RANGES).unpack_from(entry.target.data)
    return str(ip_address(address[: len(entry.header.dst)]))
