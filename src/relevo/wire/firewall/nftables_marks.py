"""Netlink messages for an nftables chain that sets firewall marks by destination (linux/netfilter/nf_tables.h).

The balancer may not start programs, so it cannot use ``nft``. The messages create the equivalent of this, for one IP version::

    table ip keepalived_ipvs {
        map relevo_groups_tcp {
            type ipv4_addr . inet_service : mark; flags interval
            elements = { 192.0.2.80 . 80 comment "…" : 1000, 192.0.2.80 . 5000-5999 comment "…" : 1000 }
        }
        chain relevo_groups {
            type filter hook input priority -1
            meta mark set ip daddr . tcp dport map @relevo_groups_tcp
        }
    }

Each protocol has its own map and rule: with the protocol in the key, nft 1.0.6 cannot load a saved copy of the ruleset. A map
with ranges in several fields requires Linux 5.6.
"""

from __future__ import annotations

import struct
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from relevo.wire.firewall.nftables_changes import SUBSYSTEM, Change, comment, expression, load_payload, number, table_header
from relevo.wire.netlink import (
    CREATE,
    LIST,
    Message,
    attribute,
    attributes,
    message,
    nested,
    read_text,
    repeated_attributes,
    text,
)

NAME: Final = "relevo_groups"
"""The name of the chain. The table may contain objects of other programs."""
MAPS: Final = {6: f"{NAME}_tcp", 17: f"{NAME}_udp", 132: f"{NAME}_sctp"}
"""The names of the maps, by IP protocol number."""

_NEWTABLE, _GETTABLE, _DELTABLE, _NEWCHAIN, _DELCHAIN, _NEWRULE, _GETRULE, _DELRULE = 0, 1, 2, 3, 5, 6, 7, 8
_NEWSET, _DELSET, _NEWSETELEM, _GETSETELEM, _DELSETELEM = 9, 11, 12, 13, 14
_NLM_F_NONREC: Final = 0x100
_NFGENMSG: Final = struct.Struct("!BxH")  # the family and the resource id
_NFPROTO_INET, _NFPROTO_IPV4, _NFPROTO_IPV6, _NF_INET_LOCAL_IN = 1, 2, 10, 1

# Attribute types. The table is attribute 1 of every object.
_TABLE, _LIST_ELEM, _DATA_VALUE = 1, 1, 1
_CHAIN_NAME, _CHAIN_HOOK, _CHAIN_TYPE, _HOOK_HOOKNUM, _HOOK_PRIORITY = 3, 4, 7, 1, 2
_RULE_CHAIN, _RULE_HANDLE, _RULE_EXPRESSIONS, _TABLE_HANDLE = 2, 3, 4, 4
_SET_NAME, _SET_FLAGS, _SET_KEY_TYPE, _SET_KEY_LEN, _SET_DATA_TYPE, _SET_DATA_LEN, _SET_DESC, _SET_ID = 2, 3, 4, 5, 6, 7, 9, 10
_SET_USERDATA, _SET_DESC_CONCAT, _SET_FIELD_LEN = 13, 2, 1
_ELEMENTS, _ELEM_KEY, _ELEM_DATA, _ELEM_USERDATA, _ELEM_KEY_END = 3, 1, 2, 6, 10
_META_DREG, _META_KEY, _META_SREG = 1, 2, 3
_CMP_SREG, _CMP_OP, _CMP_DATA, _CMP_EQ = 1, 2, 3, 0
_LOOKUP_SET, _LOOKUP_SREG, _LOOKUP_DREG = 1, 2, 3

_SET_INTERVAL, _SET_MAP, _SET_CONCAT = 0x4, 0x8, 0x80
_TYPE_IPV4, _TYPE_IPV6, _TYPE_PORT, _TYPE_MARK, _TYPE_BITS = 7, 8, 13, 19, 6  # only for ``nft list``
_HOST_ORDER_VALUES: Final = struct.pack("=BBI", 1, 4, 1)  # likewise: NFTNL_UDATA_SET_DATABYTEORDER
_NETWORK_HEADER, _TRANSPORT_HEADER, _META_MARK, _META_L4PROTO = 1, 2, 3, 16
_REGISTER: Final = 8  # NFT_REG32_00; each field of a key fills whole registers of four bytes
_PORT: Final = struct.Struct("!H2x")  # follows the address in a key
_ELEMENTS_PER_MESSAGE: Final = 256  # an attribute has at most 64 KiB


class Chain(NamedTuple):
    ipv6: bool
    table: str
    priority: int

    @property
    def address_size(self) -> int:
        return 16 if self.ipv6 else 4


class Element(NamedTuple):
    """The mark for a range of addresses, which are numbers, and a range of ports."""

    first_address: int
    last_address: int
    protocol: int
    ports: range
    mark: int
    comment: str


def create(chain: Chain, elements: Sequence[Element]) -> list[Change]:
    """Return the changes that create the maps and the chain, and the table if it is missing."""
    table = _table(chain)
    hook = nested(_CHAIN_HOOK, number(_HOOK_HOOKNUM, _NF_INET_LOCAL_IN) + number(_HOOK_PRIORITY, chain.priority))
    changes = [
        Change(_NEWTABLE, CREATE, table),
        Change(_NEWCHAIN, CREATE, table + text(_CHAIN_NAME, NAME) + hook + text(_CHAIN_TYPE, "filter")),
    ]
    for protocol, name in MAPS.items():
        changes.append(Change(_NEWSET, CREATE, table + _map(chain, protocol)))
        encoded = [_element(chain, element) for element in elements if element.protocol == protocol]
        for start in range(0, len(encoded), _ELEMENTS_PER_MESSAGE):
            part = nested(_ELEMENTS, b"".join(encoded[start : start + _ELEMENTS_PER_MESSAGE]))
            changes.append(Change(_NEWSETELEM, CREATE, table + text(_SET_NAME, name) + part))
        if encoded:
            rule = nested(_RULE_EXPRESSIONS, _rule(chain, protocol))
            changes.append(Change(_NEWRULE, CREATE, table + text(_RULE_CHAIN, NAME) + rule))
    return changes


def delete(chain: Chain) -> list[Change]:
    """Return the changes that delete the chain and the maps. Deleting a missing object fails, so they are created first."""
    table = _table(chain)
    return [
        Change(_NEWTABLE, CREATE, table),
        Change(_NEWCHAIN, CREATE, table + text(_CHAIN_NAME, NAME)),
        *(Change(_NEWSET, CREATE, table + _map(chain, protocol)) for protocol in MAPS),
        Change(_DELRULE, 0, table + text(_RULE_CHAIN, NAME)),
        Change(_DELCHAIN, 0, table + text(_CHAIN_NAME, NAME)),
        *(Change(_DELSET, 0, table + text(_SET_NAME, name)) for name in MAPS.values()),
    ]


def delete_empty_table(chain: Chain) -> Change:
    """Return the change that deletes the table. It fails with EBUSY if the table is not empty."""
    return Change(_DELTABLE, _NLM_F_NONREC, _table(chain))


def renew_element(table: str, name: str, key: bytes) -> list[Change]:
    """Return the changes that add a key to a set of an ``inet`` table, or restart its timeout if the set has it."""
    element = nested(_ELEMENTS, nested(_LIST_ELEM, nested(_ELEM_KEY, attribute(_DATA_VALUE, key))))
    body = _NFGENMSG.pack(_NFPROTO_INET, 0) + text(_TABLE, table) + text(_SET_NAME, name) + element
    return [Change(_NEWSETELEM, CREATE, body), Change(_DELSETELEM, 0, body), Change(_NEWSETELEM, CREATE, body)]


def delete_inet_table(table: str) -> Change:
    """Return the change that deletes an ``inet`` table with all of its contents."""
    return Change(_DELTABLE, 0, _NFGENMSG.pack(_NFPROTO_INET, 0) + text(_TABLE, table))


def list_inet_rules(sequence: int, table: str, chain: str) -> bytes:
    """Return the request for the rules of a chain in an ``inet`` table. The dump is empty if either is missing."""
    body = _NFGENMSG.pack(_NFPROTO_INET, 0) + text(_TABLE, table) + text(_RULE_CHAIN, chain)
    return message(SUBSYSTEM << 8 | _GETRULE, LIST, sequence, body)


def list_inet_tables(sequence: int) -> bytes:
    return message(SUBSYSTEM << 8 | _GETTABLE, LIST, sequence, _NFGENMSG.pack(_NFPROTO_INET, 0))


def read_handles(replies: Iterable[Message], table: str) -> Iterator[int]:
    """Yield the handles of a table and of its rules, from the replies to ``list_inet_tables`` and ``list_inet_rules``."""
    for reply in replies:
        fields = attributes(reply.payload[_NFGENMSG.size :])
        handle = _TABLE_HANDLE if reply.type == SUBSYSTEM << 8 | _NEWTABLE else _RULE_HANDLE
        if read_text(fields.get(_TABLE)) == table:
            yield int.from_bytes(fields.get(handle, b""), "big")


def list_rules(sequence: int, chain: Chain) -> bytes:
    return message(SUBSYSTEM << 8 | _GETRULE, LIST, sequence, _table(chain) + text(_RULE_CHAIN, NAME))


def list_elements(sequence: int, chain: Chain, protocol: int) -> bytes:
    return message(SUBSYSTEM << 8 | _GETSETELEM, LIST, sequence, _table(chain) + text(_SET_NAME, MAPS[protocol]))


def read_chains(replies: Iterable[Message]) -> Iterator[Chain]:
    """Yield the chains of this module among the replies to ``nftables.list_chains``."""
    for reply in replies:
        family, fields = reply.payload[0], attributes(reply.payload[_NFGENMSG.size :])
        if family in (_NFPROTO_IPV4, _NFPROTO_IPV6) and read_text(fields.get(_CHAIN_NAME)) == NAME and _CHAIN_HOOK in fields:
            priority = int.from_bytes(attributes(fields[_CHAIN_HOOK])[_HOOK_PRIORITY], "big", signed=True)
            yield Chain(family == _NFPROTO_IPV6, read_text(fields[_TABLE]), priority)


def read_elements(chain: Chain, protocol: int, replies: Iterable[Message]) -> Iterator[Element]:
    """Yield the elements in the replies to ``list_elements``."""
    for reply in replies:
        for item in repeated_attributes(attributes(reply.payload[_NFGENMSG.size :]).get(_ELEMENTS, memoryview(b""))):
            fields = attributes(item)
            first, last, mark = (
                attributes(fields.get(kind, fields[_ELEM_KEY]))[_DATA_VALUE] for kind in (_ELEM_KEY, _ELEM_KEY_END, _ELEM_DATA)
            )
            size = chain.address_size
            (first_port,), (last_port,) = _PORT.unpack(first[size:]), _PORT.unpack(last[size:])
            yield Element(
                int.from_bytes(first[:size], "big"),
                int.from_bytes(last[:size], "big"),
                protocol,
                range(first_port, last_port + 1),
                int.from_bytes(mark, sys.byteorder),
                read_text(fields[_ELEM_USERDATA][2:]) if _ELEM_USERDATA in fields else "",
            )


def _table(chain: Chain) -> bytes:
    return table_header(chain.table, ipv6=chain.ipv6)


def _map(chain: Chain, protocol: int) -> bytes:
    key_type = (_TYPE_IPV6 if chain.ipv6 else _TYPE_IPV4) << _TYPE_BITS | _TYPE_PORT
    fields = b"".join(nested(_LIST_ELEM, number(_SET_FIELD_LEN, size)) for size in (chain.address_size, 2))
    return b"".join(
        (
            text(_SET_NAME, MAPS[protocol]),
            number(_SET_ID, protocol),
            number(_SET_FLAGS, _SET_INTERVAL | _SET_MAP | _SET_CONCAT),
            number(_SET_KEY_TYPE, key_type),
            number(_SET_KEY_LEN, chain.address_size + _PORT.size),
            number(_SET_DATA_TYPE, _TYPE_MARK),
            number(_SET_DATA_LEN, 4),
            nested(_SET_DESC, nested(_SET_DESC_CONCAT, fields)),
            attribute(_SET_USERDATA, _HOST_ORDER_VALUES),
        )
    )


def _element(chain: Chain, element: Element) -> bytes:
    first = element.first_address.to_bytes(chain.address_size, "big") + _PORT.pack(element.ports[0])
    last = element.last_address.to_bytes(chain.address_size, "big") + _PORT.pack(element.ports[-1])
    values = ((_ELEM_KEY, first), (_ELEM_KEY_END, last), (_ELEM_DATA, element.mark.to_bytes(4, sys.byteorder)))
    user_data = comment(_ELEM_USERDATA, element.comment)
    return nested(_LIST_ELEM, b"".join(nested(kind, attribute(_DATA_VALUE, value)) for kind, value in values) + user_data)


def _rule(chain: Chain, protocol: int) -> bytes:
    operand = nested(_CMP_DATA, attribute(_DATA_VALUE, bytes((protocol,))))
    lookup = text(_LOOKUP_SET, MAPS[protocol]) + number(_LOOKUP_SREG, _REGISTER) + number(_LOOKUP_DREG, _REGISTER)
    return b"".join(
        (
            expression("meta", number(_META_KEY, _META_L4PROTO) + number(_META_DREG, _REGISTER)),
            expression("cmp", number(_CMP_SREG, _REGISTER) + number(_CMP_OP, _CMP_EQ) + operand),
            load_payload(_REGISTER, _NETWORK_HEADER, 24 if chain.ipv6 else 16, chain.address_size),
            load_payload(_REGISTER + chain.address_size // 4, _TRANSPORT_HEADER, 2, 2),
            expression("lookup", lookup),
            expression("meta", number(_META_KEY, _META_MARK) + number(_META_SREG, _REGISTER)),
        )
    )
