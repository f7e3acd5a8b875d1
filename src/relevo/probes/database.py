"""The part that all database checks share."""

from __future__ import annotations

from typing import TypeVar

from relevo.fsm.check import Failure, Result
from relevo.model.checks import DatabaseCheck
from relevo.probes.probe_protocol import Exchange

D = TypeVar("D", bound=DatabaseCheck)


class DatabaseExchange(Exchange[D]):
    restarts_timeout = False

    def compare_role(self, role: str) -> Result:
        if role == self.check.role:
            return Result(detail=role)
        return Result(Failure.ROLE, f"{self.quote(role)}, expected {self.check.role}")
