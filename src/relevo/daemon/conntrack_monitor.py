"""Raises a problem while the host's connection tracking table is nearly full.

The kernel drops a new connection that it cannot track. This affects every data plane on a host with NAT or a stateful firewall.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from relevo.daemon.component import Component, Daemon
from relevo.firewall.service_connections import ipvs_tracks_connections
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.host.network import conntrack
from relevo.model.problem_kinds import Kind, Level
from relevo.planes import registry

WARNING_SHARE, FULL_SHARE = 0.9, 0.99
"""The count of a full table varies, because entries expire continually."""
HYSTERESIS: Final = 0.05
"""A level lasts until the share is this far below its threshold."""


class ConntrackMonitor(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._raised: RaiseProblem | None = None

    async def snapshot(self) -> Mapping[str, Any]:
        problem = self._problem() if self.daemon.configuration.virtual_servers else None
        previous, self._raised = self._raised, problem
        if problem is None and previous is not None:
            self.report(ClearProblem(previous.kind, previous.subject))
        elif problem is not None and problem != previous:  # each report causes a snapshot
            self.report(problem)
        return {}

    def _problem(self) -> RaiseProblem | None:
        try:
            entries, limit = conntrack.usage()
        except FileNotFoundError:  # the module is not loaded
            return None
        except OSError as error:
            return self._with_text(f"cannot read {error.filename}: {error.strerror}", Level.WARNING)
        share = entries / limit if limit else 0.0
        is_raised = self._raised is not None
        if share < WARNING_SHARE - HYSTERESIS * is_raised:
            return None
        was_critical = self._raised is not None and self._raised.level is Level.CRITICAL
        is_full = share >= FULL_SHARE - HYSTERESIS * was_critical
        text = (
            f"the connection tracking table is at or near its limit of {limit} entries, and the kernel drops new connections "
            "when it is full: raise net.netfilter.nf_conntrack_max"
        )
        return self._with_text(text, Level.CRITICAL if is_full and self._needs_tracking() else Level.WARNING)

    def _needs_tracking(self) -> bool:
        """In all other cases, the firewall may exempt the clients from tracking."""
        return registry.is_kernel_table(self.daemon.plane.name) and ipvs_tracks_connections(self.daemon.configuration)

    def _with_text(self, text: str, level: Level) -> RaiseProblem:
        subject = f"data plane {self.daemon.plane.name} (nf_conntrack_max)"
        return RaiseProblem(Kind.PLANE_LIMITED, subject, text, level, "relevo doctor")
