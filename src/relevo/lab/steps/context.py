"""What a step of the drill is, and the context in which it runs.

A step is a method of a ``Steps`` class. It changes the ``cluster``, and waits through the ``Context`` until the directors show
the state that should follow. The ``files`` say how long that may take. At last the step notes which mails are ``expected``:

    self.cluster.stop_director(master)
    took_s = self.context.wait("another director is master", has_successor, self.files.shutdown_bound_s())
    self.expected.transition(master, "STOP")
    return f"after {took_s:.1f} s"

A ``Context`` only observes: it reads snapshots and sends the client's requests, and never changes the cluster.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from relevo.errors import ControlError
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.lab.steps.expectations import SLACK_S, Files
from relevo.lab.steps.expected_mail import Expected
from relevo.lab.topology import Host
from relevo.model import Endpoint, RealServer, VirtualServer
from relevo.observe.snapshot import ServiceSnapshot, Snapshot

FIRST_CLIENT: Final = 10_000
"""Clients with lower numbers hold connections, or probe (``relevo.lab.client``)."""
POLL_S = 0.1
REPORT_S: Final = 1.0
"""Seconds between two lines of progress during a wait."""
FIRST_CHECK_S: Final = 5.0
"""Seconds that the first check of a server may take after its warm-up."""
NOBODY: Final = ""
"""Stands for the name of a machine where a request got no answer."""


class Detailed(NamedTuple):
    """The result of a step that has more to show than a line."""

    measured: str
    detail: str


class Step(NamedTuple):
    """One check. ``run`` returns what was measured, or raises ``StepFailed``."""

    name: str
    run: Callable[[], str | Detailed]


class StepFailed(Exception):
    """A step found something other than it expected; the text says what."""


class Steps:
    """Base of the steps of one topic."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.cluster = context.cluster
        self.files = context.files
        self.expected = context.expected


class Context:
    """A running cluster as the steps see it. ``report`` receives a line of progress now and then."""

    def __init__(self, cluster: Cluster, report: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.report = report
        self.files = Files(cluster)
        self.expected = Expected(self.files)
        self.client = Client(cluster.stage, cluster.topology.client, abrupt=cluster.speed_up != 1)
        self._next_client = FIRST_CLIENT

    # -- what clients see --------------------------------------------------------------------------------------

    def fresh_clients(self, count: int) -> range:
        """Return the numbers of ``count`` clients that no step has used yet, and that so have no persistence template."""
        clients = range(self._next_client, self._next_client + count)
        self._next_client = clients.stop
        return clients

    def answers(self, service: VirtualServer, count: int) -> Counter[str]:
        """Have ``count`` new clients ask a service; return how often each machine answered, or ``NOBODY``."""
        virtual = self.files.in_lab(service.endpoint)
        return Counter(self.client.who(virtual, client) for client in self.fresh_clients(count))

    # -- what the directors say --------------------------------------------------------------------------------

    def snapshots(self) -> dict[str, Snapshot]:
        """Return the snapshots of the directors that run, by name."""
        snapshots = {}
        for director in self.files.directors:
            with contextlib.suppress(ControlError):  # a step has stopped or crashed it
                snapshots[director.name] = self.cluster.snapshot(director)
        return snapshots

    def running_directors(self) -> list[Host]:
        """Return the directors that answer."""
        running = self.snapshots()
        return [director for director in self.files.directors if director.name in running]

    def master(self) -> Host | None:
        """Return the director that is master of all drilled instances; in a cluster without VRRP, the first director."""
        drilled = {instance.name for instance in self.files.instances()}
        if not drilled:
            return self.files.directors[0]
        for director in self.files.directors:
            with contextlib.suppress(ControlError):
                instances = self.cluster.snapshot(director).director.instances
                if drilled <= {instance.name for instance in instances if instance.state == "MASTER"}:
                    return director
        return None

    def require_master(self) -> Host:
        """Return the master; ``StepFailed`` when there is none."""
        master = self.master()
        if master is None:
            raise StepFailed("there is no master")
        return master

    def pool_of(self, service: VirtualServer, snapshot: Snapshot) -> ServiceSnapshot:
        """Find a service of the files in a director's snapshot."""
        virtual = str(self.files.in_lab(service.endpoint))
        return next(pool for pool in snapshot.balancer.services if pool.protocol == service.protocol and pool.endpoint == virtual)

    def everywhere(self, service: VirtualServer, test: Callable[[ServiceSnapshot], bool]) -> bool:
        """Whether any director runs, and ``test`` holds for a service on each that does."""
        snapshots = self.snapshots().values()
        return bool(snapshots) and all(test(self.pool_of(service, snapshot)) for snapshot in snapshots)

    # -- waiting -----------------------------------------------------------------------------------------------

    def wait(self, goal: str, condition: Callable[[], object], limit_s: float) -> float:
        """Wait for ``condition``; return the seconds that it took. ``StepFailed`` after ``limit_s``."""
        begun = reported_at = time.monotonic()
        while not condition():
            now = time.monotonic()
            if now - begun > limit_s:
                raise StepFailed(f"not within {limit_s:.0f} s: {goal}")
            if now - reported_at > REPORT_S:
                reported_at = now
                self.report(f"waiting until {goal} ({now - begun:.0f} of at most {limit_s:.0f} s)")
            time.sleep(POLL_S)
        return time.monotonic() - begun

    def await_servers(self, goal: str, service: VirtualServer, servers: Iterable[RealServer], *, up: bool) -> float:
        """Wait until every director that runs has these servers in service, or out of it; return the seconds that it took."""
        endpoints = [self.files.in_lab(server.endpoint) for server in servers]

        def has_noticed(pool: ServiceSnapshot) -> bool:
            return all(_is_in_service(pool, endpoint) is up for endpoint in endpoints)

        return self.wait(goal, lambda: self.everywhere(service, has_noticed), self.files.removal_bound_s(service))

    def await_first_checks(self) -> None:
        """Wait until every check has run once: from then on a failure needs its retries."""

        def all_have_run() -> bool:
            return all(check.last_at is not None for snapshot in self.snapshots().values() for check in snapshot.balancer.checks)

        self.wait("every server was checked", all_have_run, self.files.warmup_s() + FIRST_CHECK_S + SLACK_S)


def _is_in_service(pool: ServiceSnapshot, endpoint: Endpoint) -> bool:
    """Whether the plane schedules connections to a server."""
    return any(server.up and server.in_plane for server in pool.servers if server.endpoint == str(endpoint))
