"""The names of the data planes."""

from __future__ import annotations

import enum


class PlaneName(enum.StrEnum):
    IPVS = "ipvs"
    EBPF = "ebpf"
    PROXY = "proxy"
