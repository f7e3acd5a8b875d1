"""Who is let in and who is not: the map of prefixes that the programs look up for packets without connection.

Prefixes come by command, and from files that are read again at each reload (``host.files.prefix_lists``).

Each prefix has the number of its source. So a file is read over the former one: what has an older number afterwards was not in
it, and goes. Nobody who stays denied is let in meanwhile.
"""

from __future__ import annotations

import errno
import struct
import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from heapq import nlargest
from ipaddress import ip_network
from itertools import starmap
from socket import IPPROTO_TCP
from typing import Final

import msgspec

from relevo.errors import PlaneError
from relevo.host.files.prefix_lists import Tally, prefix_of, prefixes_in
from relevo.model.access import Access, AccessChange, AccessPart, Ended, Listing, Listings, ListRead
from relevo.planes.ebpf.instance import Instance
from relevo.planes.ebpf.layout import MAPPED, ConnectionFlag, SettingFlag, TcpState, signed

NUMBERS: Final = {Access.DENY: 1, Access.ALLOW: 2}
"""``enum access``."""
ACCESS_OF: Final = {number: access for access, number in NUMBERS.items()}
VALUE: Final = struct.Struct("<IIQ")
"""``struct listing``: access, source, packets."""
KEY: Final = struct.Struct("<I16s")
"""``struct policy_key``: bits of the prefix, and the address. IPv4 addresses are mapped, so that their prefixes begin at 96."""
COMMAND: Final = 0
"""The source of what an administrator has listed; other numbers name the reading of a file."""
BATCH: Final = 16_384
"""Prefixes in one system call."""
EVERYBODY: Final = {"IPv4": (96, int.from_bytes(MAPPED + bytes(4))), "IPv6": (0, 0)}
"""All addresses of each version: bits, and the first address."""
PIECES_BITS: Final = 8
"""Everybody is known to be denied if prefixes up to this length say so together, as 0.0.0.0/1 and 128.0.0.0/1 do."""
CLOSED: Final = (TcpState.TIME_WAIT, TcpState.CLOSE)
"""States of entries whose end nobody notices."""


class Reading(msgspec.Struct):
    """A file while it is being read: the number that its entries have, and what its lines were."""

    source: int
    tally: Tally = msgspec.field(default_factory=Tally)


def key_of(prefix: bytes) -> bytes:
    """Return the key of an address or network; ``ValueError`` or ``OSError`` if it is none."""
    return KEY.pack(*prefix_of(prefix))


def _canonical(key: bytes) -> bytes:
    """Return a key without the bits behind its prefix, which make no difference to the map."""
    bits, data = KEY.unpack(key)
    return KEY.pack(bits, (int.from_bytes(data, "big") >> 128 - bits << 128 - bits).to_bytes(16, "big"))


def text_of(key: bytes) -> str:
    """Return the address or network of a key."""
    return text_of_prefix(*KEY.unpack(key))


def text_of_prefix(bits: int, data: bytes) -> str:
    """Return an address or network of ``bits`` of its 16 bytes."""
    if data.startswith(MAPPED) and bits >= 96:
        network = ip_network((data[12:], bits - 96), strict=False)
    else:
        network = ip_network((data, bits), strict=False)
    return str(network.network_address) if network.num_addresses == 1 else str(network)


class AccessLists:
    """The map of an instance. Its functions take up to some seconds with a million prefixes: run them in a thread."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._map = instance.maps["listings"]
        self._busy = threading.Lock()
        self._readings: dict[Access, Reading] = {}
        self._counts: Counter[int] | None = None  # by access; None: not counted yet
        self._commanded: set[bytes] = set()  # keys that a file must not change, since when they were counted
        self.everybody_denied: tuple[str, ...] = ()

    def counts(self) -> tuple[int, int]:
        """Return how many prefixes are denied, and how many allowed, as they were counted last."""
        counted = self._counts or Counter()
        return counted[NUMBERS[Access.DENY]], counted[NUMBERS[Access.ALLOW]]

    def _counted(self) -> Counter[int]:
        if self._counts is None:
            self._counts = Counter()
            for key, access, source, _ in self._entries():
                self._counts[access] += 1
                if source == COMMAND:
                    self._commanded.add(_canonical(key))
            self._tell_programs()
        return self._counts

    def _entries(self) -> Iterator[tuple[bytes, int, int, int]]:
        """Yield key, access, source and packets of everything."""
        for keys, values in self._map.batches(BATCH):
            for place, (access, source, packets) in enumerate(VALUE.iter_unpack(values)):
                yield keys[place * KEY.size : (place + 1) * KEY.size], access, source, packets

    def _tell_programs(self) -> None:
        self._instance.set_flag(SettingFlag.LISTINGS, on=bool(self._counts and self._counts.total()))
        versions = [version for version, everybody in EVERYBODY.items() if self._is_all_denied(*everybody, PIECES_BITS)]
        if versions and self.counts()[1]:  # to deny all but those who are allowed is a policy, and no slip
            allowed = (key for key, access, _, _ in self._entries() if access == NUMBERS[Access.ALLOW])
            excepted = {"IPv6" if ":" in text_of(key) else "IPv4" for key in allowed}
            versions = [version for version in versions if version not in excepted]
        self.everybody_denied = tuple(versions)

    def _is_all_denied(self, bits: int, first: int, halvings: int) -> bool:
        """Whether a network is denied as a whole, or each of its halves is."""
        value = self._map.lookup(KEY.pack(bits, first.to_bytes(16)))  # the longest prefix that is no longer than this one
        if value is not None and VALUE.unpack(value)[0] == NUMBERS[Access.DENY]:
            return True
        halves = (first, first | 1 << 127 - bits)
        return bool(halvings) and all(self._is_all_denied(bits + 1, half, halvings - 1) for half in halves)

    # -- changes -----------------------------------------------------------------------------------------------

    def change(self, wanted: AccessChange) -> None:
        """List prefixes, or list them no longer; ``PlaneError`` if one is none, and then nothing changes."""
        forgotten = _keys(wanted.forget)
        listed = dict.fromkeys(_keys(wanted.deny), Access.DENY) | dict.fromkeys(_keys(wanted.allow), Access.ALLOW)
        with self._busy:
            counts = self._counted()
            for key in (*forgotten, *listed):
                self._forget(key, counts)
            self._commanded -= set(map(_canonical, forgotten))
            self._commanded |= set(map(_canonical, listed))
            for key, access in listed.items():
                self._store([key], VALUE.pack(NUMBERS[access], COMMAND, 0))
                counts[NUMBERS[access]] += 1
            self._tell_programs()

    def _forget(self, key: bytes, counts: Counter[int]) -> None:
        value = self._map.lookup(key)  # that of a shorter prefix, if this one is not listed: then there is nothing to delete
        if value is not None and self._map.delete(key):
            counts[VALUE.unpack(value)[0]] -= 1

    def _store(self, keys: Sequence[bytes], value: bytes) -> None:
        try:
            self._map.update_many(b"".join(keys), value * len(keys), len(keys))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            raise PlaneError(f"no more than {self._map.max_entries:,} prefixes can be listed") from error

    def read(self, part: AccessPart) -> ListRead:
        """List what a part of a file has. After its last one return what the file had."""
        with self._busy:
            self._counted()
            if part.first:
                # Another number than that of any reading before, also by a former daemon: the time, in microseconds.
                self._readings[part.access] = Reading(max(1, time.time_ns() // 1000 & 0xFFFFFFFF))
            reading = self._readings[part.access]
            value = VALUE.pack(NUMBERS[part.access], reading.source, 0)
            keys: list[bytes] = []
            for key in starmap(KEY.pack, prefixes_in(part.lines, reading.tally)):
                if self._commanded and _canonical(key) in self._commanded:
                    continue
                keys.append(key)
                if len(keys) == BATCH:
                    self._store(keys, value)
                    keys = []
            if keys:
                self._store(keys, value)
            self._instance.set_flag(SettingFlag.LISTINGS, on=True)
            if not part.last:
                return ListRead()
            del self._readings[part.access]
            if reading.tally.is_no_list:
                self._tell_programs()
            else:
                self._forget_former(part.access, reading.source)
            return _told(part, reading.tally)

    def _forget_former(self, access: Access, source: int) -> None:
        """Forget what only former readings had, and count what is left."""
        counts: Counter[int] = Counter()
        former = []  # deleted later: the kernel lists on from the last key that it returned
        for key, listed, origin, _ in self._entries():
            if listed == NUMBERS[access] and origin not in (COMMAND, source):
                former.append(key)
            else:
                counts[listed] += 1
        for first in range(0, len(former), BATCH):
            keys = former[first : first + BATCH]
            self._map.delete_many(b"".join(keys), len(keys))
        self._counts = counts
        self._tell_programs()

    # -- who it concerns ---------------------------------------------------------------------------------------

    def listings(self, limit: int) -> Listings:
        """Return what is listed; at most ``limit`` prefixes, those with the most packets."""
        with self._busy:
            most = nlargest(limit, self._entries(), key=lambda entry: entry[3]) if limit else []
            counts = self._counted()
        return Listings(
            denied=counts[NUMBERS[Access.DENY]],
            allowed=counts[NUMBERS[Access.ALLOW]],
            everybody_denied=self.everybody_denied,
            first=tuple(
                Listing(prefix=text_of(key), access=ACCESS_OF[access], packets=packets, from_file=source != COMMAND)
                for key, access, source, packets in most
            ),
        )

    def is_denied(self, address: bytes) -> bool:
        """Whether the client with this address (16 bytes) is denied."""
        value = self._map.lookup(KEY.pack(128, address))
        return value is not None and VALUE.unpack(value)[0] == NUMBERS[Access.DENY]

    def end_connections(self) -> Ended:
        """Delete the connections of who is denied; return how many were open."""
        denied: dict[bytes, bool] = {}  # most clients have many connections, and each look-up is a system call
        ended: Counter[bytes] = Counter()
        now = self._instance.jiffies()
        for place, entry in self._instance.entries():
            client = bytes(entry.client.bytes)
            if client not in denied:
                denied[client] = self.is_denied(client)
            if denied[client]:
                is_over = entry.flags & ConnectionFlag.TEMPLATE or signed(entry.expires - now) <= 0
                is_open = not is_over and not (entry.protocol == IPPROTO_TCP and entry.state in CLOSED)
                if self._instance.delete(place, entry.client_port) and is_open:
                    ended[client] += 1
        return Ended(clients=len(ended), connections=ended.total())


def widened(prefixes: Iterable[str]) -> dict[str, str]:
    """Return the networks that those prefixes mean which have bits behind their length."""
    keys = {prefix: key_of(prefix.encode()) for prefix in prefixes}
    return {prefix: text_of(key) for prefix, key in keys.items() if key != _canonical(key)}


def _keys(prefixes: Iterable[str]) -> list[bytes]:
    keys = []
    for prefix in prefixes:
        try:
            keys.append(key_of(prefix.encode()))
        except (ValueError, OSError):
            raise PlaneError(f"'{prefix}' is no address or prefix", hint="such as 192.0.2.0/24") from None
    return keys


def _told(part: AccessPart, tally: Tally) -> ListRead:
    if tally.is_no_list:
        return ListRead(mistakes=f"{tally.mistakes()}; as no line is right, what it had before counts")
    what = "denied" if part.access is Access.DENY else "always allowed"
    mistakes = tally.mistakes() and f"{tally.mistakes()}; the other lines count"
    return ListRead(f"{part.file}: {tally.prefixes} prefixes are {what}" if part.file else "", mistakes)
