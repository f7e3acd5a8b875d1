"""The ASGI middleware in front of every route, and the error responses.

``AccessMiddleware`` rejects requests with an unknown host name or from another site, stores the client's permission for the
routes to check with ``has_permission``, and adds security headers.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

import msgspec
from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from relevo.errors import DaemonInternalError, NoResponse, UnknownName
from relevo.web.access_control import AccessPolicy, Permission

SECURITY_HEADERS: Final = {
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
    NoResponse: HTTPStatus.SERVICE_UNAVAILABLE,
    DaemonInternalError: HTTPStatus.INTERNAL_SERVER_ERROR,
}
"""The HTTP status for each type of daemon error. All other errors return 409 Conflict."""


def error_response(status: HTTPStatus, reason: str) -> Response:
    """Return an error as JSON."""
    headers = {"WWW-Authenticate": 'Bearer realm="relevo"'} if status is HTTPStatus.UNAUTHORIZED else None
    return Response(msgspec.json.encode({"error": reason}), status, headers, "application/json")


class AccessMiddleware:
    """Enforces the access policy, and passes requests to ``app`` with the client's permission in ``scope["permission"]``."""

    def __init__(self, app: ASGIApp, access: AccessPolicy) -> None:
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return  # WebSockets are not supported

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(SECURITY_HEADERS)
            await send(message)

        headers = Headers(scope=scope)
        rejection = self._access.rejection(scope["method"], headers)
        if rejection is not None:
            is_browser = "text/html" in headers.get("accept", "")
            response = PlainTextResponse(f"{rejection.reason}.\n", rejection.status) if is_browser else error_response(*rejection)
            await response(scope, receive, send_with_headers)
            return
        scope["permission"] = self._access.permission(headers)
        scope["access"] = self._access
        await self._app(scope, receive, send_with_headers)


def client_description(request: HTTPConnection) -> str:
    """Describe the sender of a request, for the log. The pages show this text in every language."""
    return request.client.host if request.client is not None and request.client.host else "Unix socket"


def has_permission(scope: Scope, permission: Permission) -> bool:
    return bool(scope["permission"] >= permission)
