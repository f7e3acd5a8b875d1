"""Executes the expressions of an nftables rule, with registers whose bytes may be unknown (linux/netfilter/nf_tables.h)."""

from __future__ import annotations

import operator
import sys
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from relevo.model import Endpoint
from relevo.wire import tcp
from relevo.wire.firewall import extensions
from relevo.wire.firewall.evaluate import (
    CONTINUE,
    INVALID,
    NEW,
    REJECT,
    UNKNOWN_EFFECT,
    UNTRACKED,
    Action,
    Interface,
    Packet,
    Verdict,
    inverted_if,
)
from relevo.wire.firewall.nftables import read_constant, read_number
from relevo.wire.firewall.xtables import Extension
from relevo.wire.netlink import attributes, read_text

Fields = Mapping[int, memoryview]
_Bytes = Sequence[int | None]
_Result = Verdict | bool | None
"""An expression ends the rule with a verdict, or is a condition. One that only loads a register is true."""

_VERDICT_REGISTER, _FIRST_SMALL_REGISTER = 0, 8
_DATA_VERDICT, _VERDICT_CODE, _VERDICT_CHAIN = 2, 1, 2
_ACTIONS: Final = {0: Action.DROP, 1: Action.ACCEPT, -1: Action.CONTINUE, -3: Action.JUMP, -4: Action.GOTO, -5: Action.RETURN}
_OPERATORS: Final = (operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge)
_NETWORK_HEADER, _TRANSPORT_HEADER = 1, 2
_META_PROTOCOL, _META_IIF, _META_OIF, _META_IIFNAME, _META_OIFNAME, _META_NFPROTO, _META_L4PROTO = 1, 4, 5, 6, 7, 15, 16
_META_MARK, _META_PKTTYPE = 3, 19
_CT_STATE, _CT_STATUS, _CT_HELPER = 0, 2, 6
_STATUS_SNAT, _STATUS_DNAT = 0x10, 0x20
_FIB_INTERFACE, _FIB_ADDRESS_TYPE = 1, 3
_FIB_SOURCE, _FIB_DESTINATION, _FIB_MARK, _FIB_INPUT, _FIB_PRESENT = 0x1, 0x2, 0x4, 0x8, 0x20
_RTN_UNICAST, _RTN_LOCAL, _RTN_MULTICAST = 1, 2, 5
_NAT_SOURCE, _OBJECT_SYNPROXY = 0, 10
_UNKNOWN: Final[_Bytes] = (None,) * 16
_CONSTANT_RESULTS: Final[dict[str, _Result]] = {
    "counter": True,
    "flow_offload": True,
    "last": True,
    "log": True,
    "masq": Verdict(Action.SNAT),
    "notrack": Verdict(Action.NOTRACK),
    "reject": REJECT,
}
_UNKNOWN_CONDITIONS: Final = frozenset(
    ("byteorder", "connlimit", "dynset", "exthdr", "hash", "inner", "limit", "numgen", "osf", "quota", "rt", "socket", "xfrm")
)
"""These may end the rule or load a register, but decide nothing about the packet."""


class Lookup(NamedTuple):
    """The result of a search in a set. ``data`` is the value or the verdict in a map."""

    is_found: bool | None
    data: memoryview | None = None


class Key(NamedTuple):
    """The value that is looked up in a set, and a mask of its known bits. The other bits are 0."""

    value: bytes
    known_bits: bytes


SetSearch = Callable[[str, Callable[[int], Key]], Lookup]
"""Searches the set with a name. The function returns the key, given its size."""


def evaluate(expressions: Sequence[tuple[str, Fields]], search: SetSearch, packet: Packet) -> Verdict:
    machine = _Machine(packet, search)
    is_certain = True
    for position, (name, fields) in enumerate(expressions, 1):
        result = machine.execute(name, fields)
        if result is False:
            break
        if result is None:
            is_certain = False
        elif isinstance(result, Verdict):
            if result.action is Action.NOTRACK and _has_more_effects(expressions[position:]):
                result = UNKNOWN_EFFECT  # a verdict has only one action
            return result._replace(is_certain=is_certain and result.is_certain)
    return CONTINUE


def may_set_mark(expressions: Sequence[tuple[str, Fields]], mark: int) -> bool:
    """A mark that is not a constant, such as that of the connection or of a map, may have any value."""
    constant = None
    for name, fields in expressions:
        if name == "target" and extensions.may_set_mark(_extension(fields), mark):
            return True
        first, second = _first(2, fields)
        sets_mark = name == "meta" and first is None and read_number(second) == _META_MARK
        if sets_mark and (constant is None or extensions.is_part_of_mark(constant, mark)):
            return True
        constant = int.from_bytes(read_constant(second), sys.byteorder) if name == "immediate" else None
    return False


def _has_more_effects(expressions: Sequence[tuple[str, Fields]]) -> bool:
    return any(_CONSTANT_RESULTS.get(name) is not True for name, _ in expressions)


class _Machine:
    """Each method for an expression begins by naming its attributes, which are numbered from 1."""

    def __init__(self, packet: Packet, search: SetSearch) -> None:
        self._packet = packet
        self._search = search
        self._registers: dict[int, int] = {}  # by the offset of each byte; unknown bits are 0
        self._known_bits: dict[int, int] = {}

    def execute(self, name: str, fields: Fields) -> _Result:
        if name in _CONSTANT_RESULTS:
            return _CONSTANT_RESULTS[name]
        if name in _EXPRESSIONS:
            return _EXPRESSIONS[name](self, fields)
        if name not in _UNKNOWN_CONDITIONS:
            return UNKNOWN_EFFECT
        self._known_bits.clear()  # it may have written to any register
        return None

    def payload(self, fields: Fields) -> _Result:
        register, base, offset, size = _first(4, fields)
        header = dict(enumerate(_header(self._packet, read_number(base))))
        value = [header.get(read_number(offset) + index) for index in range(read_number(size))]
        if register is None:  # it writes to the packet
            return True if set(value) == {None} else UNKNOWN_EFFECT
        self._store(register, value)
        return None if None in value else True  # the packet may be too short

    def meta(self, fields: Fields) -> _Result:
        register, key = _first(2, fields)
        packet = self._packet
        values = {
            _META_PROTOCOL: tcp.ETHERTYPES[packet.version].to_bytes(2),
            _META_IIF: _index_of(packet.input),
            _META_OIF: _index_of(packet.output),
            _META_IIFNAME: _name_of(packet.input),
            _META_OIFNAME: _name_of(packet.output),
            _META_NFPROTO: bytes([2 if packet.version == 4 else 10]),
            _META_L4PROTO: [packet.protocol],
            _META_PKTTYPE: [packet.frame_type],
        }
        return self._store(register, values.get(read_number(key), _UNKNOWN))

    def ct(self, fields: Fields) -> _Result:
        """Only the state can be loaded from a packet without a connection. Any other key ends the rule."""
        register, key = _first(2, fields)
        packet = self._packet
        if register is None:  # it sets a mark, a label or a zone
            return True
        self._store(register, _UNKNOWN)
        if packet.state is None:
            return None
        if read_number(key) == _CT_STATE:
            return self._store(register, _host_order(packet.state))
        if packet.state in (INVALID, UNTRACKED):
            return False
        if read_number(key) == _CT_HELPER and packet.state == NEW:  # only a related connection has this key
            return False
        if read_number(key) == _CT_STATUS:  # a packet that DNAT may have changed is not followed to this rule
            known_bits = _STATUS_DNAT if packet.has_source_nat is None else _STATUS_DNAT | _STATUS_SNAT
            self._store_bits(register, _host_order(_STATUS_SNAT if packet.has_source_nat else 0), _host_order(known_bits))
        return True

    def fib(self, fields: Fields) -> _Result:
        register, result, flags = _first(3, fields)
        return self._store(register, _route_lookup(self._packet, read_number(result), read_number(flags)))

    def objref(self, fields: Fields) -> _Result:
        (kind,) = _first(1, fields)
        return UNKNOWN_EFFECT if read_number(kind) == _OBJECT_SYNPROXY else None

    def immediate(self, fields: Fields) -> _Result:
        return self._assign(*_first(2, fields))

    def bitwise(self, fields: Fields) -> _Result:
        source, register, size, mask, xor = _first(5, fields)
        if source is None or register is None or mask is None:  # a shift has no mask
            return self._store(register, [None] * read_number(size))
        value, known_bits = [], []
        for index, (kept, flipped) in enumerate(zip(read_constant(mask), read_constant(xor), strict=True), _offset(source)):
            value.append((self._registers.get(index, 0) & kept) ^ flipped)
            known_bits.append(self._known_bits.get(index, 0) | (0xFF ^ kept))
        self._store_bits(register, value, known_bits)
        return True

    def cmp(self, fields: Fields) -> _Result:
        register, operation, operand = _first(3, fields)
        constant = read_constant(operand)
        compare = _OPERATORS[read_number(operation)]
        value = self._load(register, len(constant))
        if value is not None:
            return bool(compare(value, constant))
        # Tests of adjacent fields, such as both ports, are merged into one comparison. One known field can then decide it.
        known = self._load_key(register, len(constant))
        differs = int.from_bytes(known.value) != int.from_bytes(constant) & int.from_bytes(known.known_bits)
        if differs and compare in (operator.eq, operator.ne):
            return compare is operator.ne
        return None

    def within(self, fields: Fields) -> _Result:
        register, is_inverted, first, last = _first(4, fields)
        value = self._load(register, len(read_constant(first)))
        if value is None:
            return None
        return inverted_if(read_number(is_inverted), read_constant(first) <= value <= read_constant(last))

    def lookup(self, fields: Fields) -> _Result:
        name, source, register, _set_id, is_inverted = _first(5, fields)
        is_found, data = self._search(read_text(name), lambda size: self._load_key(source, size))
        if register is None:
            return inverted_if(read_number(is_inverted), is_found)
        if is_found is None and read_number(register) == _VERDICT_REGISTER:
            return UNKNOWN_EFFECT
        if is_found is None:
            self._known_bits.clear()  # the size of the value is unknown
            return None
        return is_found and self._assign(register, data)

    def nat(self, fields: Fields) -> _Result:
        kind, _family, first_address, _last_address, first_port = _first(5, fields)
        if read_number(kind) == _NAT_SOURCE:
            return Verdict(Action.SNAT)
        address = self._load(first_address, self._packet.address_size)
        return Verdict(Action.DNAT, target=Endpoint(str(ip_address(address)) if address else "", self._port(first_port)))

    def redir(self, fields: Fields) -> _Result:
        (first_port,) = _first(1, fields)
        return Verdict(Action.DNAT, target=Endpoint("", self._port(first_port)), is_redirect=True)

    def match(self, fields: Fields) -> _Result:
        return extensions.matches(_extension(fields), self._packet)

    def target(self, fields: Fields) -> _Result:
        return extensions.verdict_of(_extension(fields), self._packet)

    def _assign(self, register: memoryview | None, data: memoryview | None) -> _Result:
        if data is None or read_number(register) != _VERDICT_REGISTER:
            return self._store(register, read_constant(data))
        verdict = attributes(attributes(data)[_DATA_VERDICT])
        code = int.from_bytes(verdict[_VERDICT_CODE], signed=True)
        return Verdict(_ACTIONS.get(code, Action.UNKNOWN), read_text(verdict.get(_VERDICT_CHAIN)))

    def _store(self, register: memoryview | None, value: _Bytes) -> bool:
        """An expression without a destination register sets a mark or other metadata instead, which is unknown anyway."""
        if register is not None:
            padded = (*value, *bytes(-len(value) % 4))
            self._store_bits(register, [byte or 0 for byte in padded], [0 if byte is None else 0xFF for byte in padded])
        return True

    def _store_bits(self, register: memoryview, value: Sequence[int], known_bits: Sequence[int]) -> None:
        self._registers.update(enumerate(value, _offset(register)))
        self._known_bits.update(enumerate(known_bits, _offset(register)))

    def _load(self, register: memoryview | None, size: int) -> bytes | None:
        if register is None:
            return None
        offsets = range(_offset(register), _offset(register) + size)
        if any(self._known_bits.get(offset) != 0xFF for offset in offsets):
            return None
        return bytes(self._registers[offset] for offset in offsets)

    def _load_key(self, register: memoryview | None, size: int) -> Key:
        if register is None:
            return Key(bytes(size), bytes(size))
        offsets = range(_offset(register), _offset(register) + size)
        known_bits = bytes(self._known_bits.get(offset, 0) for offset in offsets)
        return Key(
            bytes(self._registers.get(offset, 0) & bits for offset, bits in zip(offsets, known_bits, strict=True)), known_bits
        )

    def _port(self, register: memoryview | None) -> int:
        return int.from_bytes(self._load(register, 2) or b"")


_EXPRESSIONS: Final[dict[str, Callable[[_Machine, Fields], _Result]]] = {
    "payload": _Machine.payload,
    "meta": _Machine.meta,
    "ct": _Machine.ct,
    "fib": _Machine.fib,
    "objref": _Machine.objref,
    "immediate": _Machine.immediate,
    "bitwise": _Machine.bitwise,
    "cmp": _Machine.cmp,
    "range": _Machine.within,
    "lookup": _Machine.lookup,
    "nat": _Machine.nat,
    "redir": _Machine.redir,
    "match": _Machine.match,
    "target": _Machine.target,
}


def _first(count: int, fields: Fields) -> list[memoryview | None]:
    return [fields.get(kind) for kind in range(1, count + 1)]


def _offset(register: memoryview) -> int:
    """Registers 1 to 4 have 16 bytes. Those from 8 on have four, and share the same memory."""
    number = read_number(register)
    return 16 * (number - 1) if number < _FIRST_SMALL_REGISTER else 4 * (number - _FIRST_SMALL_REGISTER)


def _header(packet: Packet, base: int) -> _Bytes:
    if base == _TRANSPORT_HEADER:
        ports = (packet.source_port, packet.destination_port)
        known = [byte for port in ports for byte in (_UNKNOWN[:2] if port is None else port.to_bytes(2))]
        return [*known, *_UNKNOWN[:9], packet.tcp_flags]
    if base != _NETWORK_HEADER:
        return ()
    no_address = _UNKNOWN[: packet.address_size]
    before, after = (9, 2) if packet.version == 4 else (6, 1)  # the bytes around the protocol
    addresses = [*(packet.source or no_address), *(packet.destination or no_address)]
    return [*_UNKNOWN[:before], packet.protocol, *_UNKNOWN[:after], *addresses]


def _route_lookup(packet: Packet, result: int, flags: int) -> _Bytes:
    """Return the result of ``fib``: the type of an address, or the interface for a reverse path filter."""
    if result == _FIB_ADDRESS_TYPE and flags in (_FIB_SOURCE, _FIB_DESTINATION):
        if flags == _FIB_DESTINATION and packet.is_multicast:
            return _host_order(_RTN_MULTICAST)
        is_local = packet.is_from_host if flags == _FIB_SOURCE else packet.is_to_host
        return _UNKNOWN if is_local is None else _host_order(_RTN_LOCAL if is_local else _RTN_UNICAST)
    if result != _FIB_INTERFACE or flags & ~(_FIB_MARK | _FIB_INPUT | _FIB_PRESENT) != _FIB_SOURCE:
        return _UNKNOWN
    return b"\1" if flags & _FIB_PRESENT else _index_of(packet.input)


def _index_of(interface: Interface | None) -> _Bytes:
    return _UNKNOWN[:4] if interface is None else _host_order(interface.number)


def _name_of(interface: Interface | None) -> _Bytes:
    return _UNKNOWN if interface is None else interface.padded_name


def _extension(fields: Fields) -> Extension:
    name, revision, data = _first(3, fields)
    return Extension(read_text(name), read_number(revision), bytes(data or b""))


def _host_order(value: int) -> bytes:
    return value.to_bytes(4, sys.byteorder)
