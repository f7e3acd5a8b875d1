"""Detects that the kernel does not update the traffic counters of IPVS. Only its rate estimator adds up those of the CPUs."""

from __future__ import annotations

from typing import Final

from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.kernel import SYSCTLS

PROBLEM: Final = PlaneEvent(
    "net.ipv4.vs.run_estimation is 0, so the traffic counters and rates do not change; set it to 1", subject="counters"
)


def are_frozen() -> bool:
    try:
        return (SYSCTLS / "run_estimation").read_text(encoding="ascii").strip() == "0"
    except FileNotFoundError:  # before Linux 5.16
        return False
