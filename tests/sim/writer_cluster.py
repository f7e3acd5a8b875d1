"""Nodes with one ``single_writer`` service on a virtual clock. Each node asserts the invariants after every table operation."""

from __future__ import annotations

import functools
import random
import zlib

from msgspec.structs import replace

from relevo.config import compile_text
from relevo.daemon.balancer.writer_store import WriterStore
from relevo.fsm.check import Result
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model import Configuration, Endpoint, ServerMode, ServerOverride
from relevo.model.plane_state import Traffic
from relevo.model.problem_kinds import Kind
from relevo.model.server_states import Failure
from relevo.model.service_table import Operation
from relevo.model.single_writer import WriterClaim
from relevo.node.balancer.effects import CancelProbe, Effect, ReconcileTable, RememberWriters, StartProbe
from relevo.node.balancer.inputs import (
    BalancerState,
    CheckKey,
    CountersRead,
    Input,
    PeerWriters,
    ProbeFinished,
    RestoredState,
    ServersReady,
    UseOverrides,
)
from relevo.node.recorder.record_balancer import BalancerRecorder
from relevo.node.vrrp.effects import LocalAddresses
from tests.sim.service_host import ServiceHost, with_server
from tests.sim.writer_invariants import PRIMARY, REPLICA, SILENT, STOPPED, Invariants

VIP, NAME = "192.0.2.1", "[db]:0"
A, B, C = SERVERS = tuple(Endpoint(f"10.0.0.{number}", 80) for number in (1, 2, 3))
TICK_S, TIMEOUT_S, SETTLE_S, HELLO_VALID_S = 0.1, 1.0, 10.0, 3.5
TICKS_PER_CLIENT = 10
DIGESTS = {zlib.crc32(str(server).encode()): server for server in SERVERS}
VRRP = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {{\n{VIP}\n}}\n}}\n"


@functools.lru_cache(maxsize=1000)
def configuration(
    settings: str = "single_writer", servers: tuple[Endpoint, ...] = SERVERS, check: str = "retry 0", *, vrrp: bool = True
) -> Configuration:
    """Return a service with two ports, which must have the same writer."""
    blocks = "".join(f"real_server {server.address} 80 {{\nTCP_CHECK {{\n{check}\n}}\n}}\n" for server in servers)
    text = f"global_defs {{\ndirectors 10.1.0.1 10.1.0.2\n}}\n{VRRP * vrrp}virtual_server_group db {{\n{VIP} 80\n{VIP} 81\n}}\n"
    return compile_text(
        f"{text}virtual_server group db {{\nprotocol TCP\ndelay_loop 1\n{settings}\n{blocks}}}\n", ""
    ).configuration


class Disk:
    """A state directory with one file."""

    content: bytes | None = None

    def load(self, name: str, decode):
        return self.content and decode(self.content)

    def write(self, name: str, content: bytes | None, *, invalidates: bool) -> None:
        self.content = content


class Node(ServiceHost):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(bool, cluster.rng.random)
        self.cluster = cluster
        self.unreachable: set[Endpoint] = set()
        self.history: list[Endpoint] = []  # the successive servers that have received new connections
        self.segment = 0  # hellos reach only the nodes of the same network segment
        self.has_clients = True  # whether clients can reach it
        self.hellos: dict[Node, tuple[float, tuple[WriterClaim, ...]]] = {}  # with the time of arrival
        self.claims: tuple[WriterClaim, ...] = ()  # published after each reconciliation, as by the worker
        self.invariants = Invariants()
        self._disk = Disk()
        self._store = WriterStore(self._disk)
        self._passed: set[Endpoint] = set()  # on this node or a peer, since the start of the daemon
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
        self._execute((self.recorder if self.cluster.records else self.balancer).receive(observed, self.now))

    def override(self, server: Endpoint, mode: ServerMode) -> None:
        self.feed(UseOverrides(() if mode is ServerMode.READY else (ServerOverride(NAME, str(server), mode, weight=7),)))
        if mode is ServerMode.READY:
            self.invariants.permit(server)
            self.feed(ServersReady((ServerOverride(NAME, str(server), mode),)))

    def serve_client(self) -> None:
        """Forward a new connection if this node has clients and the VIP, and read the counters."""
        services = self.balancer.services
        has_vip = services.local_vips or not services.configuration.vrrp_instances
        key, state = next(iter(self.table.items()))
        for entry in state.servers:
            if self.has_clients and has_vip and entry.server.weight:
                used = replace(entry, traffic=Traffic(connections=entry.traffic.connections + 1))
                self.table[key] = with_server(self.table[key], entry.server.endpoint, used)
                self.cluster.written.add(entry.server.endpoint)
        self.feed(CountersRead((self.table[key],)))

    def receive_hellos(self) -> None:
        valid = (claims for at, claims in self.hellos.values() if self.now - at < HELLO_VALID_S)
        claims = tuple(claim for each in valid for claim in each)
        if claims != self.balancer.services.peer_claims:
            self.feed(PeerWriters(claims))

    def restart(self, *, daemon: bool) -> None:
        """Replace the balancer process or the whole daemon. The table survives."""
        old, pool = self.balancer.services, self.balancer.pools[NAME]
        restored = RestoredState(tuple(old.results().items()), frozenset(), writers={NAME: pool.choice.writer})
        state = BalancerState(local=old.local_vips, overrides=old.overrides, restored=None if daemon else restored)
        self.invariants.restart_balancer()
        if daemon:
            self.invariants.restart_daemon()
            self._store, self.hellos = WriterStore(self._disk), {}
            self._store.recover()
        state = replace(state, writer_memory=self._store.memory)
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
                self.invariants.record_result(key.server, result.failure)
                self.feed(ProbeFinished(key, result))
        if (due := self.balancer.services.deadline()) is not None and due <= self.now:
            self._execute((self.recorder if self.cluster.records else self.balancer.services).expire(self.now))

    def _execute(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, StartProbe):
                failure = SILENT if effect.key.server in self.unreachable else self.cluster.roles[effect.key.server]
                duration_s = TIMEOUT_S if failure is SILENT else self.cluster.rng.uniform(0, 3 * TICK_S)
                self._running[effect.key] = self.now + duration_s, Result(failure)
            elif isinstance(effect, CancelProbe):
                del self._running[effect.key]
            elif isinstance(effect, RememberWriters):
                self._store.update(effect.memory)
            elif not isinstance(effect, ReconcileTable):
                self.effects.append(effect)
        if ReconcileTable() in effects:
            self._reconcile()

    def _apply(self, operation: Operation) -> None:
        before = self.serving
        super()._apply(operation)
        if self.balancer.services.writers and self.serving - before:
            assert len(self.installed) == 1, "invariant 1: another server still has connections"

    def _reconcile(self) -> None:
        super()._reconcile()
        services = self.balancer.services
        self.claims = services.claims()
        if not services.writers:
            return
        claimed = {DIGESTS[claim.server] for claim in services.peer_claims if claim.server}
        enabled = {server for server, health in services.pools[NAME].servers.items() if health.weight}
        outdated = {DIGESTS[digest] for claim in services.peer_claims for digest in claim.outdated}
        self.invariants.record_outdated_on_peers(outdated - self.installed)
        self.invariants.check(self.serving, self.installed, set(SERVERS) - enabled, claimed)
        self._passed |= claimed
        if self.serving:
            (writer,) = self.installed
            assert writer in self._passed
            health = services.pools[NAME].servers[writer]
            last = (runner.machine.last for runner in services.checks.runners.values() if runner.key.server == writer)
            assert health.up or all(result is None or result.failure not in (REPLICA, STOPPED, SILENT) for result in last)
            assert not self.balancer.reconciler.retained(frozenset())
            self.history += [writer] if self.history[-1:] != [writer] else []


class Cluster:
    """A is the primary at first, and the first node is the master. Nodes exchange their claims unless ``partitioned``."""

    def __init__(self, seed: int, count: int = 1, declared: Configuration | None = None, *, records: bool = False) -> None:
        self.records = records  # a complete recording makes the simulation slower
        self.rng, self.partitioned = random.Random(seed), False
        self.roles = {A: PRIMARY, B: REPLICA, C: REPLICA}
        self.written: set[Endpoint] = set()  # the servers that clients have reached
        self._ticks = 0
        self.nodes = [Node(self) for _ in range(count)]
        self.make_master(self.nodes[0])
        for node in self.nodes:
            node.configure(declared or configuration())

    def make_master(self, *masters: Node) -> None:
        for node in self.nodes:
            node.feed(LocalAddresses(frozenset([VIP] * (node in masters)), frozenset()))
            node.claims = node.balancer.services.claims()

    def run(self, roles: dict[Endpoint, Failure | None] | None = None, duration_s: float = SETTLE_S) -> list[set[Endpoint]]:
        """Change the roles and let time pass; return the servers that receive new connections on each node."""
        self.roles |= roles or {}
        for _ in range(round(duration_s / TICK_S)):
            self._ticks += 1
            sent = {node: node.claims for node in self.nodes}
            for node in self.nodes:
                node.tick()
                for peer in self.nodes:
                    if peer is not node and peer.segment == node.segment and not self.partitioned:
                        node.hellos[peer] = node.now, sent[peer]
                node.receive_hellos()
                if self._ticks % TICKS_PER_CLIENT == 0:
                    node.serve_client()
        return [node.serving for node in self.nodes]
