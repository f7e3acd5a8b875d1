"""Loads ``ipvs_resets.bpf.c``, and fills its maps as shared memory, which needs no privileges after loading."""

from __future__ import annotations

import enum
import errno
import struct
from collections.abc import Collection
from ctypes import Structure, c_uint64
from ipaddress import ip_address
from typing import Final, NamedTuple

from relevo.model import Endpoint
from relevo.planes.ebpf.object_paths import IPVS_RESETS
from relevo.planes.ebpf.shared_arrays import MmapArray
from relevo.planes.ipvs.bpf_object import BpfObject
from relevo.planes.ipvs.handover.tc_filters import Programs

_ENDPOINT: Final = struct.Struct("=3Q")


class Role(enum.IntEnum):
    """``enum role``."""

    SERVICE = 0
    NAT_SERVER = 1
    ONE_ARM_SERVER = 2


class Protected(NamedTuple):
    """An endpoint of the filter. Port 0 is any port, and ``interface`` is the index of a one-arm server's link."""

    role: Role
    endpoint: Endpoint
    interface: int = 0


class _Settings(Structure):
    _fields_ = [(name, c_uint64) for name in ("drops_resets_until", "drops_untranslated_until", "endpoint_count", "generation")]


class FilterProgram(BpfObject):
    """The loaded programs. They drop nothing before ``set_deadlines``."""

    def __init__(self) -> None:
        super().__init__(IPVS_RESETS)
        self.pair = Programs(egress=self.programs["relevo_reset_out"], ingress=self.programs["relevo_reset_in"])
        self._settings = MmapArray(self.maps["reset_settings"], _Settings)[0]

    def set_endpoints(self, protected: Collection[Protected]) -> None:
        """Raise ``OSError`` if there are too many. A search that runs meanwhile may miss, which lets a packet pass."""
        array = self.maps["reset_endpoints"]
        self._settings.endpoint_count = 0
        if len(protected) > array.max_entries:
            raise OSError(errno.E2BIG, f"there are more than {array.max_entries} served ports and NAT servers")
        content = b"".join(_ENDPOINT.pack(*numbers) for numbers in sorted(map(_numbers, protected)))
        with array.mapped() as memory:
            memory[: len(content)] = content
        self._settings.endpoint_count = len(protected)

    def set_deadlines(self, resets_until: float, untranslated_until: float, generation: int) -> None:
        """The times are in seconds of the monotonic clock."""
        self._settings.generation = generation
        self._settings.drops_untranslated_until = _nanoseconds(untranslated_until)
        self._settings.drops_resets_until = _nanoseconds(resets_until)


def _numbers(protected: Protected) -> tuple[int, int, int]:
    """Return the fields of ``struct endpoint``."""
    address = protected.endpoint.address
    high, low = divmod(int(ip_address(address if ":" in address else f"::ffff:{address}")), 1 << 64)
    return high, low, protected.interface << 32 | protected.role << 16 | protected.endpoint.port


def _nanoseconds(seconds: float) -> int:
    return round(max(seconds, 0.0) * 1e9)
