"""Base classes for drill steps, and the context in which they run.

A step is a method of a ``Steps`` class. It changes the ``cluster`` and uses the ``Context`` to wait until the nodes report
the expected state. The time limit is derived from the configuration. Finally the step records which emails are expected:

    self.cluster.stop_director(master)
    took_s = self.context.wait("another node is master", has_new_master, self.expectations.shutdown_bound_s())
    self.expected_mail.transition(master, "STOP")
    return f"after {took_s:.1f} s"

A ``Context`` reads snapshots and sends client requests. It never changes the cluster.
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
from relevo.lab.steps.expectations import SLACK_S, Expectations, ExpectedMail
from relevo.lab.topology import Host
from relevo.model import Endpoint, RealServer, VirtualServer
from relevo.model.snapshot import ServiceSnapshot, Snapshot
from relevo.model.vrrp_state import VrrpState

FIRST_CLIENT: Final = 10_000
"""Lower client numbers are reserved for long-lived connections and probes (``relevo.lab.client``)."""
POLL_S = 0.1
REPORT_S: Final = 1.0
"""Seconds between progress messages during a wait."""
FIRST_CHECK_S: Final = 5.0
"""Seconds that the first check of a server may take after its warm-up."""
NO_RESPONSE: Final = ""
"""Used in place of a host name for a request that received no response."""


class DetailedResult(NamedTuple):
    measured: str
    detail: str


class Step(NamedTuple):
    """One step of the drill. ``run`` returns the measurement or raises ``StepFailed``."""

    name: str
    run: Callable[[], str | DetailedResult]


class StepFailed(Exception):
    """A step did not get the expected result. The message describes the difference."""


class Steps:
    """Base class for the steps of one topic."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.cluster = context.cluster
        self.expectations = context.expectations
        self.expected_mail = context.expected_mail


class Context:
    """Read-only view of a running cluster. ``report`` is called with progress messages."""

    def __init__(self, cluster: Cluster, report: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.report = report
        self.expectations = Expectations(cluster)
        self.expected_mail = ExpectedMail(self.expectations)
        self.client = Client(cluster.backend, cluster.topology.client, reset_on_close=cluster.speed_up != 1)
        self._next_client = FIRST_CLIENT

    # -- client requests ---------------------------------------------------------------------------------------

    def fresh_clients(self, count: int) -> range:
        """Return the numbers of ``count`` unused clients, which therefore have no persistence template."""
        clients = range(self._next_client, self._next_client + count)
        self._next_client = clients.stop
        return clients

    def count_responses(self, service: VirtualServer, count: int) -> Counter[str]:
        """Send one request from each of ``count`` new clients. Count responses per host, and failures as ``NO_RESPONSE``."""
        virtual = self.expectations.lab_endpoint(service.endpoint)
        return Counter(self.client.identify_server(virtual, client) for client in self.fresh_clients(count))

    # -- director state ----------------------------------------------------------------------------------------

    def snapshots(self) -> dict[str, Snapshot]:
        """Return the snapshots of the running directors, by name."""
        snapshots = {}
        for director in self.expectations.directors:
            with contextlib.suppress(ControlError):  # a step has stopped or crashed it
                snapshots[director.name] = self.cluster.snapshot(director)
        return snapshots

    def running_directors(self) -> list[Host]:
        """Return the nodes that reply on their control socket."""
        running = self.snapshots()
        return [director for director in self.expectations.directors if director.name in running]

    def master(self) -> Host | None:
        """Return the node that is master of all tested instances; without VRRP, the first director."""
        tested = {instance.name for instance in self.expectations.instances()}
        if not tested:
            return self.expectations.directors[0]
        for director in self.expectations.directors:
            with contextlib.suppress(ControlError):
                instances = self.cluster.snapshot(director).vrrp.instances
                if tested <= {instance.name for instance in instances if instance.state == VrrpState.MASTER}:
                    return director
        return None

    def require_master(self) -> Host:
        """Return the master; raise ``StepFailed`` if there is none."""
        master = self.master()
        if master is None:
            raise StepFailed("no node is master")
        return master

    def service_snapshot(self, service: VirtualServer, snapshot: Snapshot) -> ServiceSnapshot:
        virtual = str(self.expectations.lab_endpoint(service.endpoint))
        return next(pool for pool in snapshot.balancer.services if pool.protocol == service.protocol and pool.endpoint == virtual)

    def on_all_directors(self, service: VirtualServer, test: Callable[[ServiceSnapshot], bool]) -> bool:
        """Whether at least one director is running, and ``test`` is true for the service on every running director."""
        snapshots = self.snapshots().values()
        return bool(snapshots) and all(test(self.service_snapshot(service, snapshot)) for snapshot in snapshots)

    # -- waiting -----------------------------------------------------------------------------------------------

    def wait(self, goal: str, condition: Callable[[], object], limit_s: float) -> float:
        """Wait for ``condition`` and return the elapsed seconds. Raise ``StepFailed`` after ``limit_s``."""
        started = reported_at = time.monotonic()
        while not condition():
            now = time.monotonic()
            if now - started > limit_s:
                raise StepFailed(f"timed out after {limit_s:.0f} s waiting until {goal}")
            if now - reported_at > REPORT_S:
                reported_at = now
                self.report(f"waiting until {goal} ({now - started:.0f} of at most {limit_s:.0f} s)")
            time.sleep(POLL_S)
        return time.monotonic() - started

    def await_servers(self, goal: str, service: VirtualServer, servers: Iterable[RealServer], *, up: bool) -> float:
        """Wait until these servers are in service (``up``) or removed on every running director; return the elapsed seconds."""
        endpoints = [self.expectations.lab_endpoint(server.endpoint) for server in servers]

        def is_in_expected_state(pool: ServiceSnapshot) -> bool:
            return all(_is_in_service(pool, endpoint) is up for endpoint in endpoints)

        return self.wait(
            goal, lambda: self.on_all_directors(service, is_in_expected_state), self.expectations.removal_bound_s(service)
        )

    def await_first_checks(self) -> None:
        """Wait until every health check has run once. From then on, a server is removed only after its retries."""

        def all_have_run() -> bool:
            return all(check.last_at is not None for snapshot in self.snapshots().values() for check in snapshot.balancer.checks)

        self.wait("every real server has been checked", all_have_run, self.expectations.warmup_s() + FIRST_CHECK_S + SLACK_S)


def _is_in_service(pool: ServiceSnapshot, endpoint: Endpoint) -> bool:
    """Whether the data plane schedules connections to a server."""
    return any(server.up and server.in_plane for server in pool.servers if server.endpoint == str(endpoint))
