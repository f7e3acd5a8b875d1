"""The BFD sessions of a node: demultiplexes packets to sessions, and reports their state changes.

The protocol itself is in ``fsm.bfd``. For virtual routers a session is an ordinary tracker: its status is stored in
``context.tracker_values``, and takes effect when the VRRP engine next reconciles.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import ClassVar, Final

from relevo.fsm.base import earliest
from relevo.fsm.bfd import BfdMachine, SessionStatus
from relevo.fsm.bfd import Effect as MachineEffect
from relevo.fsm.events import Log
from relevo.fsm.reporting import ProblemLog, RaiseProblem, set_problems
from relevo.model import TrackerKind
from relevo.model.bfd import BfdSession
from relevo.model.problem_kinds import Kind
from relevo.model.subject import SubjectKind, owners
from relevo.node.vrrp.effects import BfdEndpoint, ConfigureBfd, Effect, SendBfd, SessionChanged
from relevo.node.vrrp.inputs import BfdFailed, BfdReceived, Observation
from relevo.node.vrrp.netlink_retry import FAILURE_LIFETIME_S, FailedOperations
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.wire import bfd as wire
from relevo.wire.bfd import BfdDropReason

MAX_TTL: Final = 255
"""The TTL with which neighbours send (RFC 5881 §5). Each hop decrements it, and no sender can compensate for that."""

MAX_DISCRIMINATOR: Final = 2**32 - 1


class BfdSessions:
    """All sessions of a configuration. ``draw`` returns random numbers in [0, 1)."""

    INPUTS: ClassVar[tuple[type, ...]] = (BfdReceived, BfdFailed)

    def __init__(self, context: VrrpContext, draw: Callable[[], float]) -> None:
        self._context = context
        self.machines: dict[str, BfdMachine] = {}
        self.refused: Counter[str] = Counter()  # packets, by reason
        self._draw = draw
        self._suspended: dict[str, str] = {}  # the raised problems, by subject
        self._endpoints: tuple[BfdEndpoint, ...] = ()  # as last requested from the driver
        self._sockets: FailedOperations[tuple[BfdEndpoint, ...]] = FailedOperations()

    def configure(self, sessions: tuple[BfdSession, ...], now: float) -> list[Effect]:
        """Apply these sessions. A session with unchanged endpoints continues; a removed one is stopped."""
        previous, self.machines = self.machines, {}
        effects: list[Effect] = []
        for session in sessions:
            machine = previous.get(session.name)
            if machine is not None and endpoint_of(machine.session) == endpoint_of(session):
                machine.reconfigure(session, now)
                self.machines[session.name] = previous.pop(session.name)
        for machine in previous.values():
            effects += self._translate(machine, machine.stop(now))
        for session in sessions:
            if session.name not in self.machines:
                self.machines[session.name] = BfdMachine(session, self._discriminator(), self._draw, now)
        self.machines = {session.name: self.machines[session.name] for session in sessions}  # in configuration order
        return [*effects, *self._reconcile_sockets(), *self._report_suspended()]

    def _reconcile_sockets(self) -> list[Effect]:
        endpoints = tuple(endpoint_of(machine.session) for machine in self.machines.values())
        if endpoints == self._endpoints:
            return []
        self._endpoints, self._sockets = endpoints, FailedOperations()
        return [ConfigureBfd(endpoints)]

    def _discriminator(self) -> int:
        """Return an unused discriminator. It is random, so that a third party cannot end a session with a forged packet."""
        taken = {machine.discriminator for machine in self.machines.values()}
        number = 1 + int(self._draw() * MAX_DISCRIMINATOR)  # never 0, which means "not known yet" (RFC 5880 §4.1)
        while number in taken:  # do not draw again: a test's generator may be constant
            number = number % MAX_DISCRIMINATOR + 1
        return number

    def stop(self, now: float) -> list[Effect]:
        return [effect for machine in self.machines.values() for effect in self._translate(machine, machine.stop(now))]

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: BfdReceived | BfdFailed, now: float) -> list[Effect]:
        """Process a packet, or a socket failure, which is retried later."""
        if isinstance(observed, BfdReceived):
            return self._receive_packet(observed, now)
        self._sockets.add(self._endpoints, observed.reason, now)
        sessions = owners(SubjectKind.BFD, *(machine.session.name for machine in self.machines.values()))
        return [
            RaiseProblem(Kind.KERNEL_REJECTED, "BFD socket", observed.reason, expires_after_s=FAILURE_LIFETIME_S, owners=sessions)
        ]

    def _receive_packet(self, received: BfdReceived, now: float) -> list[Effect]:
        packet = wire.decode(received.payload)
        if isinstance(packet, BfdDropReason):
            self.refused[packet] += 1
            return []
        machine = self._find_session(packet.your_discriminator, received)
        if isinstance(machine, BfdDropReason):
            self.refused[machine] += 1
            return []
        return self._translate(machine, machine.receive(packet, now))

    def _find_session(self, discriminator: int, received: BfdReceived) -> BfdMachine | BfdDropReason:
        """Return the session for a packet (RFC 5880 §6.8.6): by its discriminator, or by its sender for the first packets."""
        refusal = BfdDropReason.UNKNOWN_SESSION
        for machine in self.machines.values():
            session = machine.session
            if session.neighbour != received.source or session.multihop is not received.multihop:
                continue
            if discriminator not in (0, machine.discriminator):
                refusal = BfdDropReason.DISCRIMINATOR
            elif 0 <= session.max_hops < MAX_TTL - received.ttl:  # a negative value means no limit
                refusal = BfdDropReason.HOPS
            else:
                return machine
        return refusal

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        return earliest((*(machine.deadline() for machine in self.machines.values()), self._sockets.retry_at))

    def expire(self, now: float) -> list[Effect]:
        effects: list[Effect] = [ConfigureBfd(self._endpoints)] if self._sockets.expire(now) else []
        for machine in self.machines.values():
            due = machine.deadline()
            if due is not None and due <= now:
                effects += self._translate(machine, machine.expire(now))
        return effects

    # -- effects -----------------------------------------------------------------------------------------------

    def _translate(self, machine: BfdMachine, effects: list[MachineEffect]) -> list[Effect]:
        """Translate a session's effects. A session that goes up or down updates its tracker value."""
        name, translated = machine.session.name, list[Effect]()
        for effect in effects:
            if isinstance(effect, SessionStatus):
                text = f"BFD_Instance({name}) Entering {'UP' if effect.up else 'DOWN'} state: {effect.reason}"
                translated += [
                    Log(text) if effect.up else ProblemLog(text, kind=Kind.TRACKER_FAILS),
                    SessionChanged(name, effect.up),
                ]
                self._context.tracker_values.update(Observation(TrackerKind.BFD, int(effect.up), name))
                self._context.needs_reconcile = True
            else:
                translated.append(SendBfd(name, wire.encode(effect.packet)))
        if machine.suspended is not (_subject(machine) in self._suspended):  # only on a change: this runs for every packet
            translated += self._report_suspended()
        return translated

    def _report_suspended(self) -> list[Effect]:
        """Raise a problem for each session that its neighbour has shut down, because a failure would go undetected."""
        previous = self._suspended
        self._suspended = {
            _subject(machine): f"shut down by {machine.session.neighbour}"
            for machine in self.machines.values()
            if machine.suspended
        }
        sessions = {_subject(machine): owners(SubjectKind.BFD, machine.session.name) for machine in self.machines.values()}
        return [] if previous == self._suspended else [*set_problems(Kind.BFD_SHUT_DOWN, self._suspended, owners=sessions)]


def _subject(machine: BfdMachine) -> str:
    return f"bfd_instance {machine.session.name}"


def endpoint_of(session: BfdSession) -> BfdEndpoint:
    """Return the endpoint parameters of a session. If they change, it is a different session."""
    return BfdEndpoint(session.name, session.neighbour, session.source, session.ttl, session.multihop)
