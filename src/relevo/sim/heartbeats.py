"""The beats of a simulated host: datagrams by which the nodes listed in ``directors`` hear of each other beside VRRP.

``Beats`` drives a real ``Heartbeat`` as ``relevo.daemon.vrrp.heartbeat_io`` does, with the simulated LAN in place of a UDP
socket:

    _execute ── beat ──▶ _receive       of the other host, which gives it to its heartbeat
    _refuse ◀── ICMP ─── _receive       "port unreachable", if that host is up and its director is not
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from relevo.fsm.heartbeat import Heard, Heartbeat, SendBeat
from relevo.model.configuration import Directors
from relevo.sim.lan import Simulation
from relevo.wire.heartbeat import Stance


class _Settings(NamedTuple):
    """A heartbeat begins anew when one of these changes."""

    own_address: str
    directors: tuple[str, ...]
    key_file: str


class Beats:
    """The port for beats of the host ``name``.

    ``segment_of`` returns where an address of the host can send and receive now, or ``None``. ``give`` passes what is heard of
    other directors to the host's own.
    """

    def __init__(
        self, name: str, simulation: Simulation, segment_of: Callable[[str], str | None], give: Callable[[Heard], None]
    ) -> None:
        self.heartbeat: Heartbeat | None = None  # ``None`` while the port is closed
        self.filtered = False
        """Whether the host's firewall drops the beats that come in."""
        self._name = name
        self._simulation = simulation
        self._segment_of = segment_of
        self._give = give
        self._settings: _Settings | None = None
        self._stances: tuple[Stance, ...] = ()
        self._own = ""  # it stays after a crash: the host still has the address, and answers that the port is closed

    def configure(self, directors: Directors, own: str) -> None:
        """Start, replace or end the heartbeat. ``own`` is the host's address among the directors, or empty."""
        settings = _Settings(own, directors.addresses, directors.key_file)
        if settings == self._settings:
            return
        self._settings = settings
        former, self.heartbeat = self.heartbeat, None
        if former is not None:
            self._execute(former.end())
        if own:
            self._own = own
            others = [address for address in directors.addresses if address != own]
            key = directors.key_file.encode()  # no file is read: equal names stand for equal keys
            self.heartbeat = Heartbeat(own, others, key, self._simulation.random.random(), self._simulation.now)
            self.tell(self._stances)

    def crash(self) -> None:
        """Close the port, and send no last beat."""
        self.heartbeat, self._settings, self._stances = None, None, ()

    def tell(self, stances: tuple[Stance, ...]) -> None:
        """Tell the others of these virtual routers from now on."""
        self._stances = stances
        if self.heartbeat is not None:
            self.heartbeat.say(stances, self._simulation.now)

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called."""
        return None if self.heartbeat is None else self.heartbeat.deadline()

    def expire(self) -> None:
        """Send what is due."""
        if self.heartbeat is not None:
            self._execute(self.heartbeat.expire(self._simulation.now))

    def _execute(self, effects: Iterable[SendBeat | Heard]) -> None:
        for effect in effects:
            if isinstance(effect, Heard):
                self._give(effect)
                continue
            for host in self._simulation.hosts.values():
                other = getattr(host, "beats", None)  # a ``Member`` need not have any
                if isinstance(other, Beats) and other._own == effect.address:
                    self._send(other, partial(other._receive, self, effect.payload))

    def _send(self, other: Beats, arrive: Callable[[], None]) -> None:
        if (segment := self._segment_of(self._own)) is not None:
            self._simulation.send(self._simulation.segment(segment), self._name, other._name, arrive)

    def _receive(self, sender: Beats, payload: bytes) -> None:
        if self.filtered or self._segment_of(self._own) is None:
            return
        if self.heartbeat is None:  # ICMP port unreachable
            self._send(sender, partial(sender._refuse, self._own))
        else:
            self._execute(self.heartbeat.receive(sender._own, payload, self._simulation.now))

    def _refuse(self, address: str) -> None:
        if self.heartbeat is not None and not self.filtered and self._segment_of(self._own) is not None:
            self._execute(self.heartbeat.refuse(address))
