"""The ASGI middleware in front of every route, and the error responses.

``Guard`` rejects requests with an unknown host name or from another site, stores the client's permission for the routes to check
with ``may``, and adds security headers.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

import msgspec
from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from relevo.errors import ControlError, DaemonFault, NoAnswer, UnknownName
from relevo.web.access_control import Access, Right

HEADERS: Final = {
    # Inline scripts and external resources are blocked, so a script in a server name cannot run even if a template fails to
    # escape it. Other sites cannot embed a page in a frame (clickjacking).
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; form-action 'self'; "
        "base-uri 'none'; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",  # the confirmation page uses the referrer to return to the previous page
    "Cross-Origin-Resource-Policy": "same-origin",
}
"""Headers that are added to every response."""

STATUSES: Final = {
    UnknownName: HTTPStatus.NOT_FOUND,
    NoAnswer: HTTPStatus.SERVICE_UNAVAILABLE,
    DaemonFault: HTTPStatus.INTERNAL_SERVER_ERROR,
}
"""The HTTP status for each type of daemon error. All other errors return 409 Conflict."""


def passed_on(error: ControlError) -> Response:
    """Convert a daemon error to an HTTP response."""
    return failure(STATUSES.get(type(error), HTTPStatus.CONFLICT), str(error))


def failure(status: HTTPStatus, reason: str) -> Response:
    """Return an error as JSON."""
    headers = {"WWW-Authenticate": 'Bearer realm="relevo"'} if status is HTTPStatus.UNAUTHORIZED else None
    return Response(msgspec.json.encode({"error": reason}), status, headers, "application/json")


class Guard:
    """Enforces the access policy, and passes requests to ``app`` with the client's permission in ``scope["right"]``."""

    def __init__(self, app: ASGIApp, access: Access) -> None:
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request."""
        if scope["type"] != "http":
            return  # WebSockets are not supported

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        headers = Headers(scope=scope)
        refused = self._access.refusal(scope["method"], headers)
        if refused is not None:
            is_browser = "text/html" in headers.get("accept", "")
            answer = PlainTextResponse(f"{refused.reason}.\n", refused.status) if is_browser else failure(*refused)
            await answer(scope, receive, send_with_headers)
            return
        scope["right"] = self._access.right(headers)
        scope["access"] = self._access
        await self._app(scope, receive, send_with_headers)


def who(request: HTTPConnection) -> str:
    """Describe the sender of a request, for the log."""
    return f"from {request.client.host}" if request.client is not None and request.client.host else "via the Unix socket"


def may(scope: Scope, right: Right) -> bool:
    """Whether the client of a request has a permission."""
    return bool(scope["right"] >= right)
