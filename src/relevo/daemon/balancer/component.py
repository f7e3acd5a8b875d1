"""The supervisor's side of the balancer process. It has three tasks:

- It keeps the state that must survive a worker restart, and starts each new worker from it (``body``).
- It does the work that the sandbox forbids: it runs MISC_CHECK commands (``misc_commands``), and reads keys, certificates and
  prefix lists.
- It sends requests for other components: data plane calls, and moving traffic away before a planned failover or a stop.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from mmap import mmap
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from relevo.daemon import sandbox
from relevo.daemon.balancer import ENTRY, ROLES, messages, worker
from relevo.daemon.balancer.messages import PlaneAnswer, ReadAccess
from relevo.daemon.balancer.misc_commands import MiscCommands
from relevo.daemon.bgp.messages import SpeakerReport
from relevo.daemon.clock import is_set_within
from relevo.daemon.component import Daemon, Steps
from relevo.daemon.config.server_overrides import ServerOrders
from relevo.daemon.messages import Rehearse, Reload
from relevo.daemon.trackers.component import TrackersPart
from relevo.daemon.vrrp.component import DirectorPart
from relevo.daemon.worker_component import Started, WorkerPart
from relevo.errors import ControlError, HostError, NoAnswer
from relevo.fsm.check import Result
from relevo.fsm.events import QuorumChanged
from relevo.fsm.reporting import Incident, Say, hold_if
from relevo.host.files.key_files import keys_in
from relevo.host.files.tls_files import read_tls_files
from relevo.host.network.ping_group_range import EchoRange
from relevo.host.processes import systemd
from relevo.model import Configuration, GlobalDefs, ServerOrder, ServiceKey, TrackerKind
from relevo.model.access_lists import Access, AccessPart
from relevo.model.checks import PingCheck
from relevo.model.problems import Kind, Mishap
from relevo.node.balancer.bgp import Drained
from relevo.node.balancer.checks import CheckKey
from relevo.node.balancer.flood_protection import ShieldChanged
from relevo.node.balancer.hello_exchange import HelloTaken, Parting, Standing
from relevo.node.balancer.inputs import Leave, Masters, Orders, Recalled, UseConfiguration
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import DirectorChanged, InstanceChanged, LocalAddresses, SessionChanged
from relevo.node.vrrp.inputs import Observation, PlaneReady, Synced
from relevo.observe.event_history import EventKind
from relevo.observe.snapshot import BalancerSnapshot
from relevo.planes import registry
from relevo.severity import Severity

COMPLETE_SYNC_S: Final = 20.0
"""Maximum delay of a planned failover by a full sync. A million connections take 16 s, or about 1 s with a sync key."""
READ_ACCESS_S: Final = 60.0
"""Timeout for loading one chunk of a prefix list, or for removing a million prefixes."""
STOP_S: Final = 40.0
"""Seconds that a stop may take after the routes are withdrawn, as in the packaged systemd units."""
PATIENCE_S: Final = 3.0
"""Seconds added to the drain time when waiting for the balancer to withdraw its routes."""


class _Lacks(NamedTuple):
    """Configured features that a data plane supports on no host. Cached because it is slow with ten thousand services."""

    configuration: Configuration
    plane: str
    lines: list[str]


def _later(delay_s: float, work: Callable[[], None]) -> None:
    asyncio.get_running_loop().call_later(delay_s, work)


class BalancerPart(WorkerPart[messages.ToWorker]):
    """Keeps the state for the next worker, runs MISC_CHECK commands, and calls the data plane for other components."""

    entry = ENTRY
    says = messages.FromWorker
    hears = messages.ToWorker
    section = "balancer"

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.recording = memoryview(mmap(-1, SIZE))  # shared memory: each worker writes to it, and it survives restarts
        self.orders = ServerOrders(daemon.options.state / "orders.json", self._pass_orders, self.say, _later)
        self.awaits_servers = False  # set by discovery to delay the first worker until real servers are found
        self._commands = MiscCommands(self.send, self.say)
        self._echo_range = EchoRange()
        self._access_files = asyncio.Lock()
        self._lacks: _Lacks | None = None

        # Initial state of the next worker.
        self._local: frozenset[str] | None = None  # the VIPs on this node; ``None`` without VRRP
        self._services: set[ServiceKey] = set()
        self._removed: set[ServiceKey] = set()  # services removed by reloads, which a dead worker has missed
        self._first = True  # true until the first worker starts or the first reload arrives
        self._had_worker = False  # whether a worker has supplied the next two attributes
        self._results: dict[CheckKey, Result] = {}
        self._with_quorum: set[str] = set()
        self._parting = Parting()

        # Withdrawal of BGP routes.
        self._withdrawn = False
        self._drained = asyncio.Event()
        self._speaker_error = ""

    def title(self) -> str:
        return self.daemon.configuration.global_defs.processes.balancer.name or super().title()

    def body(self) -> Callable[[socket.socket], None]:
        configuration, plane = self.daemon.configuration, self.daemon.plane
        start = messages.Start(
            configuration,
            plane.reason,
            local=self._local,
            masters=frozenset(self.daemon.find(DirectorPart).masters),
            observed=self.daemon.find(TrackersPart).observed(),
            orders=self.orders.present,
            left=self._withdrawn,
            parting=self._parting,
            removed=None if self._first else frozenset(self._removed),
            recalled=Recalled(tuple(self._results.items()), frozenset(self._with_quorum)) if self._had_worker else None,
        )
        self._first, self._had_worker = False, True
        # Create the data plane before the fork: importing it in the worker during an upgrade would mix two releases.
        data_plane = registry.make(plane.name, self.daemon.options.runtime, configuration)
        return partial(worker.serve, start, data_plane, self.recording)

    # -- configuration -----------------------------------------------------------------------------------------

    def match(self, configuration: Configuration) -> Steps:
        """Send a configuration to the worker, with the keys and certificates that it references."""
        self._commands.configure(configuration)
        self._allow_echo(configuration)
        services = {key for service in configuration.virtual_servers for key in service.keys}
        self._removed, self._services = (self._removed | self._services) - services, services
        if self._local is None and configuration.vrrp_instances:  # no VIP is local until VRRP reports one
            self.hear(LocalAddresses(frozenset(), frozenset()))
        if self.daemon.starting:
            if self.needed:
                sandbox.load(ROLES[self.daemon.plane.name])
            self.orders.recover(configuration)
            return None
        self._first = False
        keys = keys_in(configuration.key_files())
        self.send(read_tls_files(configuration))  # before the checks that use them start
        answer = self.ask(lambda number: Reload(number, configuration, keys))
        self.orders.configure(configuration)  # after the reload, so that a removed server in maint gets no traffic meanwhile
        self._read_access_files()
        return answer

    def rehearse(self, configuration: Configuration) -> Steps:
        return self.ask(lambda number: Rehearse(number, configuration))

    def start(self) -> None:
        """Start the worker unless discovery is pending: a service without real servers would refuse its first clients."""
        if not self.awaits_servers:
            super().start()

    def depends_on(self) -> object:
        """Return the data plane's name, which changes with the reload that adds the first virtual server."""
        return self.daemon.plane.name

    def _allow_echo(self, configuration: Configuration) -> None:
        """Allow the balancer to send ICMP echo requests if a PING_CHECK is configured."""
        servers = configuration.possible_servers()
        problem = ""
        try:
            if not any(isinstance(check, PingCheck) for server in servers for check in server.checks):
                self._echo_range.restore()
            else:
                _user, group = sandbox.identity(ROLES[self.daemon.plane.name])
                if change := self._echo_range.allow(group):
                    self.daemon.log(change, Severity.NOTICE)
        except HostError as error:
            problem = str(error)
        self.say(hold_if(Kind.CHECK_NOT_RUN, "PING_CHECK", problem))

    # -- events ------------------------------------------------------------------------------------------------

    def hear(self, news: object) -> None:
        """Forward the events that checks and services depend on."""
        match news:
            case LocalAddresses(addresses=addresses):
                self._local = addresses
                self.send(news)
            case InstanceChanged():
                self.send(Masters(frozenset(self.daemon.find(DirectorPart).masters)))
            case Observation(kind=TrackerKind.FILE) | Standing():
                self.send(news)
            case Parting():
                self._parting = news
                self.send(news)
            case Started(name="proxy"):
                self.send(messages.PlaneRestarted())
            case SessionChanged(name=name, up=up):
                self.send(Observation(TrackerKind.BFD, int(up), name))
            case SpeakerReport(error=error):
                self._speaker_error = error
                self.send(news)
            case UseConfiguration(configuration=configuration):
                self._commands.configure(configuration)
                self.send(news)
                self.orders.configure(configuration)

    def take(self, message: Any) -> None:
        """Handle the worker's requests, and broadcast its service events."""
        match message:
            case messages.RunCheck() | messages.CancelCheck():
                self._commands.handle(message)
            case messages.ResultsChanged(changed=changed, gone=gone):
                self._results.update(changed)
                for key in gone:
                    self._results.pop(key, None)
            case QuorumChanged():
                self._note_quorum(message)
            case HelloTaken():
                self.daemon.find(DirectorPart).take_hello(message)
            case DirectorChanged():
                self.daemon.tell(self.daemon.find(DirectorPart).causes.of_director(message))
            case Drained():
                self._drained.set()
            case Synced(synced=synced):
                self.daemon.record.add(EventKind.SYNC, "connections", "in sync" if synced else "not in sync")
                self.daemon.tell(message)
            case PlaneReady():
                self._read_access_files()
                self.daemon.tell(message)
            case ShieldChanged(service=service, state=state, reason=reason):
                self.daemon.record.add(EventKind.SHIELD, service, state, reason)
            case _:
                self.daemon.tell(message)

    def _note_quorum(self, change: QuorumChanged) -> None:
        if change.up:
            self._with_quorum.add(change.service)
        else:
            self._with_quorum.discard(change.service)
        self.daemon.tell(change)

    def lost(self) -> None:
        """Cancel the dead worker's commands. Without a worker, this node's connections are not in sync."""
        self._commands.cancel_all()
        self.daemon.tell(Synced(False))

    def _read_access_files(self) -> None:
        if self.process is not None and self.needed and registry.capabilities(self.daemon.plane.name).shield:
            self.daemon.begin(self._pass_access_files(), "access files")

    async def _pass_access_files(self) -> None:
        """Reload the prefix lists into the data plane. Concurrent reloads run one after the other."""
        async with self._access_files:
            settings = self.daemon.configuration.global_defs
            await pass_on(settings, lambda request: self.call(request, READ_ACCESS_S), self.say)

    def _pass_orders(self, orders: tuple[ServerOrder, ...]) -> None:
        self.send(Orders(orders))

    async def snapshot(self) -> Mapping[str, Any]:
        """Return the worker's snapshot plus the unsupported features: the sandboxed worker cannot read the host's firewall."""
        plane, configuration = self.daemon.plane, self.daemon.configuration
        fields = {"balancer": BalancerSnapshot(plane=plane.name, plane_reason=plane.reason), **await super().snapshot()}
        if configuration.virtual_servers:
            lacks = self._lacks
            if lacks is None or lacks.configuration is not configuration or lacks.plane != plane.name:
                lacks = self._lacks = _Lacks(configuration, plane.name, registry.lacking_anywhere(plane.name, configuration))
            lacking = await asyncio.to_thread(registry.lacking, plane.name, configuration, lacks.lines)  # lists firewall chains
            fields["balancer"] = replace(fields["balancer"], plane_lacks=tuple(lacking))
        return fields

    # -- data plane calls --------------------------------------------------------------------------------------

    async def call(self, request: messages.PlaneRequest, limit_s: float) -> messages.PlaneAnswer:
        """Send a data plane request to the balancer. Raise ``ControlError`` if it fails or times out."""
        if self.process is None:
            raise ControlError("the configuration has no virtual server")
        answered = self.ask(lambda number: messages.PlaneCall(number, request))
        if answered is None:
            raise NoAnswer("the balancer process is not running: see the log for the cause")
        try:
            async with asyncio.timeout(limit_s):
                answer: messages.PlaneAnswer | None = await answered
        except TimeoutError:
            raise NoAnswer(f"the balancer process did not respond within {limit_s:g} s") from None
        if answer is None:
            raise NoAnswer("the balancer process died")
        if answer.error:
            raise ControlError(answer.error)
        return answer

    # -- moving traffic away -----------------------------------------------------------------------------------

    async def leave(self) -> None:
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
        self.send(Leave(back))
        if back:
            return ""
        longest_s = 2 * declared.drain_time_s + PATIENCE_S  # the routes are marked first, and then withdrawn
        if self.daemon.stopping:
            systemd.notify(f"EXTEND_TIMEOUT_USEC={round((longest_s + STOP_S) * 1e6)}")
        if not await is_set_within(self._drained, longest_s):
            self.say(
                Incident(
                    "timed out waiting for the balancer process to confirm that traffic has moved: continuing",
                    kind=Mishap.GONE_ON,
                )
            )
        return self._speaker_error

    async def complete_sync(self) -> None:
        """Sync every connection to the peers before a planned failover or a stop, and log the result."""
        synchronises = self.daemon.configuration.global_defs.lvs_sync_daemon is not None
        if not synchronises or not self.daemon.find(DirectorPart).masters or self.process is None:
            return
        try:
            total = (await self.call(messages.CompleteSync(), COMPLETE_SYNC_S)).total
        except ControlError as error:
            self.say(Incident(f"connection sync is incomplete: {error}", kind=Mishap.GONE_ON))
        else:
            if total:
                self.daemon.log(f"synced {total} connections to the peers")

    def hurry(self) -> None:
        """Kill the worker, and stop waiting for traffic to drain."""
        super().hurry()
        self._drained.set()

    async def end(self) -> None:
        """Stop the worker and its check commands, restore ``ping_group_range``, and save the overrides."""
        # The callbacks run in reverse order, and continue after one raises.
        async with contextlib.AsyncExitStack() as ending:
            ending.callback(self.orders.save)  # last attempt, in case earlier writes failed
            ending.callback(self._echo_range.restore)
            ending.push_async_callback(self._commands.stop)
            ending.push_async_callback(super().end)


# ``deny_file`` and ``allow_file``: only the supervisor can read them, so it sends their lines to the balancer.


Call = Callable[[ReadAccess], Awaitable[PlaneAnswer]]


async def pass_on(settings: GlobalDefs, call: Call, say: Say) -> None:
    """Send each prefix list to the balancer, replacing the previous one. Report failures as problems."""
    # The allow list goes first, because a new deny list drops the connections of denied clients immediately.
    for access, path in ((Access.ALLOW, settings.allow_file), (Access.DENY, settings.deny_file)):
        failure = mistakes = ""
        try:
            mistakes = await _pass_file(access, path, call)
        except OSError as error:
            failure = f"cannot read {path}: {error.strerror or error}; the previous list stays in effect"
        except ControlError as error:
            failure = f"cannot update the data plane with the prefixes of {path or 'a previous file'}: {error}"
        say(hold_if(Kind.NOT_IN_FORCE, f"{access}_file", failure))
        say(hold_if(Kind.LIST_FAULTY, f"{access}_file", mistakes and f"{path}: {mistakes}"))


async def _pass_file(access: Access, path: str, call: Call) -> str:
    """Send one file in chunks, and return a description of its invalid lines."""
    if not path:
        return (await call(ReadAccess(AccessPart(access=access, file="")))).mistakes
    from relevo.host.files.prefix_lists import parts_of  # imported lazily: few configurations have a list

    parts = parts_of(path)
    first, lines = True, next(parts, b"")  # an empty file is sent too, to clear the previous list
    while True:
        following = next(parts, b"")
        answer = await call(ReadAccess(AccessPart(access=access, file=path, lines=lines, first=first, last=not following)))
        if not following:
            return answer.mistakes
        first, lines = False, following
