"""The model of a cloud provider, and the part of the supervisor that runs the real ``AttachmentMachine`` against it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from relevo.fsm.attachment import AttachEnded, AttachmentMachine, CheckEnded, SecondMaster, Step
from relevo.node.vrrp.effects import InstanceChanged, SecondMasterEnded
from relevo.sim.lan import Simulation
from tests.sim.recommended_differential.node import Node

COMMAND_S: Final = 0.3
"""A command takes this time, and waits while its node is disconnected."""
MOVE_S: Final = 2.0
"""The provider routes the VIP to a node this long after its request."""


class Provider:
    def __init__(self, simulation: Simulation, note: Callable[[str], None]) -> None:
        self.owner: Node | None = None
        self._simulation, self._note = simulation, note

    def request(self, node: Node) -> None:
        self._note(f"provider: request by {node.name}")
        self._simulation.at(self._simulation.now + MOVE_S, partial(self._route, node))

    def _route(self, node: Node) -> None:
        self._note(f"provider: routes to {node.name}")
        self.owner = node


def _run_command(node: Node, ended: Callable[[], None]) -> None:
    node.after(COMMAND_S, lambda: ended() if node.is_connected else _run_command(node, ended))


def attach_by_notify_master(node: Node, provider: Provider) -> None:
    """keepalived's usual equivalent: one request after each takeover."""

    def on_effect(effect: object) -> None:
        if isinstance(effect, InstanceChanged) and effect.state == "MASTER":
            _run_command(node, partial(provider.request, node))

    node.listeners.append(on_effect)


class Attachments:
    """Corresponds to ``daemon.address_provider``. The command of a machine that has been replaced has no effect."""

    def __init__(self, node: Node, provider: Provider) -> None:
        self._node, self._provider = node, provider
        self._machine: AttachmentMachine | None = None
        self._answer: bool | None = None
        node.listeners.append(self._on_effect)
        node.on_start.append(self._start)

    def _start(self) -> None:
        self._machine = self._answer = None
        self._follow_state(is_master=False)

    def _on_effect(self, effect: object) -> None:
        if isinstance(effect, InstanceChanged):
            self._node.after(0.0, partial(self._follow_state, is_master=effect.state == "MASTER"))
        elif isinstance(effect, SecondMasterEnded):
            self._node.after(0.0, self._recheck)

    def _recheck(self) -> None:
        self._machine.receive(SecondMaster(), self._node.now)
        self._continue()

    def _follow_state(self, *, is_master: bool) -> None:
        previous = self._machine
        if previous is not None and previous.is_master == is_master:
            return
        settings, now = self._node.configuration.vrrp_instances[0].address_provider, self._node.now
        self._machine = AttachmentMachine(settings, now, is_master=is_master, is_attached=self._answer)
        if previous is not None and previous.is_master:
            self._machine.receive(SecondMaster(), now)
        self._continue()

    def _continue(self) -> None:
        machine = self._machine
        is_unanswered = not machine.is_master and not machine.is_answered
        self._node.update_standby(
            without_provider=is_unanswered, routed_here=bool(self._answer), requested_here=machine.was_accepted
        )
        if (due := machine.deadline()) is not None:
            self._node.after(due - self._node.now, partial(self._expire, machine, due))

    def _expire(self, machine: AttachmentMachine, due: float) -> None:
        if machine is self._machine and machine.deadline() == due:
            _run_command(self._node, partial(self._command_ended, machine, machine.expire(due)))

    def _command_ended(self, machine: AttachmentMachine, step: Step) -> None:
        if machine is not self._machine:
            return
        if step is Step.ATTACH_SCRIPT:
            self._provider.request(self._node)
            machine.receive(AttachEnded(), self._node.now)
        else:
            self._answer = self._provider.owner is self._node
            machine.receive(CheckEnded(self._answer), self._node.now)
        self._continue()
