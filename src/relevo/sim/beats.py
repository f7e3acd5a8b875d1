"""The second way of a simulated host: a real ``Heartbeat``, driven as by ``relevo.daemon.director.beating``."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from relevo.machines.heartbeat import Heard, Heartbeat, SendBeat
from relevo.model.configuration import Directors
from relevo.sim.lan import Simulation
from relevo.wire.beats import Stance


class Beats:
    """Of the host ``name``. ``segment_of`` returns where one of its addresses can send and receive now, or ``None``."""

    def __init__(
        self, name: str, simulation: Simulation, segment_of: Callable[[str], str | None], give: Callable[[Heard], None]
    ) -> None:
        self.heartbeat: Heartbeat | None = None
        self.filtered = False
        """Whether the host's firewall drops the beats that come in."""
        self._name = name
        self._simulation = simulation
        self._segment_of = segment_of
        self._give = give
        self._settings: tuple[str, tuple[str, ...], str] | None = None
        self._stances: tuple[Stance, ...] = ()
        self._own = ""  # it stays after a crash: the host still has the address, and answers that the port is closed

    def configure(self, directors: Directors, own: str) -> None:
        """Begin anew if the directors or their key are others. The name of the key's file stands for the key."""
        settings = (own, directors.addresses, directors.key_file)
        if settings == self._settings:
            return
        former, self.heartbeat, self._settings = self.heartbeat, None, settings
        if former is not None:
            self._execute(former.end())
        if own:
            simulation, others = self._simulation, [address for address in directors.addresses if address != own]
            self._own = own
            self.heartbeat = Heartbeat(own, others, directors.key_file.encode(), simulation.random.random(), simulation.now)
            self.tell(self._stances)

    def crash(self) -> None:
        """Close the port without a word."""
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
