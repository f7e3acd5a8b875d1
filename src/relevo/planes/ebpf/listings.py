"""The deny and allow lists of the eBPF plane: one longest-prefix-match map, consulted for packets that have no connection yet.

    relevo access deny 198.51.100.0/24     ``change``: the entry has the source ``COMMAND``, and no file overrides it
    deny_file /etc/relevo/denied           ``read``, at every reload: the entries have the source ``FILE``

A file is read to its end before the map changes, so one that is no list or has no room changes nothing. Then only the difference
is written: a prefix that stays denied is never let in meanwhile, and keeps its count of packets.
"""

from __future__ import annotations

import struct
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from heapq import nlargest
from ipaddress import ip_network
from itertools import islice, starmap
from socket import IPPROTO_TCP
from typing import Final

import msgspec

from relevo.errors import PlaneError
from relevo.host.files.prefix_lists import Tally, prefixes_in
from relevo.host.files.prefix_notation import prefix_of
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
COMMAND, FILE = 0, 1
"""The sources of entries. Every number but ``COMMAND`` means a file."""
BATCH: Final = 16_384
"""Prefixes in one system call."""
EVERYBODY: Final = {"IPv4": (96, int.from_bytes(MAPPED + bytes(4))), "IPv6": (0, 0)}
"""The prefix that covers each IP version, as length and address."""
PIECES_BITS: Final = 8
"""``everybody_denied`` notices prefixes up to this length that together cover everything, as 0.0.0.0/1 and 128.0.0.0/1 do."""
CLOSED: Final = (TcpState.TIME_WAIT, TcpState.CLOSE)
"""The TCP states in which deleting a connection affects no client."""


class Reading(msgspec.Struct):
    """A file that is being read in parts: its canonical keys so far, and the counts of its valid and invalid lines."""

    keys: set[bytes] = set()
    tally: Tally = msgspec.field(default_factory=Tally)


class AccessLists:
    """The map of one instance. With a million prefixes its methods take seconds: run them in a thread."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._map = instance.maps["listings"]
        self._busy = threading.Lock()
        self._readings: dict[Access, Reading] = {}
        self._counts: Counter[int] | None = None  # the entries by ``enum access``; ``None`` until they are first counted
        self.everybody_denied: tuple[str, ...] = ()  # the IP versions of which no client is let in

    def counts(self) -> tuple[int, int]:
        """Return how many prefixes were denied, and how many allowed, at the last count."""
        counted = self._counts or Counter()
        return counted[NUMBERS[Access.DENY]], counted[NUMBERS[Access.ALLOW]]

    def _counted(self) -> Counter[int]:
        """Return ``_counts``. The first call scans the map, which a previous daemon may have filled."""
        if self._counts is None:
            self._counts = Counter(access for _, access, _, _ in self._entries())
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
        """Apply ``relevo access``. An invalid prefix, or lack of room, raises ``PlaneError`` before anything is changed."""
        forgotten = _keys(request.forget)
        listed = dict.fromkeys(_keys(request.deny), Access.DENY) | dict.fromkeys(_keys(request.allow), Access.ALLOW)
        with self._busy:
            counts = self._counted()
            if counts.total() + len(listed) > self._map.max_entries:  # only then is it worth seconds to know which are new
                present = {_canonical(key) for key, _, _, _ in self._entries()}
                self._require_room(len(present.difference(forgotten).union(listed)))
            for key in (*forgotten, *listed):
                self._forget(key, counts)
            for key, access in listed.items():
                self._store([key], access, COMMAND)
                counts[NUMBERS[access]] += 1
            self._update_flags()

    def _forget(self, key: bytes, counts: Counter[int]) -> None:
        value = self._map.lookup(key)  # this may find a shorter prefix; then ``delete`` finds nothing
        if value is not None and self._map.delete(key):
            counts[VALUE.unpack(value)[0]] -= 1

    def _require_room(self, prefixes: int) -> None:
        if prefixes > self._map.max_entries:
            raise PlaneError(f"no more than {self._map.max_entries:,} prefixes can be listed: what was listed before counts")

    def _store(self, keys: Iterable[bytes], access: Access, source: int) -> None:
        value = VALUE.pack(NUMBERS[access], source, 0)
        for batch in _batches(keys):
            self._map.update_many(b"".join(batch), value * len(batch), len(batch))

    def read(self, part: AccessPart) -> ListRead:
        """Note the prefixes in one part of a file. After the last part, they replace the former ones; return a summary then."""
        with self._busy:
            reading = Reading() if part.first else self._readings.pop(part.access)
            reading.keys.update(map(_canonical, starmap(KEY.pack, prefixes_in(part.lines, reading.tally))))
            self._require_room(len(reading.keys))
            if not part.last:
                self._readings[part.access] = reading
                return ListRead()
            if reading.tally.is_no_list:
                self._counted()
            else:
                self._replace(part.access, reading.keys)
            return _report(part, reading.tally)

    def _replace(self, access: Access, missing: set[bytes]) -> None:
        """Make ``missing`` what the file of ``access`` has listed; the set loses the keys that need no writing."""
        counts: Counter[int] = Counter()
        stale = []  # deleted afterwards: the kernel continues a listing from the last key that it has returned
        overruled = []
        own, denied = NUMBERS[access], NUMBERS[Access.DENY]
        for key, listed, source, _ in self._entries():
            prefix = _canonical(key)
            if prefix not in missing and listed == own and source != COMMAND:
                stale.append(key)
            elif prefix in missing and listed == denied != own and source != COMMAND:  # who is in both files is allowed
                overruled.append(key)
            else:
                missing.discard(prefix)
                counts[listed] += 1
        self._require_room(counts.total() + len(missing))
        # New prefixes come first as far as there is room: they may cover the clients of those that go.
        room = self._map.max_entries - counts.total() - len(stale) - len(overruled)
        self._counts = None  # not known if the kernel refuses one of these calls
        self._delete(overruled)
        keys = iter(missing)
        self._store(islice(keys, room), access, FILE)
        self._delete(stale)
        self._store(keys, access, FILE)
        counts[own] += len(missing)
        self._counts = counts
        self._update_flags()

    def _delete(self, keys: Iterable[bytes]) -> None:
        for batch in _batches(keys):
            self._map.delete_many(b"".join(batch), len(batch))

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


def key_of(prefix: bytes) -> bytes:
    """Return the map's key for an address or prefix; ``ValueError`` or ``OSError`` if it is invalid."""
    return KEY.pack(*prefix_of(prefix))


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


def _canonical(key: bytes) -> bytes:
    """Return a key with its host bits cleared; the map ignores them."""
    bits, data = KEY.unpack(key)
    if bits == 128:  # most of a long list
        return key
    host_bits = 128 - bits
    return KEY.pack(bits, (int.from_bytes(data, "big") >> host_bits << host_bits).to_bytes(16, "big"))


def _batches(keys: Iterable[bytes]) -> Iterator[list[bytes]]:
    remaining = iter(keys)
    while batch := list(islice(remaining, BATCH)):
        yield batch


def _keys(prefixes: Iterable[str]) -> list[bytes]:
    keys = []
    for prefix in prefixes:
        try:
            keys.append(_canonical(key_of(prefix.encode())))
        except (ValueError, OSError):
            raise PlaneError(f"'{prefix}' is no address or prefix", hint="such as 192.0.2.0/24") from None
    return keys


def _report(part: AccessPart, tally: Tally) -> ListRead:
    if tally.is_no_list:
        return ListRead(mistakes=f"{tally.mistakes()}; as no line is right, what it had before counts")
    verb = "denied" if part.access is Access.DENY else "always allowed"
    mistakes = tally.mistakes() and f"{tally.mistakes()}; the other lines count"
    return ListRead(f"{part.file}: {tally.prefixes} prefixes are {verb}" if part.file else "", mistakes)
