"""The supervisor's side of the director: it remembers who is master and which addresses are here, for the next worker.

It also does what the confined worker may not: it reads keys, runs ``fence_script``, writes to /proc/sys, and removes the
addresses of a worker that stays dead.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable, Mapping
from functools import partial
from mmap import mmap
from pathlib import Path
from typing import Any, Final

from relevo.daemon.component import Daemon, Steps
from relevo.daemon.control.event_persistence import Recovered
from relevo.daemon.messages import Rehearse, Reload
from relevo.daemon.trackers.component import TrackersPart
from relevo.daemon.vrrp import ENTRY, worker
from relevo.daemon.vrrp.auth_hmac_keys import key_files
from relevo.daemon.vrrp.failover_reasons import Causes
from relevo.daemon.vrrp.messages import FromWorker, HelloHeard, LinkMade, Start, ToWorker
from relevo.daemon.worker_component import WorkerPart
from relevo.errors import ControlError, HostError
from relevo.fsm.reporting import Symptom
from relevo.host.files.key_files import keys_in
from relevo.host.network.addresses import AddressTable
from relevo.host.network.sysctl import KernelSetting
from relevo.host.processes import systemd
from relevo.host.processes.run_command import run_command
from relevo.host.processes.scripts import prepare
from relevo.model import Configuration
from relevo.model.problems import Kind
from relevo.node.balancer.hello_exchange import HelloTaken
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.effects import DirectorChanged, Fence, InstanceChanged, LocalAddresses, SessionChanged
from relevo.node.vrrp.inputs import Fenced, HandOverRequested, Observation, PlaneReady, Synced
from relevo.observe.event_history import EventKind
from relevo.severity import Severity

HAND_OVER_S: Final = 3.0
"""Seconds that a successor may take, or two advert intervals if that is more: a master waits for the longest skew time."""


class DirectorPart(WorkerPart[ToWorker]):
    """The crash of a director moves no address: its addresses stay, and its successor resumes as master.

    ``handed_over`` are instances that do not take over again before they are told to.
    """

    entry = ENTRY
    says = FromWorker
    hears = ToWorker
    section = "director"

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self.recording = memoryview(mmap(-1, SIZE))  # of all its workers: it outlives them
        self.causes = Causes(daemon)
        self.masters: set[str] = set()
        self.handed_over: set[str] = set()
        self._mastery_changed = asyncio.Event()
        self._placed: frozenset[tuple[int, str, int]] = frozenset()  # the addresses that the worker has set, as it said last
        self._plane_ready = not daemon.configuration.virtual_servers  # with services, no address comes before their plane
        self._synced = False

    def title(self) -> str:
        return self.daemon.configuration.global_defs.processes.director.name or super().title()

    def body(self) -> Callable[[socket.socket], None]:
        start = Start(
            self.daemon.configuration,
            masters=frozenset(self.masters),
            placed=self._placed,
            plane_ready=self._plane_ready,
            synced=self._synced,
            observed=self.daemon.find(TrackersPart).observed(),
            first=self.daemon.starting,
            handed_over=frozenset(self.handed_over),
        )
        return partial(worker.serve, start, self.recording)

    def match(self, configuration: Configuration) -> Steps:
        """Pass a configuration on, with the keys that it names."""
        self._tell_systemd()
        self.causes.configure(configuration)
        keys = keys_in(key_files(configuration))
        return self.ask(lambda number: Reload(number, configuration, keys))

    def rehearse(self, configuration: Configuration) -> Steps:
        keys = keys_in(configuration.advert_key_files())
        return self.ask(lambda number: Rehearse(number, configuration, keys))

    def hear(self, news: object) -> None:
        """Pass on what instances depend on."""
        match news:
            case Observation():
                self.send(news)
            case PlaneReady():
                self._plane_ready = True  # the plane forwards packets from now on, also if the balancer dies
                self.send(news)
            case Synced(synced=synced):
                self._synced = synced
                self.send(news)
            case Recovered(transitions=transitions, death=death):
                self.causes.recover(transitions, death)

    def take_hello(self, taken: HelloTaken) -> None:
        """Take the hello of another director. Only by that can the worker tell a dead one from one whose beats are cut."""
        self.causes.hear(taken)
        if taken.hello.beats and taken.hello.ending is None:  # the beats of one that stops are not cut
            self.send(HelloHeard(taken.address))

    def take(self, message: Any) -> None:
        """Remember what a successor needs, and tell the others."""
        match message:
            case InstanceChanged(name=name, state=state):
                if state == "MASTER":
                    self.masters.add(name)
                    self.handed_over.discard(name)  # it has had to take over after all
                else:
                    self.masters.discard(name)
                self._mastery_changed.set()
                self._tell_systemd()
                message = self.causes.of_instance(message)
            case DirectorChanged():
                message = self.causes.of_director(message)
            case LocalAddresses(placed=placed):
                self._placed = placed
            case Fence(address=address):
                self.daemon.begin(self._fence(address), "fence_script")
            case LinkMade(name=name):
                self._allow_ipv6(name)
            case SessionChanged(name=name, up=up):
                self.daemon.record.add(EventKind.BFD, name, "UP" if up else "DOWN")
        self.daemon.tell(message)

    async def snapshot(self) -> Mapping[str, Any]:
        fields = await super().snapshot()
        return {**fields, "director": self.causes.of_snapshot(fields["director"])} if "director" in fields else fields

    async def _fence(self, address: str) -> None:
        self.daemon.log(f"director {address} is lost: running fence_script", Severity.NOTICE)
        self.send(await fence(self.daemon.configuration, address))

    def _allow_ipv6(self, link: str) -> None:
        """Let a link have the IPv6 addresses that it is for, as keepalived does: net.ipv6.conf.default may forbid them."""
        instances = self.daemon.configuration.vrrp_instances
        addresses = (address for instance in instances for address in (*instance.addresses, *instance.excluded_addresses))
        if any(address.device == link and ":" in address.address for address in addresses):
            try:
                KernelSetting(Path(f"/proc/sys/net/ipv6/conf/{link}/disable_ipv6")).change("0")
            except OSError as error:
                # If it forbids them indeed, the kernel refuses the addresses, and that is a condition.
                text = f"{link} may have no IPv6 addresses: {error.filename}: {error.strerror}"
                self.say(Symptom(text, kind=Kind.KERNEL_REFUSES))

    def _tell_systemd(self) -> None:
        systemd.notify(f"STATUS=master of: {', '.join(sorted(self.masters)) or 'none'}")

    def given_up(self) -> None:
        """Remove the virtual addresses of a dead director: a peer takes over, and two nodes must not have them."""
        super().given_up()
        self.masters.clear()
        try:
            with contextlib.closing(AddressTable()) as table:
                table.remove_all(self._placed)
        except HostError as error:
            self.say(Symptom(str(error), severity=Severity.ERROR, kind=Kind.PROCESS_SILENT))
        self._placed = frozenset()
        self.daemon.tell(LocalAddresses(frozenset(), frozenset()))

    async def end(self) -> None:
        """Stop the worker; whatever happens, no address stays."""
        try:
            await super().end()
        finally:
            if self._placed:  # it was killed
                self.given_up()

    # -- planned hand-over -------------------------------------------------------------------------------------

    async def hand_over(self, instance: str, who: str) -> None:
        """Have another node take an instance over, because ``who`` asks for it; ``ControlError`` if none does."""
        self.causes.hand_over(instance, who)
        self.send(HandOverRequested(instance))
        intervals = (router.advert_interval_s for router in self.daemon.configuration.vrrp_instances if router.name == instance)
        limit_s = max(HAND_OVER_S, 2 * max(intervals, default=0.0))
        try:
            async with asyncio.timeout(limit_s):
                while instance in self.masters:
                    self._mastery_changed.clear()
                    await self._mastery_changed.wait()
        except TimeoutError:
            self.causes.stay()
            text = f"no other node took {instance} over within {limit_s:g} s: it is still master here"
            raise ControlError(text) from None
        self.handed_over.add(instance)

    def take_back(self, instance: str) -> None:
        """Allow an instance to take over by its priority again."""
        self.handed_over.discard(instance)
        self.send(HandOverRequested(instance, back=True))


# Runs ``fence_script`` in the supervisor: the director may not start programs.


async def fence(configuration: Configuration, address: str) -> Fenced:
    """Run the script with the address of the lost director as its last argument."""
    script, settings = configuration.directors.fence, configuration.global_defs
    if script is None:
        return Fenced(address, "a reload has removed the script")
    try:
        command = prepare(script, settings)
    except HostError as error:
        return Fenced(address, str(error))
    result = await run_command((*command.argv, address), limit_s=settings.script_timeout_s, identity=command.identity)
    return Fenced(address, "" if result.succeeded else f"{command.argv[0]}: {result.reason}")
