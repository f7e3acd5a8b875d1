"""The VRRP process: the event loop that connects ``relevo.node.vrrp.engine`` to sockets and a clock.

    adverts, netlink, the supervisor ─▶ input ─▶ recorder ─▶ engine ─▶ effects ─▶ _execute ─▶ sockets, netlink, the supervisor

The ``VrrpEngine`` makes the decisions, and this process does the I/O. Every input goes through the recorder, so that a recording
can be replayed. To add an effect, add a row to ``_executors``.

The loop does not use asyncio, because late adverts make peers take over. The timeout of ``select`` is accurate to tens of
microseconds, while that of epoll, which asyncio uses, has millisecond resolution. The descriptors are therefore registered in an
epoll object, which does not limit their number, and ``select`` waits on that object.
"""

from __future__ import annotations

import math
import random
import select
import socket
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final, get_args

from msgspec.structs import replace

from relevo.daemon import sandbox
from relevo.daemon.clock import Clock
from relevo.daemon.cluster.peer_sockets import PortKeeper
from relevo.daemon.ipc_channel import VrrpChannel
from relevo.daemon.ipc_messages import DryRun, Ready, Reload, ReloadSteps, SnapshotFailed, Stop, TakeSnapshot
from relevo.daemon.vrrp import ROLE
from relevo.daemon.vrrp.abort_connections import ConnectionAborter
from relevo.daemon.vrrp.advert_sockets import AdvertSockets
from relevo.daemon.vrrp.arp_and_icmp_listeners import Listeners
from relevo.daemon.vrrp.auth_hmac_keys import advert_keys
from relevo.daemon.vrrp.ipc_messages import RenewResults, SnapshotResponse, TakeoverExpected, ToWorker
from relevo.daemon.vrrp.netlink_io import AddressLifetimes, NetlinkIo
from relevo.daemon.vrrp.no_accept_sets import NoAcceptSets
from relevo.daemon.vrrp.peer_io import PeerIo
from relevo.daemon.vrrp.process_priority import NORMAL_SCHEDULING, realtime_priority, set_scheduling
from relevo.daemon.vrrp.result_expiry import ResultExpiry
from relevo.errors import HostError
from relevo.fsm.base import earliest
from relevo.fsm.reporting import Incident, internal_error, process_limits_report
from relevo.fsm.tracebacks import describe_exception
from relevo.host import libc
from relevo.host.files.secret_files import Key
from relevo.host.network import original_settings
from relevo.host.network.link_settings import LinkSettings
from relevo.host.network.neighbour_table import NeighbourTable
from relevo.host.network.netlink import drain
from relevo.host.processes import privileges
from relevo.host.sockets.bfd_socket import BfdSockets
from relevo.host.sockets.garp_sender import GarpSender
from relevo.host.sockets.vrrp_socket import ReceivedPacket
from relevo.model import Configuration
from relevo.model.problem_kinds import IncidentKind
from relevo.model.reason import Reason, ReasonKind
from relevo.node.cluster.command_exchange import CommandExecuted, SendCommand
from relevo.node.cluster.config_consistency import ServiceStatus
from relevo.node.cluster.hello_exchange import HealthSummary, NodeStatus, StepDownReasons
from relevo.node.cluster.section_digests import SectionDigests
from relevo.node.recorder.record_vrrp import VrrpRecorder
from relevo.node.recorder.ring_buffer import Memory
from relevo.node.vrrp import effects as do
from relevo.node.vrrp import inputs
from relevo.node.vrrp.expected_takeover import ExpectedTakeover
from relevo.node.vrrp.inputs import NetworkState
from relevo.node.vrrp.resume_state import ResumeState
from relevo.observe.cluster_snapshot import members, unreachable_peers
from relevo.observe.vrrp_snapshot import vrrp_snapshot
from relevo.reload.steps.vrrp import EngineBefore, dry_run_vrrp, vrrp_steps

STALL_S: Final = 0.1
"""A loop iteration that ends this late is a stall. The value exceeds the scheduling delay on a busy host."""
_RANDOM: Final = random.SystemRandom()


def serve(
    configuration: Configuration,
    state: ResumeState,
    statuses: Iterable[NodeStatus],
    keys: Mapping[str, Key],
    keeper: PortKeeper,
    recording: Memory,
    settings_record: Path,
    sock: socket.socket,
) -> None:
    """Run the VRRP process. ``statuses`` are the contents of its first hello. The supervisor reads its ``recording``."""
    channel: VrrpChannel[ToWorker] = VrrpChannel(sock, ToWorker)
    limitations = privileges.apply_settings(configuration.global_defs.processes.vrrp)
    priority = realtime_priority(configuration)
    scheduling = NORMAL_SCHEDULING if priority is None else set_scheduling(0, priority)
    try:
        original_settings.open_record(settings_record)
    except OSError as error:
        text = f"cannot record the changed interface settings, so they may remain after a crash: {error}"
        channel.send(Incident(text, kind=IncidentKind.NOT_WRITTEN))
    link_settings = LinkSettings()
    limitations += sandbox.confine(ROLE)
    worker = VrrpWorker(configuration, state, channel, keys, keeper, recording, link_settings)
    for status in statuses:
        worker.peers.sender.receive(status)
    worker.scheduling = scheduling
    libc.freeze_and_trim_memory()
    channel.send(process_limits_report("vrrp", limitations))
    channel.send(Ready())
    worker.run()
    sock.setblocking(True)  # no advert is due any more, and the last messages must arrive
    channel.flush()


def wake_time(now: float, due: float) -> float:
    """Return when to wake for a deadline.

    The process notices a stall only by waking late. If a backup slept until its master-down time, a pause of its virtual machine
    that ends just before that time would go unnoticed, and the backup would take over because of the adverts that it lost.
    Each long wait is therefore halved.
    """
    return due if due - now < 4 * STALL_S else (now + due) / 2


def _random() -> float:
    """Return a random number. A dry run copies the engine, and a function can be copied while a ``SystemRandom`` cannot."""
    return _RANDOM.random()


class VrrpWorker:
    """Executes the effects of a ``VrrpEngine`` in order, and passes it packets, messages and observations."""

    def __init__(
        self,
        configuration: Configuration,
        state: ResumeState,
        channel: VrrpChannel[ToWorker],
        keys: Mapping[str, Key],
        keeper: PortKeeper,
        recording: Memory,
        link_settings: LinkSettings | None = None,
    ) -> None:
        self.channel = channel
        self.scheduling = ""  # for the snapshot: "real-time scheduling", or why it could not be enabled
        self._keys = advert_keys(configuration, keys, previous={}, report=channel.send)
        self._clock = Clock()

        self._network = NetlinkIo(channel.send, link_settings or LinkSettings())
        self._no_accept = NoAcceptSets()
        self._aborter = ConnectionAborter(configuration, channel.send)
        self._lifetimes = AddressLifetimes(self._network.addresses, channel.send)
        self._announcer = GarpSender()
        self._neighbours = NeighbourTable()

        # Every descriptor that the loop reads is registered in this epoll object.
        self._epoll = select.epoll()
        self._epoll.register(self._network.monitor.fileno(), select.EPOLLIN)
        self._epoll.register(channel.socket.fileno(), select.EPOLLIN)
        self._advert_sockets = AdvertSockets(self._epoll, channel.send)
        self._listeners = Listeners(self._epoll, self._feed, self._feed_owner_advert, channel.send)
        self._bfd: BfdSockets | None = None  # opened by the first BFD effect

        self._executor_of = self._executors()
        self._effects_of_reload: list[do.Effect] | None = None  # collected during a reload, for its report
        self._deadline: float | None = None  # the engine's deadline, cached by ``_due``
        self._deadline_is_stale = True
        self._takeover = ExpectedTakeover()
        self._reported_takeover: float | None = None
        self._ran_at = self._wake_at = math.inf  # the end of the last loop iteration or stall, and the next planned wake-up

        configuration = configuration.with_advert_keys(self._keys)
        network = self._network.observe(configuration, NetworkState())
        self._network.report_leftover_links(configuration, network)
        self._recorder = VrrpRecorder(configuration, network, recording, state, draw=_random, utc=time.time)
        self.engine = self._recorder.engine  # read-only: all changes go through the recorder
        self.peers = PeerIo(self.engine, self._epoll, keeper, self._feed, channel.send)
        self._results = ResultExpiry(self._feed, self.peers)
        self.peers.configure(configuration, keys, time.monotonic())

    # -- life cycle --------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run until a stop is complete. The supervisor's exit also causes a stop."""
        self._execute(self._recorder.start(time.monotonic()))
        self._maintain_addresses()
        now = self._ran_at = time.monotonic()
        while not self.engine.finished:
            due = self._due()
            self._no_accept.renew(self.engine, now)
            renewals = self._lifetimes.deadline, self._no_accept.deadline, self._results.deadline
            wake_at = earliest((None if due is None else wake_time(now, due), self.peers.deadline(), *renewals))
            self._wake_at = math.inf if wake_at is None else wake_at
            self._wait(wake_at)
            now = self._ran_at = self._now()
            self.peers.expire(now)
            self._results.expire(now)
            if (due := self._due()) is not None and due <= now:
                self._execute(self._recorder.expire(now))
            if self._lifetimes.deadline is not None and self._lifetimes.deadline <= now:
                # Observe first: after a stall the VIPs have expired, and the engine decides whether to restore them.
                self._observe()
            self._report_expected_takeover()
            if self.channel.unsent:
                self.channel.flush()
        self._maintain_addresses()

    def _report_expected_takeover(self) -> None:
        due = self._takeover.due(self.engine.context)
        if due != self._reported_takeover:
            self._reported_takeover = due
            self.channel.send(TakeoverExpected(due))

    def _now(self) -> float:
        """Return the time for an input, after reporting a stall to the engine.

        One test for each loop iteration would not be enough. The process can be paused between any two inputs, and the engine
        would then act on packets and timers from before the pause, when a peer may have taken over since.
        """
        now = time.monotonic()
        if now - max(self._ran_at, self._wake_at) > STALL_S:
            seconds = now - self._ran_at
            self._ran_at = now
            self._results.postpone(seconds)
            self._execute(self._recorder.receive(inputs.Stalled(seconds), now))
            return time.monotonic()
        return now

    def _due(self) -> float | None:
        """Return the engine's deadline. It is cached because most iterations handle heartbeats and do not involve the engine."""
        if self._deadline_is_stale:
            self._deadline = self.engine.deadline()
            self._deadline_is_stale = False
        return self._deadline

    def _wait(self, due: float | None) -> None:
        """Wait until a descriptor is readable or ``due`` is reached, and read the ready descriptors."""
        resume_at = self._listeners.resume_at
        if resume_at is not None:
            due = resume_at if due is None else min(due, resume_at)
        timeout = None if due is None else max(0.0, due - time.monotonic())
        readable, _, _ = select.select([self._epoll], [], [], timeout)
        if resume_at is not None and resume_at <= time.monotonic():
            self._listeners.resume()
        if not readable:
            return
        ready = [descriptor for descriptor, _ in self._epoll.poll(0)]
        self.peers.read(ready, self._now())  # before the adverts: a hello may have the reason for a priority 0
        for descriptor in ready:
            if descriptor == self.channel.socket.fileno():
                self._read_supervisor()
            elif descriptor == self._network.monitor.fileno():
                drain(self._network.monitor)
                self._observe()
            elif self._bfd is not None and descriptor == self._bfd.fileno():
                self._execute(self._recorder.receive_all([*self._bfd.receive()], self._now()))
            elif packets := self._advert_sockets.read(descriptor):
                self._execute(self._recorder.receive_all(packets, self._now()))
        self._listeners.read(ready)  # after the adverts: a claim may follow the advert of a new master

    # -- inputs ------------------------------------------------------------------------------------------------

    def _feed(self, observed: inputs.Input) -> None:
        self._execute(self._recorder.receive(observed, self._now()))

    def _feed_owner_advert(self, interface: str, advert: ReceivedPacket) -> None:
        """Process a captured advert if its source is a local address. All others have already reached the advert sockets."""
        if advert.envelope is not None and advert.envelope.source in self.engine.network.source_addresses():
            for packet in self._advert_sockets.as_received(interface, advert):
                self._feed(packet)

    def _observe(self) -> None:
        network = self._network.observe(self.engine.configuration, self.engine.network)
        self._advert_sockets.follow_macvlans(network.links)
        self._feed(inputs.NetworkObserved(network))
        self._maintain_addresses()
        self._network.loosen_rp_filter(self.engine)

    def _maintain_addresses(self) -> None:
        self._lifetimes.renew(self.engine, time.monotonic())
        self._network.apply_link_settings(self.engine)

    # -- messages from the supervisor --------------------------------------------------------------------------

    def _read_supervisor(self) -> None:
        messages = self.channel.receive()
        if messages is None:  # the supervisor died and cannot restart this worker, so a peer must take over
            self._epoll.unregister(self.channel.socket.fileno())
            step_down = self.peers.sender.step_down
            ending = step_down.ending or Reason(ReasonKind.DAEMON_DIED)
            self.peers.update(StepDownReasons(step_down.left, ending), time.monotonic())
            self._feed(inputs.StopRequested())
            return
        for message in messages:
            self._handle_message(message)

    def _handle_message(self, message: ToWorker) -> None:
        match message:
            case TakeSnapshot(number=number):
                self._send_snapshot(number)
            case Reload():
                self._reload(message)
            case ServiceStatus() | HealthSummary() | StepDownReasons() | SectionDigests():
                self.peers.update(message, time.monotonic())
            case SendCommand() | CommandExecuted():
                self.peers.handle_command(message, time.monotonic())
            case RenewResults():
                self._results.renew(time.monotonic())
            case DryRun():
                self.channel.send(self._dry_run(message))
            case Stop(keep_vips=keep_vips):
                self._feed(inputs.StopRequested(keep_vips))
            case _:
                self._feed(message)

    def _send_snapshot(self, number: int) -> None:
        try:
            self.channel.send(self._snapshot(number))
        except Exception as error:
            if not isinstance(error, OSError):
                self.channel.send(internal_error("cannot take a snapshot", error))
            self.channel.send(SnapshotFailed(number, describe_exception(error)))

    def _snapshot(self, number: int) -> SnapshotResponse:
        now, offset, table = time.monotonic(), self._clock.offset, self.engine.context.peers
        snapshot = vrrp_snapshot(self.engine, offset, self.scheduling, now)
        if not self.engine.configuration.directors.addresses:
            return SnapshotResponse(number, snapshot)
        snapshot = replace(snapshot, refused_commands=dict(self.peers.commands.rejected))
        nodes = members(self.peers.sender, table, now, offset, self.peers.keys)
        return SnapshotResponse(number, snapshot, nodes, unreachable_peers(table, offset))

    def _reload(self, request: Reload) -> None:
        self._keys = advert_keys(request.configuration, request.keys, previous=self._keys, report=self.channel.send)
        self.peers.configure(request.configuration, request.keys, time.monotonic())
        self._results.suspend()
        before = EngineBefore(self.engine)
        self._effects_of_reload = []
        self._feed(self._as_input(request.configuration, self._keys))
        steps = vrrp_steps(before, self._effects_of_reload, self.engine)
        self._effects_of_reload = None
        self._aborter.configure(request.configuration)
        self._maintain_addresses()
        self.channel.send(ReloadSteps(request.number, tuple(steps)))

    def _dry_run(self, request: DryRun) -> ReloadSteps:
        keys = self._keys | {file: key.key for file, key in request.keys.items() if not key.error}
        try:
            steps = dry_run_vrrp(self.engine, self._as_input(request.configuration, keys), time.monotonic())
        except Exception as error:  # a failed dry run must not end a master
            self.channel.send(internal_error("the dry run failed", error))
            return ReloadSteps(request.number, error=f"the dry run failed in the VRRP process: {describe_exception(error)}")
        return ReloadSteps(request.number, tuple(steps))

    def _as_input(self, configuration: Configuration, keys: Mapping[str, bytes]) -> inputs.Configure:
        configuration = configuration.with_advert_keys(keys)
        return inputs.Configure(configuration, self._network.observe(configuration, self.engine.network))

    # -- effects -----------------------------------------------------------------------------------------------

    def _executors(self) -> dict[type, Callable[[Any], inputs.Input | None]]:
        """Return the function for each type of effect, which may return an input. Other effects go to the supervisor."""
        return {
            do.SendPacket: self._advert_sockets.send,
            do.Confirm: lambda _: inputs.Confirmed(),
            do.OpenSocket: self._open_socket,
            do.CloseSocket: self._advert_sockets.close,
            do.LimitSenders: self._advert_sockets.limit,
            do.WatchAddresses: self._listeners.listen_for_claims,
            do.SendGarp: self._announce,
            do.ProbeAddress: self._probe,
            do.ListNeighbours: self._list_neighbours,
            do.PublishInstanceStatus: lambda effect: self.peers.set_statuses(effect, time.monotonic()),
            **dict.fromkeys((do.InstanceChanged, do.PeerChanged, do.HostProbed), self._explain),
            **dict.fromkeys((do.SendBfd, do.ConfigureBfd), self._execute_bfd),
            **dict.fromkeys(get_args(do.LinkOperation), self._network.change_link),
            **dict.fromkeys((do.AddAddress, do.TryAddress, do.RemoveAddress), self._network.change_address),
            **dict.fromkeys((do.AddRoute, do.RemoveRoute), self._network.change_route),
        }

    def _execute(self, effects: list[do.Effect]) -> None:
        """Execute effects in order. The inputs that they return go to the engine after the last effect, in the same order."""
        self._deadline_is_stale = True
        if self._effects_of_reload is not None:
            self._effects_of_reload += effects
        self._no_accept.add(self.engine.configuration, effects)
        results = []
        first_removal = next((each for each in effects if isinstance(each, do.RemoveRoute | do.RemoveAddress)), None)
        for effect in effects:
            if effect is first_removal:  # priority 0 has been sent, and the resets still have their source address and routes
                self._aborter.abort(effects, self.engine.network)
            execute = self._executor_of.get(type(effect), self.channel.send)
            if (result := execute(effect)) is not None:
                results.append(result)
        if results:
            self._execute(self._recorder.receive_all(results, time.monotonic()))

    def _explain(self, effect: do.InstanceChanged | do.PeerChanged | do.HostProbed) -> inputs.Input | None:
        for message in self.peers.takeovers.explain(effect, self.engine.routers, time.monotonic()):
            self.channel.send(message)
        if isinstance(effect, do.HostProbed) and not effect.replies and effect.address in self.engine.context.peers.advertised_to:
            return inputs.PeersUnreachable({effect.address: Reason(ReasonKind.HOST_UNREACHABLE)})
        return None

    def _open_socket(self, effect: do.OpenSocket) -> inputs.Input:
        spec = effect.spec
        is_new_unicast = not spec.group and not spec.udp_port and self._advert_sockets.find(spec) is None
        result = self._advert_sockets.open(effect)
        if is_new_unicast and isinstance(result, inputs.SocketOpened):
            self._listeners.listen_for_undelivered(ipv6=":" in spec.source, with_ah=spec.ah)
        return result

    def _announce(self, effect: do.SendGarp) -> inputs.Input | None:
        link, address = effect.link, effect.address
        forwards = ":" in address and self._network.addresses.forwards_ipv6(link.index)
        reason = self._announcer.send(link, address, router=forwards)
        return inputs.AnnouncementFailed(address, link.name, reason) if reason else None

    def _probe(self, effect: do.ProbeAddress) -> None:
        destination = self._neighbours.mac_address(effect.link.index, effect.address) if effect.unicast else b""
        self._announcer.probe(effect.link, effect.address, effect.source, destination)

    def _list_neighbours(self, effect: do.ListNeighbours) -> inputs.Input:
        return inputs.NeighboursListed(effect.link.name, *self._neighbours.probe_candidates(effect.link.index, ipv6=effect.ipv6))

    def _execute_bfd(self, effect: do.SendBfd | do.ConfigureBfd) -> inputs.Input | None:
        if self._bfd is None:
            self._bfd = BfdSockets()
            self._epoll.register(self._bfd.fileno(), select.EPOLLIN)
        if isinstance(effect, do.SendBfd):
            self._bfd.send(effect.session, effect.payload)
            return None
        try:
            self._bfd.configure(effect.endpoints)
        except HostError as error:
            return inputs.BfdFailed(str(error))
        return None
