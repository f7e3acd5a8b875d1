"""Resolves the host names that a discovery source gives in place of addresses, as lists, Consul and Kubernetes may.

``with_addresses`` wraps the source's stream of answers. A name becomes one server for each of its addresses.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Collection
from typing import Final

from relevo.discovery.server_list import is_name
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, partly, remarked

AGAIN_S: Final = 30.0
"""Seconds between two look-ups of the same names: getaddrinfo(3) reports no time to live."""
LIMIT_S: Final = 3.0
"""Seconds for all names of an answer, which is held back meanwhile."""
AT_ONCE: Final = 4
"""Concurrent look-ups; each takes a thread."""

Known = dict[str, tuple[str, ...]]
"""The addresses that each name had at its last successful look-up."""


async def with_addresses(answers: AsyncIterator[Answer]) -> AsyncIterator[Answer]:
    """Yield the answers of a source with their names resolved. An answer with names is repeated every ``AGAIN_S``."""
    known: Known = {}
    next_answer = asyncio.ensure_future(anext(answers))
    try:
        while True:
            try:
                answer = await next_answer
            except StopAsyncIteration:
                return
            next_answer = asyncio.ensure_future(anext(answers))
            names = names_in(answer)
            if not names:
                yield answer
                continue
            while not next_answer.done():  # the source may say nothing for days, while the addresses of its names change
                yield await _resolved(answer, names, known)
                await asyncio.wait({next_answer}, timeout=AGAIN_S)
    finally:
        next_answer.cancel()
        with contextlib.suppress(BaseException):  # a generator cannot be closed while `anext` runs
            await next_answer


def names_in(answer: Answer) -> tuple[str, ...]:
    """Return the names that an answer has in place of addresses."""
    servers = answer.servers if isinstance(answer, PartialAnswer) else answer
    addresses = (server.address for server in servers) if isinstance(servers, tuple) else ()
    return tuple(dict.fromkeys(address for address in addresses if isinstance(address, str) and is_name(address)))


async def _resolved(answer: Answer, names: Collection[str], known: Known) -> Answer:
    """Return the answer with addresses in place of names. A name that cannot be resolved keeps its former addresses."""
    assert not isinstance(answer, str)
    servers, problem = (answer.servers, answer.problem) if isinstance(answer, PartialAnswer) else (answer, "")
    errors = await _look_up_all(names, known)
    addresses_by_name = {name: known.get(name, ()) for name in names}
    resolved = []
    for server in servers:
        if isinstance(server.address, str) and server.address in addresses_by_name:  # from JSON it may be of any type
            resolved += [FoundServer(address, server.port, server.weight) for address in addresses_by_name[server.address]]
        else:
            resolved.append(server)
    complete = partly(tuple(resolved), "; ".join(filter(None, (problem, *errors))))
    return remarked(complete, answer.remark) if isinstance(answer, PartialAnswer) else complete


async def _look_up_all(names: Collection[str], known: Known) -> list[str]:
    """Update ``known``; return an error text for each name, empty if it was resolved."""
    loop, limit = asyncio.get_running_loop(), asyncio.Semaphore(AT_ONCE)
    until = loop.time() + LIMIT_S

    async def look_up(name: str) -> str:
        try:
            async with asyncio.timeout_at(until), limit:
                entries = await loop.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError, TimeoutError) as error:
            return f"{name}: {getattr(error, 'strerror', None) or 'no name server answers'}"
        known[name] = tuple(dict.fromkeys(str(socket_address[0]) for *_, socket_address in entries))
        return ""

    return await asyncio.gather(*map(look_up, names))
