"""The supervisor's side of the SNMP process: connects to snmpd, supplies snapshots, forwards events and applies SETs.

Only root may connect to snmpd's default socket. The supervisor therefore connects, and passes the descriptor to the worker
without reading from it. The worker itself cannot connect to anything.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from relevo.api import schema
from relevo.daemon.balancer.find_component import balancer_of, existing_balancer
from relevo.daemon.child_process import Process
from relevo.daemon.component import Daemon
from relevo.daemon.control.snapshot_cache import SnapshotCache
from relevo.daemon.no_accept import Firewall
from relevo.daemon.snmp import ENTRY, worker
from relevo.daemon.snmp.ipc_messages import FromWorker, Reply, Request, Resource, ToWorker, TrackerChanged
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.worker_component import WorkerComponent
from relevo.errors import ControlError, HostError
from relevo.fsm.events import QuorumChanged, ServerChanged
from relevo.fsm.reporting import Incident
from relevo.host.processes.hostname import DefaultSender
from relevo.host.processes.script_security import program_file
from relevo.host.sockets import agentx_socket
from relevo.model import Configuration, GlobalDefs, Script, ServerMode
from relevo.model.active_problem import process_label
from relevo.model.problem_kinds import IncidentKind, Level
from relevo.model.process import PlaneAtStop
from relevo.node.balancer.effects import ServerFound
from relevo.node.balancer.inputs import UseConfiguration
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged
from relevo.node.vrrp.inputs import Observation
from relevo.severity import Severity
from relevo.snmp.changes import Change, SetFlag, SetPriority, SetWeight
from relevo.snmp.traps import ServicesStopped

AUTHOR: Final = "SNMP SET"
"""Replaces the user name in an override."""


class SnmpComponent(WorkerComponent[ToWorker]):
    failure_level = Level.WARNING
    entry = ENTRY
    from_worker = FromWorker
    to_worker = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._pair: tuple[socket.socket, ...] = ()  # passes connections to the current worker, which has the second socket
        self._pending: set[tuple[int, Resource]] = set()  # by the worker's PID
        self._default_sender = ""
        # The caches limit the time that the other processes spend on snapshots, however often the worker requests them.
        self._vrrp = SnapshotCache(lambda: _section(daemon.find(VrrpComponent), "vrrp"))
        self._balancer = SnapshotCache(lambda: _section(balancer_of(daemon), "balancer"))

    def entry_point(self) -> Callable[[socket.socket], None]:
        self._close_pair()  # it may still contain a connection for the previous worker
        self._pair = socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        return partial(worker.serve, self.daemon.configuration, self._pair[1])

    def inherited_fds(self) -> list[int]:
        return [self._pair[1].fileno()]

    def configure(self, configuration: Configuration) -> None:
        if configuration.snmp is not None:
            self.send(UseConfiguration(configuration))

    def reloaded(self) -> None:
        """Restore the configured weights, as keepalived does."""
        super().reloaded()
        balancer = existing_balancer(self.daemon)
        for override in balancer.overrides.active if balancer else ():
            if override.by == AUTHOR:
                self._set_weight(SetWeight(override.service, override.server, None))

    def receive(self, event: object) -> None:
        match event:
            case InstanceChanged() | GroupChanged() | ServerChanged(transition=True) | ServerFound() | QuorumChanged():
                self.send(event)
            case Observation():
                self.send(TrackerChanged())
            case UseConfiguration(configuration=configuration):
                self.configure(configuration)

    def handle_message(self, message: Request | Change) -> None:
        process = self.process
        if isinstance(message, SetPriority):
            self._set_instance(message.instance, "priority", message.priority)
        elif isinstance(message, SetFlag):
            self._set_instance(message.instance, message.flag, message.enabled)
        elif isinstance(message, SetWeight):
            self._set_weight(message)
        elif process is not None and (process.pid, message.resource) not in self._pending:
            self._pending.add((process.pid, message.resource))
            self.daemon.start_task(self._reply(process, message), "SNMP request")

    def _set_instance(self, name: str, field: str, value: int) -> None:
        """Change a setting of an instance until the next reload, as keepalived does."""
        daemon, previous = self.daemon, self.daemon.configuration
        instances = tuple(replace(each, **{field: value}) if each.name == name else each for each in previous.vrrp_instances)
        if instances == previous.vrrp_instances or daemon.stopping:
            return
        daemon.log(f"({name}) SNMP has set {field} to {str(value).lower()} until the next reload", Severity.NOTICE)
        daemon.configuration = replace(previous, vrrp_instances=instances)
        daemon.find(VrrpComponent).configure(daemon.configuration)
        daemon.find(Firewall).start()
        self.configure(daemon.configuration)

    def _set_weight(self, change: SetWeight) -> None:
        mode = ServerMode.READY if change.weight is None else ServerMode.WEIGHT
        request = schema.Server(change.service, change.server, mode, change.weight or 0)
        try:
            balancer_of(self.daemon).overrides.apply(request, self.daemon.configuration, AUTHOR)
        except ControlError as error:  # a reload has just removed the server
            self.report(Incident(f"SNMP: cannot set a weight: {error}", kind=IncidentKind.IGNORED))

    async def _reply(self, process: Process, request: Request) -> None:
        """Reply to the worker that sent the request."""
        fields: dict[str, Any] = {}
        configuration = self.daemon.configuration
        try:
            await self._resolve_default_sender(configuration.global_defs)
            match request.resource:
                case Resource.VRRP:
                    fields = await self._vrrp.get() | _program_files(each.script for each in configuration.trackers.scripts)
                case Resource.BALANCER:
                    fields = await self._balancer.get() | _program_files(_service_scripts(configuration))
                case Resource.CONNECTION:
                    fields["error"] = await self._pass_connection(self._pair[0])
        finally:  # the worker waits for every reply
            self._pending.discard((process.pid, request.resource))
            process.channel.send(Reply(request.number, default_sender=self._default_sender, **fields))

    async def _resolve_default_sender(self, settings: GlobalDefs) -> None:
        """Look up the host name if a variable needs it, but only once: a slow resolver must not delay every query."""
        if not self._default_sender and (not settings.router_id or (settings.mail.server and not settings.mail.sender)):
            sender = DefaultSender()
            self._default_sender = f"{sender.user}@{await sender.host()}"

    async def _pass_connection(self, to_worker: socket.socket) -> str:
        """Return why no connection was passed, or an empty string."""
        snmp = self.daemon.configuration.snmp
        if snmp is None:
            return "SNMP is no longer configured"
        try:
            with await agentx_socket.connect(snmp.socket) as connection:
                socket.send_fds(to_worker, [b"\0"], [connection.fileno()])
        except HostError as error:
            return str(error)
        except OSError as error:
            return f"cannot pass the connection to the SNMP process: {error.strerror}"
        return ""

    def _close_pair(self) -> None:
        for sock in self._pair:
            sock.close()

    def on_death(self) -> None:
        self._close_pair()

    async def shutdown(self) -> None:
        if self.daemon.at_stop is not PlaneAtStop.KEEP:
            self.send(ServicesStopped())
        await super().shutdown()


def _service_scripts(configuration: Configuration) -> Iterator[Script | None]:
    for service in configuration.virtual_servers:
        yield from (service.quorum_up, service.quorum_down)
        for server in service.real_servers:
            yield from (server.notify_up, server.notify_down)


def _program_files(scripts: Iterable[Script | None]) -> dict[str, Any]:
    """Return the field of a ``Reply`` with the files that scripts run. Only the supervisor knows how it resolved their links."""
    programs = {script.argv[0] for script in scripts if script is not None}
    return {"program_files": {program: program_file(program) for program in programs}}


async def _section(component: WorkerComponent[Any], field: str) -> dict[str, Any]:
    """Return the fields of a ``Reply``: a worker's snapshot, none if the configuration needs no such worker, or an error."""
    report = await component.snapshot()
    if any(worker.answered for worker in report.get("workers", ())):
        return {field: report[field]}
    return {"error": f"the {process_label(component.name)} does not respond"} if component.needed else {}
