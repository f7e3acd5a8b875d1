"""Connects a ``HeartbeatMachine`` to its socket. Heartbeats are UDP datagrams between nodes, sent in addition to VRRP adverts.

``HeartbeatIo`` is in one of three states:

    off       no ``directors``, no instances, or a key that cannot be read
    waiting   this host has none of the ``directors`` addresses yet, or the port is in use; retried every second
    running   heartbeats are sent and received

The worker's loop calls ``read`` when ``descriptor`` is readable, and ``expire`` at the ``deadline``. In the first two states no
heartbeats are received, and the node relies on VRRP alone.
"""

from __future__ import annotations

import random
import select
from collections.abc import Callable, Iterable, Mapping
from typing import Final, NamedTuple

from relevo.errors import HostError
from relevo.fsm.heartbeat import POLL_INTERVAL_S, HeartbeatMachine, PeerLiveness, SendHeartbeat
from relevo.fsm.reporting import RaiseProblem, Reportable
from relevo.host.files.key_files import Key
from relevo.host.sockets.heartbeat_socket import MAX_BATCH, HeartbeatSocket
from relevo.host.sockets.hello_socket import local_address_and_peers
from relevo.model import Configuration
from relevo.model.problem_kinds import Kind
from relevo.node.vrrp.effects import PublishInstanceStatus

RETRY_S: Final = 1.0
"""Interval for retrying the socket: this node's address may be configured after the daemon has started."""


class _Settings(NamedTuple):
    addresses: tuple[str, ...]  # of all directors, this one included
    key: bytes


class _Running(NamedTuple):
    heartbeat: HeartbeatMachine
    sock: HeartbeatSocket


class HeartbeatIo:
    """Runs while VRRP instances and ``directors`` are configured. It passes inputs to ``on_input`` and problems to ``report``."""

    def __init__(
        self, epoll: select.epoll, on_input: Callable[[PeerLiveness], None], report: Callable[[Reportable], None]
    ) -> None:
        self.descriptor = -1
        self._epoll = epoll
        self._on_input = on_input
        self._report = report
        self._settings: _Settings | None = None  # ``None`` while off
        self._running: _Running | None = None
        self._statuses = PublishInstanceStatus(())  # kept for the next ``HeartbeatMachine``: the engine sends only changes
        self._retry_at: float | None = None  # set while waiting
        self._listen_at: float | None = None  # set while the socket is paused after a flood

    def configure(self, configuration: Configuration, keys: Mapping[str, Key], now: float) -> None:
        """Start over if the directors or their key have changed. An unreadable key is left to the balancer to report."""
        addresses, file = configuration.directors.addresses, configuration.directors.key_file
        key = keys[file] if file else Key()
        settings = _Settings(addresses, key.key) if addresses and configuration.vrrp_instances and not key.error else None
        if settings == self._settings:
            return
        previous, self._running, self._settings = self._running, None, settings
        self._retry_at = None if settings is None else now
        self._listen_at, self.descriptor = None, -1
        if previous is not None:  # last: the engine reacts to the inputs below immediately, and must see the new state
            heartbeat, sock = previous
            self._epoll.unregister(sock.fileno())
            sock.close()
            self._execute(heartbeat.end())

    def _open(self, addresses: tuple[str, ...], key: bytes, now: float) -> None:
        self._retry_at = now + RETRY_S
        try:
            own, others = local_address_and_peers(addresses)
        except HostError:  # the balancer reports that
            return
        try:
            sock = HeartbeatSocket(own, others)
        except HostError as error:
            self._report(RaiseProblem(Kind.NOT_IN_EFFECT, "the second way", str(error), expires_after_s=3 * RETRY_S))
            return
        self._running = _Running(HeartbeatMachine(own, others, key, random.SystemRandom().random(), now), sock)
        self._retry_at, self.descriptor = None, sock.fileno()
        self._epoll.register(self.descriptor, select.EPOLLIN)
        self.set_statuses(self._statuses, now)

    def set_statuses(self, statuses: PublishInstanceStatus, now: float) -> None:
        """Include the states of these virtual routers in all further heartbeats."""
        self._statuses = statuses
        if self._running is not None:
            self._running.heartbeat.set_statuses(statuses.statuses, now)

    def receive_hello(self, address: str, now: float) -> None:
        """Record that a peer which sends heartbeats is alive."""
        if self._running is not None:
            for condition in self._running.heartbeat.receive_hello(address, now):
                self._report(condition)

    def read(self, now: float) -> None:
        """Read queued datagrams. In a flood the socket is paused after each read, because this process has real-time priority."""
        if self._running is None:
            return
        heartbeat, sock = self._running
        datagrams = sock.receive()
        if len(datagrams) == MAX_BATCH:
            self._epoll.modify(self.descriptor, 0)
            self._listen_at = now + POLL_INTERVAL_S
        for source, payload in datagrams:
            self._execute(heartbeat.receive(source, payload, now))

    def deadline(self) -> float | None:
        if self._running is None:
            return self._retry_at
        due = self._running.heartbeat.deadline()
        return due if self._listen_at is None else min(self._listen_at, due or self._listen_at)

    def expire(self, now: float) -> None:
        if self._settings is not None and self._retry_at is not None and self._retry_at <= now:
            self._open(*self._settings, now)
        if self._listen_at is not None and self._listen_at <= now:
            self._epoll.modify(self.descriptor, select.EPOLLIN)
            self._listen_at = None
        if self._running is not None:
            self._execute(self._running.heartbeat.expire(now))

    def _execute(self, effects: Iterable[SendHeartbeat | PeerLiveness]) -> None:
        for effect in effects:
            if isinstance(effect, PeerLiveness):
                self._on_input(effect)
            elif self._running is not None:
                self._send(effect, *self._running)

    def _send(self, message: SendHeartbeat, heartbeat: HeartbeatMachine, sock: HeartbeatSocket) -> None:
        """Send a heartbeat. If the peer's host rejects it, probe whether the peer's daemon is gone."""
        is_refused = sock.send(message.address, message.payload)
        # Older releases reject all heartbeats and would log each probe, so only peers that have sent heartbeats are probed.
        if is_refused and heartbeat.is_expected(message.address) and sock.probe_hello_port(message.address):
            self._execute(heartbeat.record_port_closed(message.address))
