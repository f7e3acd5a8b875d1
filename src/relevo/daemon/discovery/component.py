"""The supervisor's side of discovery: holds the discovered servers, stores them on disk, and runs ``discover command``.

    worker ── source result ──▶ component ─▶ node.discovery ─▶ UseConfiguration ──▶ balancer, alerts
    command ─▶ its output ──────┘ └── output with host names ──▶ worker, which resolves them

The daemon's working configuration is the declared one plus the discovered servers.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from relevo.daemon.balancer.component import BalancerComponent
from relevo.daemon.component import Daemon
from relevo.daemon.discovery import ENTRY, worker
from relevo.daemon.discovery.command import fetch_servers
from relevo.daemon.discovery.ipc_messages import (
    DirectoryReplaced,
    ForgetSource,
    FromWorker,
    ResolveNames,
    SourceResult,
    Start,
    Tokens,
    ToWorker,
)
from relevo.daemon.worker_component import WorkerComponent
from relevo.discovery.polling import poll_interval
from relevo.errors import HostError
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident, set_problems
from relevo.host.files.secret_files import read_token
from relevo.host.files.state_file import StateName
from relevo.model import Configuration
from relevo.model.discovery import FoundServer, Source, SourceKind
from relevo.model.problem_kinds import IncidentKind, Kind, Level
from relevo.model.snapshot import SourceSnapshot
from relevo.node.balancer.inputs import UseConfiguration
from relevo.node.discovery.discovered_servers import DiscoveredServers
from relevo.node.discovery.validate_servers import count_usable
from relevo.wire.damaged_json import intact_objects

MIN_UPDATE_INTERVAL_S: Final = 1.0
"""Minimum seconds between two configuration updates. With ten thousand servers, each update takes 0.1 s."""
STARTUP_WAIT_S: Final = 5.0
"""Seconds that startup waits for a service's first servers, without which the service would refuse its clients."""
TOKEN_REFRESH_S: Final = 30.0

StoredServers = dict[str, dict[str, tuple[FoundServer, ...]]]
"""The content of ``discovered.json``: the servers by virtual server and source."""


class DiscoveryComponent(WorkerComponent[ToWorker]):
    """Passes source results to ``DiscoveredServers``, and broadcasts its servers at most once per ``MIN_UPDATE_INTERVAL_S``."""

    failure_level = Level.WARNING
    entry = ENTRY
    from_worker = FromWorker
    to_worker = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._declared = Configuration()  # as in the file, without discovered servers
        decode = msgspec.json.Decoder(StoredServers).decode
        self._servers = daemon.state.load(StateName.DISCOVERED, decode, _intact_services) or {}
        self._discovered = DiscoveredServers(self._servers)
        self._running: dict[Source, asyncio.Task[None]] = {}  # the loop of each command
        self._with_host_names: set[Source] = set()  # the commands whose output has ever had a host name
        self._replaced_directories = 0
        self._result_received = asyncio.Event()  # set whenever a source responds
        self._tokens: dict[str, str] = {}  # by file
        self._token_timer: asyncio.TimerHandle | None = None
        self._publish_timer: asyncio.TimerHandle | None = None
        self._published_at = 0.0

    def augment(self, configuration: Configuration, *, dry_run: bool = False) -> Configuration:
        """Return a configuration with the discovered servers added; start and stop commands to match it."""
        if dry_run:
            return self._discovered.dry_run(configuration, time.monotonic(), self.daemon.configuration)
        self._declared = configuration
        self._log_all(self._discovered.configure(configuration, time.monotonic(), self.daemon.configuration))
        commands = {source for source in self._sources() if source.kind is SourceKind.COMMAND}
        for source in self._running.keys() - commands:
            self._running.pop(source).cancel()
            self.send(ForgetSource(source))
        for source in commands - self._running.keys():
            self._running[source] = self.daemon.start_task(self._poll_command(source), str(source))
        self._arm()
        return self._discovered.applied(configuration)

    def configure(self, configuration: Configuration) -> None:
        """At startup, delay the balancer if a service has no servers until its sources respond."""
        if self.daemon.starting and self._discovered.is_waiting_for_servers():
            balancer = self.daemon.find(BalancerComponent)
            balancer.awaits_servers = True
            self.daemon.start_task(self._await_first_results(balancer), "first answers")

    def fixed_settings(self) -> object:
        """Return the worker's sources. The worker is replaced when they change, or when one of their directories is replaced."""
        return self._worker_sources(), self._replaced_directories

    async def _await_first_results(self, balancer: BalancerComponent) -> None:
        self.daemon.log("waiting for the first real server discovery results")
        try:
            async with asyncio.timeout(STARTUP_WAIT_S):
                while self._discovered.is_waiting_for_servers():
                    self._result_received.clear()
                    await self._result_received.wait()
        except TimeoutError:
            text = f"real server discovery returned no result within {STARTUP_WAIT_S:g} s: starting without those servers"
            self.report(Incident(text, kind=IncidentKind.CONTINUED))
        self._publish()
        balancer.awaits_servers = False
        balancer.start()

    def handle_message(self, message: SourceResult | DirectoryReplaced) -> None:
        """Process a source's result. The configuration update is deferred, so that several results share one."""
        if isinstance(message, DirectoryReplaced):
            self._replaced_directories += 1
            self.reloaded()
            return
        now, before = time.monotonic(), self._discovered.changes
        self._log_all(self._discovered.receive(message.source, message.answer, now))
        self._result_received.set()
        if self._discovered.changes != before:
            self._wake(max(0.0, self._published_at + MIN_UPDATE_INTERVAL_S - now))
        self._arm()

    async def shutdown(self) -> None:
        try:
            await super().shutdown()
        finally:
            for pending in (*self._running.values(), self._publish_timer, self._token_timer):
                if pending is not None:
                    pending.cancel()

    def entry_point(self) -> Callable[[socket.socket], None]:
        self._read_tokens()
        return partial(worker.serve, Start(tuple(self._worker_sources()), self._tokens))

    async def snapshot(self) -> Mapping[str, Any]:
        sources = tuple(
            SourceSnapshot(
                service=service.name,
                source=str(source),
                servers=count_usable(service, state.servers),
                changed_at=None if state.changed_at is None else state.changed_at + self.daemon.clock.offset,
                problem=state.problem,
            )
            for service, source, state in self._discovered.sources()
        )
        return {"sources": sources, **await super().snapshot()}

    def _worker_sources(self) -> set[Source]:
        """Return the worker's sources: all but the commands, which run in the supervisor."""
        return {source for source in self._sources() if source.kind is not SourceKind.COMMAND}

    def _sources(self) -> set[Source]:
        services = (service.discovery for service in self._declared.virtual_servers if service.discovery is not None)
        return {source for service in services for source in service.sources}

    def _log_all(self, lines: list[Log]) -> None:
        for line in lines:
            self.report(line)

    # -- changes -----------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        due = self._discovered.deadline()
        if due is not None and self._publish_timer is None:
            self._wake(max(MIN_UPDATE_INTERVAL_S, due - time.monotonic()))

    def _wake(self, after_s: float) -> None:
        if self._publish_timer is not None:
            self._publish_timer.cancel()
        self._publish_timer = asyncio.get_running_loop().call_later(after_s, self._publish)

    def _publish(self) -> None:
        """Give the daemon a configuration with the current servers, and store them for the next start."""
        self._publish_timer, self._published_at = None, time.monotonic()
        self._log_all(self._discovered.expire(self._published_at))
        if (servers := self._discovered.saved_state()) != self._servers:
            self._servers = servers
            self.daemon.state.write(StateName.DISCOVERED, msgspec.json.encode(servers))
        instances = self.daemon.configuration.vrrp_instances  # SNMP may have changed them
        self.daemon.configuration = replace(self._discovered.applied(self._declared), vrrp_instances=instances)
        self.daemon.broadcast(UseConfiguration(self.daemon.configuration))
        self._arm()

    # -- tokens ------------------------------------------------------------------------------------------------

    def _read_tokens(self) -> None:
        """Read the token files, now and every ``TOKEN_REFRESH_S``, and send the worker any change."""
        tokens: dict[str, str] = {}
        unreadable: dict[str, str] = {}
        for file in sorted({source.token_file for source in self._sources() if source.token_file}):
            try:
                tokens[file] = read_token(file)
            except HostError as error:
                unreadable[f"token {file}"] = str(error)
        for message in set_problems(Kind.NOT_IN_EFFECT, unreadable):
            self.report(message)
        if tokens != self._tokens:
            self._tokens = tokens
            self.send(Tokens(tokens))
        if self._token_timer is not None:
            self._token_timer.cancel()
        self._token_timer = None
        if tokens or unreadable:
            self._token_timer = asyncio.get_running_loop().call_later(TOKEN_REFRESH_S, self._read_tokens)

    # -- commands ----------------------------------------------------------------------------------------------

    async def _poll_command(self, source: Source) -> None:
        """Run a command periodically until cancelled. Its output is a list of servers."""
        while True:
            answer, has_host_names = await fetch_servers(source, self._declared.global_defs, self.report)
            if has_host_names or source in self._with_host_names:
                self._with_host_names.add(source)  # never undone, or the worker would keep resolving its last names
                self.send(ResolveNames(SourceResult.of(source, answer)))
            else:
                self.handle_message(SourceResult.of(source, answer))
            await asyncio.sleep(poll_interval(source))


def _intact_services(content: bytes) -> StoredServers:
    """Return the services whose lists are complete. With part of a list, a few servers would receive all connections."""
    return dict(intact_objects(content, dict[str, tuple[FoundServer, ...]]))
