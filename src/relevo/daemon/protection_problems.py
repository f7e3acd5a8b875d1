"""Reports configured protection that the running data plane does not enforce."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from relevo.daemon.component import Component, Daemon
from relevo.fsm.reporting import set_problems
from relevo.model import Configuration
from relevo.model.problem_kinds import Kind
from relevo.planes import registry
from relevo.planes.unenforced_protection import firewall_bypass_reason, unenforced_keywords

FIREWALL: Final = "host firewall"


class ProtectionProblems(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._keywords: dict[str, str] = {}
        self._reported: dict[str, str] = {}

    def configure(self, configuration: Configuration) -> None:
        plane = self.daemon.plane.name
        self._keywords = unenforced_keywords(plane, configuration) if configuration.virtual_servers else {}
        self._update(_firewall_problem(plane, configuration))

    async def snapshot(self) -> Mapping[str, Any]:
        """Inspect the firewall again, because it can get its first rule at any time."""
        plane, configuration = self.daemon.plane.name, self.daemon.configuration
        if configuration.virtual_servers and registry.no_firewall_reason(plane):
            problem = await asyncio.to_thread(_firewall_problem, plane, configuration)
            if configuration is self.daemon.configuration:
                self._update(problem)
        return {}

    def _update(self, firewall_problem: dict[str, str]) -> None:
        reasons = self._keywords | firewall_problem
        if reasons != self._reported:
            self._reported = reasons
            for report in set_problems(Kind.NOT_IN_EFFECT, reasons, "relevo check"):
                self.report(report)


def _firewall_problem(plane: str, configuration: Configuration) -> dict[str, str]:
    if configuration.virtual_servers and (cause := firewall_bypass_reason(plane, configuration)):
        is_auto = configuration.global_defs.plane == "auto"
        remedy = "run relevo check, and restart to select another" if is_auto else "set data_plane ipvs and restart"
        return {FIREWALL: f"data plane '{plane}' bypasses its rules: {cause}; {remedy}"}
    return {}
