"""A URL with a list of servers."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator

from relevo.discovery.base import Token, every, refusal
from relevo.discovery.server_list import read_listing
from relevo.host.sockets.http_client import request
from relevo.model.discovery import Answer, PartialAnswer, Source, partly

_NEXT = re.compile(r"rel=\"?next\b")
"""Of a link to the next page (RFC 8288 §3.3)."""


def bearer(token: str) -> dict[str, str]:
    """Return the header with which a token is shown (RFC 6750 §2.1)."""
    return {"Authorization": f"Bearer {token}"} if token else {}


def watch(source: Source, token: Token) -> AsyncIterator[Answer]:
    """Ask every ``every_s``."""

    async def ask() -> Answer:
        shown = token()
        async with request(source.at, headers=bearer(shown), authority=source.authority) as answer:
            if answer.status != 200:
                raise await refusal(answer, shown)
            servers = read_listing(await answer.read())
        if _NEXT.search(answer.headers.get("link", "")) and not isinstance(servers, str | PartialAnswer):
            return partly(servers, "it is the first page of several; the others are not read")
        return servers

    return every(source, token, ask)
