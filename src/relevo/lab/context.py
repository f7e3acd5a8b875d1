"""The context of the drill's steps: the running cluster, what its files lead one to expect, and its directors' snapshots.

The steps are in ``drill``, ``failover`` and ``spread``. They use a ``Context`` to send requests, to wait for a state within a
bound that follows from the files, and to list the mails that each director must have sent. A context never changes the cluster.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any

import msgspec

from relevo.errors import ControlError
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, Service, kind_of
from relevo.machines.vrrp import VrrpMachine
from relevo.model import Check, Endpoint, Protocol, RealServer, VirtualServer, VrrpInstance
from relevo.observe.snapshot import ServiceSnapshot, Snapshot

FIRST_CLIENT = 10_000
"""Those below are for connections that ``client`` holds, and for its probes."""
SLACK_S = 3.0
"""Added to every bound, for a busy machine."""
POLL_S = 0.1

Step = Callable[[], str | tuple[str, str]]
"""Runs one check. Returns what was measured, with details if there are any; raises ``StepFailed``."""


class StepFailed(Exception):
    """A step found something other than it expected; the text says what."""


class ExpectedMails(msgspec.Struct):
    """Subjects of the mails that a director must have sent, in order; those of one group may arrive in any order."""

    groups: list[Counter[str]] = []

    def add(self, *subjects: str) -> None:
        """Append a group."""
        self.groups.append(Counter(subjects))


class Context:
    """A running cluster as the steps see it. ``report`` receives a line of progress now and then."""

    def __init__(self, cluster: Cluster, report: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.report = report
        self.client = Client(cluster.stage, cluster.topology.client, abrupt=cluster.speed_up != 1)
        self.directors = cluster.topology.directors
        self.were_master: set[str] = set()  # names of directors
        self.expected_mails: dict[str, ExpectedMails] = {director.name: ExpectedMails() for director in self.directors}
        self._clients = FIRST_CLIENT

    def fresh_clients(self, count: int) -> range:
        """Return the numbers of ``count`` clients that no step has used yet: others may have a persistence template."""
        first, self._clients = self._clients, self._clients + count
        return range(first, first + count)

    def answers(self, service: VirtualServer, count: int) -> Counter[str]:
        """Have so many new clients ask a service; return how often each machine answered, and under "" how often none did."""
        virtual = self.in_lab(service.endpoint)
        return Counter(self.client.who(virtual, number) for number in self.fresh_clients(count))

    # -- what the files say ------------------------------------------------------------------------------------

    def services(self) -> tuple[VirtualServer, ...]:
        return self.cluster.topology.model.virtual_servers

    def drilled_services(self) -> list[VirtualServer]:
        """Return the services that the client can ask: those of TCP with a server in the file."""
        return [service for service in self.services() if service.protocol is Protocol.TCP and service.real_servers]

    def probed_service(self) -> VirtualServer:
        """Return the service by which the client measures a takeover: its address must move."""
        staying = {virtual.address for instance in self.other_instances() for virtual in instance.all_addresses}
        for service in self.drilled_services():
            if service.endpoint.address not in staying:
                return service
        raise StepFailed("the files name no server of a TCP service, by which the client could measure the gap")

    def instances(self, director: Host | None = None) -> list[VrrpInstance]:
        """Return the instances that the drill moves, as the file of a director declares them, by default that of the first."""
        others = {instance.name for instance in self.other_instances()}
        return [instance for instance in (director or self.directors[0]).model.vrrp_instances if instance.name not in others]

    def other_instances(self) -> list[VrrpInstance]:
        """Return those in which another director outranks the preferred master, as in a pair of two active directors."""
        own = {instance.name: instance.priority for instance in self.preferred_master().model.vrrp_instances}
        declared = (instance for director in self.directors for instance in director.model.vrrp_instances)
        return [instance for instance in declared if instance.name in own and instance.priority > own[instance.name]]

    def label(self, service: VirtualServer) -> str:
        """Short name of a service in the names of steps."""
        return {"http": "web", "smtp": "mail"}.get(kind_of(service.endpoint.port, service.protocol), str(service.endpoint))

    def in_lab(self, endpoint: Endpoint) -> Endpoint:
        """Return where an endpoint of the files is in the lab: a stage may move addresses and ports."""
        changes = self.cluster.stage.changes(self.cluster.topology, self.directors[0])
        return Endpoint(changes.address(endpoint.address), changes.port(endpoint.port))

    def host(self, endpoint: Endpoint) -> tuple[Host, Service]:
        """Return the machine of a real or sorry server, and what it serves on that port."""
        moved = self.in_lab(endpoint)
        host = self.cluster.topology.server_at(moved.address)
        return host, next(program for program in host.services if program.port == moved.port and program.kind != "udp")

    def names(self, service: VirtualServer) -> list[str]:
        """Names of the machines of a service's real servers, in the order of the file."""
        return [self.host(server.endpoint)[0].name for server in service.real_servers]

    def formatted(self, endpoint: Endpoint, service: VirtualServer) -> str:
        """Format an endpoint as logs and mails do."""
        return self.in_lab(endpoint).formatted(service.protocol)

    def name_in_mails(self, service: VirtualServer) -> str:
        return service.name if service.group else self.formatted(service.endpoint, service)

    def removal_bound_s(self, service: VirtualServer) -> float:
        """Longest time that the checks may take to notice a dead server."""
        longest_s = 0.0
        for check in _checks_of(service):
            # At worst a server dies just after a check, and then every try of the next one takes its whole time.
            retries_s = check.timing.retry * (check.timing.delay_before_retry_s + check.limit_s)
            longest_s = max(longest_s, check.timing.delay_loop_s / self.cluster.speed_up + check.limit_s + retries_s)
        return longest_s + SLACK_S

    def takeover_bound_s(self) -> float:
        """Longest time that a backup may take to notice a dead master: the master-down interval of RFC 9568 §6.1."""
        downs = (VrrpMachine(instance, "127.0.0.1").master_down_s() for instance in self.instances())
        return max(downs, default=0.0) + SLACK_S

    def shutdown_bound_s(self) -> float:
        """Longest time that a takeover may last when the master announced its shutdown with priority 0."""
        return max(instance.advert_interval_s for instance in self.instances()) + SLACK_S

    def preferred_master(self) -> Host:
        """Return the director with the highest priority."""

        def priority(director: Host) -> int:
            return max((instance.priority for instance in director.model.vrrp_instances), default=0)

        return max(self.directors, key=priority)

    # -- what the directors say --------------------------------------------------------------------------------

    def snapshots(self) -> dict[str, Snapshot]:
        """Snapshots of the directors that run, by name."""
        snapshots = {}
        for director in self.directors:
            with contextlib.suppress(ControlError):  # a step has stopped or crashed it
                snapshots[director.name] = self.cluster.snapshot(director)
        return snapshots

    def master(self) -> Host | None:
        """Return the director that is master of all ``instances``; without instances, the first director."""
        names = {instance.name for instance in self.instances()}
        for director in self.directors:
            with contextlib.suppress(ControlError):  # a step has stopped or crashed it
                states = {instance.name: instance.state for instance in self.cluster.snapshot(director).director.instances}
                if names and all(states.get(name) == "MASTER" for name in names):
                    return director
        return None if names else self.directors[0]

    def require_master(self) -> Host:
        """Return the master; ``StepFailed`` when there is none."""
        master = self.master()
        if master is None:
            raise StepFailed("there is no master")
        return master

    def snapshot_of(self, service: VirtualServer, snapshot: Snapshot) -> ServiceSnapshot:
        """Find a service of the files in a director's snapshot."""
        virtual = self.in_lab(service.endpoint)
        services = snapshot.balancer.services
        return next(state for state in services if (state.protocol, state.endpoint) == (service.protocol, str(virtual)))

    def everywhere(self, service: VirtualServer, test: Callable[[ServiceSnapshot], bool]) -> bool:
        """Whether ``test`` holds for a service on every director that runs."""
        snapshots = self.snapshots().values()
        return bool(snapshots) and all(test(self.snapshot_of(service, snapshot)) for snapshot in snapshots)

    # -- waiting -----------------------------------------------------------------------------------------------

    def wait(self, goal: str, condition: Callable[[], Any], limit_s: float) -> float:
        """Wait for ``condition``; return the seconds that it took. ``StepFailed`` after ``limit_s``."""
        begun = time.monotonic()
        last_report = begun
        while not condition():
            now = time.monotonic()
            if now - begun > limit_s:
                raise StepFailed(f"not within {limit_s:.0f} s: {goal}")
            if now - last_report > 1.0:
                last_report = now
                self.report(f"waiting until {goal} ({now - begun:.0f} of at most {limit_s:.0f} s)")
            time.sleep(POLL_S)
        return time.monotonic() - begun

    def await_servers(self, goal: str, service: VirtualServer, servers: Iterable[RealServer], *, up: bool) -> float:
        """Wait until every director that runs has these servers in service, or out of it; return the seconds that it took."""
        endpoints = [self.in_lab(server.endpoint) for server in servers]

        def all_are(pool: ServiceSnapshot) -> bool:
            return all(_in_service(pool, endpoint) is up for endpoint in endpoints)

        return self.wait(goal, lambda: self.everywhere(service, all_are), self.removal_bound_s(service))

    def wait_for_first_checks(self) -> None:
        """Wait until every check has run once: from then on a failure needs its retries."""
        warmup_s = max((check.timing.warmup_s for service in self.services() for check in _checks_of(service)), default=0.0)

        def checked() -> bool:
            return all(check.last_at is not None for snapshot in self.snapshots().values() for check in snapshot.balancer.checks)

        self.wait("every server was checked", checked, warmup_s / self.cluster.speed_up + 5.0 + SLACK_S)

    # -- mails -------------------------------------------------------------------------------------------------

    def expect_vrrp_mails(self, director: Host, state: str) -> None:
        """Expect the mails of a director's instances for a transition to ``state``, or for ``STOP``."""
        self.expected_mails[director.name].add(*self.vrrp_subjects(director, state))

    def expect_start_mails(self, director: Host, *states: str) -> None:
        """Expect the mails of a director that starts: of its transitions to ``states``, and of the services with a quorum."""
        services = [
            f"Virtualserver {self.name_in_mails(service)} - UP"
            for service in self.services()
            if service.smtp_alert and service.real_servers and not any(check.timing.alpha for check in _checks_of(service))
        ]
        subjects = [self.vrrp_subjects(director, state) for state in states]
        # Services are up as soon as their checks say so, before, between or after the transitions: all are one group then.
        groups = [[*services, *chain(*subjects)]] if services else subjects
        for group in groups:
            self.expected_mails[director.name].add(*group)

    def vrrp_subjects(self, director: Host, state: str) -> list[str]:
        """Return the subjects of the mails about a transition of its instances that a director has just made."""
        if state == "MASTER":
            self.were_master.add(director.name)
        transition = "Stopping" if state == "STOP" else f"Entering {state} state"
        alerting = (instance for instance in self.instances(director) if instance.smtp_alert)
        return [f"VRRP Instance {instance.name} - {transition}" for instance in alerting]

    def server_subjects(self, endpoints: set[Endpoint], state: str) -> list[str]:
        """Return the subjects of the mails when these servers go ``UP`` or ``DOWN``: their own, and those of quorums."""
        subjects = []
        for service in self.drilled_services():
            virtual = self.name_in_mails(service)
            mailing = (server.endpoint for server in service.real_servers if server.smtp_alert and server.endpoint in endpoints)
            subjects += [f"Realserver {self.formatted(real, service)} of virtual server {virtual} - {state}" for real in mailing]
            if service.smtp_alert and _is_down_without(service, endpoints):
                subjects.append(f"Virtualserver {virtual} - {state}")
        return subjects

    def servers_on(self, director: Host) -> list[tuple[VirtualServer, RealServer]]:
        """Return the real servers that are this director, each with its service."""
        pairs = ((service, server) for service in self.drilled_services() for server in service.real_servers)
        return [(service, server) for service, server in pairs if self.host(server.endpoint)[0] is director]


def _in_service(service: ServiceSnapshot, endpoint: Endpoint) -> bool:
    """Whether the plane schedules connections to a server."""
    return any(server.up and server.in_plane for server in service.servers if server.endpoint == str(endpoint))


def _checks_of(service: VirtualServer) -> list[Check]:
    return [check for server in service.real_servers for check in server.checks]


def _is_down_without(service: VirtualServer, endpoints: set[Endpoint]) -> bool:
    """Whether a service loses its quorum with these servers, as one with a single server does."""
    weight = sum(server.weight for server in service.real_servers if server.endpoint not in endpoints)
    return weight < max(1, service.quorum - service.hysteresis)
