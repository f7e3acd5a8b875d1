"""The supervisor's side of the D-Bus process: assigns the object paths, forwards state changes, and executes method calls.

    /org/keepalived/Vrrp1[/NAMESPACE][/INSTANCE]/Vrrp
    /org/keepalived/Vrrp1[/NAMESPACE][/INSTANCE]/Instance/INTERFACE/VRID/IPv4

As in keepalived, the bus policy alone decides which users may call a method.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from relevo.api.rate_limiter import RateLimiter
from relevo.daemon.component import Daemon
from relevo.daemon.control.request_handlers import reload_for
from relevo.daemon.control.signal_dumps import DATA, STATS, STATS_CLEAR, DumpsComponent
from relevo.daemon.dbus import ENTRY
from relevo.daemon.dbus.ipc_messages import (
    ConfigurationReloaded,
    FromWorker,
    InstanceObject,
    Method,
    MethodCall,
    MethodResult,
    State,
    ToWorker,
)
from relevo.daemon.mail.component import AlertsComponent
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.worker_component import WorkerComponent, WorkerGivenUp
from relevo.fsm.reporting import set_problems
from relevo.model import Configuration, GlobalDefs, VrrpInstance
from relevo.model.problem_kinds import Kind, Level
from relevo.node.vrrp.effects import InstanceChanged, InstanceHandover
from relevo.node.vrrp.inputs import AnnouncementRequested
from relevo.non_utf8 import escape_line

MAX_CALLS: Final = 64
"""Method calls that may be pending in the supervisor. Further calls get an error."""


def root_path(settings: GlobalDefs) -> str:
    """Return the common prefix of all object paths, which distinguishes several daemons on one host."""
    names = filter(None, (settings.processes.net_namespace, settings.processes.instance))
    return "/".join(("/org/keepalived/Vrrp1", *map(_path_element, names)))


def instance_path(instance: VrrpInstance, settings: GlobalDefs) -> str:
    interface = _path_element(settings.dbus_no_interface_name if instance.interface_omitted else instance.interface)
    return f"{root_path(settings)}/Instance/{interface}/{instance.virtual_router_id}/{'IPv6' if instance.is_ipv6 else 'IPv4'}"


def _path_element(name: str) -> str:
    """Replace each byte that is invalid in an object path with an underscore, as keepalived does."""
    return re.sub(rb"[^A-Za-z0-9]", b"_", name.encode()).decode() or "_"


def _serve(name: str, root: str, instances: tuple[InstanceObject, ...], sock: socket.socket) -> None:
    from relevo.daemon.dbus import worker  # after the fork, so that the supervisor does not load the D-Bus library

    worker.serve(name, root, instances, sock)


class DbusComponent(WorkerComponent[ToWorker]):
    failure_level = Level.WARNING
    entry = ENTRY
    from_worker = FromWorker
    to_worker = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._objects: dict[str, InstanceObject] = {}  # by instance name
        self._rate_limiter = RateLimiter()
        self._pending_calls = 0

    def entry_point(self) -> Callable[[socket.socket], None]:
        settings = self.daemon.configuration.global_defs
        return partial(_serve, settings.dbus_service_name, root_path(settings), tuple(self._objects.values()))

    def fixed_settings(self) -> object:
        return self.daemon.configuration.global_defs.dbus_service_name

    # -- objects and their states ------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the worker. A running one is updated or stopped in ``reloaded``, after the last signals of removed instances."""
        if self.needed:
            if self.process is None:
                self._assign_paths(self.daemon.configuration)
            super().start()

    def reloaded(self) -> None:
        if self.needed:
            self._assign_paths(self.daemon.configuration)
            self.send(ConfigurationReloaded(tuple(self._objects.values())))
            super().reloaded()
        else:
            self._objects.clear()
            super().start()  # stops the worker

    def _assign_paths(self, configuration: Configuration) -> None:
        """Create an object for each instance. If two instances have the same path, the first one gets it, as in keepalived."""
        by_path: dict[str, InstanceObject] = {}
        conflicts: dict[str, str] = {}
        for instance in configuration.vrrp_instances:
            name, path = instance.name, instance_path(instance, configuration.global_defs)
            if path in by_path:
                conflicts[f"D-Bus object of {name}"] = f"its path {path} already belongs to {by_path[path].name}"
            else:
                state = self._objects[name].state if name in self._objects else self._vrrp_state(name)
                by_path[path] = InstanceObject(path, name, state)
        self._objects = {instance.name: instance for instance in by_path.values()}
        for report in set_problems(Kind.NOT_IN_EFFECT, conflicts):
            self.report(report)

    def _vrrp_state(self, name: str) -> State:
        """Return the VRRP state, which changes at the start of a handover: keepalived sends its signal with the scripts."""
        return State[self.daemon.find(AlertsComponent).dispatcher.vrrp_state(name) or "INIT"]

    def receive(self, event: object) -> None:
        match event:
            case InstanceChanged(name=name) | InstanceHandover(name=name) if name in self._objects:
                self._set_state(name, self._vrrp_state(name))
            case WorkerGivenUp(name="vrrp"):  # the supervisor has removed the VIPs
                for name in self._objects:
                    self._set_state(name, State.FAULT)

    def _set_state(self, name: str, state: State) -> None:
        if self._objects[name].state is not state:
            self._objects[name] = replace(self._objects[name], state=state)
            self.send(self._objects[name])

    # -- method calls ------------------------------------------------------------------------------------------

    def handle_message(self, message: MethodCall) -> None:
        if self._pending_calls >= MAX_CALLS:
            self.send(MethodResult(message.number, f"too many concurrent calls: the limit is {MAX_CALLS}"))
            return
        self._pending_calls += 1
        self.daemon.start_task(self._execute(message), "D-Bus call")

    async def _execute(self, call: MethodCall) -> None:
        assert self.process is not None
        respond = self.process.channel.send  # a replacement worker must not receive the result: it reuses the numbers
        requester = f"D-Bus client {escape_line(call.sender)}"
        try:
            await self._rate_limiter.acquire()
            if self.daemon.stopping:
                respond(MethodResult(call.number, "the daemon is stopping"))
            elif call.method is Method.RELOAD_CONFIG:
                respond(MethodResult(call.number))  # first, as in keepalived: the reload may stop the worker
                await reload_for(self.daemon, requester)
            elif call.method is Method.SEND_GARP:
                respond(MethodResult(call.number, self._send_garp(call.instance, requester)))
            else:
                respond(MethodResult(call.number, await self._dump(call.method)))
        finally:
            self._pending_calls -= 1

    def _send_garp(self, name: str, requester: str) -> str:
        """Announce the VIPs of an instance if it is master. Return the error, or an empty string."""
        vrrp = self.daemon.find(VrrpComponent)
        if name not in self._objects:
            return "a reload has removed the instance"
        if vrrp.has_ended:
            return "the VRRP process is not running"
        if name in vrrp.masters:
            self.daemon.log(f"({name}) Sending gratuitous ARP at the request of {requester}")
            vrrp.send(AnnouncementRequested(name))
        return ""

    async def _dump(self, method: Method) -> str:
        """Write the files of the corresponding signal. Return the error, or an empty string."""
        signals = {Method.PRINT_DATA: DATA, Method.PRINT_STATS: STATS, Method.PRINT_STATS_CLEAR: STATS_CLEAR}
        return await self.daemon.find(DumpsComponent).write(signals[method])
