"""A client for BIRD's control socket, as ``birdc`` is. Each call opens its own connection; ``wire.bird`` parses the replies."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Final

from relevo.errors import SpeakerError, SpeakerRefusal
from relevo.wire import bird

LIMIT_S: Final = 5.0
"""Seconds for all replies of one call. For ``configure``, BIRD reads its whole configuration again."""
GLANCE_S: Final = 0.25
"""Seconds between two polls for a new configuration. BIRD applies its switches to our routes within a second."""
_READ_SIZE: Final = 1 << 16


class Control:
    """The socket at ``path``. ``report_odd`` gets the lines of replies that could not be parsed."""

    def __init__(self, path: str, report_odd: Callable[[set[str]], None]) -> None:
        self._path = path
        self._report_odd = report_odd

    async def ask(self, *commands: str) -> list[list[bird.Line]]:
        """Send commands; return their replies. An error reply raises ``SpeakerRefusal``, and later commands are not sent."""
        replies = []
        try:
            async with asyncio.timeout(LIMIT_S), _connect(self._path) as connection:
                for command in commands:
                    reply = await connection.ask(command)
                    self._report_odd(connection.parser.odd)
                    if error := bird.error_of(reply):
                        raise SpeakerRefusal(f"BIRD refuses: {error}")
                    replies.append(reply)
        except TimeoutError:
            raise SpeakerError(f"BIRD does not answer within {LIMIT_S:g} s") from None
        except OSError as error:
            reason = error.strerror or os.strerror(error.errno or 0)
            hint = "is its group bird's?" if isinstance(error, PermissionError) else "is it running?"
            raise SpeakerError(f"BIRD cannot be reached at {self._path}: {reason}", hint=hint) from error
        except ValueError as error:
            raise SpeakerError(f"{self._path} does not speak as BIRD: {error}") from error
        return replies

    async def protocols(self) -> Mapping[str, bird.Protocol]:
        """Return BIRD's protocols by name: those that Relevo has defined, and the BGP sessions."""
        (reply,) = await self.ask("show protocols")
        return bird.protocols_of(reply)

    async def loaded(self) -> str:
        """Return the load time of the configuration in use. BIRD offers no other way to tell configurations apart."""
        (reply,) = await self.ask("show status")
        return bird.loaded_of(reply)

    async def changed(self) -> None:
        """Wait until BIRD has loaded another configuration."""
        try:
            async with _connect(self._path) as connection:
                former = ""
                while True:
                    loaded = bird.loaded_of(await connection.ask("show status"))
                    if former and loaded != former:
                        return
                    former = loaded
                    await asyncio.sleep(GLANCE_S)
        except (OSError, ValueError):
            await asyncio.sleep(LIMIT_S)  # the caller's next ``ask`` reports the error


class _Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.parser = bird.Replies()
        self._reader, self._writer = reader, writer

    async def ask(self, command: str) -> list[bird.Line]:
        self._writer.write(f"{command}\n".encode())
        return await self.read_reply()

    async def read_reply(self) -> list[bird.Line]:
        while data := await self._reader.read(_READ_SIZE):
            for reply in self.parser.feed(data):
                return reply
        raise ValueError("it closed the connection")


@contextlib.asynccontextmanager
async def _connect(path: str) -> AsyncIterator[_Connection]:
    reader, writer = await asyncio.open_unix_connection(path)
    with contextlib.closing(writer):
        connection = _Connection(reader, writer)
        await connection.read_reply()  # BIRD's greeting
        yield connection
