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
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from struct import Struct
from typing import Final

from relevo.model import PlaneTimeouts
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.control_calls import (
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
from relevo.planes.ebpf.pins import remove_pins
from relevo.planes.ebpf.requirements import SYSCTL_FLAGS
from relevo.planes.ebpf.syscall import Map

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
SYNC_THRESHOLD: Final = (3, 50)
"""IPVS's default: a connection is synced at its client's third packet, then at every fiftieth."""
INVERTED_SYSCTL: Final = "expire_nodest_conn"
"""Its flag, ``KEEP_ORPHANS``, is set by the value 0."""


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

    # -- settings ----------------------------------------------------------------------------------------------

    def set_flag(self, flag: SettingFlag, *, on: bool) -> None:
        """Set or clear a flag, which takes effect with the next packet. Thread-safe."""
        with self._switching:  # all flags are one number: two threads at once would lose a change
            self.settings.flags = self.settings.flags | flag if on else self.settings.flags & ~flag

    def forget_timeouts(self) -> None:
        """Reset all time-outs to IPVS's defaults: a previous daemon may have changed them."""
        for state, seconds in TIMEOUT_S.items():
            self.settings.timeout[state] = jiffies_of(seconds, self.settings.hz)

    def set_timeouts(self, timeouts: PlaneTimeouts) -> None:
        """Set the time-outs that are not 0; a connection gets them at its next packet."""
        by_state = {
            TcpState.ESTABLISHED: timeouts.tcp_s,
            TcpState.FIN_WAIT: timeouts.tcp_fin_s,
            TcpState.CLOSE_WAIT: timeouts.tcp_fin_s,  # IPVS leaves it at 60 s
            TcpState.UDP: timeouts.udp_s,
        }
        for state, seconds in by_state.items():
            if seconds > 0:
                self.settings.timeout[state] = jiffies_of(seconds, self.settings.hz)

    def timeouts(self) -> PlaneTimeouts:
        """Return the time-outs in force."""
        states = (TcpState.ESTABLISHED, TcpState.FIN_WAIT, TcpState.UDP)
        return PlaneTimeouts(*(self.settings.timeout[state] // self.settings.hz for state in states))

    def set_sysctls(self, values: Mapping[str, tuple[int, ...]]) -> None:
        """Apply the sysctls of IPVS, by name; a sysctl that is not in ``values`` gets its default."""
        settings = self.settings
        settings.sync_threshold, settings.sync_period = values.get("sync_threshold", SYNC_THRESHOLD)
        (refresh_s,) = values.get("sync_refresh_period", (0,))
        settings.sync_refresh = jiffies_of(refresh_s, settings.hz)
        (settings.sync_retries,) = values.get("sync_retries", (0,))
        for name, flag in SYSCTL_FLAGS.items():
            is_inverted = name == INVERTED_SYSCTL
            self.set_flag(SettingFlag[flag], on=name in values and bool(values[name][0]) != is_inverted)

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
