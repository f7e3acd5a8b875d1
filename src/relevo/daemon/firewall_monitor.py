"""Raises a problem for each service whose packets a rule of the host's firewall takes away (``firewall.conflicts``).

Legacy iptables sends no notifications, and the sandboxed balancer cannot read it, so the supervisor polls the rules.
Each round also evaluates whether this host could serve its VIPs (``firewall.host_readiness``).
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Component, Daemon
from relevo.daemon.host_checks.forwarding_loops import forwarding_loops
from relevo.daemon.mail.component import AlertsComponent
from relevo.errors import HostError
from relevo.firewall.conflicts import Conflict, Effect, Search, find_conflicts
from relevo.firewall.host_readiness import ScriptEffects, evaluate_host, is_forwarding_off_for, scripted_takeovers
from relevo.firewall.service_connections import ipvs_tracks_connections
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem, raise_or_clear
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.network.listening_ports import has_listener
from relevo.model import Configuration, Forwarding, ServiceKey
from relevo.model.path_check import PathResult, PathStatus, PathTarget, forwarding_sysctl, is_active
from relevo.model.plane_name import PlaneName
from relevo.model.problem_kinds import IncidentKind, Kind, Level
from relevo.model.readiness import HostReadiness
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import TRANSLATING, ServerEntry
from relevo.model.subject import SubjectKind, owners
from relevo.node.balancer.inputs import TakeoverScriptsRun
from relevo.node.balancer.problem_subjects import subject_of
from relevo.node.vrrp.effects import LocalAddresses

INTERVAL_S: Final = 4.0
MAX_CPU_SHARE: Final = 0.01
"""With many rules or services, the interval is extended so that the searches take at most this share of a CPU."""
CONFIRM_S: Final = 2.0
"""A new conflict must still exist after this time. firewalld and ufw drop all new connections while they reload."""
MAX_SCRIPT_WAIT_S: Final = 60.0
"""A notify script may keep running for as long as the node is master."""
MAX_PROBES: Final = 16
"""The DNAT targets that receive a SYN in each round."""


class FirewallMonitor(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._local: frozenset[str] = frozenset()
        self._new_vips: frozenset[str] = frozenset()  # those of a takeover that has not ended
        self._took_over_at = -math.inf
        self._conflicts: Sequence[Conflict] = ()
        self._found: set[tuple[ServiceKey, Effect]] | None = None  # by the last search
        self._connections_when_closed: dict[ServiceKey, int] = {}
        self._always_closed: set[ServiceKey] | None = None  # in every search so far
        self._raised: frozenset[str] = frozenset()
        self._loop = ""
        self._has_reported_gap = False
        self._readiness = HostReadiness()
        self._script_effects = ScriptEffects()

    def start(self) -> None:
        if self._task is not None:
            self._wake.set()
        elif self.daemon.configuration.virtual_servers:
            self._task = self.daemon.start_task(self._monitor(), "firewall monitor")

    def receive(self, event: object) -> None:
        if isinstance(event, LocalAddresses):
            if added := event.addresses - self._local:
                self._new_vips |= added
                self._took_over_at = time.monotonic()
            self._local = event.addresses

    async def shutdown(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def snapshot(self) -> Mapping[str, Any]:
        return {"host": self._readiness}

    def as_for_clients(self, target: PathTarget, result: PathResult) -> PathResult:
        """Correct the result of a path check, whose packets the host neither forwards nor translates as those of clients."""
        for conflict in self._conflicts:
            if conflict.effect is Effect.DROPPED and conflict.key == result.service and result.server in conflict.endpoints:
                return replace(result, status=PathStatus.FAILED, reason=Reason(ReasonKind.REPLIES_DROPPED))
        needs_forwarding = (
            self.daemon.plane.name == PlaneName.IPVS and target.is_active and target.server.forwarding in TRANSLATING
        )
        if needs_forwarding and is_forwarding_off_for(result.server.address):
            reason = Reason(ReasonKind.FORWARDING_OFF, (forwarding_sysctl(ipv6=result.service.is_ipv6),))
            return replace(result, status=PathStatus.FAILED, reason=reason)
        is_translated = result.reason is not None and result.reason.kind == ReasonKind.PROBE_TRANSLATED
        if is_translated and target.server.forwarding is Forwarding.NAT and (setting := self._missing_for_source_nat()):
            return replace(result, reason=Reason(ReasonKind.SOURCE_NAT_IGNORED, (setting,)))
        return result

    def _missing_for_source_nat(self) -> str:
        """Return the setting without which the clients of a NAT service keep their addresses."""
        if self.daemon.plane.name == PlaneName.EBPF:
            return "lb_kind FULLNAT"
        if self.daemon.plane.name == PlaneName.IPVS and not ipvs_tracks_connections(self.daemon.configuration):
            return "lvs_sysctls { conntrack 1 } in global_defs"
        return ""

    async def _monitor(self) -> None:
        while True:
            self._wake.clear()
            try:
                cpu_s = await self.check()
            except PermissionError:  # the proxy data plane runs without CAP_NET_ADMIN
                return
            except (OSError, HostError) as error:  # usually the rules or the interfaces have just changed
                self._report_gap(f"cannot read the host's firewall, retrying: {error}")
                cpu_s = 0.0
            await is_set_within(self._wake, max(INTERVAL_S, cpu_s / MAX_CPU_SHARE))

    async def check(self) -> float:
        """Update the problems; return the CPU seconds of the search."""
        configuration = self.daemon.configuration
        self._follow_takeover()
        settled = self._local - self._new_vips
        search, readiness, cpu_s = await self._confirmed_search(configuration, settled)
        awaits_script = scripted_takeovers(configuration, settled)
        self._conflicts = [each for each in search.conflicts if not awaits_script(each.key)]
        self._publish(readiness, configuration, settled)
        if search.unchecked:
            self._report_gap(search.unchecked)
        floating = configuration.virtual_addresses()
        closed = [each for each in self._conflicts if each.effect is Effect.CLOSED and is_active(each.key, settled, floating)]
        others = [each for each in self._conflicts if each.effect not in (Effect.CLOSED, Effect.RESTRICTED)]
        first = {each.key: each for each in reversed([*others, *await self._without_connections(closed)])}
        outages = await _outages([each for each in first.values() if is_active(each.key, self._local, floating)])
        outages |= self._newly_closed(first)
        for key, conflict in first.items():
            subject = subject_of(key)
            level = Level.CRITICAL if key in outages else Level.WARNING
            reason = f"{conflict.message}: {conflict.hint}"
            self.report(RaiseProblem(Kind.FIREWALL_CONFLICT, subject, reason, level, owners=owners(SubjectKind.SERVICE, subject)))
        self._clear_except(frozenset(map(subject_of, first)))
        await self._report_loops(configuration)
        return cpu_s

    async def _report_loops(self, configuration: Configuration) -> None:
        loops = await in_daemon_thread(lambda: list(forwarding_loops(configuration, self.daemon.plane.name)))
        reason = next((str(loop) for loop in loops if not loop.doubt), "")
        if reason != self._loop:  # each report causes a snapshot
            self._loop = reason
            command = f"relevo check {self.daemon.options.file}"
            self.report(raise_or_clear(Kind.HARMFUL_SETTING, "the load balancer", reason, suggested_command=command))

    async def _without_connections(self, closed: Sequence[Conflict]) -> list[Conflict]:
        """Return the closed ports that have had no connection since an earlier round found them.

        The search knows only the usual interfaces, so a connection shows that the clients are on this host or at another one.
        """
        services = (await self.daemon.snapshot(age_s=1.0)).balancer.services if closed else ()
        totals = {service.key: sum(server.connections for server in service.servers) for service in services}
        earlier = self._connections_when_closed
        counted = [each for each in closed if each.key in totals]
        self._connections_when_closed = {each.key: earlier.get(each.key, totals[each.key]) for each in counted}
        return [each for each in counted if earlier.get(each.key) == totals[each.key]]

    def _newly_closed(self, reported: Mapping[ServiceKey, Conflict]) -> set[ServiceKey]:
        """Return the services that had clients until a change of the rules closed their port. Those clients are now stopped."""
        closed = {key for key, effect in self._found or () if effect is Effect.CLOSED}
        self._always_closed = closed if self._always_closed is None else closed & self._always_closed
        recent = (
            key for key, conflict in reported.items() if conflict.effect is Effect.CLOSED and key not in self._always_closed
        )
        return {key for key in recent if self._connections_when_closed[key]}

    async def _confirmed_search(self, configuration: Configuration, local: frozenset[str]) -> tuple[Search, HostReadiness, float]:
        timed_search = partial(_timed_search, configuration, self.daemon.plane.name, local)
        search, readiness, cpu_s = await in_daemon_thread(timed_search)
        if self._found is not None and not _identities(search) <= self._found:
            await asyncio.sleep(CONFIRM_S)
            search, readiness, cpu_s = await in_daemon_thread(timed_search)
        self._found = _identities(search)
        return search, readiness, cpu_s

    def _follow_takeover(self) -> None:
        """End a takeover when its notify scripts, or the reader of a FIFO, can no longer change the firewall or the routes."""
        elapsed_s = time.monotonic() - self._took_over_at
        if elapsed_s < MAX_SCRIPT_WAIT_S and self._new_vips and self.daemon.find(AlertsComponent).runs_failover_scripts:
            self.daemon.broadcast(TakeoverScriptsRun(self._new_vips))
        elif elapsed_s >= INTERVAL_S:
            self._new_vips = frozenset()

    def _publish(self, readiness: HostReadiness, configuration: Configuration, settled_vips: frozenset[str]) -> None:
        floating = configuration.virtual_addresses()
        keys = [key for service in configuration.virtual_servers for key in service.keys]
        elsewhere = {str(key) for key in keys if not is_active(key, self._local, floating)}
        settled = {str(key) for key in keys if is_active(key, settled_vips, floating)}
        readiness = replace(readiness, cleared_by_script=self._script_effects.update(readiness, elsewhere, settled))
        if readiness != self._readiness:
            self._readiness = readiness
            self.daemon.broadcast(readiness)

    def _clear_except(self, subjects: frozenset[str]) -> None:
        if self._raised - subjects:  # each report causes a snapshot
            self.report(ClearProblem(Kind.FIREWALL_CONFLICT, keep=subjects))
        self._raised = subjects

    def _report_gap(self, text: str) -> None:
        if not self._has_reported_gap:
            self._has_reported_gap = True
            self.report(Incident(text, kind=IncidentKind.ADVICE))


def _timed_search(configuration: Configuration, plane: str, local: frozenset[str]) -> tuple[Search, HostReadiness, float]:
    started = time.thread_time()
    search = find_conflicts(configuration, plane, with_closed=True, with_fin=True)
    readiness = evaluate_host(configuration, plane, search.conflicts, local)
    return search, readiness, time.thread_time() - started


def _identities(search: Search) -> set[tuple[ServiceKey, Effect]]:
    return {(conflict.key, conflict.effect) for conflict in search.conflicts}


async def _outages(conflicts: Sequence[Conflict]) -> set[ServiceKey]:
    """Return the services that serve no remote client. Redirected clients are served while their new destination responds."""
    outages = set()
    targets: list[PathTarget] = []
    for conflict in conflicts:
        if conflict.affects_all_servers:
            outages.add(conflict.key)
        for destination in conflict.endpoints if conflict.effect is Effect.REDIRECTED else ():
            if destination.address:
                targets.append(PathTarget(conflict.key, ServerEntry(endpoint=destination), is_active=True))
            elif not has_listener(conflict.key.protocol, destination):
                outages.add(conflict.key)
    if targets:
        from relevo.probes.path_check import check_paths  # a healthy node never needs it

        results = await in_daemon_thread(partial(check_paths, targets[:MAX_PROBES], (), terminates=True))
        outages.update(result.service for result in results if result.status is PathStatus.FAILED)
    return outages
