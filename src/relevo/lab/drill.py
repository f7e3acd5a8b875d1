"""The drill: an administrator's checks of a cluster, each with what was measured.

The first steps look at the address, the table and the balance. Then servers stop and return, then directors (``failover``). The
last steps read the mails and the logs. A new step is a method, and an entry in ``Drill.steps``. It takes every expectation from
the configuration files, so that the drill works on any cluster that the lab can build:

    for outcome in Drill(cluster, report).run():
        print(outcome.name, outcome.measured)        "web: a server stops", "web-4 removed after 3.1 s; 2 of 190 requests failed"
"""

from __future__ import annotations

import contextlib
import math
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from email import message_from_string
from email.header import decode_header, make_header
from functools import partial
from typing import Final

import msgspec

from relevo.api import schema
from relevo.api.client import ask
from relevo.compat.ipvsadm.program import listing_of
from relevo.errors import ControlError
from relevo.lab.client import Prober
from relevo.lab.cluster import Cluster
from relevo.lab.context import SLACK_S, Context, Step, StepFailed
from relevo.lab.failover import FailoverSteps
from relevo.lab.namespaces import netlink
from relevo.lab.rewrite import shortened_timeout
from relevo.lab.spread import SpreadSteps
from relevo.lab.topology import Host
from relevo.model import Endpoint, RealServer, VirtualServer
from relevo.model.table import ConnectionFilter
from relevo.planes import catalogue

REQUESTS = 300
"""Requests over which the weights are counted: a multiple of the sum of most small weights."""
CLOSED: Final = ("TIME_WAIT", "CLOSE", "LAST_ACK")
"""States of connections that hold no persistence template."""


class Outcome(msgspec.Struct, frozen=True):
    """What a step found; ``measured`` is a line, ``detail`` may have several."""

    name: str
    passed: bool
    measured: str
    seconds: float
    detail: str = ""


class Drill:
    """Runs the steps on a cluster. ``report`` receives a line of progress now and then."""

    def __init__(self, cluster: Cluster, report: Callable[[str], None]) -> None:
        self.cluster = cluster
        self.context = Context(cluster, report)
        self.failover = FailoverSteps(self.context)
        self.spread = SpreadSteps(self.context)
        self._persistent_since: dict[str, float] = {}
        """When clients with a persistence template have last asked, by service."""

    # -- the plan ----------------------------------------------------------------------------------------------

    def run(self) -> Iterator[Outcome]:
        """Run every step; yield its outcome. The drill goes on after a failed step."""
        for name, step in self.steps():
            self.context.report(name)
            begun = time.monotonic()
            try:
                result, passed = step(), True
            except StepFailed as failure:
                result, passed = str(failure), False
            except (OSError, ControlError) as error:
                result, passed = f"{type(error).__name__}: {error}", False
            measured, detail = result if isinstance(result, tuple) else (result, "")
            yield Outcome(name, passed, measured, time.monotonic() - begun, detail)

    def steps(self) -> list[tuple[str, Step]]:
        """Return the steps for this cluster, by name. A step that stops something is followed by one that starts it again."""
        services = self.context.drilled_services()
        steps: list[tuple[str, Step]] = [("start the servers and the directors", self.start)]
        if self.context.instances():
            steps.append(("the address is on the master", self.address_on_master))
        steps.append(("the table (ipvsadm -L -n)", self.table))
        steps += self.spread.at_start()
        for service in services:
            steps += self._balance_steps(service)
        for service in services:
            steps += self._server_steps(service)
        for service in services:  # the steps before take up most of the timeout
            if service.persistence_timeout_s:
                name = f"{self.context.label(service)}: persistence expires"
                steps.append((name, partial(self.persistence_expires, service)))
        steps += self.failover.steps()
        steps += self.spread.steps()
        steps.append(("every mail arrived, once and in order", self.mails))
        steps.append(("every transition is in the log", self.logs))
        return steps

    def _balance_steps(self, service: VirtualServer) -> list[tuple[str, Step]]:
        label = self.context.label(service)
        steps: list[tuple[str, Step]] = [(f"{label}: {REQUESTS} requests by weight", partial(self.weights, service))]
        if service.persistence_timeout_s:
            steps.append((f"{label}: a client keeps its server", partial(self.persistence_holds, service)))
        return steps

    def _server_steps(self, service: VirtualServer) -> list[tuple[str, Step]]:
        label = self.context.label(service)
        steps: list[tuple[str, Step]] = [
            (f"{label}: a server stops", partial(self.server_stops, service)),
            (f"{label}: it returns", partial(self.server_returns, service)),
        ]
        if service.sorry_server:
            steps.append((f"{label}: all stop, the sorry server answers", partial(self.all_stop, service)))
            steps.append((f"{label}: all return", partial(self.all_return, service)))
        return steps

    # -- steps: start ------------------------------------------------------------------------------------------

    def start(self) -> str:
        """Start everything; wait until one director is master of everything and every check has run."""
        self.cluster.start_servers()
        preferred = self.context.preferred_master()
        # The preferred one first: another would be master until it is there, and mail so.
        for director in sorted(self.context.directors, key=lambda director: director is not preferred):
            self.cluster.start_director(director)
        bound = self.context.takeover_bound_s()
        took = self.context.wait("a director is master", lambda: self.context.master() is not None, bound)
        for director in self.context.directors:
            states = ("BACKUP", "MASTER") if director is preferred else ("BACKUP",)
            self.context.expect_start_mails(director, *states)
        self.context.wait_for_first_checks()
        count = len(self.cluster.topology.servers)
        plane = self.cluster.snapshot(self.context.require_master()).balancer.plane
        master = f"; a master after {took:.1f} s" if self.context.instances() else ""
        others = " ".join(dict.fromkeys(instance.name for instance in self.context.other_instances()))
        left_out = f"; not drilled, as another director is preferred: {others}" if others else ""
        return f"{count} servers, {len(self.context.directors)} directors, data plane {plane}{master}{left_out}"

    def address_on_master(self) -> str:
        """Check that the virtual addresses are on the master, and only there."""
        master, preferred = self.context.master(), self.context.preferred_master()
        if master is not preferred:
            raise StepFailed(f"the master is {master.name if master else 'none'}, wanted {preferred.name}")
        declared = [address.address for instance in self.context.instances() for address in instance.addresses]
        virtual = [self.context.in_lab(Endpoint(address, 1)).address for address in declared]
        for director in self.context.directors:
            present = self._addresses_of(director)
            wrong = [address for address in virtual if (address in present) is not (director is master)]
            if wrong:
                raise StepFailed(f"{', '.join(wrong)}: wrong on {director.name}")
        return f"{', '.join(virtual)} on {master.name} ({master.address})"

    def _addresses_of(self, director: Host) -> set[str]:
        """Addresses on a machine, from its kernel; on the loopback stage, which has one kernel for all, from its daemon."""
        if self.cluster.stage.name == "loopback":
            instances = self.cluster.snapshot(director).director.instances
            masters = (instance for instance in instances if instance.state == "MASTER")
            return {address.partition("/")[0] for instance in masters for address in instance.addresses}
        with self.cluster.stage.inside(director), netlink() as ip:
            return {entry.get_attr("IFA_LOCAL") for entry in ip.get_addr()}

    def table(self) -> tuple[str, str]:
        """Check that every service and server is in the table of the master."""
        master = self.context.require_master()
        services = self.cluster.snapshot(master).balancer.services
        missing = []
        for service in services:
            missing += [service.endpoint for server in service.real_servers if server.up and not server.in_plane]
        if missing:
            raise StepFailed(f"servers of {', '.join(missing)} are not in the table")
        servers = sum(len(service.servers) for service in services)
        return f"{len(services)} services, {servers} servers", listing_of(self.cluster.run_dir(master))

    # -- steps: balance ----------------------------------------------------------------------------------------

    def weights(self, service: VirtualServer) -> str:
        """Count which servers answer, with another client for each request. With wrr the shares must follow the weights."""
        weights: Counter[str] = Counter()  # by machine, which may be a real server at several ports
        for server, name in zip(service.real_servers, self.context.names(service), strict=True):
            weights[name] += server.weight
        answers = self.context.answers(service, REQUESTS)
        failed = answers.pop("", 0)
        shares = ", ".join(f"{name} {answers[name]}" for name in weights)
        if failed:
            raise StepFailed(f"{failed} of {REQUESTS} failed; {shares}")
        if service.scheduler == "wrr" and weights.total():
            # The shares are exact after whole rounds only. The requests of the last one may all go to the heaviest server.
            round_length = weights.total() // math.gcd(*(server.weight for server in service.real_servers))
            tolerance = max(2.0, REQUESTS * 0.02, REQUESTS % round_length)
            for name, weight in weights.items():
                share = REQUESTS * weight / weights.total()
                if abs(answers[name] - share) > tolerance:
                    raise StepFailed(f"{shares}; wanted {share:.0f} for {name}")
        elif set(answers) - set(weights):
            raise StepFailed(f"machines other than the real servers answered: {dict(answers)}")
        return f"{shares} ({service.scheduler})"

    def persistence_holds(self, service: VirtualServer) -> str:
        """Check that each of a dozen clients gets the same server five times."""
        virtual = self.context.in_lab(service.endpoint)
        first = []
        for client in self.context.fresh_clients(12):
            # In a row: if all twelve took turns, a round robin over two or three servers would give each its server again.
            answers = [self.context.client.who(virtual, client) for _ in range(5)]
            if len(set(answers)) > 1 or "" in answers:
                raise StepFailed(f"a client moved: {answers}")
            first.append(answers[0])
        self._persistent_since[service.name] = time.monotonic()
        return f"12 clients, 5 times each: the same server ({dict(Counter(first))})"

    def persistence_expires(self, service: VirtualServer) -> str:
        """Check that the persistence templates of idle clients expire after the timeout."""
        if service.name not in self._persistent_since:
            raise StepFailed("no client had a persistence template")
        since = self._persistent_since[service.name]
        timeout_s = shortened_timeout(service.persistence_timeout_s, self.cluster.speed_up)
        self.context.report(f"waiting for the persistence timeout of {timeout_s} s")
        remaining_s = max(0.0, since + timeout_s - time.monotonic())
        bound = remaining_s + timeout_s + self._template_lag_s() + SLACK_S
        self.context.wait("persistence templates have expired", lambda: self._templates(service) == 0, bound)
        return f"no persistence template is left {time.monotonic() - since:.0f} s after the last request (timeout {timeout_s} s)"

    def _template_lag_s(self) -> float:
        master = self.context.require_master()
        return catalogue.capabilities(self.cluster.snapshot(master).balancer.plane).template_lag_s

    def _templates(self, service: VirtualServer) -> int:
        """Number of persistence templates that the master has for idle clients of a service; -1 without a master.

        A connection holds its template: one that was given up half open does so for a minute.
        """
        master = self.context.master()
        if master is None:
            return -1
        state = self.context.snapshot_of(service, self.cluster.snapshot(master))
        templates = sum(server.persistent for server in state.servers)
        if templates == 0:
            return 0
        virtual = self.context.in_lab(service.endpoint)
        of_service = ConnectionFilter(virtual=virtual.address, virtual_port=virtual.port, templates=False)
        connections = ask(self.cluster.run_dir(master), schema.Connections(of_service, limit=REQUESTS * 100)).connections
        clients = {connection.client.address for connection in connections if connection.state not in CLOSED}
        return max(0, templates - len(clients))

    # -- steps: servers ----------------------------------------------------------------------------------------

    def server_stops(self, service: VirtualServer) -> str:
        """Stop the heaviest server; measure how soon it is removed, and how many requests fail until then."""
        server = _heaviest(service)
        host, program = self.context.host(server.endpoint)
        prober = Prober(self.context.client, self.context.in_lab(service.endpoint), 0.02)
        with prober.running() as probes:
            time.sleep(0.2)
            self.cluster.stop_service(host, program)
            took = self.context.await_servers(f"{host.name} is removed", service, [server], up=False)
            time.sleep(0.3)
        self._expect([server], "DOWN")
        removed = f"{host.name} removed after {took:.1f} s"
        if not service.sorry_server and not any(other.weight for other in service.real_servers if other is not server):
            return f"{removed}; the service has no other server and no sorry_server, so it is down"
        answers = self.context.answers(service, 10)
        if answers[""]:
            raise StepFailed(f"{removed}, but {answers['']} of 10 requests still fail")
        if answers[host.name] and self.context.names(service).count(host.name) == 1:  # else at another port
            raise StepFailed(f"{removed}, but it still answers")
        return f"{removed}; {probes.failed} of {probes.sent} requests failed"

    def server_returns(self, service: VirtualServer) -> str:
        """Start that server again; measure how soon it is added."""
        server = _heaviest(service)
        host, program = self.context.host(server.endpoint)
        self.cluster.start_service(host, program)
        took = self.context.await_servers("every server is back", service, [server], up=True)
        self._expect([server], "UP")
        self.context.wait(f"{host.name} gets a request", lambda: self.context.answers(service, 30)[host.name], SLACK_S)
        return f"{host.name} back after {took:.1f} s"

    def all_stop(self, service: VirtualServer) -> str:
        """Stop every server; the sorry server must answer."""
        assert service.sorry_server is not None
        for server in service.real_servers:
            self.cluster.stop_service(*self.context.host(server.endpoint))
        uses_sorry_server = partial(self.context.everywhere, service, lambda pool: pool.uses_sorry_server)
        took = self.context.wait("every server is removed", uses_sorry_server, self.context.removal_bound_s(service))
        self._expect(service.real_servers, "DOWN")
        sorry = self.context.host(service.sorry_server)[0].name
        self.context.wait(f"{sorry} answers", lambda: set(self.context.answers(service, 1)) == {sorry}, SLACK_S)
        answers = self.context.answers(service, 20)
        if set(answers) != {sorry}:
            raise StepFailed(f"{dict(answers)} answer, wanted {sorry}")
        return f"{sorry} answers after {took:.1f} s"

    def all_return(self, service: VirtualServer) -> str:
        """Start every server; the sorry server must no longer answer."""
        for server in service.real_servers:
            self.cluster.start_service(*self.context.host(server.endpoint))
        took = self.context.await_servers("every server is back", service, service.real_servers, up=True)
        self._expect(service.real_servers, "UP")
        answers = self.context.answers(service, 30)
        if set(answers) - set(self.context.names(service)):
            raise StepFailed(f"{dict(answers)} answer")
        shares = ", ".join(f"{name} {count}" for name, count in sorted(answers.items()))
        return f"back after {took:.1f} s: {shares}"

    def _expect(self, servers: Iterable[RealServer], state: str) -> None:
        """Expect the mails about servers, from every service that has them: each notices at the pace of its own checks."""
        endpoints = {server.endpoint for server in servers}
        for service in self.context.drilled_services():
            checked = [server for server in service.real_servers if server.checks and server.endpoint in endpoints]
            if checked:
                self.context.await_servers(f"{service.name} has noticed", service, checked, up=state == "UP")
        subjects = self.context.server_subjects(endpoints, state)
        for name in self.context.snapshots():
            self.context.expected_mails[name].add(*subjects)

    # -- steps: records ----------------------------------------------------------------------------------------

    def mails(self) -> tuple[str, str]:
        """Check that each director mailed every transition of the drill, once and in order."""
        total, listed = 0, []
        for director in self.context.directors:
            mail = director.model.global_defs.mail
            if not mail.recipients or mail.server is None:
                continue
            expected = [group for group in self.context.expected_mails[director.name].groups if group]
            count = sum(group.total() for group in expected)
            with contextlib.suppress(StepFailed):  # the comparison says which are missing
                self.context.wait("the mails have arrived", partial(self._arrived, director, count), 5.0)
            time.sleep(0.5)  # a surplus mail would arrive in this time
            listed += [f"{director.name}: {_subject(record['text'])}" for record in self.cluster.inbox(director)]
            subjects = self._transitions(director)
            problem = _compare(expected, subjects)
            if problem:
                raise StepFailed(f"{director.name}: {problem}")
            total += len(subjects)
        if not total:
            return "no mail is configured", ""
        return f"{total} mails, each once and in order", "\n".join(listed)

    def _arrived(self, director: Host, count: int) -> bool:
        return len(self._transitions(director)) >= count

    def _transitions(self, director: Host) -> list[str]:
        """Return the subjects of a director's mails, without those that no file predicts: of problems, and other instances."""
        unpredictable = ("Problem ", *(f"VRRP Instance {instance.name} - " for instance in self.context.other_instances()))
        router_id = self.cluster.snapshot(director).router_id  # the host's name where the file has none
        subjects = (_subject(record["text"]).removeprefix(f"[{router_id}] ") for record in self.cluster.inbox(director))
        return [subject for subject in subjects if not subject.startswith(unpredictable)]

    def logs(self) -> str:
        """Check that the directors logged the transitions in keepalived's words."""
        mastery = [rf"\({re.escape(instance.name)}\) Entering MASTER STATE" for instance in self.context.instances()]
        changes = [
            rf"{verb} service {re.escape(self.context.formatted(_heaviest(service).endpoint, service))}"
            for service in self.context.drilled_services()
            for verb in ("Removing", "Adding")
        ]
        count = 0
        for director in self.context.directors:
            text = self.cluster.log_text(director)
            if "Traceback" in text:
                raise StepFailed(f"{director.name} logged a traceback")
            patterns = mastery + changes if director.name in self.context.were_master else changes
            for pattern in patterns:
                lines = re.findall(pattern, text)
                if not lines:
                    raise StepFailed(f"{director.name} did not log {pattern!r}")
                count += len(lines)
        return f"{count} lines of {len(mastery) + len(changes)} kinds"


def _heaviest(service: VirtualServer) -> RealServer:
    """Return the first server of the greatest weight: no scheduler leaves it without requests."""
    return max(service.real_servers, key=lambda server: server.weight)


def _subject(text: str) -> str:
    return str(make_header(decode_header(message_from_string(text)["Subject"] or "")))


def _compare(expected: list[Counter[str]], subjects: list[str]) -> str:
    """Return how mails differ from those that were expected; empty when they do not."""
    rest = list(subjects)
    for group in expected:
        part, rest = rest[: group.total()], rest[group.total() :]
        if Counter(part) != group:
            return f"wanted {sorted(group)} next, got {part or 'nothing'}"
    return f"{len(rest)} surplus mails: {rest[:3]}" if rest else ""
