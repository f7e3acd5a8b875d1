"""Configures and reads the flood protection of the eBPF data plane. Each service has two optional mechanisms:

    guards   ``syn_challenge``: during a SYN flood, new clients must verify their address   (``bpf/syn_challenge.h``)
    limits   ``src_conn_rate``, ``src_conn_cur``: limits for each source prefix             (``bpf/source_limit.h``)

The eBPF programs activate and deactivate the SYN challenge themselves, so it also works while no daemon runs. This module only
writes their settings into memory-mapped maps and reads their counters. Times in the maps are 32-bit jiffies, which wrap around.
"""

from __future__ import annotations

import ctypes
import secrets
import time
from collections import defaultdict
from heapq import nlargest
from typing import Final

from relevo.model import FloodProtectionSettings
from relevo.model.plane_state import FloodProtectionState, LimitedSource
from relevo.planes.ebpf.layout import Guard, Limit, ServiceFlag, ShieldKeys, Source, SourceKey
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import IPV4_OFFSET, KEY, mask_bytes, text_of
from relevo.planes.ebpf.shared_arrays import MmapArray, clear_value

KEY_LIFETIME_S: Final = 3600.0
"""Seconds after which the challenge key is rotated. A client whose challenge is in progress then gets a new one."""
HOLD_S: Final = 60
"""``CHALLENGE_HOLD``: seconds for which the SYN challenge stays active after the SYN rate was last above its threshold."""
RECENT_S: Final = 60.0
"""Seconds for which the status lists the sources that were refused."""
MAX_LIMITED_SOURCES: Final = 5
BATCH: Final = 4096
"""Entries of the map ``sources`` that one system call reads."""

# Every snapshot tests these flags for every service, and an operation on an enum takes about a microsecond.
_LIMITED: Final = int(ServiceFlag.LIMITED)
_PROTECTED: Final = int(ServiceFlag.SYN_PROOF | ServiceFlag.LIMITED)


class FloodProtection:
    """The flood protection of all services. ``number`` is always the index of a service in the maps."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._challenges = MmapArray(instance.maps["guards"], Guard)
        self._limits = MmapArray(instance.maps["limits"], Limit)
        self._keys = ShieldKeys.from_buffer(instance.maps["shield_keys"].mapped())
        self._rotated_at: float | None = None  # ``None``: the key is from a previous daemon, and its age is unknown
        self._times: dict[tuple[int, str], tuple[int, float]] = {}  # the cache of ``_unix_time``
        self._limited_sources: dict[int, tuple[LimitedSource, ...]] = {}  # the most refused sources of each service

    # -- settings ----------------------------------------------------------------------------------------------

    def write(self, number: int, old_flags: int, settings: FloodProtectionSettings, *, ipv6: bool) -> ServiceFlag:
        """Write a service's flood protection settings; return the service flags that they require."""
        flags = ServiceFlag(0)
        if settings.syn_challenge is not None:
            self._write_challenge(number, old_flags, settings.syn_challenge)
            flags |= ServiceFlag.SYN_PROOF
        if settings.src_conn_rate or settings.src_conn_cur:
            limit = self._limits[number]
            if not old_flags & ServiceFlag.LIMITED:
                clear_value(limit)
            limit.mask.bytes[:] = mask_bytes(settings.src_prefix_v6 if ipv6 else settings.src_prefix_v4, ipv6)
            limit.burst, limit.rate, limit.open = settings.src_conn_burst, settings.src_conn_rate, settings.src_conn_cur
            flags |= ServiceFlag.LIMITED
        return flags

    def _write_challenge(self, number: int, old_flags: int, threshold: int) -> None:
        challenge = self._challenges[number]
        if not old_flags & ServiceFlag.SYN_PROOF or challenge.above != threshold:  # other edits must not end an active challenge
            clear_value(challenge)
            challenge.since = challenge.began = self._instance.jiffies()
            challenge.above = threshold
            challenge.up = threshold == 0  # a threshold of 0 keeps the challenge always active
        self.rotate_keys()

    def read(self, number: int, flags: int, *, ipv6: bool) -> FloodProtectionSettings:
        syn_challenge = int(self._challenges[number].above) if flags & ServiceFlag.SYN_PROOF else None
        if not flags & ServiceFlag.LIMITED:
            return FloodProtectionSettings(syn_challenge=syn_challenge)
        limit = self._limits[number]
        length = _prefix_length(limit)
        prefix = {"src_prefix_v6": length} if ipv6 else {"src_prefix_v4": length - IPV4_OFFSET}
        return FloodProtectionSettings(
            syn_challenge=syn_challenge,
            src_conn_rate=int(limit.rate),
            src_conn_burst=int(limit.burst),
            src_conn_cur=int(limit.open),
            **prefix,
        )

    def rotate_keys(self) -> None:
        """Rotate the challenge key if it is an hour old or was left by a previous daemon."""
        now = time.monotonic()
        if self._rotated_at is None or now - self._rotated_at >= KEY_LIFETIME_S:
            self._rotated_at = now
            self._keys.key[0], self._keys.key[1] = secrets.randbits(64), secrets.randbits(64)

    # -- status ------------------------------------------------------------------------------------------------

    def state(self, number: int, flags: int) -> FloodProtectionState | None:
        """Return the state and counters of a service's flood protection, or ``None`` if it has none."""
        if not flags & _PROTECTED:
            return None
        challenge, limit = self._challenges[number], self._limits[number]
        until, now = challenge.until, self._instance.jiffies()  # read in this order, because a flood advances ``until``
        has_challenge = bool(flags & ServiceFlag.SYN_PROOF)
        # The programs update this state only on a SYN. Until the next one, an expired challenge keeps ``up`` and a stale rate.
        longest = HOLD_S * self._instance.settings.hz  # an ``until`` further ahead is in the past: jiffies wrap around
        is_held = not challenge.above or (until - now) & 0xFFFFFFFF <= longest
        up = has_challenge and bool(challenge.up) and is_held
        has_fresh_rate = has_challenge and self._age_s(challenge.began, now) < 2
        has_refused = bool(flags & ServiceFlag.LIMITED and limit.refused)
        return FloodProtectionState(
            up=up,
            above=int(challenge.above) if has_challenge else None,
            since_at=self._unix_time(number, "up", challenge.since, now) if up else None,
            unverified_syns_per_s=int(challenge.rate) if has_fresh_rate else 0,
            asked=int(challenge.asked) if has_challenge else 0,
            proven=int(challenge.proven) if has_challenge else 0,
            refused=int(limit.refused) if has_refused else 0,
            refused_at=self._unix_time(number, "refused", limit.refused_at, now) if has_refused else None,
            limited_sources=self._limited_sources.get(number, ()) if self.refused_recently(number, flags) else (),
        )

    def refused_recently(self, number: int, flags: int) -> bool:
        if not flags & _LIMITED:
            return False
        limit = self._limits[number]
        return bool(limit.refused) and self._age_s(limit.refused_at, self._instance.jiffies()) < RECENT_S

    def find_limited_sources(self) -> None:
        """Find the most refused sources of each service. With 100,000 sources this takes 0.1 s."""
        refusals: defaultdict[int, list[tuple[int, bytes]]] = defaultdict(list)
        for keys, values in self._instance.maps["sources"].batches(BATCH):
            for index in range(len(values) // ctypes.sizeof(Source)):
                refused = Source.from_buffer_copy(values, index * ctypes.sizeof(Source)).refused
                if refused:
                    key = SourceKey.from_buffer_copy(keys, index * ctypes.sizeof(SourceKey))
                    refusals[key.service].append((refused, bytes(key.client.bytes)))
        self._limited_sources = {number: self._most_limited_sources(number, sources) for number, sources in refusals.items()}

    def _most_limited_sources(self, number: int, sources: list[tuple[int, bytes]]) -> tuple[LimitedSource, ...]:
        length = _prefix_length(self._limits[number])
        worst = nlargest(MAX_LIMITED_SOURCES, sources)
        return tuple(LimitedSource(source=text_of(KEY.pack(length, client)), refused=refused) for refused, client in worst)

    def _age_s(self, jiffies: int, now: int) -> float:
        return float(((now - jiffies) & 0xFFFFFFFF) / self._instance.settings.hz)

    def _unix_time(self, number: int, event: str, jiffies: int, now: int) -> float:
        """Convert an event's time to Unix seconds. The result is cached, because each conversion would differ slightly."""
        cached_jiffies, timestamp = self._times.get((number, event), (None, 0.0))
        if cached_jiffies != jiffies:
            timestamp = time.time() - self._age_s(jiffies, now)
            self._times[number, event] = jiffies, timestamp
        return timestamp


def _prefix_length(limit: Limit) -> int:
    """Return the prefix length of a limit's mask, out of 128 bits."""
    return int.from_bytes(bytes(limit.mask.bytes), "big").bit_count()
