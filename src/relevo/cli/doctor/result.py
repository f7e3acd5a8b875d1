"""The result of one test of ``relevo doctor``."""

from __future__ import annotations

import msgspec


class CheckResult(msgspec.Struct, frozen=True):
    """One line of the report: the feature, whether it works, and the details."""

    name: str
    ok: bool
    found: str
