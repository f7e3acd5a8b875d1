"""Resolves the host names that a discovery source returns instead of addresses. Lists, Consul and Kubernetes may do so.

``with_addresses`` wraps the source's stream of results. A name becomes one server for each of its addresses.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Collection
from typing import Final

from relevo.discovery.server_list import is_host_name
from relevo.model.discovery import Answer, FoundServer, PartialAnswer, with_problem, with_remark

REFRESH_S: Final = 30.0
"""Seconds between two lookups of the same names. getaddrinfo(3) reports no TTL."""
RESOLVE_TIMEOUT_S: Final = 3.0
"""Timeout in seconds for resolving all names in a result. The result is delayed meanwhile."""
MAX_CONCURRENT: Final = 4
"""Number of concurrent lookups. Each uses a thread."""

AddressCache = dict[str, tuple[str, ...]]
"""The addresses of each name at its last successful lookup."""


async def with_addresses(answers: AsyncIterator[Answer]) -> AsyncIterator[Answer]:
    """Yield the results of a source with their names resolved. A result that contains names is repeated every ``REFRESH_S``."""
    cache: AddressCache = {}
    next_answer = asyncio.ensure_future(anext(answers))
    try:
        while True:
            try:
                answer = await next_answer
            except StopAsyncIteration:
                return
            next_answer = asyncio.ensure_future(anext(answers))
            names = host_names_in(answer)
            if not names:
                yield answer
                continue
            while not next_answer.done():  # the source may be silent for days while the addresses of its names change
                yield await _resolved(answer, names, cache)
                await asyncio.wait({next_answer}, timeout=REFRESH_S)
    finally:
        next_answer.cancel()
        with contextlib.suppress(BaseException):  # a generator cannot be closed while `anext` runs
            await next_answer


def host_names_in(answer: Answer) -> tuple[str, ...]:
    servers = answer.servers if isinstance(answer, PartialAnswer) else answer
    addresses = (server.address for server in servers) if isinstance(servers, tuple) else ()
    return tuple(dict.fromkeys(address for address in addresses if isinstance(address, str) and is_host_name(address)))


async def _resolved(answer: Answer, names: Collection[str], cache: AddressCache) -> Answer:
    """Return the result with addresses instead of names. A name that cannot be resolved keeps its previous addresses."""
    assert not isinstance(answer, str)
    servers, problem = (answer.servers, answer.problem) if isinstance(answer, PartialAnswer) else (answer, "")
    errors = await _look_up_all(names, cache)
    addresses_by_name = {name: cache.get(name, ()) for name in names}
    resolved = []
    for server in servers:
        if isinstance(server.address, str) and server.address in addresses_by_name:  # a JSON value may have any type
            resolved += [FoundServer(address, server.port, server.weight) for address in addresses_by_name[server.address]]
        else:
            resolved.append(server)
    complete = with_problem(tuple(resolved), "; ".join(filter(None, (problem, *errors))))
    return with_remark(complete, answer.remark) if isinstance(answer, PartialAnswer) else complete


async def _look_up_all(names: Collection[str], cache: AddressCache) -> list[str]:
    """Update ``cache``; return an error text for each name, empty if it was resolved."""
    loop, limit = asyncio.get_running_loop(), asyncio.Semaphore(MAX_CONCURRENT)
    deadline = loop.time() + RESOLVE_TIMEOUT_S

    async def look_up(name: str) -> str:
        try:
            async with asyncio.timeout_at(deadline), limit:
                entries = await loop.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError, TimeoutError) as error:
            return f"cannot resolve {name}: {getattr(error, 'strerror', None) or 'DNS query timed out'}"
        cache[name] = tuple(dict.fromkeys(str(socket_address[0]) for *_, socket_address in entries))
        return ""

    return await asyncio.gather(*map(look_up, names))
