"""Bodies of requests, within limits."""

from __future__ import annotations

import asyncio
from typing import Final

from starlette.requests import Request

MAX_BODY: Final = 1 << 16
"""Longest body of a request, in bytes."""
BODY_S: Final = 10.0
"""Seconds that a body may take."""


class TooLong(Exception):
    """A body with more than ``MAX_BODY`` bytes."""


class TooSlow(Exception):
    """A body that has not come within ``BODY_S``."""


async def body_of(request: Request) -> bytes:
    """Return the body of a request; ``TooLong`` or ``TooSlow`` as soon as it is."""
    body = bytearray()  # not ``Content-Length``: a client may leave it out, and send for ever
    try:
        async with asyncio.timeout(BODY_S):
            async for part in request.stream():
                body += part
                if len(body) > MAX_BODY:
                    raise TooLong
    except TimeoutError:
        raise TooSlow from None
    return bytes(body)
