"""An HTTP server that records webhook requests."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any


class Receiver:
    """Records requests, and replies to each with the next of ``responses``, and then with 204."""

    def __init__(self, *responses: bytes) -> None:
        self.responses = list(responses)
        self.heads: list[str] = []
        self.bodies: list[dict[str, Any]] = []

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        length = next(int(line.split()[1]) for line in head.splitlines() if line.startswith("Content-Length"))
        self.heads.append(head)
        self.bodies.append(json.loads(await reader.readexactly(length)))
        writer.write(self.responses.pop(0) if self.responses else b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    @property
    def subjects(self) -> list[str]:
        return [alert["subject"] for body in self.bodies for alert in body["alerts"]]


@asynccontextmanager
async def listening(receiver: Receiver) -> AsyncIterator[str]:
    server = await asyncio.start_server(receiver.handle, "127.0.0.1", 0)
    async with server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/hook?key=1"
