"""Nodes with one ``single_writer`` service on a virtual clock. Each node asserts the guarantee after every table operation."""

from __future__ import annotations

import random
from collections.abc import Iterable

from relevo.config import compile_text
from relevo.fsm.check import Failure, Result
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model import Configuration, Endpoint, ServerMode, ServerOverride
from relevo.model.problem_kinds import Kind
from relevo.model.service_table import Operation
from relevo.node.balancer.effects import CancelProbe, Effect, StartProbe
from relevo.node.balancer.inputs import Input, PeerWriters, ProbeFinished, RestoredState, UseOverrides
from relevo.node.balancer.resume_state import BalancerState
from relevo.node.balancer.schedule_checks import CheckKey
from relevo.node.recorder.record_balancer import BalancerRecorder
from relevo.node.vrrp.effects import LocalAddresses
from tests.sim.service_host import ServiceHost

VIP, NAME = "192.0.2.1", "[db]:0"
A, B, C = SERVERS = tuple(Endpoint(f"10.0.0.{number}", 80) for number in (1, 2, 3))
PRIMARY, REPLICA, STOPPED, SILENT = ROLES = (None, Failure.STATUS, Failure.REFUSED, Failure.TIMEOUT)
TICK_S, TIMEOUT_S, SETTLE_S = 0.1, 1.0, 10.0
VRRP = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {{\n{VIP}\n}}\n}}\n"


def configuration(
    settings: str = "single_writer", servers: Iterable[Endpoint] = SERVERS, check: str = "retry 0", *, vrrp: bool = True
) -> Configuration:
    """Return a service with two ports, which must have the same writer."""
    blocks = "".join(f"real_server {server.address} 80 {{\nTCP_CHECK {{\n{check}\n}}\n}}\n" for server in servers)
    text = f"global_defs {{\ndirectors 10.1.0.1 10.1.0.2\n}}\n{VRRP * vrrp}virtual_server_group db {{\n{VIP} 80\n{VIP} 81\n}}\n"
    return compile_text(
        f"{text}virtual_server group db {{\nprotocol TCP\ndelay_loop 1\n{settings}\n{blocks}}}\n", ""
    ).configuration


class Node(ServiceHost):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(bool, cluster.rng.random)
        self.cluster = cluster
        self.unreachable: set[Endpoint] = set()
        self.history: list[Endpoint] = []  # the successive servers that have received new connections
        self._passed: set[Endpoint] = set()  # since the start of the daemon
        self._running: dict[CheckKey, tuple[float, Result]] = {}

    @property
    def serving(self) -> set[Endpoint]:
        return {each.server.endpoint for state in self.table.values() for each in state.servers if each.server.weight}

    @property
    def installed(self) -> set[Endpoint]:
        return {each.server.endpoint for state in self.table.values() for each in state.servers}

    @property
    def conflicts(self) -> list[str]:
        """The successive reports of the problem; an empty string clears it."""
        reports = (each for each in self.effects if isinstance(each, RaiseProblem | ClearProblem))
        return [str(getattr(each, "reason", "")) for each in reports if each.kind is Kind.SEVERAL_WRITERS]

    def feed(self, observed: Input) -> None:
        self._execute(self.recorder.receive(observed, self.now))

    def override(self, server: Endpoint, mode: ServerMode) -> None:
        self.feed(UseOverrides(() if mode is ServerMode.READY else (ServerOverride(NAME, str(server), mode, weight=7),)))

    def restart(self, *, daemon: bool) -> None:
        """Replace the balancer process or the whole daemon. The table survives."""
        old, pool = self.balancer.services, self.balancer.pools[NAME]
        restored = RestoredState(tuple(old.results().items()), frozenset(), writers={NAME: pool.choice.writer})
        state = BalancerState(local=old.local_vips, overrides=old.overrides, restored=None if daemon else restored)
        self.recorder = BalancerRecorder(state, self.recording, self.now, draw=self.cluster.rng.random, utc=lambda: self.now)
        self.balancer, self._running, self.effects = self.recorder.balancer, {}, []
        self._passed = set() if daemon else self._passed
        self.configure(old.configuration)

    def tick(self) -> None:
        self.now += TICK_S
        for key in sorted(self._running, key=lambda key: self._running[key][0]):
            if key in self._running and self._running[key][0] <= self.now:
                _, result = self._running.pop(key)
                self._passed |= {key.server} if result.passed else set()
                self.feed(ProbeFinished(key, result))
        if self._next() <= self.now:
            self._execute(self.recorder.expire(self.now))

    def _execute(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, StartProbe):
                failure = SILENT if effect.key.server in self.unreachable else self.cluster.roles[effect.key.server]
                duration_s = TIMEOUT_S if failure is SILENT else self.cluster.rng.uniform(0, 3 * TICK_S)
                self._running[effect.key] = self.now + duration_s, Result(failure)
            elif isinstance(effect, CancelProbe):
                del self._running[effect.key]
            else:
                super()._execute([effect])

    def _apply(self, operation: Operation) -> None:
        before = self.serving
        super()._apply(operation)
        if self.balancer.services.writers and self.serving - before:
            assert len(self.installed) == 1, "another server still has connections"

    def _reconcile(self) -> None:
        super()._reconcile()
        if self.balancer.services.writers and self.serving:
            (writer,) = self.installed
            assert writer in self._passed
            assert self.balancer.pools[NAME].servers[writer].up
            assert not self.balancer.table.retained(frozenset())
            self.history += [writer] if self.history[-1:] != [writer] else []


class Cluster:
    """A is the primary at first, and the first node is the master. Nodes exchange their claims unless ``partitioned``."""

    def __init__(self, seed: int, count: int = 1, declared: Configuration | None = None) -> None:
        self.rng, self.partitioned = random.Random(seed), False
        self.roles = {A: PRIMARY, B: REPLICA, C: REPLICA}
        self.nodes = [Node(self) for _ in range(count)]
        self.make_master(self.nodes[0])
        for node in self.nodes:
            node.configure(declared or configuration())

    def make_master(self, *masters: Node) -> None:
        for node in self.nodes:
            node.feed(LocalAddresses(frozenset([VIP] * (node in masters)), frozenset()))

    def run(self, roles: dict[Endpoint, Failure | None] | None = None, duration_s: float = SETTLE_S) -> list[set[Endpoint]]:
        """Change the roles and let time pass; return the servers that receive new connections on each node."""
        self.roles |= roles or {}
        for _ in range(round(duration_s / TICK_S)):
            sent = {node: () if self.partitioned else node.balancer.services.claims() for node in self.nodes}
            for node in self.nodes:
                node.tick()
                claims = tuple(claim for peer in self.nodes if peer is not node for claim in sent[peer])
                if claims != node.balancer.services.peer_claims:
                    node.feed(PeerWriters(claims))
        return [node.serving for node in self.nodes]
