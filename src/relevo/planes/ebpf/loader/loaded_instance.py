"""An instance: the open maps and programs of one pin directory. ``load_or_adopt.py`` creates or adopts them.

Python can read all maps and write most of them. Changes to the connection table need its locks, which only eBPF programs can
take, so each change runs a control program (``control_calls.py``).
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
from relevo.planes.ebpf.connection_table import SEGMENTS, ConnectionTable
from relevo.planes.ebpf.control_calls import (
    INSERT_MAX,
    AdjustRequest,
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
    Connection,
    SettingFlag,
    Settings,
    SweepProgress,
    TcpState,
    jiffies_of,
)
from relevo.planes.ebpf.loader.pins import remove_pins
from relevo.planes.ebpf.requirements import SYSCTL_FLAGS
from relevo.planes.ebpf.syscall import Map

LINKS: Final = "links"
"""The instance's subdirectory for pinned links."""
SWEEP_BUCKETS: Final = 64
"""Buckets processed per program run. The kernel repeats the run on the same request, which stores the next bucket."""
_RESULT_PADDING: Final = bytes(8)
_RESULT: Final = Struct(f"<{ctypes.sizeof(InsertItem) - len(_RESULT_PADDING)}xII")
"""Slot and outcome, after each connection of an ``InsertRequest``."""
_OUTCOMES: Final = tuple(Outcome)
"""Indexed by number, which is faster than ``Outcome(number)`` for the million connections of a planned failover."""
SYNC_THRESHOLD: Final = (3, 50)
"""IPVS's default: a connection is synced at its client's third packet, then at every fiftieth."""
INVERTED_SYSCTL: Final = "expire_nodest_conn"
"""Its flag, ``KEEP_ORPHANS``, is set by the value 0."""


@dataclass(slots=True)
class Instance:
    path: Path
    build: str  # the subdirectory of the programs' pins
    maps: dict[str, Map]
    programs: dict[str, int]
    adopted: bool
    has_replaced_maps: bool = False  # the pinned maps were incomplete, or had another layout
    # These two are memory-mapped, not copies: each assignment is visible to the programs.
    settings: Settings = field(init=False)
    sweep_progress: SweepProgress = field(init=False)
    connection_table: ConnectionTable = field(init=False)
    _flags_lock: threading.Lock = field(init=False, default_factory=threading.Lock)

    def __post_init__(self) -> None:
        self.settings = Settings.from_buffer(self.maps["settings"].mapped())
        self.sweep_progress = SweepProgress.from_buffer(self.maps["sweep_progress"].mapped())
        self.connection_table = ConnectionTable(self.path, self.maps, self.settings)

    # -- control programs --------------------------------------------------------------------------------------

    def sweep(self) -> int:
        """Delete expired entries, and count the connections of sources that have limits; return how many were deleted."""
        # Set first, so that this count includes connections that open or close during it.
        self.sweep_progress.begun = (self.sweep_progress.done + 1) & 0xFFFFFFFF
        with self.connection_table.completing_filters():
            runs = math.ceil(self.connection_table.bucket_count / SWEEP_BUCKETS)
            data = syscall.test_run(self.programs["relevo_sweep"], bytes(SweepRequest()), repeat=runs).data
        self.sweep_progress.at = self.jiffies()
        self.sweep_progress.done = self.sweep_progress.begun
        return int(SweepRequest.from_buffer_copy(data).deleted)

    def delete(self, slot: int, client_port: int) -> bool:
        """Delete the entry in slot ``slot`` if it still has ``client_port`` (network order); return whether it did.

        The port guards against a race: another connection may have taken the slot since the caller read the table.
        """
        request = DeleteRequest(place=slot, client_port=client_port)
        data = syscall.test_run(self.programs["relevo_delete"], bytes(request)).data
        return bool(DeleteRequest.from_buffer_copy(data).done)

    def adjust_counters(self, request: AdjustRequest) -> None:
        syscall.test_run(self.programs["relevo_adjust"], bytes(request))

    def insert(self, connections: Sequence[bytes]) -> list[tuple[Outcome, int]]:
        """Insert or update connections that were not opened by a packet; return the outcome and slot of each.

        Each item is a ``Connection`` as bytes, with ``expires`` in jiffies from now, and a ``Keep`` in ``last_sync``.
        """
        results: list[tuple[Outcome, int]] = []
        size = ctypes.sizeof(InsertRequest)
        begin = InsertRequest.item.offset
        for first in range(0, len(connections), INSERT_MAX):
            self.connection_table.make_room()
            batch = connections[first : first + INSERT_MAX]
            head = bytes(InsertRequest(count=len(batch)))[:begin]
            request = (head + _RESULT_PADDING.join((*batch, b""))).ljust(size, b"\0")  # leaves space for each result
            data = memoryview(syscall.test_run(self.programs["relevo_insert"], request).data)
            unpacked = _RESULT.iter_unpack(data[begin : begin + len(batch) * _RESULT.size])
            results += [(_OUTCOMES[outcome], slot) for slot, outcome in unpacked]
        return results

    def export_connections(self, first: int, limit: int, which: SyncExport) -> int | None:
        """Write entries to the sync ring, starting at bucket ``first``; return the next bucket, or ``None`` at the end.

        The export stops within ``SWEEP_BUCKETS`` buckets after it has written ``limit`` entries.
        """
        buckets = self.connection_table.bucket_count
        request = SyncExportRequest(next=first, limit=limit, which=which)
        runs = math.ceil((buckets - first) / SWEEP_BUCKETS)
        data = syscall.test_run(self.programs["relevo_sync_export"], bytes(request), repeat=runs).data
        reached = int(SyncExportRequest.from_buffer_copy(data).next)
        return reached if reached < buckets else None

    def trace(self, request: TraceRequest) -> TraceRequest:
        data = syscall.test_run(self.programs["relevo_trace"], bytes(request)).data
        return TraceRequest.from_buffer_copy(data)

    def jiffies(self) -> int:
        """Return the kernel's clock as the programs use it: 32-bit jiffies, which wrap around."""
        data = syscall.test_run(self.programs["relevo_clock"], bytes(ClockRequest())).data
        return int(ClockRequest.from_buffer_copy(data).jiffies) & 0xFFFFFFFF

    # -- settings ----------------------------------------------------------------------------------------------

    def set_flag(self, flag: SettingFlag, *, on: bool) -> None:
        """Set or clear a flag, which takes effect with the next packet. Thread-safe."""
        with self._flags_lock:  # all flags share one word, so concurrent updates could lose a change
            self.settings.flags = self.settings.flags | flag if on else self.settings.flags & ~flag

    def reset_timeouts(self) -> None:
        """Reset all timeouts to IPVS's defaults, because a previous daemon may have changed them."""
        for state, seconds in TIMEOUT_S.items():
            self.settings.timeout[state] = jiffies_of(seconds, self.settings.hz)

    def set_timeouts(self, timeouts: PlaneTimeouts) -> None:
        """Set the timeouts that are not 0. They apply to a connection from its next packet."""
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
        states = (TcpState.ESTABLISHED, TcpState.FIN_WAIT, TcpState.UDP)
        return PlaneTimeouts(*(self.settings.timeout[state] // self.settings.hz for state in states))

    def set_sysctls(self, values: Mapping[str, tuple[int, ...]]) -> None:
        """Apply IPVS sysctls by name; a sysctl that is not in ``values`` gets its default."""
        settings = self.settings
        settings.sync_threshold, settings.sync_period = values.get("sync_threshold", SYNC_THRESHOLD)
        (refresh_s,) = values.get("sync_refresh_period", (0,))
        settings.sync_refresh = jiffies_of(refresh_s, settings.hz)
        (settings.sync_retries,) = values.get("sync_retries", (0,))
        for name, flag in SYSCTL_FLAGS.items():
            is_inverted = name == INVERTED_SYSCTL
            self.set_flag(SettingFlag[flag], on=name in values and bool(values[name][0]) != is_inverted)

    # -- connections -------------------------------------------------------------------------------------------

    def entries(self) -> Iterator[tuple[int, Connection]]:
        """Yield the slot and a copy of every connection and template, including expired ones."""
        for number, bucket in self.connection_table.buckets():
            for slot, tag in enumerate(bucket.tag):
                if tag:  # 0 is a free slot
                    yield number * BUCKET_SLOTS + slot, bucket.slot[slot]

    def reasons(self) -> list[int]:
        """Return the count of every reason, summed over all CPUs."""
        reasons = self.maps["reasons"]
        counts = memoryview(b"".join(values for _, values in reasons.batches(reasons.max_entries))).cast("Q")
        cpus = len(counts) // reasons.max_entries
        return [sum(counts[first : first + cpus]) for first in range(0, len(counts), cpus)]

    def count_of(self, reason: int) -> int:
        return sum(int.from_bytes(count, "little") for count in self.maps["reasons"].per_cpu(reason.to_bytes(4, "little")))

    def restore_pins(self) -> bool:
        """Pin the maps and programs again whose pins are gone; return whether there were any. No connection is lost."""
        maps = {name: opened.descriptor for name, opened in self.maps.items()}
        restored = False
        for subdirectory, descriptors in {
            SEGMENTS: self.connection_table.descriptors(),
            "maps": maps,
            self.build: self.programs,
        }.items():
            directory = self.path / subdirectory
            try:
                pinned = os.listdir(directory)
            except FileNotFoundError:
                self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
                directory.mkdir(exist_ok=True)
                pinned = []
            for name in descriptors.keys() - pinned:
                syscall.pin(descriptors[name], str(directory / name))
                restored = True
        return restored

    def close(self) -> None:
        """Close the descriptors; pinned objects stay."""
        self.connection_table.close()
        for opened in self.maps.values():
            opened.close()
        for descriptor in self.programs.values():
            os.close(descriptor)
        self.maps, self.programs = {}, {}

    def remove(self) -> None:
        """Close and unpin everything except links. The kernel frees programs and maps when their last reference is gone.

        The remaining links keep the pass-through programs attached to NICs (``Attacher.detach``).
        """
        self.close()
        for directory in self.path.glob("*"):
            if directory.name != LINKS:
                remove_pins(directory)
        with contextlib.suppress(OSError):  # some links remain
            (self.path / LINKS).rmdir()
            self.path.rmdir()
