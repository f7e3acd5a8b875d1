"""The supervisor's side of discovery: which servers there are, and commands that name some. Imported when it is wanted.

    worker ── SourceAnswer ──▶ DiscoveryPart ─▶ node.discovery: what is believed ─▶ UseConfiguration ──▶ balancer, alerts
    command ─▶ its output ──────┘ └── Names ──▶ worker, if the output has names: it looks up their addresses

The declared configuration plus the discovered servers is the one that the daemon works with.
"""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from relevo.daemon.balancer.part import BalancerPart
from relevo.daemon.discovery import ENTRY, worker
from relevo.daemon.discovery.messages import FromWorker, Names, SourceAnswer, Start, Tokens, ToWorker
from relevo.daemon.part import Daemon
from relevo.daemon.processes import WorkerPart
from relevo.discovery.listing import read_listing
from relevo.discovery.names import names_in
from relevo.discovery.port import checked, pause_of, readable
from relevo.errors import HostError
from relevo.host.files.files import read_token, write_at_once
from relevo.host.processes.run_command import output_of
from relevo.host.processes.scripts import prepare
from relevo.machines.events import Log
from relevo.machines.said import Incident, hold_if, hold_these
from relevo.model import Configuration
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, Source, SourceKind, partly
from relevo.model.problems import Kind, Level, Mishap
from relevo.node.balancer.inputs import UseConfiguration
from relevo.node.discovery import Discovered
from relevo.observe.snapshot import SourceSnapshot

PAUSE_S: Final = 1.0
"""Seconds between two changes of the servers: with ten thousand of them each takes a tenth of a second."""
COMMAND_LIMIT_S: Final = 30.0
FIRST_S: Final = 5.0
"""Seconds that a first start waits for servers: without them a service would refuse its first clients."""
WRITE_AGAIN_S: Final = 5.0
"""Seconds until servers are written again that the disk has not taken."""
TOKENS_S: Final = 30.0
"""Seconds between two looks at the files with tokens."""

Known = dict[str, dict[str, tuple[FoundServer, ...]]]


class DiscoveryPart(WorkerPart[ToWorker]):
    """Holds the discovered servers, on disk too. The others hear of a change at most once in ``PAUSE_S``."""

    missed = Level.WARNING
    entry, says, hears = ENTRY, FromWorker, ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._file = daemon.options.state / "discovered.json"
        self._declared = Configuration()  # as the file has it, without discovered servers
        self._known = _read(self._file)
        self._written = self._known
        self._lock = threading.Lock()  # of the file: a thread may be writing it when the daemon ends
        self._writing: asyncio.Task[None] | None = None
        self._discovered = Discovered(self._known)
        self._running: dict[Source, asyncio.Task[None]] = {}
        self._named: set[Source] = set()  # commands that have named servers by name
        self._heard = asyncio.Event()
        self._tokens: dict[str, str] = {}  # by file
        self._reading: asyncio.TimerHandle | None = None
        self._waking: asyncio.TimerHandle | None = None
        self._used_at = 0.0

    def complete(self, configuration: Configuration, *, rehearsed: bool = False) -> Configuration:
        """Return a configuration with the servers that its sources name."""
        if rehearsed:
            return self._discovered.rehearsed(configuration, time.monotonic())
        self._declared = configuration
        self._tell(self._discovered.configure(configuration, time.monotonic()))
        commands = {source for source in self._sources() if source.kind is SourceKind.COMMAND}
        for source in self._running.keys() - commands:
            self._running.pop(source).cancel()
        for source in commands - self._running.keys():
            self._running[source] = asyncio.create_task(self._ask(source), name=str(source))
        self._arm()
        return self._discovered.applied(configuration)

    def match(self, configuration: Configuration) -> None:
        """Have the balancer wait, at the start of the daemon, if a service has no servers before its sources have answered."""
        if self.daemon.starting and self._discovered.lacks():
            balancer = self.daemon.find(BalancerPart)
            balancer.awaits_servers = True
            self.daemon.begin(self._await_first_answers(balancer), "first answers")

    def depends_on(self) -> object:
        """Return whom the worker asks."""
        return self._asked()

    async def _await_first_answers(self, balancer: BalancerPart) -> None:
        """Wait for sources without which a service has no servers, for a while; then the balancer starts."""
        self.daemon.log("waiting for the first answers about real servers")
        try:
            async with asyncio.timeout(FIRST_S):
                while self._discovered.lacks():
                    self._heard.clear()
                    await self._heard.wait()
        except TimeoutError:
            self.say(Incident(f"no answer about real servers within {FIRST_S:g} s: going on without them", kind=Mishap.GONE_ON))
        self._change()
        balancer.awaits_servers = False
        balancer.start()

    def take(self, message: SourceAnswer) -> None:
        """Hear a source. The others hear of other servers a moment later, with what more may have changed by then."""
        now, before = time.monotonic(), self._discovered.changes
        self._tell(self._discovered.take(message.source, message.answer, now))
        self._heard.set()
        if self._discovered.changes != before:
            self._wake(max(0.0, self._used_at + PAUSE_S - now))
        self._arm()

    async def end(self) -> None:
        """Stop the worker, ask nobody any more, and have the servers on disk."""
        try:
            await super().end()
        finally:
            for pending in (*self._running.values(), self._waking, self._reading):
                if pending is not None:
                    pending.cancel()
            self._write()

    def body(self) -> Callable[[socket.socket], None]:
        self._read_tokens()
        return partial(worker.serve, Start(tuple(self._asked()), self._tokens))

    async def snapshot(self) -> Mapping[str, Any]:
        """Return every source with what it said last."""
        sources = tuple(
            SourceSnapshot(
                service=name,
                source=str(source),
                servers=len(state.servers),
                changed_at=None if state.changed_at is None else state.changed_at + self.daemon.clock.offset,
                problem=state.problem,
            )
            for name, source, state in self._discovered.sources()
        )
        return {"sources": sources, **await super().snapshot()}

    def _asked(self) -> set[Source]:
        """Return the sources that the worker asks; commands run here."""
        return {source for source in self._sources() if source.kind is not SourceKind.COMMAND}

    def _sources(self) -> set[Source]:
        services = (service.discovery for service in self._declared.virtual_servers if service.discovery is not None)
        return {source for service in services for source in service.sources}

    def _tell(self, lines: list[Log]) -> None:
        for line in lines:
            self.say(line)

    # -- changes -----------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        due = self._discovered.deadline()
        if due is not None and self._waking is None:
            self._wake(max(PAUSE_S, due - time.monotonic()))

    def _wake(self, after_s: float) -> None:
        if self._waking is not None:
            self._waking.cancel()
        self._waking = asyncio.get_running_loop().call_later(after_s, self._change)

    def _change(self) -> None:
        """Have the daemon use the present servers, and keep them for the next one."""
        self._waking, self._used_at = None, time.monotonic()
        self._tell(self._discovered.expire(self._used_at))
        if (known := self._discovered.remembered()) != self._known:
            self._known = known
            if self._writing is None or self._writing.done():
                self._writing = asyncio.create_task(self._save(), name="save the discovered servers")
        self.daemon.configuration = self._discovered.applied(self._declared)
        self.daemon.tell(UseConfiguration(self.daemon.configuration))
        self._arm()

    async def _save(self) -> None:
        """Write the servers, while others go on: a disk may take seconds. Of what changes meanwhile the last is written."""
        while self._known is not self._written:
            problem = await asyncio.to_thread(self._write)
            self.say(hold_if(Kind.STATE_NOT_KEPT, "state folder", problem))
            if problem:
                await asyncio.sleep(WRITE_AGAIN_S)

    def _write(self) -> str:
        """Write the servers; return why that failed, or nothing."""
        with self._lock:
            if (known := self._known) is not self._written:
                try:
                    write_at_once(self._file, msgspec.json.encode(known), 0o600)
                except OSError as error:
                    return f"{self._file}: {error.strerror}"
                self._written = known
        return ""

    # -- tokens ------------------------------------------------------------------------------------------------

    def _read_tokens(self) -> None:
        """Read the files with tokens, now and every ``TOKENS_S``; the worker is told of other ones."""
        tokens: dict[str, str] = {}
        unreadable: dict[str, str] = {}
        for file in sorted({source.token_file for source in self._sources() if source.token_file}):
            try:
                tokens[file] = read_token(file)
            except HostError as error:
                unreadable[f"token {file}"] = str(error)
        for said in hold_these(Kind.NOT_IN_FORCE, unreadable):
            self.say(said)
        if tokens != self._tokens:
            self._tokens = tokens
            self.send(Tokens(tokens))
        if self._reading is not None:
            self._reading.cancel()
        self._reading = asyncio.get_running_loop().call_later(TOKENS_S, self._read_tokens) if tokens or unreadable else None

    # -- commands ----------------------------------------------------------------------------------------------

    async def _ask(self, source: Source) -> None:
        """Run a command again and again; its output is a list of servers."""
        assert source.command is not None
        while True:
            try:
                command = prepare(source.command, self._declared.global_defs)
                output = await output_of(command, COMMAND_LIMIT_S)
                answer, named = await asyncio.to_thread(_servers_in, output)
            except Exception as error:  # whatever is wrong with one command must not end its questions
                answer, named = checked(str(error) or type(error).__name__), False
            if named or source in self._named:
                self._named.add(source)  # for good: the worker would go on to look up the last names that it has heard
                self.send(Names(SourceAnswer.of(source, answer)))
            else:
                self.take(SourceAnswer.of(source, answer))
            await asyncio.sleep(pause_of(source))


def _servers_in(output: bytes) -> tuple[Answer, bool]:
    """Return the servers of a command's output, and whether some are names; ``ValueError``. A long list takes a second."""
    answer = read_listing(output)
    usable = checked(answer)
    if isinstance(usable, str) or not names_in(answer):
        return usable, False
    return (partly(answer.servers, readable(answer.problem)) if isinstance(answer, PartialAnswer) else answer), True


def _read(file: Path) -> Known:
    """Return what a former daemon knew; nothing if it cannot be read."""
    try:
        return msgspec.json.decode(file.read_bytes(), type=Known)
    except (OSError, msgspec.MsgspecError):
        return {}
