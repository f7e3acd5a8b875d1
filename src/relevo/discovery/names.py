"""Names in place of addresses, which lists, Consul and Kubernetes may have: their addresses, asked for again and again."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Iterable
from typing import Final

from relevo.discovery.listing import is_name
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, partly, remarked

AGAIN_S: Final = 30.0
"""Seconds between two look-ups of the same names: the system does not say how long an address is good for."""
LIMIT_S: Final = 3.0
"""Seconds for all names of an answer: its addresses wait for that."""
AT_ONCE: Final = 4
"""Look-ups at a time, each a thread."""

Known = dict[str, tuple[str, ...]]


async def with_addresses(answers: AsyncIterator[Answer]) -> AsyncIterator[Answer]:
    """Yield the answers of a source with the addresses of the names in them, also when those are others."""
    known: Known = {}
    coming = asyncio.ensure_future(anext(answers))
    try:
        while True:
            try:
                answer = await coming
            except StopAsyncIteration:
                return
            coming = asyncio.ensure_future(anext(answers))
            names = names_in(answer)
            if not names:
                yield answer
                continue
            while not coming.done():  # the source may say nothing for days, while the addresses of its names change
                yield await _resolved(answer, names, known)
                await asyncio.wait({coming}, timeout=AGAIN_S)
    finally:
        coming.cancel()
        with contextlib.suppress(BaseException):  # until it has ended, nobody can close the source
            await coming


def names_in(answer: Answer) -> tuple[str, ...]:
    """Return the names that an answer has in place of addresses."""
    servers = answer.servers if isinstance(answer, PartialAnswer) else answer
    addresses = (server.address for server in servers) if isinstance(servers, tuple) else ()
    return tuple(dict.fromkeys(address for address in addresses if isinstance(address, str) and is_name(address)))


async def _resolved(answer: Answer, names: Iterable[str], known: Known) -> Answer:
    """Return the answer with addresses. A name that is not found keeps those that it had."""
    assert not isinstance(answer, str)
    servers, problem = (answer.servers, answer.problem) if isinstance(answer, PartialAnswer) else (answer, "")
    loop, limit, asked = asyncio.get_running_loop(), asyncio.Semaphore(AT_ONCE), set(names)
    until = loop.time() + LIMIT_S

    async def look_up(name: str) -> str:
        try:
            async with asyncio.timeout_at(until), limit:
                entries = await loop.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError, TimeoutError) as error:
            return f"{name}: {getattr(error, 'strerror', None) or 'no name server answers'}"
        known[name] = tuple(dict.fromkeys(str(entry[4][0]) for entry in entries))
        return ""

    problems = await asyncio.gather(*map(look_up, names))
    resolved = []
    for server in servers:
        named = isinstance(server.address, str) and server.address in asked  # in JSON an address may be anything
        addresses = known.get(server.address, ()) if named else (server.address,)
        resolved += [FoundServer(address, server.port, server.weight) for address in addresses]
    complete = partly(tuple(resolved), "; ".join(filter(None, (problem, *problems))))
    return remarked(complete, answer.remark) if isinstance(answer, PartialAnswer) else complete
