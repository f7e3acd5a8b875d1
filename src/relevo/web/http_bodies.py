"""The bodies of HTTP messages: reads requests with size and time limits, and compresses responses with gzip."""

from __future__ import annotations

import asyncio
import gzip
from http import HTTPStatus
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

MAX_BODY: Final = 1 << 16
"""Maximum size of a request body, in bytes."""
BODY_TIMEOUT_S: Final = 10.0
"""Timeout for receiving a request body, in seconds."""


async def read_body(request: Request) -> bytes:
    """Return the body of a request. Raise ``HTTPException`` as soon as a limit is exceeded."""
    body = bytearray()  # ``Content-Length`` is not used, because a client can omit it and send indefinitely
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            async for chunk in request.stream():
                body += chunk
                if len(body) > MAX_BODY:
                    reason = f"the request body exceeds the limit of {MAX_BODY} bytes"
                    raise HTTPException(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, reason)
    except TimeoutError:
        reason = f"the request body was not received within {BODY_TIMEOUT_S:g} s"
        # The start of the next request is unknown (RFC 9110 §15.5.9).
        raise HTTPException(HTTPStatus.REQUEST_TIMEOUT, reason, {"Connection": "close"}) from None
    return bytes(body)


def compress(request: Request, response: Response, min_bytes: int, level: int = 1) -> Response:
    """Compress a response with gzip if the client accepts that.

    Starlette's middleware compresses in threads, which this process may not start.
    """
    response.headers["Vary"] = "Accept-Encoding"  # also on short responses, so that caches keep the encodings apart
    if len(response.body) >= min_bytes and "gzip" in request.headers.get("accept-encoding", ""):
        response.body = gzip.compress(response.body, level, mtime=0)  # a timestamp would make equal responses differ
        response.headers["Content-Encoding"] = "gzip"
        response.headers["Content-Length"] = str(len(response.body))
    return response
