"""The discovery worker: it asks sources for real servers, and tells the supervisor what is new. It has no privileges."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterator, Mapping
from importlib import import_module
from pathlib import Path
from typing import Final

from relevo.daemon import confinement
from relevo.daemon.channel import AsyncChannel
from relevo.daemon.discovery import ROLE
from relevo.daemon.discovery.messages import FolderReplaced, Forget, Names, SourceAnswer, Start, Tokens, ToWorker
from relevo.daemon.messages import Ready, Stop
from relevo.discovery.names import with_addresses
from relevo.discovery.port import RETRY_S, Token, Watch, checked
from relevo.host.processes.landlock import READ
from relevo.machines.said import limited
from relevo.model.discovery import Answer, Source, SourceKind

PAUSE_S: Final = 0.2
"""Seconds between two messages about a source: one that changes a thousand times a second is heard five times."""


class DiscoveryWorker:
    """Watches every source; the supervisor hears what a source says when that has changed."""

    def __init__(self, watches: Mapping[Source, Watch], tokens: Mapping[str, str], channel: AsyncChannel[ToWorker]) -> None:
        self._watches = watches
        self._tokens = tokens
        self._folders = {source: _identities(source) for source in watches}
        self._channel = channel
        self._named: dict[Source, asyncio.Queue[Answer]] = {}  # answers with names, of sources that the supervisor asks
        self._watching: dict[Source, asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Run until ``Stop`` arrives or the supervisor ends."""
        await self._channel.open()
        for source, watch in self._watches.items():
            self._begin(source, watch)
        self._channel.send(Ready())
        async for message in self._channel.messages():
            if isinstance(message, Tokens):
                self._tokens = message.tokens
            elif isinstance(message, Names):
                self._hear(message.answer)
            elif isinstance(message, Forget) and message.source in self._named:
                del self._named[message.source]
                self._watching.pop(message.source).cancel()
            elif isinstance(message, Stop):
                break
        for watching in self._watching.values():
            watching.cancel()

    def _begin(self, source: Source, watch: Watch) -> None:
        self._watching[source] = asyncio.create_task(self._watch(source, watch), name=str(source))

    def _hear(self, message: SourceAnswer) -> None:
        """Hear what the supervisor has heard, as if it were a source of this process."""
        if message.source not in self._named:
            queue = self._named[message.source] = asyncio.Queue()

            async def watch(_source: Source, _token: Token) -> AsyncIterator[Answer]:
                while True:
                    yield await queue.get()

            self._begin(message.source, watch)
        self._named[message.source].put_nowait(message.answer)

    async def _watch(self, source: Source, watch: Watch) -> None:
        """Send what a source says, if it is something else. While a pause lasts, only its latest answer counts."""
        changed, latest = asyncio.Event(), list[Answer]()

        async def listen() -> None:
            while True:
                try:
                    async for answer in with_addresses(watch(source, lambda: self._tokens.get(source.token_file, ""))):
                        if isinstance(answer, str) and not _identities(source) <= self._folders.get(source, set()):
                            self._channel.send(FolderReplaced())
                        latest[:] = [answer]
                        changed.set()
                except Exception as error:  # a fault in one source must not end the others, nor itself
                    latest[:] = [f"{type(error).__name__}: {error}"]
                    changed.set()
                    await asyncio.sleep(RETRY_S)

        listening = asyncio.create_task(listen())
        sent: Answer | None = None
        try:
            while True:
                await changed.wait()
                changed.clear()
                if latest[0] != sent:
                    sent = latest[0]
                    self._send(source, sent)
                await asyncio.sleep(PAUSE_S)
        finally:
            listening.cancel()

    def _send(self, source: Source, answer: Answer) -> None:
        try:
            self._channel.send(SourceAnswer.of(source, checked(answer)))
        except Exception as error:  # an odd answer must not end the watch: the next one may be good
            self._channel.send(SourceAnswer(source, (), f"an answer that cannot be read: {type(error).__name__}"))


def serve(start: Start, sock: socket.socket) -> None:
    """Run the worker."""
    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    sources = start.sources
    watches = {source: import_module(f"relevo.discovery.{source.kind}").watch for source in sources}
    files = [(folder, READ) for folder in {folder for source in sources for path in _files(source) for folder in _folders(path)}]
    if any(source.kind is SourceKind.DNS for source in sources):
        import_module("dns.rdata").load_all_types()  # the modules cannot be read later
    channel.send(limited("discovery", confinement.confine(ROLE, (*files, *confinement.names_elsewhere()))))
    asyncio.run(DiscoveryWorker(watches, start.tokens, channel).run())


def _files(source: Source) -> list[str]:
    return [path for path in (source.at if source.kind is SourceKind.FILE else "", source.authority) if path]


def _identities(source: Source) -> set[tuple[int, int]]:
    """Return device and inode of the folders with the present files of a source: Landlock allows those, not their names."""
    try:
        statuses = [folder.stat() for path in _files(source) if os.path.exists(path) for folder in _folders(path)]
    except OSError:
        return set()
    return {(status.st_dev, status.st_ino) for status in statuses}


def _folders(path: str) -> Iterator[Path]:
    """Yield the folders that must be seen to read a file: where it is named, and where links lead. One may be made later."""
    for folder in (Path(path).parent, Path(os.path.realpath(path)).parent):
        present = folder if folder.exists() else folder.parent
        if present.exists() and present != present.parent:  # not "/": that would be every file
            yield present
