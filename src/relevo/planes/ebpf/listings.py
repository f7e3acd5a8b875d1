"""The deny and allow lists of the eBPF plane: one longest-prefix-match map, consulted for packets that have no connection yet.

    relevo access deny 198.51.100.0/24     ``change``: the entry has the source ``COMMAND``, and no file overrides it
    deny_file /etc/relevo/denied           ``read``, at every reload: the entries have the number of that reading as their source

A file is loaded on top of its previous contents. Afterwards, the entries that still have an older number were not in it, and are
deleted. So a prefix that stays denied is never let in meanwhile.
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
"""``struct policy_key``: prefix length and address. An IPv4 address is mapped into IPv6, so its prefix length is 96 more."""
COMMAND: Final = 0
"""The source of an entry of ``relevo access``. Any other number identifies one reading of a file."""
BATCH: Final = 16_384
"""Prefixes in one system call."""
EVERYBODY: Final = {"IPv4": (96, int.from_bytes(MAPPED + bytes(4))), "IPv6": (0, 0)}
"""The prefix that covers each IP version, as length and address."""
PIECES_BITS: Final = 8
"""``everybody_denied`` notices prefixes up to this length that together cover everything, as 0.0.0.0/1 and 128.0.0.0/1 do."""
CLOSED: Final = (TcpState.TIME_WAIT, TcpState.CLOSE)
"""The TCP states in which deleting a connection affects no client."""


class Reading(msgspec.Struct):
    """A file that is being read in parts: the source number of its entries, and the counts of its valid and invalid lines."""

    source: int
    tally: Tally = msgspec.field(default_factory=Tally)


def key_of(prefix: bytes) -> bytes:
    """Return the map's key for an address or prefix; ``ValueError`` or ``OSError`` if it is invalid."""
    return KEY.pack(*prefix_of(prefix))


def _canonical(key: bytes) -> bytes:
    """Return a key with its host bits cleared; the map ignores them."""
    bits, data = KEY.unpack(key)
    host_bits = 128 - bits
    return KEY.pack(bits, (int.from_bytes(data, "big") >> host_bits << host_bits).to_bytes(16, "big"))


def text_of(key: bytes) -> str:
    """Return the address or network of a key."""
    return text_of_prefix(*KEY.unpack(key))


def text_of_prefix(bits: int, data: bytes) -> str:
    """Format a prefix of a 16-byte address; a single address has no length."""
    if data.startswith(MAPPED) and bits >= 96:
        network = ip_network((data[12:], bits - 96), strict=False)
    else:
        network = ip_network((data, bits), strict=False)
    return str(network.network_address) if network.num_addresses == 1 else str(network)


class AccessLists:
    """The map of one instance. With a million prefixes its methods take seconds: run them in a thread."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._map = instance.maps["listings"]
        self._busy = threading.Lock()
        self._readings: dict[Access, Reading] = {}
        self._counts: Counter[int] | None = None  # the entries by ``enum access``; ``None`` until they are first counted
        self._commanded: set[bytes] = set()  # the canonical keys with the source ``COMMAND``; filled with ``_counts``
        self.everybody_denied: tuple[str, ...] = ()  # the IP versions of which no client is let in

    def counts(self) -> tuple[int, int]:
        """Return how many prefixes were denied, and how many allowed, at the last count."""
        counted = self._counts or Counter()
        return counted[NUMBERS[Access.DENY]], counted[NUMBERS[Access.ALLOW]]

    def _counted(self) -> Counter[int]:
        """Return ``_counts``. The first call scans the map, which a previous daemon may have filled."""
        if self._counts is None:
            self._counts = Counter()
            for key, access, source, _ in self._entries():
                self._counts[access] += 1
                if source == COMMAND:
                    self._commanded.add(_canonical(key))
            self._update_flags()
        return self._counts

    def _entries(self) -> Iterator[tuple[bytes, int, int, int]]:
        """Yield the key, access, source and packet count of every entry."""
        for keys, values in self._map.batches(BATCH):
            for place, (access, source, packets) in enumerate(VALUE.iter_unpack(values)):
                yield keys[place * KEY.size : (place + 1) * KEY.size], access, source, packets

    def _update_flags(self) -> None:
        """Switch the programs' look-up off while the map is empty, and work out ``everybody_denied``."""
        self._instance.set_flag(SettingFlag.LISTINGS, on=bool(self._counts and self._counts.total()))
        versions = [version for version, everybody in EVERYBODY.items() if self._is_all_denied(*everybody, PIECES_BITS)]
        if versions and self.counts()[1]:  # denying all but an allow list is a policy, not a mistake to warn of
            allowed = (key for key, access, _, _ in self._entries() if access == NUMBERS[Access.ALLOW])
            excepted = {"IPv6" if ":" in text_of(key) else "IPv4" for key in allowed}
            versions = [version for version in versions if version not in excepted]
        self.everybody_denied = tuple(versions)

    def _is_all_denied(self, bits: int, first: int, halvings: int) -> bool:
        """Whether a prefix is denied as a whole, or both its halves are, down to ``halvings`` levels."""
        value = self._map.lookup(KEY.pack(bits, first.to_bytes(16)))  # finds this prefix, or a shorter one that covers it
        if value is not None and VALUE.unpack(value)[0] == NUMBERS[Access.DENY]:
            return True
        halves = (first, first | (1 << (127 - bits)))
        return bool(halvings) and all(self._is_all_denied(bits + 1, half, halvings - 1) for half in halves)

    # -- changes -----------------------------------------------------------------------------------------------

    def change(self, request: AccessChange) -> None:
        """Apply ``relevo access``. An invalid prefix raises ``PlaneError`` before anything is changed."""
        forgotten = _keys(request.forget)
        listed = dict.fromkeys(_keys(request.deny), Access.DENY) | dict.fromkeys(_keys(request.allow), Access.ALLOW)
        with self._busy:
            counts = self._counted()
            for key in (*forgotten, *listed):
                self._forget(key, counts)
            self._commanded -= set(map(_canonical, forgotten))
            self._commanded |= set(map(_canonical, listed))
            for key, access in listed.items():
                self._store([key], VALUE.pack(NUMBERS[access], COMMAND, 0))
                counts[NUMBERS[access]] += 1
            self._update_flags()

    def _forget(self, key: bytes, counts: Counter[int]) -> None:
        value = self._map.lookup(key)  # this may find a shorter prefix; then ``delete`` finds nothing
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
        """Add the prefixes in one part of a file. After the last part, drop its stale entries and return a summary."""
        with self._busy:
            self._counted()
            if part.first:
                # The time in microseconds differs from the number of any earlier reading, even by a previous daemon.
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
            if reading.tally.is_no_list:  # no line was valid: keep the previous contents
                self._update_flags()
            else:
                self._drop_stale(part.access, reading.source)
            return _report(part, reading.tally)

    def _drop_stale(self, access: Access, source: int) -> None:
        """Delete the entries of earlier readings, and count the rest."""
        counts: Counter[int] = Counter()
        stale = []  # deleted afterwards: the kernel continues a listing from the last key that it has returned
        for key, listed, origin, _ in self._entries():
            if listed == NUMBERS[access] and origin not in (COMMAND, source):
                stale.append(key)
            else:
                counts[listed] += 1
        for first in range(0, len(stale), BATCH):
            keys = stale[first : first + BATCH]
            self._map.delete_many(b"".join(keys), len(keys))
        self._counts = counts
        self._update_flags()

    # -- queries and connections -------------------------------------------------------------------------------

    def listings(self, limit: int) -> Listings:
        """Return the counts, and the ``limit`` prefixes that have matched the most packets."""
        with self._busy:
            busiest = nlargest(limit, self._entries(), key=lambda entry: entry[3]) if limit else []
            counts = self._counted()
        return Listings(
            denied=counts[NUMBERS[Access.DENY]],
            allowed=counts[NUMBERS[Access.ALLOW]],
            everybody_denied=self.everybody_denied,
            first=tuple(
                Listing(prefix=text_of(key), access=ACCESS_OF[access], packets=packets, from_file=source != COMMAND)
                for key, access, source, packets in busiest
            ),
        )

    def is_denied(self, address: bytes) -> bool:
        """Whether the client with this address (16 bytes) is denied."""
        value = self._map.lookup(KEY.pack(128, address))
        return value is not None and VALUE.unpack(value)[0] == NUMBERS[Access.DENY]

    def end_connections(self) -> Ended:
        """Delete the connections of denied clients; return how many were open."""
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
    """Return the prefixes that have host bits set, each with the network that it really covers."""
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


def _report(part: AccessPart, tally: Tally) -> ListRead:
    if tally.is_no_list:
        return ListRead(mistakes=f"{tally.mistakes()}; as no line is right, what it had before counts")
    verb = "denied" if part.access is Access.DENY else "always allowed"
    mistakes = tally.mistakes() and f"{tally.mistakes()}; the other lines count"
    return ListRead(f"{part.file}: {tally.prefixes} prefixes are {verb}" if part.file else "", mistakes)
