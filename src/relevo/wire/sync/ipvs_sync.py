"""Wire format of the kernel's IPVS connection sync: version 1 is encoded and decoded, version 0 is decoded.

A message is a header and up to 255 entries, each a connection or a persistence template (net/netfilter/ipvs/ip_vs_sync.c). All
numbers are in network order:

      0          1          2          3
    |    0     | sync id  |        size         |   message
    | entries  |    1     |          0          |
    +----------+----------+---------------------+
    |   type   | protocol |  version, length    |   entry
    |                   flags                   |
    |        state        |     client port     |
    |    virtual port     |     server port     |
    |               firewall mark               |
    |            timeout in seconds             |
    |    client, virtual and server address     |   4 or 16 bytes each
    |  option  |  length  |  data …             |

Relevo adds an option for FULLNAT connections, which it sends only with authenticated sync. A receiver that does not support the
option skips the entry.

Messages are not authenticated. The caller decides which changes an entry may make to a connection table.
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

GROUP: Final = "224.0.0.81"
PORT: Final = 8848
MAX_LENGTH: Final = 1472
"""The kernel's default maximum message size in bytes: an Ethernet frame minus the IP and UDP headers."""
MAX_ENTRIES: Final = 255
"""The entry counter has 8 bits, and the kernel's sender does not check it for overflow."""
MAX_SECONDS: Final = 2_678_400
"""The maximum timeout: 31 days. ipvsadm does not set longer ones."""

# Flags of a connection (IP_VS_CONN_F_…). The lowest three bits are the forwarding method.
IMPORTED: Final = 0x0020
"""The sender has received the connection from a peer."""
NO_OUTPUT: Final = 0x0080
"""The server's replies do not pass through the load balancer."""
INACTIVE: Final = 0x0100
OUT_SEQUENCE: Final = 0x0200
IN_SEQUENCE: Final = 0x0400
NO_CLIENT_PORT: Final = 0x0800
"""The client's port is not known yet, as for an FTP data connection."""
TEMPLATE: Final = 0x1000
ONE_PACKET: Final = 0x2000

TCP: Final = 6
UDP: Final = 17
SCTP: Final = 132
_STATES: Final = {TCP: 11, UDP: 1, SCTP: 14}
"""Number of states of each protocol."""
_TEMPLATE_STATES: Final = {0: 2, TCP: 2, UDP: 2, SCTP: 2}
"""Number of states of a template. Templates of firewall marks have protocol 0."""

_HEADER: Final = struct.Struct("!BBHBBH")
_ENTRY: Final = struct.Struct("!BBHIHHHHII")
"""The fixed part of an entry, up to its addresses."""
_IPV6: Final = 0x01
_PLAIN_ENTRIES: Final = {
    bytes((kind, protocol, 0, layout.size)): layout
    for kind, layout in ((0, struct.Struct("10s2s12s4s8s")), (_IPV6, struct.Struct("10s2s12s16s32s")))
    for protocol in _TEMPLATE_STATES
}
"""The parts of an entry without options, by its first four bytes. The second and fourth are the client's port and address."""
_LENGTH_MASK: Final = 0x0FFF
_VERSION_SHIFT: Final = 12
_OPTION_SEQUENCE, _OPTION_DATA, _OPTION_NAME = 1, 2, 3
_OPTION_FULLNAT: Final = 32
_FULLNAT: Final = struct.Struct("!H16s16s")
_IGNORABLE: Final = 0x40
"""Set in the type of an option that a receiver may skip if it does not support it."""
_SEQUENCE_SIZE: Final = 24
_MAX_ENGINE_NAME: Final = 16


class SyncDropReason(enum.StrEnum):
    """Why a message or an entry was dropped. The values appear in status and metrics, so they are stable."""

    TRUNCATED = "truncated"
    SIZE = "size"
    """The size in the header differs from the size of the datagram."""
    SYNC_ID = "sync_id"
    TYPE = "type"
    ENTRY_VERSION = "entry_version"
    ENTRY_LENGTH = "entry_length"
    OPTION = "option"
    STATE = "state"
    PROTOCOL = "protocol"
    FLAGS = "flags"
    TIME_OUT = "time_out"


class Fullnat(NamedTuple):
    """The server's side of a FULLNAT connection. It may have another IP version than the entry, so IPv4 addresses are mapped."""

    source_port: int
    source: bytes
    server: bytes


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One connection. Addresses are packed, all of one family. ``seconds`` is its full timeout, 0 for the state's default.

    A firewall-mark template has the mark as its ``virtual`` address: 0.0.0.7 for mark 7. ``engine`` and ``engine_data`` belong to
    a persistence engine (``sip``). ``sequence`` adjusts TCP sequence numbers for FTP through NAT.
    """

    protocol: int
    client: bytes
    client_port: int
    virtual: bytes
    virtual_port: int
    server: bytes
    server_port: int
    state: int
    flags: int = 0
    seconds: int = 0
    mark: int = 0
    sequence: bytes = b""
    engine: str = ""
    engine_data: bytes = b""
    fullnat: Fullnat | None = None

    @property
    def is_template(self) -> bool:
        return bool(self.flags & TEMPLATE)


class DecodedMessage(NamedTuple):
    """The valid entries of a message, and a reason for each that was dropped."""

    entries: list[Entry]
    dropped: list[SyncDropReason]

    def add(self, entry: Entry | SyncDropReason) -> None:
        if isinstance(entry, SyncDropReason):
            self.dropped.append(entry)
        else:
            self.entries.append(entry)


# -- sending ----------------------------------------------------------------------------------------------------------


def encode(entry: Entry) -> bytes:
    """Return an entry in version 1, without padding."""
    body = entry.client + entry.virtual + entry.server + _options(entry)
    head = _ENTRY.pack(
        _IPV6 if len(entry.client) == 16 else 0,
        entry.protocol,
        _ENTRY.size + len(body),
        entry.flags,
        entry.state,
        entry.client_port,
        entry.virtual_port,
        entry.server_port,
        entry.mark,
        entry.seconds,
    )
    return head + body


def _options(entry: Entry) -> bytes:
    values = {
        _OPTION_SEQUENCE: entry.sequence,
        _OPTION_DATA: entry.engine_data,
        _OPTION_NAME: entry.engine.encode("ascii"),
        _OPTION_FULLNAT: _FULLNAT.pack(*entry.fullnat) if entry.fullnat else b"",
    }
    return b"".join(bytes((kind, len(value))) + value for kind, value in values.items() if value)


def assemble(sync_id: int, entries: Iterable[bytes], max_length: int = MAX_LENGTH) -> Iterator[bytes]:
    """Pack encoded entries into as few messages of at most ``max_length`` bytes as possible."""
    body, count = b"", 0
    for entry in entries:
        padding = bytes(-len(body) % 4)  # padding precedes the entry, so the last entry of a message has none after it
        if count and (count == MAX_ENTRIES or _HEADER.size + len(body) + len(padding) + len(entry) > max_length):
            yield _message(sync_id, body, count)
            body, count, padding = b"", 0, b""
        body += padding + entry
        count += 1
    if count:
        yield _message(sync_id, body, count)


def _message(sync_id: int, body: bytes, count: int) -> bytes:
    return _HEADER.pack(0, sync_id, _HEADER.size + len(body), count, 1, 0) + body


# -- receiving --------------------------------------------------------------------------------------------------------


def decode(message: bytes, sync_id: int = 0) -> DecodedMessage:
    """Return the entries of a message; ``sync_id`` 0 accepts every id.

    As in the kernel, an entry with a wrong length ends the message; an entry with an invalid value is skipped.
    """
    if len(message) < _HEADER_0.size:
        return DecodedMessage([], [SyncDropReason.TRUNCATED])
    count_0, received_id, size = _HEADER_0.unpack_from(message)  # id and size have the same offsets in version 1
    if size != len(message):
        return DecodedMessage([], [SyncDropReason.SIZE])
    if sync_id and received_id != sync_id:
        return DecodedMessage([], [SyncDropReason.SYNC_ID])
    if count_0 == 0 and len(message) >= _HEADER.size:
        *_, count, version, spare = _HEADER.unpack_from(message)
        if version == 1 and spare == 0:
            return _decode_1(message, count)
    return _decode_0(message, count_0)


def split(message: bytes, sync_id: int) -> list[tuple[bytes, ...]] | None:
    """Return the entries of an ordinary message as ``_PLAIN_ENTRIES``, or ``None`` if the message needs ``decode``.

    The values are not validated. A caller can use ``decode_parts`` once for all entries that differ only in their client.
    """
    entries, start = [], _HEADER.size
    try:
        while start < len(message):
            layout = _PLAIN_ENTRIES[message[start : start + 4]]
            entries.append(layout.unpack_from(message, start))
            start += layout.size
        return entries if message.startswith(_HEADER.pack(0, sync_id or message[1], start, len(entries), 1, 0)) else None
    except (LookupError, struct.error):
        return None


def decode_parts(parts: tuple[bytes, ...]) -> Entry | SyncDropReason:
    data = b"".join(parts)
    return _entry(_ENTRY.unpack_from(data), data[_ENTRY.size :], b"")


def _decode_1(message: bytes, count: int) -> DecodedMessage:
    received = DecodedMessage([], [])
    start = _HEADER.size
    for _ in range(count):
        start = (start + 3) & ~3  # entries are aligned to four bytes; their lengths exclude the padding
        addresses = start + _ENTRY.size
        if addresses > len(message):
            received.add(SyncDropReason.TRUNCATED)
            break
        fields = _ENTRY.unpack_from(message, start)
        kind, _protocol, version_and_length = fields[:3]
        options = addresses + 3 * (16 if kind & _IPV6 else 4)
        end = start + (version_and_length & _LENGTH_MASK)
        fault = None
        if version_and_length >> _VERSION_SHIFT:
            fault = SyncDropReason.ENTRY_VERSION
        elif end < options:
            fault = SyncDropReason.ENTRY_LENGTH
        elif end > len(message):
            fault = SyncDropReason.TRUNCATED
        if fault is not None:  # the start of the next entry is unknown
            received.add(fault)
            break
        received.add(_entry(fields, message[addresses:options], message[options:end]))
        start = end
    return received


def _entry(fields: tuple[int, ...], addresses: bytes, options: bytes) -> Entry | SyncDropReason:
    kind, protocol, _, flags, state, client_port, virtual_port, server_port, mark, seconds = fields
    if kind & ~_IPV6:
        return SyncDropReason.TYPE
    width = len(addresses) // 3
    entry = Entry(
        protocol=protocol,
        client=addresses[:width],
        client_port=client_port,
        virtual=addresses[width : 2 * width],
        virtual_port=virtual_port,
        server=addresses[2 * width :],
        server_port=server_port,
        state=state,
        flags=flags,
        seconds=seconds,
        mark=mark,
    )
    if options:  # only for FULLNAT, FTP and persistence engines; skipping this keeps a flood of entries cheap
        values = _read_options(options)
        if values is None:
            return SyncDropReason.OPTION
        entry = msgspec.structs.replace(
            entry,
            sequence=values.get(_OPTION_SEQUENCE, b""),
            engine=values.get(_OPTION_NAME, b"").decode("ascii", "replace"),
            engine_data=values.get(_OPTION_DATA, b""),
            fullnat=Fullnat(*_FULLNAT.unpack(values[_OPTION_FULLNAT])) if _OPTION_FULLNAT in values else None,
        )
    return check(entry) or entry


def check(entry: Entry) -> SyncDropReason | None:
    """Return why an entry is invalid, ``None`` when it is valid."""
    template = entry.flags & TEMPLATE
    # No kernel sends such entries, and recent kernels reject them too.
    if entry.flags & ONE_PACKET or (template and entry.flags & NO_CLIENT_PORT):
        return SyncDropReason.FLAGS
    if template and entry.fullnat:
        return SyncDropReason.OPTION
    states = _TEMPLATE_STATES.get(entry.protocol) if template else _STATES.get(entry.protocol)
    if states is None:
        return SyncDropReason.PROTOCOL
    if entry.state >= states:
        return SyncDropReason.STATE
    return SyncDropReason.TIME_OUT if entry.seconds > MAX_SECONDS else None


def _read_options(data: bytes) -> dict[int, bytes] | None:
    """Return options by type; ``None`` when one has an invalid length, or is unknown and must not be ignored."""
    values: dict[int, bytes] = {}
    while data:
        if len(data) < 2 or not data[1] or 2 + data[1] > len(data):
            return None
        kind, length = data[0] & ~_IGNORABLE, data[1]
        if kind in values or (kind == _OPTION_SEQUENCE and length != _SEQUENCE_SIZE):
            return None
        if kind == _OPTION_NAME and length > _MAX_ENGINE_NAME:
            return None
        if kind == _OPTION_FULLNAT and length != _FULLNAT.size:
            return None
        if kind in (_OPTION_SEQUENCE, _OPTION_DATA, _OPTION_NAME, _OPTION_FULLNAT):
            values[kind] = data[2 : 2 + length]
        elif not data[0] & _IGNORABLE:
            return None
        data = data[2 + length :]
    return values


# -- version 0 --------------------------------------------------------------------------------------------------------

_HEADER_0: Final = struct.Struct("!BBH")
"""Number of entries, sync id, size."""
_ENTRY_0: Final = struct.Struct("!BBHHH4s4s4sHH")
"""Reserved, protocol, ports and addresses of client, virtual server and server, flags, state."""
_TEMPLATE_0_S: Final = 180
"""The timeout that the kernel assigns to a template without one."""


def _decode_0(message: bytes, count: int) -> DecodedMessage:
    """Version 0 has IPv4 only and no timeouts. Its sequence data is in the sender's byte order, and is ignored."""
    received = DecodedMessage([], [])
    start = _HEADER_0.size
    for _ in range(count):
        if start + _ENTRY_0.size > len(message):
            received.add(SyncDropReason.TRUNCATED)
            break
        fields = _ENTRY_0.unpack_from(message, start)
        _, protocol, client_port, virtual_port, server_port, client, virtual, server, flags, state = fields
        start += _ENTRY_0.size
        if flags & (OUT_SEQUENCE | IN_SEQUENCE):
            start += _SEQUENCE_SIZE
            if start > len(message):
                received.add(SyncDropReason.TRUNCATED)
                break
        entry = Entry(
            protocol=protocol,
            client=client,
            client_port=client_port,
            virtual=virtual,
            virtual_port=virtual_port,
            server=server,
            server_port=server_port,
            state=state,
            flags=flags & ~(OUT_SEQUENCE | IN_SEQUENCE),
            seconds=_TEMPLATE_0_S if flags & TEMPLATE else 0,
        )
        received.add(check(entry) or entry)
    return received
