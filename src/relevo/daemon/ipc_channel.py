"""Messages between the supervisor and a worker over a socket pair, as length-prefixed MessagePack (``wire.ipc_framing``).

    supervisor ── {"type": "TakeSnapshot", "number": 7} ─────────────────────▶ worker
    supervisor ◀── {"type": "SnapshotResponse", "number": 7, "snapshot": …} ── worker

The VRRP process has no asyncio loop and must never block, so it uses ``VrrpChannel``. All others use ``AsyncChannel``.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Final, Generic, TypeVar

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.reporting import internal_error
from relevo.host.background_tasks import report_unhandled_exceptions
from relevo.wire.ipc_framing import PROBE, Deframer, InvalidMessage, decoder, frame

MAX_UNSENT: Final = 16 << 20
"""Bytes that the VRRP process buffers while the supervisor is not reading. Further messages are dropped; adverts continue."""

_CHUNK: Final = 1 << 16

M = TypeVar("M")

_encode: Final = msgspec.msgpack.Encoder().encode


def pack(message: Any) -> bytes:
    return frame(_encode(message))


class Unpacker(Generic[M]):
    """Splits a stream into messages of the msgspec type ``kind``.

    An invalid message raises ``InvalidMessage``. A worker passes ``on_invalid`` instead, which reports the error so that it can
    continue. ``on_probe`` is called for each ``PROBE``.
    """

    def __init__(
        self, kind: Any, on_invalid: Callable[[Log], None] | None = None, on_probe: Callable[[], None] | None = None
    ) -> None:
        self._decode = decoder(kind)
        self._on_invalid = on_invalid
        self._on_probe = on_probe
        self._frames = Deframer()

    def feed(self, data: bytes) -> list[M]:
        """Add bytes; return the messages that they complete."""
        return [message for body in self._frames.feed(data) if (message := self._read(body)) is not None]

    def _read(self, body: bytes) -> M | None:
        if not body and self._on_probe is not None:
            self._on_probe()
            return None
        try:
            message: M = self._decode(body)
        except InvalidMessage as error:
            if self._on_invalid is None:
                raise
            self._on_invalid(internal_error("the worker received an invalid message", str(error)))
            return None
        return message


class AsyncChannel(Generic[M]):
    """An asyncio endpoint that receives messages of ``kind``.

    The endpoint of a ``worker`` reports invalid messages instead of raising, and reports the unhandled exceptions of its loop.
    """

    def __init__(self, sock: socket.socket, kind: Any, *, worker: bool = False) -> None:
        self._socket = sock
        self._is_worker = worker
        self._probe_returned = asyncio.Event()
        on_probe = partial(self._write, PROBE) if worker else self._probe_returned.set
        self._unpacker: Unpacker[M] = Unpacker(kind, self.send if worker else None, on_probe)
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None
        self._queued_before_open = bytearray()  # messages sent before ``open``
        self._duplicate: socket.socket | None = None  # see ``messages``

    async def open(self) -> None:
        if self._is_worker:
            report_unhandled_exceptions(self.send)
        self._duplicate = self._socket.dup()
        self._reader, self._writer = await asyncio.open_connection(sock=self._socket)
        self._writer.write(bytes(self._queued_before_open))

    @property
    def closed(self) -> bool:
        """Whether either end is known to be closed."""
        return self._writer is not None and self._writer.is_closing()

    def send(self, message: Any) -> None:
        """Queue a message. After the other side has ended it is dropped; ``messages`` reports the end."""
        self._write(pack(message))

    def probe(self) -> asyncio.Event:
        """Send a probe to the worker, and return an event that is set when it responds."""
        self._probe_returned.clear()
        self._write(PROBE)
        return self._probe_returned

    def _write(self, data: bytes) -> None:
        if self._writer is None:
            self._queued_before_open += data
        elif not self.closed:
            self._writer.write(data)

    async def drain(self) -> None:
        """Wait until all queued messages are sent, or the other side ends."""
        if self._writer is not None:
            with contextlib.suppress(ConnectionError):
                await self._writer.drain()

    async def messages(self) -> AsyncIterator[M]:
        """Yield received messages until the other side ends.

        asyncio closes the socket when a write fails because the other side has ended. That side's last messages, such as alerts,
        must not be lost, so they are then read from a duplicate of the socket.
        """
        assert self._reader is not None
        assert self._duplicate is not None
        while True:
            try:
                data = await self._reader.read(_CHUNK)
            except OSError:
                try:
                    # This never waits: O_NONBLOCK, which asyncio has set, holds for all copies of a descriptor (dup(2)).
                    data = self._duplicate.recv(_CHUNK)
                except OSError:
                    return
            if not data:
                return
            for message in self._unpacker.feed(data):
                yield message

    def close(self) -> None:
        if self._duplicate is not None:
            self._duplicate.close()
        if self._writer is not None:
            self._writer.close()
        else:
            self._socket.close()


class VrrpChannel(Generic[M]):
    """The VRRP process's endpoint. It never blocks: data that does not fit into the socket is buffered and sent later."""

    def __init__(self, sock: socket.socket, kind: Any) -> None:
        self.socket = sock
        sock.setblocking(False)
        self._unpacker: Unpacker[M] = Unpacker(kind, self.send, partial(self._write, PROBE))
        self._unsent = bytearray()

    def send(self, message: Any) -> None:
        """Send a message, or buffer it for ``flush``."""
        self._write(pack(message))

    def _write(self, data: bytes) -> None:
        if len(self._unsent) < MAX_UNSENT:  # whole or not at all: a partial frame would make the rest of the stream unreadable
            self._unsent += data
        self.flush()

    @property
    def unsent(self) -> bool:
        return bool(self._unsent)

    def flush(self) -> None:
        while self._unsent:
            try:
                sent = self.socket.send(self._unsent)
            except BlockingIOError:
                return
            except OSError:
                self._unsent.clear()  # the supervisor has ended; ``receive`` reports it
                return
            del self._unsent[:sent]

    def receive(self) -> list[M] | None:
        """Return the received messages; ``None`` if the supervisor has ended."""
        messages: list[M] = []
        while True:
            try:
                data = self.socket.recv(_CHUNK)
            except BlockingIOError:
                return messages
            except OSError:
                return None
            if not data:
                return None
            messages += self._unpacker.feed(data)


class PendingRequests(Generic[M]):
    """Matches responses to requests by number."""

    def __init__(self) -> None:
        self._number = 0
        self._waiting: dict[int, asyncio.Future[M]] = {}

    def create(self) -> tuple[int, asyncio.Future[M]]:
        """Return the number for a new request, and a future for its response."""
        self._number += 1
        response: asyncio.Future[M] = asyncio.get_running_loop().create_future()
        self._waiting[self._number] = response
        response.add_done_callback(partial(self._forget, self._number))
        return self._number, response

    def _forget(self, number: int, _: asyncio.Future[M]) -> None:
        del self._waiting[number]

    def resolve(self, number: int, response: M) -> None:
        """Deliver a response, unless its request was cancelled."""
        waiting = self._waiting.get(number)
        if waiting is not None and not waiting.done():
            waiting.set_result(response)

    def resolve_all(self, response: M) -> None:
        """Resolve every pending request with this response, because the other side has exited."""
        for number in list(self._waiting):
            self.resolve(number, response)
