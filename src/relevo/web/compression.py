"""Compresses responses with gzip for clients that accept it.

Starlette's middleware compresses in threads, which this process may not start.
"""

from __future__ import annotations

import gzip

from starlette.requests import Request
from starlette.responses import Response


def compress(request: Request, response: Response, min_bytes: int, level: int = 1) -> Response:
    response.headers["Vary"] = "Accept-Encoding"  # also on short responses, so that caches keep the encodings apart
    if len(response.body) >= min_bytes and "gzip" in request.headers.get("accept-encoding", ""):
        response.body = gzip.compress(response.body, level, mtime=0)  # a timestamp would make equal responses differ
        response.headers["Content-Encoding"] = "gzip"
        response.headers["Content-Length"] = str(len(response.body))
    return response
