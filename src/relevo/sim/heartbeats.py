"""The heartbeat channel of a simulated host: UDP datagrams between the nodes listed in ``directors``.

``HeartbeatChannel`` drives a real ``HeartbeatMachine`` like ``relevo.daemon.vrrp.peer_io``, but uses the simulated LAN
instead of a socket:

    _execute ─────────── heartbeat ──▶ _receive    on the peer, which passes it to its ``HeartbeatMachine``
    _on_port_unreachable ◀── ICMP ──── _receive    if the peer is up but its daemon is not running
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from relevo.fsm.heartbeat import HeartbeatMachine, PeerLiveness, SendHeartbeat
from relevo.model.configuration import Directors
from relevo.sim.lan import Simulation
from relevo.wire.heartbeat import InstanceStatus


class _Settings(NamedTuple):
    """The heartbeat restarts when one of these settings changes."""

    own_address: str
    directors: tuple[str, ...]
    key_file: str


class HeartbeatChannel:
    """The heartbeat socket of the host ``name``.

    ``segment_of`` returns the segment on which a local address can currently send and receive, or ``None``. ``on_input`` passes
    the status of the peers to the host's VRRP engine.
    """

    def __init__(
        self, name: str, simulation: Simulation, segment_of: Callable[[str], str | None], on_input: Callable[[PeerLiveness], None]
    ) -> None:
        self.heartbeat: HeartbeatMachine | None = None  # ``None`` while the socket is closed
        self.filtered = False
        """Whether the host's firewall drops incoming heartbeats."""
        self._name = name
        self._simulation = simulation
        self._segment_of = segment_of
        self._on_input = on_input
        self._settings: _Settings | None = None
        self._statuses: tuple[InstanceStatus, ...] = ()
        self._due: float | None = None  # cached, as it is read far more often than it changes
        self._own = ""  # kept after a crash: the host still has the address and sends "port unreachable"

    def configure(self, directors: Directors, own: str) -> None:
        """Start, replace or stop the heartbeat. ``own`` is the host's address in ``directors``, or empty."""
        settings = _Settings(own, directors.addresses, directors.key_file)
        if settings == self._settings:
            return
        self._settings = settings
        previous, self.heartbeat = self.heartbeat, None
        if previous is not None:
            self._execute(previous.end())
        if own:
            self._own = own
            others = [address for address in directors.addresses if address != own]
            key = directors.key_file.encode()  # no file is read: the file name serves as the key
            self.heartbeat = HeartbeatMachine(own, others, key, self._simulation.random.random(), self._simulation.now)
            self.set_statuses(self._statuses)

    def crash(self) -> None:
        """Close the socket without sending a final heartbeat."""
        self.heartbeat, self._settings, self._statuses = None, None, ()

    def set_statuses(self, statuses: tuple[InstanceStatus, ...]) -> None:
        """Set the instance statuses that the following heartbeats carry."""
        self._statuses = statuses
        if self.heartbeat is not None:
            self.heartbeat.set_statuses(statuses, self._simulation.now)
            self._due = self.heartbeat.deadline()

    def deadline(self) -> float | None:
        return None if self.heartbeat is None else self._due

    def expire(self) -> None:
        """Send the heartbeats that are due."""
        if self.heartbeat is not None:
            self._execute(self.heartbeat.expire(self._simulation.now))

    def _execute(self, effects: Iterable[SendHeartbeat | PeerLiveness]) -> None:
        self._due = self.heartbeat.deadline() if self.heartbeat else None
        for effect in effects:
            if isinstance(effect, PeerLiveness):
                self._on_input(effect)
                continue
            for host in self._simulation.hosts.values():
                other = getattr(host, "heartbeats", None)  # not every ``Member`` has heartbeats
                if other is not None and other._own == effect.address:
                    self._send(other, partial(other._receive, self, effect.payload))

    def _send(self, other: HeartbeatChannel, arrive: Callable[[], None]) -> None:
        if (segment := self._segment_of(self._own)) is not None:
            self._simulation.send(self._simulation.segment(segment), self._name, other._name, arrive)

    def _receive(self, sender: HeartbeatChannel, payload: bytes) -> None:
        if self.filtered or self._segment_of(self._own) is None:
            return
        if self.heartbeat is None:  # ICMP port unreachable
            self._send(sender, partial(sender._on_port_unreachable, self._own))
        else:
            self._execute(self.heartbeat.receive(sender._own, payload, self._simulation.now))

    def _on_port_unreachable(self, address: str) -> None:
        if self.heartbeat is not None and not self.filtered and self._segment_of(self._own) is not None:
            self._execute(self.heartbeat.record_port_closed(address))
