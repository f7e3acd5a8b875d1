"""The supervisor's side of the balancer process. It has four tasks:

- It keeps the state that must survive a worker restart, and starts each new worker from it (``entry_point``).
- It does the work that the sandbox forbids: it runs MISC_CHECK commands (``misc_checks``), reads keys, certificates and
  prefix lists, resets ended connections (``daemon.send_resets``), and loads the programs for a resize of the data plane.
- It sends requests for other components: data plane calls, and moving traffic away before a planned failover or a stop.
- It rebuilds a failed data plane, and reports the failure to the VRRP process (``fsm.plane_repair``).
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from mmap import mmap
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from relevo.api import schema
from relevo.daemon import sandbox
from relevo.daemon.balancer import ENTRY, ROLES, OverridesChanged, ipc_messages, worker
from relevo.daemon.balancer.access_commands import AccessCommands
from relevo.daemon.balancer.diagnosis import Diagnostics
from relevo.daemon.balancer.handover_resets import HandoverResets
from relevo.daemon.balancer.ipc_messages import PlaneResponse, ReadAccess
from relevo.daemon.balancer.misc_checks import MiscCommands
from relevo.daemon.balancer.writer_store import WriterStore
from relevo.daemon.bgp.ipc_messages import SpeakerReport
from relevo.daemon.clock import is_set_within
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.component import Daemon, StepsFuture
from relevo.daemon.ipc_messages import DryRun, Reload, ReloadSteps
from relevo.daemon.last_commands import LastCommands, is_cleared
from relevo.daemon.select_plane import run_in_child, try_load
from relevo.daemon.send_resets import ResetSender
from relevo.daemon.server_overrides import ServerOverrides
from relevo.daemon.trackers import TrackersComponent
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.daemon.vrrp.ipc_messages import TakeoverExpected
from relevo.daemon.vrrp.maintenance_store import means_routes
from relevo.daemon.worker_component import ProcessStarted, WorkerComponent, WorkerGivenUp
from relevo.errors import ControlError, NoResponse
from relevo.fsm import plane_repair
from relevo.fsm.check import Result
from relevo.fsm.events import QuorumChanged, WriterChanged
from relevo.fsm.reporting import Incident, ProblemLog, Reportable, Reporter, raise_or_clear
from relevo.host.files.health_check_files import LoadedCheckFiles
from relevo.host.health_check_libraries import missing_libraries, types_with_libraries
from relevo.host.network import original_settings
from relevo.host.processes import systemd
from relevo.model import Configuration, Endpoint, GlobalDefs, ServerOverride, ServiceKey, TrackerKind
from relevo.model.access_lists import Access, AccessPart
from relevo.model.extensions import Extension
from relevo.model.path_check import PathResult, PathTarget, is_active
from relevo.model.plane_name import PlaneName
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.service_table import Connection, ConnectionFilter, ServerEntry
from relevo.model.snapshot import BalancerSnapshot
from relevo.node.balancer.effects import RememberWriters, StartDiagnosis
from relevo.node.balancer.flood_reports import FloodProtectionChanged
from relevo.node.balancer.inputs import (
    BalancerState,
    CheckKey,
    DrainRoutes,
    MasterInstances,
    PeerDigests,
    PeerWriters,
    RestoredState,
    ServersReady,
    TakeoverScriptsRun,
    UseConfiguration,
    UseOverrides,
)
from relevo.node.balancer.select_bgp_routes import Drained
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import InstanceChanged, InstanceHandover, LocalAddresses, SessionChanged
from relevo.node.vrrp.inputs import Observation, PlaneFailing, PlaneReady, Standby, Synced
from relevo.observe.event_history import EventKind, EventState
from relevo.planes import registry

FULL_SYNC_TIMEOUT_S: Final = 20.0
"""Maximum delay of a planned failover by a full sync. A million connections take 16 s, or about 1 s with a sync key."""
READ_ACCESS_TIMEOUT_S: Final = 60.0
"""Timeout for loading one chunk of a prefix list, or for removing a million prefixes."""
STOP_S: Final = 40.0
"""Seconds that a stop may take after the routes are withdrawn, as in the packaged systemd units."""
DRAIN_MARGIN_S: Final = 3.0
"""Seconds added to the drain time when waiting for the balancer to withdraw its routes."""


class _UnsupportedFeatures(NamedTuple):
    """Configured features that a data plane supports on no host. Cached because it is slow with ten thousand services."""

    configuration: Configuration
    plane: str
    lines: list[str]


class BalancerComponent(WorkerComponent[ipc_messages.ToWorker]):
    entry = ENTRY
    from_worker = ipc_messages.FromWorker
    to_worker = ipc_messages.ToWorker
    section = "balancer"
    accepts_dump_signals = True

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.recording = memoryview(mmap(-1, SIZE))  # shared memory: each worker writes to it, and it survives restarts
        self.commands = LastCommands(daemon.state, self.report)
        self.overrides = ServerOverrides(self.commands, self._send_overrides, self.report, self._send_ready)
        self.access = AccessCommands(self.commands, self.call, self.report, partial(daemon.broadcast, OverridesChanged()))
        self.awaits_servers = False  # set by discovery to delay the first worker until real servers are found
        self._misc_checks = MiscCommands(self.send, self.report)
        self._check_files = LoadedCheckFiles()
        self._diagnostics = Diagnostics(daemon)
        self._resets = ResetSender(self.report, self.list_connections)
        self._handover_resets = HandoverResets(daemon, self.call, self._resets, self.report)
        self._access_files = asyncio.Lock()
        self._resize: asyncio.Task[None] | None = None
        self._diagnosis: asyncio.Task[None] | None = None
        self._repair = plane_repair.PlaneRepair()
        self._rebuild: asyncio.Task[None] | None = None
        self._repair_timer: asyncio.TimerHandle | None = None
        self._is_configured = self._has_commands = False
        self._unsupported: _UnsupportedFeatures | None = None

        # Initial state of the next worker.
        self._local: frozenset[str] | None = None  # the VIPs on this node; ``None`` without VRRP
        self._services: set[ServiceKey] = set()
        self._removed: set[ServiceKey] = set()  # services removed by reloads, which a dead worker has missed
        self._first = True  # true until the first worker starts or the first reload arrives
        self._had_worker = False  # whether a worker has supplied the next three attributes
        self._results: dict[CheckKey, Result] = {}
        self._with_quorum: set[str] = set()
        self._writers: dict[str, Endpoint | None] = {}
        self._writer_store = WriterStore(daemon.state)

        # Withdrawal of BGP routes.
        self._withdrawn = False
        self._drained = asyncio.Event()
        self._speaker_error = ""

    def process_name(self) -> str:
        return self.daemon.configuration.global_defs.processes.balancer.name or super().process_name()

    def entry_point(self) -> Callable[[socket.socket], None]:
        configuration, plane = self.daemon.configuration, self.daemon.plane
        restored = RestoredState(tuple(self._results.items()), frozenset(self._with_quorum), writers=dict(self._writers))
        state = BalancerState(
            local=self._local,
            masters=frozenset(self.daemon.find(VrrpComponent).masters),
            observed=self.daemon.find(TrackersComponent).observed(),
            overrides=self.overrides.active,
            drained=self._withdrawn,
            removed=None if self._first else frozenset(self._removed),
            restored=restored if self._had_worker else None,
            writer_memory=self._writer_store.memory,
        )
        self._first, self._had_worker = False, True
        self._handover_resets.masters = set(state.masters)  # a reload may have created this component on a master
        self._cancel_resize()  # the new worker must not receive the response
        # Create the data plane before the fork: importing it in the worker during an upgrade would mix two releases.
        data_plane = registry.make(plane.name, self.daemon.options.runtime, configuration)
        keys = self.daemon.find(ClusterKeys).by_path("lvs_sync_key")
        start = ipc_messages.Start(self._adapted(configuration), plane.reason, state, self._check_files.files, keys)
        if plane.name in registry.KERNEL_PLANES:
            start = replace(start, settings_record=original_settings.record_path(self.daemon.options.runtime, plane.name))
        return partial(worker.serve, start, data_plane, self.recording)

    # -- configuration -----------------------------------------------------------------------------------------

    def configure(self, configuration: Configuration) -> StepsFuture:
        """Send a configuration to the worker, with the keys and certificates that it references."""
        if not self._is_configured:  # also for a component that a reload has created
            self._is_configured = True
            self._writer_store.recover()
        if configuration.virtual_servers and not self._has_commands:  # a VRRP-only daemon leaves the file unchanged
            self._has_commands = True
            self.overrides.recover(configuration)
        self._misc_checks.configure(configuration)
        adapted = self._adapted(configuration)
        services = {key for service in adapted.virtual_servers for key in service.keys}
        self._removed, self._services = (self._removed | self._services) - services, services
        if self._local is None and configuration.vrrp_instances:  # no VIP is local until VRRP reports one
            self.receive(LocalAddresses(frozenset(), frozenset()))
        file_errors = "; ".join(self._check_files.read(_without_tracker_checks(configuration)))
        if self.daemon.starting:
            if self.needed:
                sandbox.preload_modules(ROLES[self.daemon.plane.name])
            return None
        self._first = False
        if not self.needed:
            self._update_repair(plane_repair.Symbol.SUCCESS)
        self._broadcast_failure()  # other instances may have virtual servers now
        keys = self.daemon.find(ClusterKeys).by_path("lvs_sync_key")
        self.report(raise_or_clear(Kind.NOT_IN_EFFECT, "health check files", file_errors, suggested_command="relevo check"))
        self.send(self._check_files.files)  # before the checks that use them start
        response = self.request(lambda number: Reload(number, adapted, keys))
        self.overrides.configure(configuration)  # after the reload, so that a removed server in maint gets no traffic meanwhile
        self.update_access_lists()
        return asyncio.ensure_future(_with_error(response, file_errors)) if file_errors else response

    def dry_run(self, configuration: Configuration) -> StepsFuture:
        return self.request(lambda number: DryRun(number, self._adapted(configuration)))

    def _adapted(self, configuration: Configuration) -> Configuration:
        return registry.adapt(self.daemon.plane.name, configuration)

    def start(self) -> None:
        """Start the worker unless discovery is pending: a service without real servers would refuse its first clients."""
        if not self.awaits_servers:
            super().start()

    def fixed_settings(self) -> object:
        """Return the data plane's name, which the first virtual server changes, and what is loaded before the sandbox."""
        plane, configuration = self.daemon.plane.name, self.daemon.configuration
        libraries = {kind: missing_libraries(kind) for kind in types_with_libraries(_without_tracker_checks(configuration))}
        return plane, libraries, registry.ipvs_programs(configuration) if registry.is_kernel_table(plane) else ()

    # -- events ------------------------------------------------------------------------------------------------

    def receive(self, event: object) -> None:
        match event:
            case LocalAddresses(addresses=addresses):
                self._local = addresses
                self.send(event)
            case InstanceChanged():
                self._follow_instance(event)
            case Observation(kind=TrackerKind.FILE) | PeerDigests() | PeerWriters() | InstanceHandover() | TakeoverExpected():
                self.send(event)
            case TakeoverScriptsRun():
                self.send(event)
            case ProcessStarted(name="proxy"):
                self.send(ipc_messages.PlaneRestarted())
            case WorkerGivenUp(name="balancer" | "proxy") if self.needed:
                self._update_repair(plane_repair.Symbol.WORKER_CANNOT_START)
            case SessionChanged(name=name, up=up):
                self.send(Observation(TrackerKind.BFD, int(up), name))
            case Standby(in_maintenance=names):
                self._withdrawn |= any(means_routes(name, self.daemon.configuration) for name in names)
            case SpeakerReport(error=error):
                self._speaker_error = error
                self.send(event)
            case UseConfiguration(configuration=configuration):
                self._misc_checks.configure(configuration)
                self.send(UseConfiguration(self._adapted(configuration)))
                self.overrides.configure(configuration)

    def _follow_instance(self, change: InstanceChanged) -> None:
        if self._follows_vrrp_roles():
            self.send(MasterInstances(frozenset(self.daemon.find(VrrpComponent).masters)))
        if self.process is not None:
            self._handover_resets.follow(change)

    def _follows_vrrp_roles(self) -> bool:
        """During a stop, only the handover needs the new role. keepalived starts no backup sync daemon then."""
        if not self.daemon.stopping or self.daemon.plane.name != PlaneName.IPVS:
            return True
        return Extension.HANDOVER.is_allowed(self.daemon.configuration)

    def handle_message(self, message: Any) -> None:  # noqa: C901, PLR0912 - one case for each message
        match message:
            case ipc_messages.RunCheck() | ipc_messages.CancelCheck():
                self._misc_checks.handle(message)
            case ipc_messages.PrepareResize(sizes=sizes):
                self._cancel_resize()
                self._resize = self.daemon.start_task(self._prepare_resize(sizes), "resize")
            case StartDiagnosis():
                if self._diagnosis is not None:
                    self._diagnosis.cancel()
                self._diagnosis = self.daemon.start_task(self._diagnose(message), "diagnosis")
            case ipc_messages.ResetConnections(connections=connections):
                self.daemon.start_task(self._resets.reset(connections), "resets")
            case ipc_messages.ResultsChanged(changed=changed, removed=removed):
                self._results.update(changed)
                for key in removed:
                    self._results.pop(key, None)
            case ipc_messages.ReconcileResult(error=error):
                self._record_reconciliation(error)
                self.daemon.broadcast(message)
            case RememberWriters(memory=memory):
                self._writer_store.update(memory)
            case WriterChanged(service=service, writer=writer):
                self._writers[service] = writer
                self.daemon.broadcast(message)
            case QuorumChanged(service=service, up=True):
                self._with_quorum.add(service)
                self.daemon.broadcast(message)
            case QuorumChanged(service=service):
                self._with_quorum.discard(service)
                self.daemon.broadcast(message)
            case Drained():
                self._drained.set()
            case ipc_messages.SyncChanged(in_sync=in_sync):
                sync_state = EventState.IN_SYNC if in_sync else EventState.NOT_IN_SYNC
                self.daemon.history_store.add(EventKind.SYNC, "connections", sync_state)
            case PlaneReady():
                self.access.applied.clear()  # a new worker may have a new data plane
                self.update_access_lists()
                self.daemon.broadcast(message)
            case FloodProtectionChanged(service=service, state=state, reason=reason):
                self.daemon.history_store.add(EventKind.FLOOD_PROTECTION, service, EventState(state), reason)
            case _:
                self.daemon.broadcast(message)

    async def list_connections(self, selection: ConnectionFilter) -> Sequence[Connection]:
        listed = (await self.call(schema.Connections(selection), schema.LISTING_TIMEOUT_S)).connections
        assert listed is not None
        return listed.connections

    async def _diagnose(self, request: StartDiagnosis) -> None:
        self.send(await self._diagnostics.diagnose(request))

    async def check_paths(self, request: schema.CheckPaths) -> list[PathResult]:
        """Run the path check for a control socket client. Raise ``ControlError`` if the data plane cannot be read."""
        response = (await self.call(schema.Table(show=True), schema.LONG_TIMEOUT_S)).table
        table = response.table.services if response and response.table else []
        return await self._diagnostics.check_on_request(table, request.services, self._local)

    async def check_new_paths(self, servers: Sequence[tuple[ServiceKey, ServerEntry]], new: Configuration) -> list[PathResult]:
        """Run the path check for servers of a configuration that is not in use yet."""
        floating = new.virtual_addresses()
        targets = [PathTarget(key, server, is_active(key, self._local, floating)) for key, server in servers]
        return await self._diagnostics.check_with_rate_limit(targets, new) if targets else []

    def _record_reconciliation(self, error: str) -> None:
        if error and self.needed:
            self._update_repair(plane_repair.Symbol.ERROR, error)
        else:
            self._update_repair(plane_repair.Symbol.SUCCESS)

    def _update_repair(self, symbol: plane_repair.Symbol, error: str = "") -> None:
        repair = self._repair
        before = repair.is_failing, repair.has_failed
        rebuilds = repair.receive(symbol, time.monotonic(), error)
        if before != (repair.is_failing, repair.has_failed):
            self._broadcast_failure()
        for rebuild in rebuilds:
            self._rebuild_plane(rebuild.cause)
        if self._repair_timer is not None:
            self._repair_timer.cancel()
        if (due := repair.deadline()) is not None:
            loop = asyncio.get_running_loop()
            self._repair_timer = loop.call_later(due - time.monotonic(), self._update_repair, plane_repair.Symbol.GIVE_UP_TIMER)

    def _rebuild_plane(self, error: str) -> None:
        """Replace the worker, which sets up a kernel data plane before it drops its privileges. The proxy has a watchdog."""
        if self.daemon.stopping or registry.needs_process(self.daemon.plane.name) or not self.daemon.options.respawn:
            return
        if self._rebuild is None or self._rebuild.done():
            self._rebuild = self.daemon.start_task(self._replace_after_trial(error), "data plane rebuild")

    async def _replace_after_trial(self, error: str) -> None:
        """Keep the worker until another process has set up the data plane. It may have the only descriptors of the eBPF maps."""
        name, process = self.daemon.plane.name, self.process
        plane = registry.make(name, self.daemon.options.runtime, self.daemon.configuration)
        if failure := await try_load(plane, sandbox.identity(ROLES[name])):
            text = f"cannot rebuild the data plane, so the balancer process keeps running: {failure}"
            self.report(ProblemLog(text, kind=Kind.PLANE_FAILED))
        elif self.process is process and not self.daemon.stopping:
            self.restart(f"was killed to rebuild the data plane ({error})")

    def _broadcast_failure(self) -> None:
        affected = self.daemon.configuration.instances_that_forward() if self._repair.is_failing else ()
        self.daemon.broadcast(PlaneFailing(frozenset(instance.name for instance in affected), self._repair.has_failed))

    async def _prepare_resize(self, sizes: Mapping[str, int]) -> None:
        name = self.daemon.plane.name
        plane = registry.make(name, self.daemon.options.runtime, self.daemon.configuration)
        error = await run_in_child(partial(plane.prepare_resize, sizes, sandbox.identity(ROLES[name])), "loading")
        self.send(ipc_messages.ResizePrepared(error))

    def _cancel_resize(self) -> None:
        if self._resize is not None:
            self._resize.cancel()

    def on_death(self) -> None:
        """Cancel the dead worker's commands. Without a worker, this node's connections are not in sync."""
        self._misc_checks.cancel_all()
        self.daemon.broadcast(Synced(False))

    def update_access_lists(self) -> None:
        if self.process is None or not self.needed:
            return
        if registry.capabilities(self.daemon.plane.name).flood_protection:
            self.daemon.start_task(self._send_access_files(), "access files")
        elif not all(map(is_cleared, self.access.last())):
            self.report(Incident("the entries of relevo access need the ebpf data plane", kind=IncidentKind.IGNORED))

    async def _send_access_files(self) -> None:
        """Reload the prefix lists into the data plane. Concurrent reloads run one after the other."""

        def report(item: Reportable) -> None:
            if not self.daemon.stopping:  # a stop interrupts the transfer, which is no failure
                self.report(item)

        async with self._access_files:
            await self.access.reconcile()  # first, because the files restore what ``forget`` has removed
            settings = self.daemon.configuration.global_defs
            copies = self.daemon.restored_lists
            deny_file, allow_file = (copies.get(path, path) for path in (settings.deny_file, settings.allow_file))
            settings = replace(settings, deny_file=deny_file, allow_file=allow_file)
            await send_access_files(settings, lambda request: self.call(request, READ_ACCESS_TIMEOUT_S), report)

    def _send_overrides(self, overrides: tuple[ServerOverride, ...]) -> None:
        self.send(UseOverrides(overrides))
        self.daemon.broadcast(OverridesChanged())

    def _send_ready(self, servers: tuple[ServerOverride, ...]) -> None:
        self.send(ServersReady(servers))

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the worker's snapshot plus the unsupported features: the sandboxed worker cannot read the host's firewall."""
        plane, configuration = self.daemon.plane, self.daemon.configuration
        fields = {"balancer": BalancerSnapshot(plane=plane.name, plane_reason=plane.reason), **await super().snapshot()}
        if configuration.virtual_servers:
            cached = self._unsupported
            if cached is None or cached.configuration is not configuration or cached.plane != plane.name:
                lines = registry.general_limitations(plane.name, configuration)
                cached = self._unsupported = _UnsupportedFeatures(configuration, plane.name, lines)
            # This lists the firewall chains, so it runs in a thread.
            unsupported = cached.lines
            with self.daemon.status_sources.reading("host compatibility"):
                unsupported = await asyncio.to_thread(registry.limitations, plane.name, configuration, cached.lines)
            fields["balancer"] = replace(fields["balancer"], plane_lacks=tuple(unsupported))
        return fields

    # -- data plane calls --------------------------------------------------------------------------------------

    async def call(self, request: ipc_messages.PlaneRequest, limit_s: float) -> ipc_messages.PlaneResponse:
        """Send a data plane request to the balancer. Raise ``ControlError`` if it fails or times out."""
        if self.process is None:
            raise ControlError("the configuration has no virtual server")
        pending = self.request(lambda number: ipc_messages.PlaneCall(number, request))
        if pending is None:
            raise NoResponse("the balancer process is not running: see the log for the cause")
        try:
            async with asyncio.timeout(limit_s):
                reply: ipc_messages.PlaneResponse | None = await pending
        except TimeoutError:
            raise NoResponse(f"the balancer process did not respond within {limit_s:g} s") from None
        if reply is None:
            raise NoResponse("the balancer process died")
        if reply.error:
            raise ControlError(reply.error)
        return reply

    # -- moving traffic away -----------------------------------------------------------------------------------

    async def prepare_stop(self) -> None:
        """Withdraw the routes, and sync the connections to the peers."""
        try:
            await self.withdraw()
        finally:
            await self.complete_sync()

    async def withdraw(self, *, back: bool = False) -> str:
        """Withdraw this node's BGP routes, and wait until traffic has moved. With ``back``, announce them again.

        Return the error if the routes may still be announced, otherwise an empty string.
        """
        declared = self.daemon.configuration.bgp
        if declared is None or self.process is None:
            return ""
        self._withdrawn = not back
        self._drained.clear()
        self.send(DrainRoutes(back))
        if back:
            return ""
        longest_s = 2 * declared.drain_time_s + DRAIN_MARGIN_S  # the routes are marked first, and then withdrawn
        if self.daemon.stopping:
            systemd.notify(f"EXTEND_TIMEOUT_USEC={round((longest_s + STOP_S) * 1e6)}")
        if not await is_set_within(self._drained, longest_s):
            text = "timed out waiting for the balancer process to confirm that traffic has moved: continuing"
            self.report(Incident(text, kind=IncidentKind.CONTINUED))
        return self._speaker_error

    @property
    def listing_delay_s(self) -> float:
        """The longest time for which ``complete_sync`` waits for a listing of IPVS; 0 if it needs none."""
        if self.daemon.configuration.global_defs.lvs_sync_daemon is None or self.process is None:
            return 0.0
        return schema.LISTING_TIMEOUT_S if self.daemon.plane.name == PlaneName.IPVS else 0.0

    async def complete_sync(self) -> None:
        """Sync every connection to the peers before a planned failover or a stop, and log the result."""
        synchronises = self.daemon.configuration.global_defs.lvs_sync_daemon is not None
        if not synchronises or not self.daemon.find(VrrpComponent).masters or self.process is None:
            return
        if self.daemon.stopping and self.listing_delay_s:
            systemd.notify(f"EXTEND_TIMEOUT_USEC={round((self.listing_delay_s + STOP_S) * 1e6)}")
        request = ipc_messages.CompleteSync(self.daemon.stopping)
        try:
            total = (await self.call(request, self.listing_delay_s or FULL_SYNC_TIMEOUT_S)).total
        except ControlError as error:
            self.report(Incident(f"connection sync is incomplete: {error}", kind=IncidentKind.CONTINUED))
        else:
            if total:
                self.daemon.log(f"synced {total} connections to the peers")

    def force_stop(self) -> None:
        """Kill the worker, and stop waiting for traffic to drain."""
        super().force_stop()
        self._drained.set()

    async def shutdown(self) -> None:
        if self._rebuild is not None:
            self._rebuild.cancel()
        self._cancel_resize()
        # The callbacks run in reverse order, and continue after one raises.
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._misc_checks.stop)
            stack.push_async_callback(super().shutdown)
            stack.push_async_callback(self._handover_resets.finish)


def _without_tracker_checks(configuration: Configuration) -> Configuration:
    return replace(configuration, trackers=replace(configuration.trackers, scripts=()))


async def _with_error(response: StepsFuture, error: str) -> ReloadSteps | None:
    """Add an error to the worker's response to a reload."""
    steps = ReloadSteps(0) if response is None else await response
    if steps is None:
        return None
    return replace(steps, error=f"{steps.error}; {error}" if steps.error else error)


# ``deny_file`` and ``allow_file``: only the supervisor can read them, so it sends their lines to the balancer.


Call = Callable[[ReadAccess], Awaitable[PlaneResponse]]


async def send_access_files(settings: GlobalDefs, call: Call, report: Reporter) -> None:
    """Send each prefix list to the balancer, replacing the previous one. Report failures as problems."""
    # The allow list goes first, because a new deny list drops the connections of denied clients immediately.
    for access, path in ((Access.ALLOW, settings.allow_file), (Access.DENY, settings.deny_file)):
        failure = invalid_lines = ""
        try:
            invalid_lines = await _send_file(access, path, call)
        except OSError as error:
            failure = f"cannot read {path}: {error.strerror or error}; the previous list stays in effect"
        except ControlError as error:
            failure = f"cannot update the data plane with the prefixes of {path or 'a previous file'}: {error}"
        report(raise_or_clear(Kind.NOT_IN_EFFECT, f"{access}_file", failure))
        report(raise_or_clear(Kind.ACCESS_LIST_ERRORS, f"{access}_file", invalid_lines and f"{path}: {invalid_lines}"))


async def _send_file(access: Access, path: str, call: Call) -> str:
    """Send one file in chunks, and return a description of its invalid lines."""
    if not path:
        return (await call(ReadAccess(AccessPart(access=access, file="")))).invalid_lines
    from relevo.host.files.prefix_lists import read_chunks  # imported lazily: few configurations have a list

    chunks = read_chunks(path)
    first, lines = True, next(chunks, b"")  # an empty file is sent too, to clear the previous list
    while True:
        next_chunk = next(chunks, b"")
        response = await call(ReadAccess(AccessPart(access=access, file=path, lines=lines, first=first, last=not next_chunk)))
        if not next_chunk:
            return response.invalid_lines
        first, lines = False, next_chunk
