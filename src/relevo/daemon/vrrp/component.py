"""The supervisor's side of the VRRP process: keeps the MASTER instances and the local VIPs for the next worker.

It also does the work that the sandbox forbids: it reads keys, runs ``fence_script``, writes to /proc/sys, and removes the VIPs of
a worker that cannot be restarted.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property, partial
from mmap import mmap
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.cluster.peer_sockets import PortKeeper
from relevo.daemon.component import Daemon, StepsFuture
from relevo.daemon.control.event_persistence import Recovered
from relevo.daemon.ipc_messages import DryRun, Reload, Stop
from relevo.daemon.trackers import TrackersComponent
from relevo.daemon.vrrp import ENTRY, worker
from relevo.daemon.vrrp.failover_reasons import FailoverReasons
from relevo.daemon.vrrp.ipc_messages import CommandOutcomes, FromWorker, LinkCreated, RenewResults, SnapshotResponse, ToWorker
from relevo.daemon.vrrp.maintenance_store import MaintenanceStore, whole_node
from relevo.daemon.vrrp.process_priority import realtime_priority, set_scheduling
from relevo.daemon.vrrp.result_expiry import RENEW_S
from relevo.daemon.vrrp.virtual_link_ipv6 import VirtualLinkIpv6
from relevo.daemon.worker_component import WorkerComponent
from relevo.errors import ControlError, HostError, NoResponse
from relevo.fsm.reporting import ProblemLog
from relevo.host.files.secret_files import Key, read_keys
from relevo.host.files.state_file import StateName
from relevo.host.network import link_settings, original_settings
from relevo.host.network.addresses import AddressTable
from relevo.host.processes import systemd
from relevo.host.processes.run_command import run_command
from relevo.host.processes.script_security import prepare
from relevo.model import Configuration, TrackerKind
from relevo.model.cluster_commands import PeerOperation, PeerOutcome
from relevo.model.extensions import Extension
from relevo.model.local_connections import ClientsConnected
from relevo.model.problem_kinds import Kind
from relevo.model.process import PlaneAtStop
from relevo.model.readiness import AttachmentChanged, HostReadiness
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import differs_from_healthy_master, equals_its_peers, may_preempt
from relevo.node.cluster.command_exchange import SendCommand
from relevo.node.cluster.config_consistency import ServiceStatus
from relevo.node.cluster.hello_exchange import HealthSummary, NodeStatus, StepDownReasons
from relevo.node.cluster.section_digests import SectionDigests
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import Fence, InstanceChanged, LocalAddresses, OutdatedPrimaries, SessionChanged
from relevo.node.vrrp.engine import startup_hold_s
from relevo.node.vrrp.failover_cause import Amended
from relevo.node.vrrp.inputs import FailoverRequested, Fenced, Observation, PlaneFailing, PlaneReady, Standby, Synced
from relevo.node.vrrp.resume_state import ResumeState
from relevo.observe.describe_decision import describe_decision
from relevo.observe.vrrp_snapshot import with_findings
from relevo.severity import Severity

FAILOVER_TIMEOUT_S: Final = 3.0
"""Timeout of a planned failover, or two advert intervals if that is longer: the master waits for the longest skew time."""
FIRST_CHECKS_POLL_S: Final = 0.5
COMPARISON_POLL_S: Final = 0.2
MAX_FIRST_CHECKS_POLL_S: Final = 5.0
"""The interval grows to this, because a node with a wrong health check waits until an operator corrects it."""
COMMAND_MARGIN_S: Final = 2.0
"""Seconds that the supervisor waits for the outcome of a cluster command beyond the command's own timeout."""


class VrrpComponent(WorkerComponent[ToWorker]):
    """Supervises the VRRP process. A crash moves no VIP: the addresses stay, and the replacement worker resumes as master.

    ``handed_over`` holds the instances that do not preempt after a planned failover, until it is undone.
    """

    entry = ENTRY
    from_worker = FromWorker
    to_worker = ToWorker
    section = "vrrp"
    accepts_dump_signals = True

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.recording = memoryview(mmap(-1, SIZE))  # shared by successive workers
        self.failover_reasons = FailoverReasons(daemon)
        self.masters: set[str] = set()
        self.stalled: set[str] = set()  # see ``ResumeState``
        self.handed_over: set[str] = set()
        self._fence_tasks: dict[str, asyncio.Task[None]] = {}  # by peer
        self._state_changed = asyncio.Event()
        self._placed: frozenset[tuple[int, str, int]] = frozenset()  # the addresses that the worker last reported as set
        self._local: LocalAddresses | None = None
        self._plane_ready = not daemon.configuration.virtual_servers  # with services, VIPs wait for the data plane
        self._plane_failing = PlaneFailing()
        self._synced = False
        self._standby = Standby()
        self._providers = AttachmentChanged()
        self._clients = ClientsConnected()
        self._host = HostReadiness()
        self._awaits_checks = bool(_checking_instances(daemon.configuration))
        self._first_checks: asyncio.Task[None] | None = None
        self._renewal: asyncio.TimerHandle | None = None
        self._is_outdated = False
        self._outdated_primaries: frozenset[str] | None = None  # read from the state directory with the first configuration
        self._comparison: asyncio.Task[None] | None = None
        self._node_status: dict[type, NodeStatus] = {}  # the last of each type, which the very first hello must contain
        self._link_ipv6 = VirtualLinkIpv6(self.report)
        self._realtime_priority: int | None = None  # of the current worker
        self._scheduling = ""  # for the snapshot, if a reload has changed that priority

    @cached_property
    def _port_keeper(self) -> PortKeeper:
        return PortKeeper()

    @cached_property
    def maintenance(self) -> MaintenanceStore:
        return MaintenanceStore(self.daemon.state)

    def is_off_duty(self) -> bool:
        """Whether this node is in maintenance as a whole, and has left every VIP to its ``directors``."""
        configuration, held = self.daemon.configuration, self._standby.in_maintenance
        is_held_member = bool(held and configuration.directors.addresses)
        return is_held_member and held.issuperset(whole_node(configuration)) and not self.masters

    def process_name(self) -> str:
        return self.daemon.configuration.global_defs.processes.vrrp.name or super().process_name()

    def entry_point(self) -> Callable[[socket.socket], None]:
        configuration = self.daemon.configuration
        self._realtime_priority, self._scheduling = realtime_priority(configuration), ""
        state = ResumeState(
            masters=frozenset(self.masters),
            stalled=frozenset(self.stalled & self.masters),
            outdated_primaries=self._outdated_primaries or frozenset(),
            placed=self._placed,
            plane_ready=self._plane_ready,
            plane_failing=self._plane_failing,
            synced=self._synced,
            standby=self._standby,
            observed=self.daemon.find(TrackersComponent).observed(),
            hold_s=startup_hold_s(configuration, time.monotonic()) if self.daemon.starting else 0.0,
            handed_over=frozenset(self.handed_over),
        )
        statuses, keys = tuple(self._node_status.values()), self._keys(configuration)
        record = original_settings.record_path(self.daemon.options.runtime, link_settings.RECORD_OWNER)
        return partial(worker.serve, configuration, state, statuses, keys, self._port_keeper, self.recording, record)

    def _keys(self, configuration: Configuration) -> dict[str, Key]:
        return read_keys(configuration.advert_key_files()) | self.daemon.find(ClusterKeys).by_path("directors_key")

    def inherited_fds(self) -> list[int]:
        return [sock.fileno() for sock in self._port_keeper.pair]

    def configure(self, configuration: Configuration) -> StepsFuture:
        """Send a configuration to the worker, with the keys that it references."""
        self._notify_systemd()
        self._update_scheduling(configuration)
        postponed_links = self._link_ipv6.configure(configuration, self.masters)
        self.failover_reasons.configure(configuration)
        if self._outdated_primaries is None:
            decode = msgspec.json.Decoder(frozenset[str]).decode
            self._outdated_primaries = self.daemon.state.load(StateName.OUTDATED_ROLES, decode) or frozenset()
        self.update_standby(configuration)  # first, so that a new instance starts with it
        keys = self._keys(configuration)
        reloaded = self.request(lambda number: Reload(number, _for_worker(configuration), keys))
        self._renew_results()  # after the reload, which ends the previous renewal
        if reloaded is None:
            self._link_ipv6.enable(postponed_links)
        elif postponed_links:
            reloaded.add_done_callback(lambda _: self._link_ipv6.enable(postponed_links))
        return reloaded

    def _renew_results(self) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
        if any(script.passes_on for script in self.daemon.configuration.trackers.scripts):
            self.send(RenewResults())
            self._renewal = asyncio.get_running_loop().call_later(RENEW_S, self._renew_results)

    def _update_scheduling(self, configuration: Configuration) -> None:
        """Apply a changed real-time priority, which the sandbox does not allow the worker to do."""
        priority = realtime_priority(configuration)
        if self.process is not None and not self.has_ended and priority != self._realtime_priority:
            self._realtime_priority, self._scheduling = priority, set_scheduling(self.process.pid, priority)

    def dry_run(self, configuration: Configuration) -> StepsFuture:
        keys = read_keys(configuration.advert_key_files())
        return self.request(lambda number: DryRun(number, _for_worker(configuration), keys))

    def current_events(self) -> Iterable[object]:
        return (self._standby,) if self._local is None else (self._standby, self._local)

    def receive(self, event: object) -> None:  # noqa: C901 - one case for each event
        match event:
            case Observation():
                if event.kind is TrackerKind.SCRIPT:
                    self.failover_reasons.announce_failed_services()
                self.send(event)
            case ServiceStatus() | HealthSummary() | StepDownReasons() | SectionDigests():
                self._node_status[type(event)] = event
                self.send(event)
                if isinstance(event, SectionDigests) and self._comparison is None:
                    self._comparison = self.daemon.start_task(self._compare_with_master(), "configuration comparison")
            case PlaneReady():
                self._plane_ready = True  # the data plane forwards packets from now on, even if the balancer dies
                if self._awaits_checks and self._first_checks is None:
                    self._first_checks = self.daemon.start_task(self._await_first_checks(), "first health checks")
                self.send(event)
            case PlaneFailing() if event != self._plane_failing:
                self._plane_failing = event
                self.send(event)
            case Synced(synced=synced):
                self._synced = synced
                self.send(event)
            case AttachmentChanged():
                self._providers = event
                self.update_standby(self.daemon.configuration)
            case HostReadiness():
                self._host = event
                self.update_standby(self.daemon.configuration)
            case ClientsConnected():
                self._clients = event
                self.update_standby(self.daemon.configuration)
            case Recovered(transitions=transitions, crash_reason=crash_reason):
                self.failover_reasons.recover(transitions, crash_reason)

    def handle_message(self, message: Any) -> None:
        """Record the state that a replacement worker needs, and broadcast the message."""
        match message:
            case InstanceChanged(name=name, state=state):
                if state == VrrpState.MASTER:
                    self.masters.add(name)
                    self.handed_over.discard(name)  # the instance had to take over again
                else:
                    self.masters.discard(name)
                self.stalled.discard(name)
                self._state_changed.set()
                self._notify_systemd()
                message = self.failover_reasons.annotate_transition(message)
            case OutdatedPrimaries(names=names):
                self._outdated_primaries = names
                self.daemon.state.write(
                    StateName.OUTDATED_ROLES, msgspec.json.encode(names) if names else None, invalidates=False
                )
            case Amended():
                self.failover_reasons.amend(message)
            case LocalAddresses(placed=placed):
                self._placed, self._local = placed, message
            case Fence(address=address, cancel=False):
                self._fence_tasks[address] = self.daemon.start_task(self._fence(address), "fence_script")
            case Fence(address=address) if address in self._fence_tasks and self._fence_tasks.pop(address).cancel():
                self.daemon.log(f"peer {address} is reachable again: terminating fence_script", Severity.NOTICE)
            case LinkCreated(name=name):
                self._link_ipv6.prepare(name)
            case SessionChanged():
                self.daemon.history_store.add(*describe_decision(message))
        self.daemon.broadcast(message)

    async def snapshot(self) -> Mapping[str, Any]:
        return {"maintenance": tuple(sorted(self._standby.in_maintenance)), **await super().snapshot()}

    def snapshot_fields(self, response: SnapshotResponse) -> Mapping[str, Any]:
        trackers = self.daemon.find(TrackersComponent).trackers
        counts = {name: machine.count for name, machine in trackers.processes.items() if machine.up is not None}
        snapshot = self.failover_reasons.annotate_snapshot(response.snapshot)
        snapshot = with_findings(snapshot, trackers.findings())
        return {
            "vrrp": replace(snapshot, process_counts=counts, realtime=self._scheduling or snapshot.realtime),
            "balancer.directors": response.directors,
            "balancer.unreachable_directors": response.unreachable_directors,
        }

    async def _fence(self, address: str) -> None:
        self.daemon.log(f"lost contact with peer {address}: running fence_script", Severity.NOTICE)
        self.send(await fence(self.daemon.configuration, address))

    def _notify_systemd(self) -> None:
        systemd.notify(f"STATUS=master of: {', '.join(sorted(self.masters)) or 'none'}")

    def on_death(self) -> None:
        """After a hang, find the instances that must not simply resume as master."""
        if not self.watchdog.hung_s:
            return
        configuration = self.daemon.configuration
        for instance in configuration.vrrp_instances:
            without_adverts_s = instance.advert_interval_s + self.watchdog.hung_s
            if instance.backup_after_stall:  # it would also become backup if the worker continued
                self.masters.discard(instance.name)
            elif without_adverts_s > instance.down_timer_adverts * instance.advert_interval_s:
                self.stalled.update(configuration.members_with(instance.name))

    def on_give_up(self) -> None:
        """Remove the VIPs of a dead VRRP process: a peer takes over, and two nodes must not hold them."""
        super().on_give_up()
        self.masters.clear()
        self._port_keeper.release()
        try:
            with contextlib.closing(AddressTable()) as table:
                table.remove_all(self._placed)
        except HostError as error:
            self.report(ProblemLog(str(error), severity=Severity.ERROR, kind=Kind.PROCESS_UNRESPONSIVE))
        self._placed = frozenset()
        self._local = LocalAddresses(frozenset(), frozenset())
        self.daemon.broadcast(self._local)

    async def shutdown(self) -> None:
        """Stop the worker, and ensure that no VIP remains, unless the daemon was started with ``--dont-release-vrrp``."""
        for task in filter(None, (self._first_checks, self._comparison)):
            task.cancel()
        daemon = self.daemon
        keep_vips = daemon.options.keep_vips and daemon.at_stop is not PlaneAtStop.REMOVE and not daemon.has_failed
        try:
            await self.stop(Stop(daemon.at_stop, keep_vips))
        finally:
            if self._placed and not keep_vips:  # it was killed
                self.on_give_up()
            self._port_keeper.close()

    # -- cluster commands --------------------------------------------------------------------------------------

    async def send_to_peers(
        self, operation: PeerOperation, given_at: float, peers: tuple[str, ...] = ()
    ) -> tuple[PeerOutcome, ...]:
        """Return the outcome of an operation on these peers, or on all. Raise ``ControlError`` if it cannot be sent."""
        pending = self.request(lambda number: SendCommand(number, operation, given_at, peers))
        response: CommandOutcomes | None = None
        if pending is not None:
            with contextlib.suppress(TimeoutError):
                response = await asyncio.wait_for(pending, operation.TIMEOUT_S + COMMAND_MARGIN_S)
        if response is None:
            raise NoResponse("the VRRP process of this node, which contacts the peers, does not respond")
        if response.error:
            raise ControlError(response.error)
        return response.outcomes

    # -- standby -----------------------------------------------------------------------------------------------

    def update_standby(self, configuration: Configuration) -> None:
        waiting = _checking_instances(configuration) if self._awaits_checks else frozenset()
        outdated = frozenset(instance.name for instance in configuration.vrrp_instances if self._is_outdated)
        held, providers = self.maintenance.names(configuration), self._providers
        is_obstructed = self._host.cannot_forward and Extension.PLANE_FAILOVER.is_allowed(configuration)
        standby = Standby(
            in_maintenance=held,
            awaiting_checks=waiting,
            outdated=outdated,
            without_provider=providers.unanswered,
            obstructed=_waiting_instances(configuration) if is_obstructed else frozenset(),
            routed_here=providers.routed_here,
            requested_here=providers.requested_here,
            with_sessions=self._clients.instances,
        )
        if standby != self._standby:
            self._standby = standby
            self.send(standby)
            self.daemon.broadcast(standby)

    async def _await_first_checks(self) -> None:
        """End the wait of a starting node, once and for all its instances, so that a VIP and its NAT gateway move together."""
        pause_s = FIRST_CHECKS_POLL_S
        try:
            while not self.masters >= self._standby.awaiting_checks and not may_preempt(await self.daemon.snapshot()):
                await asyncio.sleep(pause_s)
                pause_s = min(1.1 * pause_s, MAX_FIRST_CHECKS_POLL_S)
        finally:  # after an error, VRRP alone decides
            self._awaits_checks = False
            if not self.daemon.stopping:
                self.update_standby(self.daemon.configuration)

    async def _compare_with_master(self) -> None:
        """Keep a node that has missed a change from preempting, until it is master, is equal again, or has another file."""
        daemon, pause_s = self.daemon, COMPARISON_POLL_S
        try:
            await asyncio.sleep(pause_s)
            while daemon.rollback_store.was_shared and not self.masters:
                snapshot = await daemon.snapshot()
                if equals_its_peers(snapshot):
                    break
                self._is_outdated = differs_from_healthy_master(snapshot)
                self.update_standby(daemon.configuration)
                await asyncio.sleep(pause_s)
                pause_s = min(1.2 * pause_s, MAX_FIRST_CHECKS_POLL_S)
        finally:
            was_outdated, self._is_outdated = self._is_outdated, False
            if was_outdated and not daemon.stopping:
                self.update_standby(daemon.configuration)

    # -- planned failover --------------------------------------------------------------------------------------

    async def fail_over(self, instance: str, requester: str) -> None:
        """Fail an instance over at the request of ``requester``. Raise ``ControlError`` if no peer takes over."""
        self.failover_reasons.begin_failover(instance, requester)
        self.send(FailoverRequested(instance))
        members = self.daemon.configuration.members_with(instance)
        intervals = (router.advert_interval_s for router in self.daemon.configuration.vrrp_instances if router.name in members)
        limit_s = max(FAILOVER_TIMEOUT_S, 2 * max(intervals, default=0.0))
        try:
            async with asyncio.timeout(limit_s):
                while instance in self.masters:
                    self._state_changed.clear()
                    await self._state_changed.wait()
        except TimeoutError:
            self.failover_reasons.cancel_failover()
            text = f"no peer took over {instance} within {limit_s:g} s: this node is still master"
            raise ControlError(text) from None
        self.handed_over.update(members)

    def undo_failover(self, instance: str, *, takes_back: bool = False, accepts_outdated: bool = False) -> None:
        """Allow an instance to take over by its priority again. ``FailoverRequested`` describes the options."""
        self.handed_over.difference_update(self.daemon.configuration.members_with(instance))
        self.send(FailoverRequested(instance, back=True, takes_back=takes_back, accepts_outdated=accepts_outdated))


def _for_worker(configuration: Configuration) -> Configuration:
    """Keep one real server for each forwarding method of a service. The worker needs no more, and must not stall on thousands."""
    services = []
    for service in configuration.virtual_servers:
        by_method = {server.forwarding: server for server in service.real_servers}
        services.append(replace(service, real_servers=tuple(by_method.values())))
    return replace(configuration, virtual_servers=tuple(services))


def _checking_instances(configuration: Configuration) -> frozenset[str]:
    """Return the instances that wait for the first health checks."""
    return _waiting_instances(configuration) if configuration.directors.addresses else frozenset()


def _waiting_instances(configuration: Configuration) -> frozenset[str]:
    """Return the instances that wait together until this node can serve. An address owner has its address in any state."""
    instances = configuration.instances_that_forward()
    if any(instance.priority == PRIORITY_OWNER for instance in instances):
        return frozenset()
    return frozenset(instance.name for instance in instances)


# ``fence_script`` runs in the supervisor, because the VRRP process cannot start programs.


async def fence(configuration: Configuration, address: str) -> Fenced:
    """Run the script with the lost peer's address as its last argument."""
    script, settings = configuration.directors.fence, configuration.global_defs
    if script is None:
        return Fenced(address, "a reload removed fence_script")
    try:
        command = prepare(script, settings)
    except HostError as error:
        return Fenced(address, str(error))
    result = await run_command(command.with_arguments(address), settings.effective_fence_timeout_s)
    return Fenced(address, "" if result.succeeded else f"{command.argv[0]}: {result.reason}")
