"""Reads request bodies with size and time limits."""

from __future__ import annotations

import asyncio
from typing import Final

from starlette.requests import Request

MAX_BODY: Final = 1 << 16
"""Maximum size of a request body, in bytes."""
BODY_TIMEOUT_S: Final = 10.0
"""Timeout for receiving a request body, in seconds."""


class BodyTooLarge(Exception):
    """The body is larger than ``MAX_BODY`` bytes."""


class BodyTimeout(Exception):
    """The body was not received within ``BODY_TIMEOUT_S``."""


async def read_body(request: Request) -> bytes:
    """Return the body of a request. Raise ``BodyTooLarge`` or ``BodyTimeout`` as soon as a limit is exceeded."""
    body = bytearray()  # ``Content-Length`` is not used, because a client can omit it and send indefinitely
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            async for chunk in request.stream():
                body += chunk
                if len(body) > MAX_BODY:
                    raise BodyTooLarge
    except TimeoutError:
        raise BodyTimeout from None
    return bytes(body)
