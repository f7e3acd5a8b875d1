"""Discovers real servers by polling a URL that returns a server list."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator

from relevo.discovery.base import Token, every, refusal
from relevo.discovery.server_list import read_listing
from relevo.host.sockets.http_client import request
from relevo.model.discovery import Answer, PartialAnswer, Source, partly

_NEXT = re.compile(r"rel=\"?next\b")
"""Matches a link to the next page (RFC 8288 §3.3)."""


def bearer(token: str) -> dict[str, str]:
    """Return the ``Authorization`` header for a bearer token (RFC 6750 §2.1)."""
    return {"Authorization": f"Bearer {token}"} if token else {}


def watch(source: Source, token: Token) -> AsyncIterator[Answer]:
    """Poll the URL every ``every_s`` seconds."""

    async def ask() -> Answer:
        shown = token()
        async with request(source.at, headers=bearer(shown), authority=source.authority) as answer:
            if answer.status != 200:
                raise await refusal(answer, shown)
            servers = read_listing(await answer.read())
        if _NEXT.search(answer.headers.get("link", "")) and not isinstance(servers, str | PartialAnswer):
            return partly(servers, "the response is paginated, and only the first page is read")
        return servers

    return every(source, token, ask)
