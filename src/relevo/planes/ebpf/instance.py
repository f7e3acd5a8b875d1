"""An instance: the maps and programs of one folder, while a daemon has them open (``loading.py`` makes and adopts them).

Maps can be read and most can be written from here. Changes of the connection table need its locks, which only programs can take:
the kernel runs a program for each (``requests.py``).
"""

from __future__ import annotations

import contextlib
import ctypes
import math
import os
import threading
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from struct import Struct
from typing import Final

import msgspec

from relevo.model import PlaneTimeouts
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.layout import (
    BUCKET_SLOTS,
    TIMEOUT_S,
    Bucket,
    Census,
    Connection,
    SettingFlag,
    Settings,
    TcpState,
    jiffies_of,
)
from relevo.planes.ebpf.maps import Map
from relevo.planes.ebpf.pins import remove_pins
from relevo.planes.ebpf.requests import (
    INSERT_MAX,
    ClockRequest,
    DeleteRequest,
    InsertItem,
    InsertRequest,
    Outcome,
    SweepRequest,
    SyncExport,
    SyncExportRequest,
    TraceRequest,
)

LINKS: Final = "links"
"""The folder of pinned links, in that of the instance."""
SWEEP_BUCKETS: Final = 64
"""Buckets that one run of a program gets through. The kernel repeats it on the same request, which says where to go on."""
CHUNK: Final = 1024
"""Buckets read per system call: half a megabyte."""
_RESULT_ROOM: Final = bytes(8)
_RESULT: Final = Struct(f"<{ctypes.sizeof(InsertItem) - len(_RESULT_ROOM)}xII")
"""Slot and outcome, after each connection of an ``InsertRequest``."""
_OUTCOMES: Final = tuple(Outcome)
"""By number: quicker than ``Outcome(number)``, for the million connections of a hand-over."""
CONNECTIONS_OF_A_CLIENT: Final = 8
"""For each so many connections in a full table, the shield remembers one client: whether it is known, and its limits."""
MIN_CLIENTS: Final = 1024
LOAD: Final = 0.5
"""Load factor of the table when it holds the connections it was sized for. By simulation, one connection in 4 500 then finds
both of its buckets full (one in 700 at 0.6, one in 60 at 0.8). It takes the slot of a half-open connection, or is dropped and
counted."""


class Sizes(msgspec.Struct, frozen=True):
    """The capacity of an instance."""

    connections: int = 524_288
    services: int = 4096
    servers: int = 16_384  # of all services together
    server_lists: int = 1 << 20  # entries of all their lists and hash tables
    snat_addresses: int = 256
    sync_ring: int = 1 << 20
    """Bytes of the ring, a power of two: about 22 000 IPv4 connections."""

    def entries(self) -> dict[str, int]:
        """Return the number of entries of each map that has a configured size."""
        return {
            "buckets": self.buckets(),
            "service_index": self.services,
            "services": self.services,
            "servers": self.servers,
            "traffic": self.servers,
            "server_lists": self.server_lists,
            "snat_addresses": self.snat_addresses,
            "sync_ring": self.sync_ring,
            "translations": self.connections,
            "guards": self.services,
            "limits": self.services,
            "proofs": max(MIN_CLIENTS, self.connections // CONNECTIONS_OF_A_CLIENT),
            "sources": max(MIN_CLIENTS, self.connections // CONNECTIONS_OF_A_CLIENT),
        }

    def buckets(self) -> int:
        """Return the number of buckets: a power of two, by which the programs mask a hash."""
        least = int(self.connections / BUCKET_SLOTS / LOAD)
        return max(16, 1 << max(1, least - 1).bit_length())


@dataclass(slots=True)
class Instance:
    """The open maps and programs of one folder."""

    path: Path
    maps: dict[str, Map]
    programs: dict[str, int]
    adopted: bool
    # These two are the memory of their maps, not copies: the programs see each assignment.
    settings: Settings = field(init=False)
    census: Census = field(init=False)
    _switching: threading.Lock = field(init=False, default_factory=threading.Lock)

    def __post_init__(self) -> None:
        self.settings = Settings.from_buffer(self.maps["settings"].mapped())
        self.census = Census.from_buffer(self.maps["censuses"].mapped())

    # -- what runs in the kernel -------------------------------------------------------------------------------

    def sweep(self) -> int:
        """Delete expired entries, and count the connections of sources that have limits; return how many were deleted."""
        runs = math.ceil(self.maps["buckets"].max_entries / SWEEP_BUCKETS)
        self.census.begun = (self.census.done + 1) & 0xFFFFFFFF  # first: what packets open and end from now on counts for it, too
        data = syscall.test_run(self.programs["relevo_sweep"], bytes(SweepRequest()), repeat=runs).data
        self.census.at = self.jiffies()
        self.census.done = self.census.begun
        return int(SweepRequest.from_buffer_copy(data).deleted)

    def delete(self, place: int, client_port: int) -> bool:
        """Delete the entry in slot ``place`` if it still has ``client_port`` (network order); return whether it did.

        The port guards against a race: another connection may have taken the slot since the caller read the table.
        """
        request = DeleteRequest(place=place, client_port=client_port)
        data = syscall.test_run(self.programs["relevo_delete"], bytes(request)).data
        return bool(DeleteRequest.from_buffer_copy(data).done)

    def insert(self, connections: Sequence[bytes]) -> list[tuple[Outcome, int]]:
        """Insert or update connections that no packet opened; return the outcome and slot of each.

        Each is a ``Connection`` as bytes, with ``expires`` in jiffies from now.
        """
        results: list[tuple[Outcome, int]] = []
        size = ctypes.sizeof(InsertRequest)
        begin = InsertRequest.item.offset
        for first in range(0, len(connections), INSERT_MAX):
            batch = connections[first : first + INSERT_MAX]
            head = bytes(InsertRequest(count=len(batch)))[:begin]
            request = (head + _RESULT_ROOM.join((*batch, b""))).ljust(size, b"\0")  # with room behind each connection
            data = memoryview(syscall.test_run(self.programs["relevo_insert"], request).data)
            answers = _RESULT.iter_unpack(data[begin : begin + len(batch) * _RESULT.size])
            results += [(_OUTCOMES[outcome], place) for place, outcome in answers]
        return results

    def export_connections(self, first: int, limit: int, which: SyncExport) -> int | None:
        """Write entries into the sync ring from bucket ``first`` on; return the bucket to go on with, ``None`` at the end.

        It stops after about ``limit`` entries: within ``SWEEP_BUCKETS`` more buckets.
        """
        buckets = self.maps["buckets"].max_entries
        request = SyncExportRequest(next=first, limit=limit, which=which)
        runs = math.ceil((buckets - first) / SWEEP_BUCKETS)
        data = syscall.test_run(self.programs["relevo_sync_export"], bytes(request), repeat=runs).data
        reached = int(SyncExportRequest.from_buffer_copy(data).next)
        return reached if reached < buckets else None

    def trace(self, request: TraceRequest) -> TraceRequest:
        """Return the request with its answer."""
        data = syscall.test_run(self.programs["relevo_trace"], bytes(request)).data
        return TraceRequest.from_buffer_copy(data)

    def jiffies(self) -> int:
        """Return the kernel's clock in jiffies as the programs compare times: 32 bits, which wrap."""
        data = syscall.test_run(self.programs["relevo_clock"], bytes(ClockRequest())).data
        return int(ClockRequest.from_buffer_copy(data).jiffies) & 0xFFFFFFFF

    def set_flag(self, flag: SettingFlag, *, on: bool) -> None:
        """Set or clear a flag, which takes effect with the next packet. Thread-safe."""
        with self._switching:  # all flags are one number: two threads at once would lose a change
            self.settings.flags = self.settings.flags | flag if on else self.settings.flags & ~flag

    def forget_timeouts(self) -> None:
        """Reset all time-outs to IPVS's defaults: a previous daemon may have changed them."""
        for state, seconds in TIMEOUT_S.items():
            self.settings.timeout[state] = jiffies_of(seconds, self.settings.hz)

    def set_timeouts(self, timeouts: PlaneTimeouts) -> None:
        """Set those of three time-outs that are not 0; a connection gets them at its next packet.

        The second is for connections that one end has closed.
        """
        by_state = {
            TcpState.ESTABLISHED: timeouts.tcp_s,
            TcpState.FIN_WAIT: timeouts.tcp_fin_s,
            TcpState.CLOSE_WAIT: timeouts.tcp_fin_s,  # IPVS leaves it at 60 s
            TcpState.UDP: timeouts.udp_s,
        }
        for state, seconds in by_state.items():
            if seconds > 0:
                self.settings.timeout[state] = jiffies_of(seconds, self.settings.hz)

    # -- connections -------------------------------------------------------------------------------------------

    def buckets(self) -> list[tuple[int, Bucket]]:
        """Return copies of the buckets that are not empty, with their indices."""
        size, tags = ctypes.sizeof(Bucket), Bucket.tag.offset
        free = bytes(BUCKET_SLOTS)
        buckets = []
        for first, memory in self.maps["buckets"].chunks(min(CHUNK, self.maps["buckets"].max_entries)):
            data = bytes(memory)
            for index in range(len(data) // size):
                begin = index * size
                if data[begin + tags : begin + tags + BUCKET_SLOTS] != free:  # in most tables, most are
                    buckets.append((first + index, Bucket.from_buffer_copy(data, begin)))
        return buckets

    def entries(self) -> Iterator[tuple[int, Connection]]:
        """Yield the slot and a copy of every connection and template, also of those that have expired."""
        for number, bucket in self.buckets():
            for slot, tag in enumerate(bucket.tag):
                if tag:  # 0 is a free slot
                    yield number * BUCKET_SLOTS + slot, bucket.slot[slot]

    def reasons(self) -> list[int]:
        """Return the count of every reason, summed over all CPUs."""
        counters = self.maps["reasons"]
        return [
            sum(int.from_bytes(count, "little") for count in counters.per_cpu(reason.to_bytes(4, "little")))
            for reason in range(counters.max_entries)
        ]

    def close(self) -> None:
        """Close the descriptors; pinned objects stay."""
        for opened in self.maps.values():
            opened.close()
        for descriptor in self.programs.values():
            os.close(descriptor)
        self.maps, self.programs = {}, {}

    def remove(self) -> None:
        """Close and unpin everything but links: the kernel frees programs and maps with their last reference.

        The links that are left keep programs at network cards that let everything pass (``Attacher.detach``).
        """
        self.close()
        for folder in self.path.iterdir():
            if folder.name != LINKS:
                remove_pins(folder)
        with contextlib.suppress(OSError):  # some links are left
            (self.path / LINKS).rmdir()
            self.path.rmdir()
