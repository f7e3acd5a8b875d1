"""Reads request bodies with size and time limits."""

from __future__ import annotations

import asyncio
from typing import Final

from starlette.requests import Request

MAX_BODY: Final = 1 << 16
"""Maximum size of a request body, in bytes."""
BODY_S: Final = 10.0
"""Timeout for receiving a request body, in seconds."""


class TooLong(Exception):
    """The body is larger than ``MAX_BODY`` bytes."""


class TooSlow(Exception):
    """The body was not received within ``BODY_S``."""


async def body_of(request: Request) -> bytes:
    """Return the body of a request. Raise ``TooLong`` or ``TooSlow`` as soon as a limit is exceeded."""
    body = bytearray()  # ``Content-Length`` is not used, because a client can omit it and send indefinitely
    try:
        async with asyncio.timeout(BODY_S):
            async for part in request.stream():
                body += part
                if len(body) > MAX_BODY:
                    raise TooLong
    except TimeoutError:
        raise TooSlow from None
    return bytes(body)
