"""The ASGI middleware in front of every route, and the answers that refuse a request.

``Guard`` refuses requests for a foreign host name or from another site, notes the client's right for the routes to check with
``may``, and adds headers that keep a browser from doing more than the pages need.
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
    # Nothing inline runs, and nothing comes from elsewhere: a script in the name of a server stays a text if a template forgets
    # to escape it. No other site can show a page in a frame, and have somebody press its buttons.
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; form-action 'self'; "
        "base-uri 'none'; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",  # a question leads back to the page that asked it
    "Cross-Origin-Resource-Policy": "same-origin",
}
"""The headers that every answer gets."""

STATUSES: Final = {
    UnknownName: HTTPStatus.NOT_FOUND,
    NoAnswer: HTTPStatus.SERVICE_UNAVAILABLE,
    DaemonFault: HTTPStatus.INTERNAL_SERVER_ERROR,
}
"""How the API answers a request that the daemon refused; others conflict with the state of the node."""


def passed_on(error: ControlError) -> Response:
    """Return the answer that passes on why the daemon refused a request."""
    return failure(STATUSES.get(type(error), HTTPStatus.CONFLICT), str(error))


def failure(status: HTTPStatus, reason: str) -> Response:
    """Return an error as JSON."""
    headers = {"WWW-Authenticate": 'Bearer realm="relevo"'} if status is HTTPStatus.UNAUTHORIZED else None
    return Response(msgspec.json.encode({"error": reason}), status, headers, "application/json")


class Guard:
    """Lets requests through to ``app`` with ``scope["right"]``, what their client may do."""

    def __init__(self, app: ASGIApp, access: Access) -> None:
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a request."""
        if scope["type"] != "http":
            return  # there are no web sockets here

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
    """Return who sends a request, for the log."""
    return f"from {request.client.host}" if request.client is not None and request.client.host else "by the socket"


def may(scope: Scope, right: Right) -> bool:
    """Whether the client of a request may do something."""
    return bool(scope["right"] >= right)
