"""Runs the commands of each ``address_provider`` in the supervisor, as ``fsm.attachment`` decides.

The output of a command may contain secrets, so its last line is only logged.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from relevo.daemon.component import Component, Daemon
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.worker_component import WorkerGivenUp
from relevo.errors import HostError
from relevo.fsm.attachment import AttachEnded, AttachmentMachine, CheckEnded, SecondMaster, State, Step
from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.host.processes.run_command import CommandResult, Outcome, not_started, run_with_last_line
from relevo.host.processes.script_security import prepare
from relevo.model.problem_kinds import Kind, Level
from relevo.model.readiness import MAX_NAME, Attachment, AttachmentChanged
from relevo.model.subject import SubjectKind, owners
from relevo.model.vrrp import AddressProvider
from relevo.node.vrrp.effects import InstanceChanged, SecondMasterEnded
from relevo.non_utf8 import truncate
from relevo.severity import Severity

STARTS_AT_ONCE: Final = 4
_NOT_ATTACHED: Final = 1
"""The exit status with which ``check_script`` says so."""


class _Instance(NamedTuple):
    machine: AttachmentMachine
    task: asyncio.Task[None]


class AddressProviders(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._instances: dict[str, _Instance] = {}
        self._answers: dict[str, bool] = {}  # by instance: whether the provider has last said that the VIPs are here
        self._published: object = None
        self._starting = asyncio.Semaphore(STARTS_AT_ONCE)

    def start(self) -> None:
        """Give each instance the machine for its state. That terminates the command of a former master."""
        masters = self.daemon.find(VrrpComponent).masters
        providers = {
            each.name: each.address_provider for each in self.daemon.configuration.vrrp_instances if each.address_provider
        }
        stepped_down = {name for name, (machine, _) in self._instances.items() if machine.is_master} - masters
        for name, (machine, task) in list(self._instances.items()):
            if providers.get(name) != machine.provider or machine.is_master != (name in masters):
                del self._instances[name]
                task.cancel()
                self._report_problem(name, None)
        self._answers = {name: answer for name, answer in self._answers.items() if name in providers}
        for name in providers.keys() - self._instances.keys():
            now = time.monotonic()
            machine = AttachmentMachine(providers[name], now, is_master=name in masters, is_attached=self._answers.get(name))
            if name in stepped_down:
                machine.receive(SecondMaster(), now)
            self._start_driver(name, machine)
        self._publish()

    def _start_driver(self, name: str, machine: AttachmentMachine) -> None:
        self._instances[name] = _Instance(machine, self.daemon.start_task(self._drive(name, machine), f"provider {name}"))

    def receive(self, event: object) -> None:
        if isinstance(event, InstanceChanged | WorkerGivenUp):
            asyncio.get_running_loop().call_soon(self._follow_masters)  # by then, the VRRP component has processed the event
        elif isinstance(event, SecondMasterEnded):
            asyncio.get_running_loop().call_soon(self._recheck, event.name)  # by then, a new master has its machine

    def _recheck(self, name: str) -> None:
        if self.daemon.stopping or name not in self._instances:
            return
        machine, task = self._instances[name]
        due = machine.deadline()
        machine.receive(SecondMaster(), time.monotonic())
        if machine.deadline() != due:  # the task sleeps until the previous deadline; no command is running
            task.cancel()
            self._start_driver(name, machine)

    def _follow_masters(self) -> None:
        if not self.daemon.stopping:
            self.start()

    async def prepare_stop(self) -> None:
        """End the commands before a peer takes over, so that none of them takes the VIPs back."""
        tasks = [instance.task for instance in self._instances.values()]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def snapshot(self) -> Mapping[str, Any]:
        return {"attachments": {name: machine.attachment.value for name, (machine, _) in self._instances.items()}}

    def _publish(self) -> None:
        machines = {name: machine for name, (machine, _) in self._instances.items()}
        event = AttachmentChanged(
            routed_here=frozenset(name for name, answer in self._answers.items() if answer),
            unanswered=frozenset(name for name, each in machines.items() if not each.is_master and not each.is_answered),
            requested_here=frozenset(name for name, each in machines.items() if each.was_accepted),
        )
        current = event, {name: machine.attachment for name, machine in machines.items()}
        if current != self._published:
            self._published = current
            self.daemon.broadcast(event)

    # -- commands ----------------------------------------------------------------------------------------------

    async def _drive(self, name: str, machine: AttachmentMachine) -> None:
        while (due := machine.deadline()) is not None:
            await asyncio.sleep(due - time.monotonic())
            previous = machine.attachment
            if machine.expire(due) is Step.ATTACH_SCRIPT:
                result = await self._run(name, machine.provider, Step.ATTACH_SCRIPT)
                machine.receive(AttachEnded(result.reason), time.monotonic())
            else:
                machine.receive(CheckEnded(*await self.check(name, machine.provider)), time.monotonic())
            if not machine.is_master and machine.attachment is Attachment.UNKNOWN:
                await self._follow_report_of_master(name)
            if machine.attachment is Attachment.ATTACHED and previous is not Attachment.ATTACHED:
                self.daemon.log(f"({name}) The provider routes the VIPs to this node")
            self._report_problem(name, _problem(name, machine))
            self._publish()

    async def _follow_report_of_master(self, name: str) -> None:
        """Replace the answer of a provider that gives none. VIPs that may be here stay here until the master has moved them."""
        snapshot = await self.daemon.snapshot()
        number = self.daemon.configuration.router_numbers().get(name)
        masters = (peer for peer in snapshot.balancer.directors[1:] if truncate(name, MAX_NAME) in peer.masters)
        reports = [peer.readiness.attached for peer in masters if peer.readiness and peer.readiness.attached is not None]
        if any(number in attached for attached in reports):
            self._answers[name] = False
        elif reports:
            self._answers.setdefault(name, True)
        elif self._answers.get(name):  # without hellos, the master has probably attached the VIPs meanwhile
            del self._answers[name]

    async def check(self, name: str, provider: AddressProvider) -> tuple[bool | None, str]:
        """Return whether the provider routes the VIPs to this node; otherwise ``None`` and the reason why that is unknown."""
        result = await self._run(name, provider, Step.CHECK_SCRIPT)
        if not _is_answer(result, Step.CHECK_SCRIPT):
            return None, result.reason
        self._answers[name] = result.succeeded
        self._publish()
        return result.succeeded, ""

    async def _run(self, name: str, provider: AddressProvider, step: Step) -> CommandResult:
        script = provider.attach_script if step is Step.ATTACH_SCRIPT else provider.check_script
        assert script is not None  # the compiler ignores a block without both
        try:
            command = prepare(script, self.daemon.configuration.global_defs)
        except HostError as error:
            return not_started(str(error))
        result, last_line = await run_with_last_line(command, provider.timeout_s, self._starting)
        if not _is_answer(result, step):
            output = f"; last output: {last_line}" if last_line else ""
            self.daemon.log(f"({name}) {step} {result.reason}{output}", Severity.NOTICE)
        return result

    def _report_problem(self, name: str, problem: RaiseProblem | None) -> None:
        for kind in (Kind.VIP_NOT_ATTACHED, Kind.ATTACHMENT_UNKNOWN, Kind.VIP_ATTACHED_TO_BACKUP):
            self.report(problem if problem is not None and problem.kind is kind else ClearProblem(kind, name))


def _problem(name: str, machine: AttachmentMachine) -> RaiseProblem | None:
    errors = {Step.ATTACH_SCRIPT: machine.attach_error, Step.CHECK_SCRIPT: machine.check_error}
    reason = "; ".join(f"{step} {error}" for step, error in errors.items() if error)
    instance = owners(SubjectKind.INSTANCE, name)
    if machine.attachment is Attachment.NOT_ATTACHED:
        return RaiseProblem(Kind.VIP_NOT_ATTACHED, name, reason, Level.CRITICAL, owners=instance)
    if machine.attachment is Attachment.UNKNOWN:
        has_never_attached = bool(machine.attach_error) and not machine.was_attached
        level = Level.CRITICAL if has_never_attached else Level.WARNING
        return RaiseProblem(Kind.ATTACHMENT_UNKNOWN, name, reason, level, owners=instance)
    if machine.state is State.BACKUP_STRANDED:
        return RaiseProblem(Kind.VIP_ATTACHED_TO_BACKUP, name, "", owners=instance)
    return None


def _is_answer(result: CommandResult, step: Step) -> bool:
    if result.succeeded:
        return True
    return step is Step.CHECK_SCRIPT and result.outcome is Outcome.EXITED and result.number == _NOT_ATTACHED
