"""Loads ``ipvs_handshakes.bpf.c``, and accesses its maps as shared memory, which needs no privileges after loading."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Iterator
from ctypes import Structure, c_uint8, c_uint16, c_uint32, c_uint64, sizeof
from typing import Final

from relevo.model.plane_state import ClientOutcomes, Handshakes
from relevo.planes.ebpf.object_paths import IPVS_HANDSHAKES
from relevo.planes.ebpf.ring_buffer import NotificationRing
from relevo.planes.ebpf.shared_arrays import MmapArray
from relevo.planes.ipvs.bpf_object import BpfObject

TIMEOUT_MS: Final = 3000
"""A handshake without a result has failed after this time. The programs have the same constant."""
_CLIENT_UNKNOWN, _CLIENT_SERVED_BEFORE = 0, 1


class Record(Structure):
    _fields_ = (
        ("key", c_uint64),
        ("next", c_uint32),
        ("notified_at", c_uint32),
        ("waiting_since", c_uint32),
        ("has_replied", c_uint32),
        ("counters", c_uint64 * 5),
    )


class Handshake(Structure):
    _fields_ = (
        ("flow", c_uint32),
        ("sequence", c_uint32),
        ("virtual", c_uint32),
        ("begun_at", c_uint32),
        ("open_flow", c_uint32),
        ("server_sequence", c_uint32),
        ("service", c_uint16),
        ("server", c_uint16),
        ("is_waiting", c_uint8),
        ("is_forwarded", c_uint8),
        ("is_port_known", c_uint8),
        ("client", c_uint8),
    )


class _Bucket(Structure):
    _fields_ = (("next", c_uint64),)


class _Flag(Structure):
    _fields_ = (("is_set", c_uint64),)


class HandshakeMaps(BpfObject):
    """The loaded programs, and a record of counters for each key (``keys``)."""

    def __init__(self) -> None:
        super().__init__(IPVS_HANDSHAKES)
        self.capacity = self.maps["records"].max_entries - 1
        self.ring = NotificationRing(self.maps["notifications"])
        self._records = MmapArray(self.maps["records"], Record)
        self._buckets = MmapArray(self.maps["buckets"], _Bucket)
        self._observes_udp = MmapArray(self.maps["observes_udp"], _Flag)
        self._numbers: dict[int, int] = {}  # by key
        self._highest = 0
        # A number is reused only when no handshake waits for it, so that a new server never gets the failures of another.
        self._released: set[int] = set()
        self._free: set[int] = set()
        # The results of ``expire``, by number. This process cannot add to the shared counters atomically.
        self._failed: Counter[int] = Counter()
        self._confirmed: Counter[int] = Counter()
        self._known_failed: Counter[int] = Counter()
        self._replies: Counter[int] = Counter()  # how often ``has_replied`` was found set

    def close(self) -> None:
        self.ring.close()
        super().close()

    # -- records -----------------------------------------------------------------------------------------------

    def set_keys(self, keys: Collection[int]) -> int:
        """Keep records for exactly these keys; return the number of keys for which there is no room."""
        for key in self._numbers.keys() - keys:
            self._unlink(key)
        for key in keys:
            if key not in self._numbers and (number := self._allocate()):
                self._link(key, number)
        return len(keys) - len(self._numbers)

    def set_udp(self, *, is_observed: bool) -> None:
        """Call this when the UDP services change. It discards the flows, whose records may now belong to other services."""
        self._observes_udp[0].is_set = is_observed
        flows = self.maps["udp_flows"].mapped()
        flows[:] = bytes(len(flows))

    def _allocate(self) -> int:
        if self._free:
            return self._free.pop()
        if self._highest == self.capacity:
            return 0
        self._highest += 1
        return self._highest

    def _bucket(self, key: int) -> _Bucket:
        return self._buckets[key % self.maps["buckets"].max_entries]

    def _link(self, key: int, number: int) -> None:
        record, bucket = self._records[number], self._bucket(key)
        memoryview(record).cast("B")[:] = bytes(Record(key, bucket.next))
        del self._failed[number], self._confirmed[number], self._known_failed[number], self._replies[number]
        bucket.next = self._numbers[key] = number  # last, because the programs can now find the record

    def _unlink(self, key: int) -> None:
        number = self._numbers.pop(key)
        previous: _Bucket | Record = self._bucket(key)
        while previous.next != number:
            previous = self._records[previous.next]
        previous.next = self._records[number].next
        self._released.add(number)

    def of_service(self, key: int) -> ClientOutcomes | None:
        number = self._numbers.get(key)
        if number is None:
            return None
        record = self._records[number]
        if record.has_replied:
            record.has_replied = False
            self._replies[number] += 1
        arrived, forwarded, completed, known_failed, _ = record.counters
        known_failed += self._known_failed.get(number, 0)
        return ClientOutcomes(arrived, forwarded, completed, known_failed, self._replies.get(number, 0))

    def of_server(self, key: int) -> tuple[Handshakes, int] | tuple[None, None]:
        """Return the handshakes of a server, and the connections that it has ended without data."""
        number = self._numbers.get(key)
        if number is None:
            return None, None
        succeeded, failed, refused, confirmed, without_data = self._records[number].counters
        failed += self._failed.get(number, 0)
        confirmed += self._confirmed.get(number, 0)
        return Handshakes(succeeded, failed, refused, confirmed), without_data

    def notified_keys(self) -> list[int]:
        """Remove the pending notifications, and return the keys of their records."""
        return [self._records[number].key for number in self.ring.take_numbers()]

    # -- timeouts ----------------------------------------------------------------------------------------------

    def expire(self) -> None:
        """Count the handshakes that have timed out. The programs count only those whose slot they need."""
        awaited = set()
        for handshake in self.waiting():
            begun_at = handshake.begun_at  # before the clock is read, so that the age cannot be negative
            if (time.monotonic_ns() // 1_000_000 - begun_at) % 2**32 < TIMEOUT_MS:
                awaited.add(handshake.server)
                continue
            handshake.is_waiting = False
            self._failed[handshake.server] += 1
            if handshake.is_port_known and handshake.client != _CLIENT_UNKNOWN:
                self._confirmed[handshake.server] += 1
            if handshake.client == _CLIENT_SERVED_BEFORE:
                self._known_failed[handshake.service] += 1
        self._free |= self._released - awaited
        self._released &= awaited

    def waiting(self) -> Iterator[Handshake]:
        """Yield the handshakes without a result. The table is mapped only meanwhile, because it adds to the memory usage."""
        memory, size = self.maps["handshakes"].mapped(), sizeof(Handshake)
        flags = memory[Handshake.is_waiting.offset :: size]
        slot = -1
        while (slot := flags.find(1, slot + 1)) >= 0:
            yield Handshake.from_buffer(memory, slot * size)
