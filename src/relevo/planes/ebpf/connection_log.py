"""Creates, reads and removes the maps of ``bpf/connection_log.h``. They are pinned, so their contents survive a restart."""

from __future__ import annotations

import contextlib
from typing import Final

from relevo.model.connection_log import MAX_BATCH, RECORD, LogBatch
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import Connection, SettingFlag
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.loader.map_sizes import capacity_of
from relevo.planes.ebpf.ring_buffer import RingBuffer

RING_SIZE: Final = 4 << 20
"""The power of two that holds about as many records as ``BUFFER_SIZE``."""
_HASH, _RING_BUFFER, _NO_PREALLOC = 1, 27, 1  # BPF_MAP_TYPE_…, BPF_F_…


class LogMaps:
    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._lost = self._instance.count_of(Reason.COUNT_LOG_LOST)

    @property
    def enabled(self) -> bool:
        return bool(self._instance.settings.flags & SettingFlag.LOG) and "log_ring" in self._instance.maps

    def set_enabled(self, enabled: bool) -> None:
        """Start or stop recording. A change takes milliseconds, because the kernel waits for the running programs."""
        instance, maps = self._instance, self._instance.maps
        if enabled and self.enabled:
            return
        instance.set_flag(SettingFlag.LOG, on=False)
        starts = (_HASH, Connection.state.offset, 8, capacity_of(instance.connection_table.max_buckets), _NO_PREALLOC)
        for name, definition in (("log_starts", starts), ("log_ring", (_RING_BUFFER, 0, 0, RING_SIZE))):
            outer, pin = maps[f"{name}_outer"], instance.path / "maps" / name
            if name in maps:
                outer.delete(bytes(4))
                pin.unlink(missing_ok=True)
                maps.pop(name).close()
            if enabled:
                maps[name] = syscall.Map.create(*definition)
                syscall.pin(maps[name].descriptor, str(pin))
                outer.update(bytes(4), maps[name].descriptor.to_bytes(4, "little"))
        instance.set_flag(SettingFlag.LOG, on=enabled)

    def take(self) -> LogBatch:
        if not self.enabled:
            return LogBatch()
        reported, self._lost = self._lost, self._instance.count_of(Reason.COUNT_LOG_LOST)
        with contextlib.closing(RingBuffer(self._instance.maps["log_ring"], RECORD.size)) as ring:
            return LogBatch(b"".join(ring.read(MAX_BATCH)), self._lost - reported)
