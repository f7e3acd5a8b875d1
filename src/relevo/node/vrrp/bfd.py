"""The BFD sessions of a node: which packet is for which, and what the node makes of their ends.

The protocol itself is ``fsm.bfd``. To virtual routers a session is a tracker like any other: its verdict goes into
``situation.sources``, and they learn of it when the director settles.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import ClassVar, Final

from relevo.fsm.base import earliest
from relevo.fsm.bfd import BfdMachine, Verdict
from relevo.fsm.bfd import Effect as MachineEffect
from relevo.fsm.events import Log
from relevo.fsm.reporting import Hold, Symptom, hold_these
from relevo.model import TrackerKind
from relevo.model.bfd import BfdSession
from relevo.model.problems import Kind
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import BfdEnd, Effect, SendBfd, SessionChanged, UseBfd
from relevo.node.vrrp.inputs import BfdFailed, BfdReceived, Observation
from relevo.node.vrrp.netlink_retry import REFUSED_S, Refusals
from relevo.wire import bfd as wire
from relevo.wire.bfd import BfdRefusal

MAX_TTL: Final = 255
"""What neighbours send with (RFC 5881 §5): each hop takes one away, and nobody can put it back."""

MAX_DISCRIMINATOR: Final = 2**32 - 1


class Sessions:
    """All sessions of a configuration. ``draw`` returns random numbers in [0, 1)."""

    INPUTS: ClassVar[tuple[type, ...]] = (BfdReceived, BfdFailed)

    def __init__(self, situation: Situation, draw: Callable[[], float]) -> None:
        self._situation = situation
        self.machines: dict[str, BfdMachine] = {}
        self.refused: Counter[str] = Counter()  # packets, by reason
        self._draw = draw
        self._suspended: dict[str, str] = {}  # the conditions that are held, by subject
        self._ends: tuple[BfdEnd, ...] = ()  # what the driver was last asked for
        self._sockets: Refusals[tuple[BfdEnd, ...]] = Refusals()

    def configure(self, sessions: tuple[BfdSession, ...], now: float) -> list[Effect]:
        """Use these sessions. One whose ends stay goes on; one that is gone ends."""
        former, self.machines = self.machines, {}
        effects: list[Effect] = []
        for session in sessions:
            machine = former.get(session.name)
            if machine is not None and end_of(machine.session) == end_of(session):
                machine.reconfigure(session, now)
                self.machines[session.name] = former.pop(session.name)
        for machine in former.values():
            effects += self._carry(machine, machine.stop(now))
        for session in sessions:
            if session.name not in self.machines:
                self.machines[session.name] = BfdMachine(session, self._discriminator(), self._draw, now)
        self.machines = {session.name: self.machines[session.name] for session in sessions}  # in the order of the file
        return [*effects, *self._match_ports(), *self._tell_of_suspended()]

    def _match_ports(self) -> list[Effect]:
        ends = tuple(end_of(machine.session) for machine in self.machines.values())
        if ends == self._ends:
            return []
        self._ends, self._sockets = ends, Refusals()
        return [UseBfd(ends)]

    def _discriminator(self) -> int:
        """Return a number that no session has; a random one, so that nobody else can end a session by a packet."""
        taken = {machine.discriminator for machine in self.machines.values()}
        number = 1 + int(self._draw() * MAX_DISCRIMINATOR)  # never 0: that is for "not known yet" (RFC 5880 §4.1)
        while number in taken:  # not another draw: a test's may always be the same
            number = number % MAX_DISCRIMINATOR + 1
        return number

    def stop(self, now: float) -> list[Effect]:
        """End every session."""
        return [effect for machine in self.machines.values() for effect in self._carry(machine, machine.stop(now))]

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: BfdReceived | BfdFailed, now: float) -> list[Effect]:
        """Process a packet, or that the sockets cannot be used, which is tried again."""
        if isinstance(observed, BfdReceived):
            return self._take_packet(observed, now)
        self._sockets.add(self._ends, observed.reason, now)
        return [Hold(Kind.KERNEL_REFUSES, "the socket of BFD", observed.reason, lasts_s=REFUSED_S)]

    def _take_packet(self, received: BfdReceived, now: float) -> list[Effect]:
        packet = wire.decode(received.payload)
        if isinstance(packet, BfdRefusal):
            self.refused[packet] += 1
            return []
        machine = self._addressed(packet.yours, received)
        if isinstance(machine, BfdRefusal):
            self.refused[machine] += 1
            return []
        return self._carry(machine, machine.receive(packet, now))

    def _addressed(self, discriminator: int, received: BfdReceived) -> BfdMachine | BfdRefusal:
        """Return the session that a packet is for (RFC 5880 §6.8.6): by its discriminator, in the first packets by its sender."""
        refusal = BfdRefusal.UNKNOWN
        for machine in self.machines.values():
            session = machine.session
            if session.neighbour != received.source or session.multihop is not received.multihop:
                continue
            if discriminator not in (0, machine.discriminator):
                refusal = BfdRefusal.DISCRIMINATOR
            elif 0 <= session.max_hops < MAX_TTL - received.ttl:  # a negative limit is none
                refusal = BfdRefusal.HOPS
            else:
                return machine
        return refusal

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest((*(machine.deadline() for machine in self.machines.values()), self._sockets.retry_at))

    def expire(self, now: float) -> list[Effect]:
        """Process every timer that is due."""
        effects: list[Effect] = [UseBfd(self._ends)] if self._sockets.expire(now) else []
        for machine in self.machines.values():
            due = machine.deadline()
            if due is not None and due <= now:
                effects += self._carry(machine, machine.expire(now))
        return effects

    # -- effects -----------------------------------------------------------------------------------------------

    def _carry(self, machine: BfdMachine, effects: list[MachineEffect]) -> list[Effect]:
        """Pass on what a session wants. One that comes up or goes down is a tracker with another value."""
        name, carried = machine.session.name, list[Effect]()
        for effect in effects:
            if isinstance(effect, Verdict):
                text = f"BFD_Instance({name}) Entering {'UP' if effect.up else 'DOWN'} state: {effect.reason}"
                carried += [Log(text) if effect.up else Symptom(text, kind=Kind.TRACKER_FAILS), SessionChanged(name, effect.up)]
                self._situation.sources.take(Observation(TrackerKind.BFD, int(effect.up), name))
                self._situation.unsettled = True
            else:
                carried.append(SendBfd(name, wire.encode(effect.packet)))
        if machine.suspended is not (_subject(machine) in self._suspended):  # only then: this runs for every packet
            carried += self._tell_of_suspended()
        return carried

    def _tell_of_suspended(self) -> list[Effect]:
        """Hold a condition for each session that its neighbour has shut down: a failure would go unnoticed."""
        former = self._suspended
        self._suspended = {
            _subject(machine): f"by {machine.session.neighbour}" for machine in self.machines.values() if machine.suspended
        }
        return [] if former == self._suspended else [*hold_these(Kind.BFD_SHUT_DOWN, self._suspended)]


def _subject(machine: BfdMachine) -> str:
    return f"bfd_instance {machine.session.name}"


def end_of(session: BfdSession) -> BfdEnd:
    """Return what makes a session another one when it changes."""
    return BfdEnd(session.name, session.neighbour, session.source, session.ttl, session.multihop)
