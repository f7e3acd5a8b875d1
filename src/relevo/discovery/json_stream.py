"""Streaming HTTP responses with one JSON document per line, which etcd and Kubernetes use to report changes.

``stream_documents`` yields the documents one by one, and ``batched`` batches them::

    async for documents in batched(stream_documents(url, headers=headers)):
        ...
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus
from typing import Any, Final, TypeVar

from relevo.discovery.base import REQUEST_TIMEOUT_S, http_error
from relevo.host.sockets.http_client import Response, request

MAX_LINE: Final = 4 << 20
RELIST_INTERVAL_S: Final = 300.0
"""Seconds after which a watch is closed. The caller then lists again, which picks up any change that the watch missed."""
RELIST_DELAY_S: Final = 1.0
"""Seconds between the end of a watch and the next list."""
BATCH_S: Final = 0.2
"""Seconds for which changes are batched. A busy cluster has hundreds per second, and each result lists all servers."""

T = TypeVar("T")


async def stream_documents(
    url: str,
    *,
    method: str = "GET",
    headers: Mapping[str, str],
    body: bytes = b"",
    ca_file: str = "",
    duration_s: float = RELIST_INTERVAL_S,
) -> AsyncIterator[dict[str, Any]]:
    """Yield an empty document when the response has begun, then each of its documents, for ``duration_s`` at most.

    ``ValueError`` for an error status, or for a line that is not a JSON object.
    """
    async with contextlib.AsyncExitStack() as connection:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            connecting = request(url, method=method, headers=headers, body=body, ca_file=ca_file)
            response = await connection.enter_async_context(connecting)
        if response.status == HTTPStatus.GONE:  # the server has discarded the changes since the list: list again
            return
        if response.status != HTTPStatus.OK:
            raise await http_error(response, headers.get("Authorization", "").rpartition(" ")[2])
        yield {}
        deadline = asyncio.get_running_loop().time() + duration_s
        documents = _documents(response)
        with contextlib.suppress(TimeoutError, StopAsyncIteration):
            while True:
                async with asyncio.timeout_at(deadline):  # not around the `yield`, where it would cancel the consumer
                    document = await anext(documents)
                yield document


async def batched(events: AsyncIterator[T]) -> AsyncIterator[list[T]]:
    """Yield events in batches: the first event immediately, then at most one batch every ``BATCH_S``."""
    waiting: list[T] = []
    wake_up = asyncio.Event()

    async def read() -> None:
        try:
            async for event in events:
                waiting.append(event)
                wake_up.set()
        finally:
            wake_up.set()  # the loop below must notice the end too

    reading = asyncio.create_task(read())
    try:
        while waiting or not reading.done():
            await wake_up.wait()
            wake_up.clear()
            if waiting:
                batch = waiting.copy()
                waiting.clear()
                yield batch
                await asyncio.sleep(BATCH_S)
        await reading  # raises the error that ended the stream, if any
    finally:
        reading.cancel()


async def _documents(response: Response) -> AsyncIterator[dict[str, Any]]:
    """Yield the JSON object in each complete line of a response."""
    rest = b""
    async for chunk in response.body:
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > MAX_LINE:
            raise ValueError("invalid watch response: a line is too long")
        for line in lines:
            if line.strip():
                document = json.loads(line)
                if not isinstance(document, dict):
                    raise ValueError("invalid watch response: a line is not a JSON object")
                yield document
