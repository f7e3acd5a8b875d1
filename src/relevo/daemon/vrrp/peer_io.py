"""Sends and receives the UDP messages between ``directors``: hellos, cluster commands and, with VRRP instances, heartbeats.

The worker's loop calls ``read`` with the ready descriptors, and ``expire`` at the ``deadline``. A socket that cannot be opened is
retried every second, because this node's address may be configured after the daemon has started. Until then the node relies on
VRRP alone.
"""

from __future__ import annotations

import random
import select
import socket
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from relevo.daemon.cluster.peer_sockets import HeartbeatSocket, HelloSocket, PeerSocket, PortKeeper
from relevo.daemon.vrrp.ipc_messages import CommandOutcomes, PeerAvailable
from relevo.errors import HostError
from relevo.fsm.base import earliest
from relevo.fsm.events import Log
from relevo.fsm.heartbeat import POLL_INTERVAL_S, HeartbeatMachine, PeerLiveness, SendHeartbeat
from relevo.fsm.reporting import RaiseProblem
from relevo.host.files.secret_files import Key
from relevo.host.network.director_addresses import local_address_and_peers, peers_of
from relevo.model import Configuration
from relevo.model.problem_kinds import Kind
from relevo.model.readiness import Section
from relevo.node.balancer.inputs import PeerDigests, PeerWriters
from relevo.node.cluster.command_exchange import (
    CommandEffect,
    CommandExchange,
    CommandExecuted,
    CommandFinished,
    SendCommand,
    Transmit,
)
from relevo.node.cluster.config_consistency import ServiceStatus
from relevo.node.cluster.hello import Hello
from relevo.node.cluster.hello_exchange import HELLO_INTERVAL_S, HelloSender, NodeStatus
from relevo.node.cluster.section_digests import text_tag
from relevo.node.vrrp.effects import PublishInstanceStatus
from relevo.node.vrrp.engine import VrrpEngine
from relevo.node.vrrp.failover_cause import Takeovers
from relevo.node.vrrp.inputs import HelloReceived, Input, PeersConfigured


class _Settings(NamedTuple):
    addresses: tuple[str, ...] = ()  # of all directors, this one included
    key: Key = Key()
    secondary_key: Key = Key()
    heartbeats: bool = False


class _Heartbeats(NamedTuple):
    machine: HeartbeatMachine
    sock: HeartbeatSocket


class PeerIo:
    """Reads the state of ``engine``, passes its inputs to ``feed``, and passes messages for the supervisor to ``send``."""

    def __init__(
        self,
        engine: VrrpEngine,
        epoll: select.epoll,
        keeper: PortKeeper,
        feed: Callable[[Input], None],
        send: Callable[[Any], None],
    ) -> None:
        session = random.SystemRandom().randrange(1, 1 << 63)
        self.sender = HelloSender(engine.context, socket.gethostname(), time.time(), session)
        self.commands = CommandExchange(engine.context.peers, session, time.monotonic())
        self.takeovers = Takeovers(engine.context.peers)
        self._engine, self._table = engine, engine.context.peers
        self._epoll, self._keeper, self._feed, self._send = epoll, keeper, feed, send
        self._settings = _Settings()
        self._hellos: HelloSocket | None = None
        self._own_address = ""  # among the directors; valid while the hello socket is open
        self._peers_to_report: tuple[str, ...] = ()  # at the next tick, when the engine has the new configuration too
        self._heartbeats: _Heartbeats | None = None
        self._statuses = PublishInstanceStatus(())  # kept for the next ``HeartbeatMachine``: the engine sends only changes
        self._tick_at: float | None = None  # ``None`` without ``directors``
        self._paused: dict[int, float] = {}  # the descriptors that are flooded, and when each is read again
        self._rejected: set[HelloReceived] = set()  # since the last tick: any host can send invalid hellos by the thousand

    @property
    def keys(self) -> tuple[bytes, bytes]:
        """The signing key and the secondary key."""
        return self._settings.key.key, self._settings.secondary_key.key

    def configure(self, configuration: Configuration, keys: Mapping[str, Key], now: float) -> None:
        """Adopt the directors and their keys.

        The state of a remaining peer must survive the change: only a peer that is known as a master is fenced.
        """
        directors, previous = configuration.directors, self._settings
        key = keys.get(directors.key_file, Key())
        secondary_key = keys.get(configuration.global_defs.secondary_key_file, Key())
        settings = self._settings = _Settings(directors.addresses, key, secondary_key, bool(configuration.vrrp_instances))
        if not directors.addresses:
            self._keeper.release()
        if settings == previous:
            return
        if key.error or settings.heartbeats != previous.heartbeats or self._own_address not in settings.addresses:
            self._start_over(now)
            return
        try:
            self._update_peers_and_keys(settings, now)
        except OSError:  # opening the sockets again reports the cause
            self._start_over(now)

    def _update_peers_and_keys(self, settings: _Settings, now: float) -> None:
        others = peers_of(self._own_address, settings.addresses)
        if self._hellos is not None:
            self._hellos.set_peers(others)
            self._peers_to_report = tuple(others)
        if self._heartbeats is not None:
            machine, sock = self._heartbeats
            sock.set_peers(others)
            machine.set_keys(*self.keys)
            self._execute(machine.set_peers(others, now))
        self._tick_at = now

    def _start_over(self, now: float) -> None:
        hellos, heartbeats = self._hellos, self._heartbeats
        self._hellos, self._heartbeats, self._paused, self._peers_to_report = None, None, {}, ()
        self._tick_at = now if self._settings.addresses else None
        for sock in (hellos, heartbeats.sock if heartbeats else None):
            if sock is not None:
                self._epoll.unregister(sock.fileno())
                sock.close()
        if heartbeats is not None:  # last: the engine reacts to these inputs immediately, and must see the new state
            self._execute(heartbeats.machine.end())

    def _open(self, settings: _Settings, now: float) -> None:
        if settings.key.error:
            raise HostError(settings.key.error)
        own, others = local_address_and_peers(settings.addresses)
        if settings.heartbeats and self._heartbeats is None:  # first: the kept hello port closes for a moment below
            self._open_heartbeats(own, others, settings.key.key, now)
        if self._hellos is None:
            self._hellos, self._own_address = HelloSocket(own, others, self._keeper), own
            self._epoll.register(self._hellos.fileno(), select.EPOLLIN)
            self._peers_to_report = tuple(others)

    def read(self, ready: Sequence[int], now: float) -> None:
        if self._hellos is not None and self._hellos.fileno() in ready:
            datagrams, keys = self._receive(self._hellos, now), self.keys
            self._receive_hellos(self._hellos.decode(datagrams, *keys), now)
            for source, message in self._hellos.decode_commands(datagrams, *keys):
                self._execute_commands(self.commands.receive(source, message, now))
        if self._heartbeats is not None and self._heartbeats.sock.fileno() in ready:
            for source, payload in self._receive(self._heartbeats.sock, now):
                self._execute(self._heartbeats.machine.receive(source, payload, now))

    def _receive(self, sock: PeerSocket, now: float) -> list[tuple[str, bytes]]:
        """Read queued datagrams. In a flood the socket is paused after each read, because this process has real-time priority."""
        datagrams = sock.receive()
        if len(datagrams) == sock.MAX_BATCH:
            self._epoll.modify(sock.fileno(), 0)
            self._paused[sock.fileno()] = now + POLL_INTERVAL_S
        return datagrams

    def deadline(self) -> float | None:
        heartbeat_at = self._heartbeats and self._heartbeats.machine.deadline()
        return earliest((self._tick_at, heartbeat_at, self.commands.deadline(), *self._paused.values()))

    def expire(self, now: float) -> None:
        for descriptor in [descriptor for descriptor, until in self._paused.items() if until <= now]:
            self._epoll.modify(descriptor, select.EPOLLIN)
            del self._paused[descriptor]
        if self._tick_at is not None and self._tick_at <= now:
            self._tick(self._settings, now)
        if self._heartbeats is not None:
            self._execute(self._heartbeats.machine.expire(now))
        self._execute_commands(self.commands.expire(now))

    def _tick(self, settings: _Settings, now: float) -> None:
        self._tick_at, self._rejected = now + HELLO_INTERVAL_S, set()
        try:
            if self._hellos is None or (settings.heartbeats and self._heartbeats is None):
                self._open(settings, now)
            elif not self._table.hellos(now):  # the sockets stay open if this node loses its address
                local_address_and_peers(settings.addresses)
        except HostError as error:
            self._send(RaiseProblem(Kind.NOT_IN_EFFECT, "directors", str(error), expires_after_s=3 * HELLO_INTERVAL_S))
        new_peers, self._peers_to_report = self._peers_to_report, ()
        if new_peers:
            self._feed(PeersConfigured(new_peers))
        for missed in self._table.overdue(now):
            self._feed(missed)
        if new_peers or not self._engine.configuration.virtual_servers:
            self._send_hello(now)

    # -- hellos ------------------------------------------------------------------------------------------------

    def update(self, status: NodeStatus, now: float) -> None:
        """Include a status in the hellos. The balancer receives the digests of the peers in return for its own."""
        if self.sender.receive(status):
            self._send_hello(now)
        if isinstance(status, ServiceStatus) and self._engine.configuration.bgp is not None:
            self._send(PeerDigests.of(self._table.hellos(now).values()))
        self._send_peer_writers(now)

    def _send_peer_writers(self, now: float) -> None:
        if self.sender.services is not None and self.sender.services.writers:
            self._send(PeerWriters(tuple(claim for hello in self._table.hellos(now).values() for claim in hello.writers)))

    def _send_hello(self, now: float) -> None:
        if self._hellos is not None and (state := self.sender.describe(now)).services:
            digests, key = self.sender.sections, self._settings.key.key
            hello = self.sender.next_hello(replace(state, sections=digests.tags(key), text=text_tag(digests.text, key)))
            self.commands.record_hello(hello.number, now)
            self._hellos.send(hello, self._settings.key.key)

    def _receive_hellos(self, messages: Iterable[HelloReceived], now: float) -> None:
        """Pass each peer's latest hello to the engine, and the reasons for rejecting others."""
        latest = {}
        for message in messages:
            self.commands.hello_errors[message.address] = message.said if isinstance(message.said, str) else ""
            if not isinstance(message.said, str):
                if self._table.rows[message.address].is_new(message.said, now):
                    latest[message.address] = message.said
            elif message not in self._rejected:
                self._rejected.add(message)
                self._feed(message)
        for address, hello in latest.items():
            if (previous := self._table.rows[address].hello) and previous.services != hello.services:
                result = "match" if hello.services == self.sender.describe(now).services else "differ from"
                text = f"Peer {hello.name} ({address}) changed its configuration: its virtual servers {result} this node's"
                self._send(Log(text))
            for amended in self.takeovers.receive(address, hello, now):  # before the table replaces the previous hello
                self._send(amended)
            is_back = self._table.rows[address].down or previous is None or previous.session != hello.session
            self._feed(HelloReceived(address, hello))
            self._request_missed_commands(address, hello, now, is_back=is_back)
            if previous is None or previous.writers != hello.writers:
                self._send_peer_writers(now)
            # Only hellos distinguish a dead peer from one whose heartbeats are blocked. A stopping peer sends no heartbeats.
            if self._heartbeats is not None and hello.heartbeats and hello.ending is None:
                for problem in self._heartbeats.machine.receive_hello(address, now):
                    self._send(problem)

    def _request_missed_commands(self, address: str, hello: Hello, now: float, *, is_back: bool) -> None:
        if not hello.sections or not self._settings.key.key:
            return
        if is_back:
            self._send_hello(now)  # a starting peer needs one to request the overrides before it takes over
        if is_back or Section.OVERRIDES in (self.sender.sections.differing(hello.sections, self.keys) or ()):
            self._send(PeerAvailable(address))

    # -- cluster commands --------------------------------------------------------------------------------------

    def handle_command(self, message: SendCommand | CommandExecuted, now: float) -> None:
        """Send a command of the supervisor, or its response to the command of a peer."""
        if isinstance(message, CommandExecuted):
            self._execute_commands(self.commands.respond(message))
        elif self._hellos is None:
            self._send(CommandOutcomes(message.number, error="this node cannot send to its peers: see relevo status --problems"))
        else:
            peers = (address for address in self._settings.addresses if address != self._own_address)
            self._execute_commands(self.commands.send(message, peers, now))

    def _execute_commands(self, effects: Iterable[CommandEffect]) -> None:
        for effect in effects:
            if isinstance(effect, CommandFinished):
                self._send(CommandOutcomes(effect.number, effect.outcomes))
            elif not isinstance(effect, Transmit):
                self._send(effect)
            elif self._hellos is not None:
                self._hellos.send_command(effect.address, effect.message, self._settings.key.key)

    # -- heartbeats --------------------------------------------------------------------------------------------

    def _open_heartbeats(self, own: str, others: Sequence[str], key: bytes, now: float) -> None:
        try:
            sock = HeartbeatSocket(own, others)
        except HostError as error:
            self._send(RaiseProblem(Kind.NOT_IN_EFFECT, "heartbeat channel", str(error), expires_after_s=3 * HELLO_INTERVAL_S))
            return
        self._heartbeats = _Heartbeats(HeartbeatMachine(own, others, key, random.SystemRandom().random(), now), sock)
        self._heartbeats.machine.set_keys(*self.keys)
        self._epoll.register(sock.fileno(), select.EPOLLIN)
        self.set_statuses(self._statuses, now)

    def set_statuses(self, statuses: PublishInstanceStatus, now: float) -> None:
        """Include the states of these virtual routers in all further heartbeats."""
        self._statuses = statuses
        if self._heartbeats is not None:
            self._heartbeats.machine.set_statuses(statuses.statuses, now)

    def _execute(self, effects: Iterable[SendHeartbeat | PeerLiveness]) -> None:
        for effect in effects:
            if isinstance(effect, PeerLiveness):
                self._feed(effect)
            elif self._heartbeats is not None:
                machine, sock = self._heartbeats
                # A peer without heartbeats would log each probe, so only peers that have sent some are probed.
                if not machine.needs_port_probe(effect.address):
                    sock.send(effect.address, effect.payload)
                elif sock.send_or_probe(effect.address, effect.payload):
                    self._execute(machine.record_port_closed(effect.address))
