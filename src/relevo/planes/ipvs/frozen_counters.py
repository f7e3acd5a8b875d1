"""Detects that the kernel does not update the traffic counters of IPVS. Only its rate estimator adds up those of the CPUs."""

from __future__ import annotations

from typing import Final

from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.kernel import read_sysctl

PROBLEM: Final = PlaneEvent(
    "net.ipv4.vs.run_estimation is 0, so the traffic counters and rates do not change; set it to 1", subject="counters"
)


def are_frozen() -> bool:
    return read_sysctl("run_estimation") == "0"
