"""Puts the content of a page into the common frame, in the user's language."""

from __future__ import annotations

import time
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from relevo.errors import ControlError
from relevo.web.access_control import COOKIE, AccessPolicy, Permission
from relevo.web.daemon_client import SnapshotCache
from relevo.web.i18n import LANGUAGES, preferred_language, translate
from relevo.web.middleware import has_permission
from relevo.web.page_context import View
from relevo.web.rendering import Templates

LANGUAGE_COOKIE: Final = "relevo_language"
"""The cookie that stores the selected language."""
QUERY_PARAMETERS: Final = (
    *("name", "service", "server", "virtual", "client", "find"),
    *("since", "until", "zone", "range", "chart", "sort", "page"),
)
"""Query parameters that pages use. Others are ignored, so arbitrary parameters cannot fill the ``live_updates`` cache."""


class Layout:
    def __init__(self, templates: Templates, cache: SnapshotCache) -> None:
        self._templates = templates
        self._cache = cache

    def page(
        self, request: Request, title: str, parts: Mapping[str, Markup], *, live: str = "", status: int = HTTPStatus.OK
    ) -> Response:
        """Return a page. If ``live`` is set, the page polls that URL for updates."""
        access: AccessPolicy = request.scope["access"]
        node = self._cache.name if self._cache.name and has_permission(request.scope, Permission.READ) else "Relevo"
        values = {
            "title": f"{title} · {node}",
            "parts": parts,
            "live": live,
            "now": f"{time.time():.1f}",
            "version": self._templates.version,
            "signed_in": COOKIE in request.cookies,
            "can_sign_in": bool(access.read_token or access.write_token),
        }
        html = self._templates.render("base", view_of(request, request.url.path, request.url.query), values)
        return HTMLResponse(str(html), status, {"Cache-Control": "no-store"})

    def static_page(self, request: Request, heading: str, template: str, status: int = HTTPStatus.OK, **values: Any) -> Response:
        """Return a page without live updates. ``heading`` is in English and is translated here."""
        title = translate_for(request, heading)
        content = self._templates.render(template, view_of(request, request.url.path, ""), {"title": title, **values})
        return self.page(request, title, {"content": content}, status=status)

    def error_page(self, request: Request, heading: str, status: int, error: str, back: str = "/") -> Response:
        return self.static_page(request, heading, "error", status, error=translate_for(request, error), back=back)

    def unreachable(self, request: Request, error: ControlError) -> Response:
        """Return the error page for an unresponsive daemon."""
        return self.error_page(request, "The node is not responding", HTTPStatus.SERVICE_UNAVAILABLE, str(error))


def language_of(request: Request) -> str:
    """Return the language for a request: the selected one, or else the browser's preference."""
    chosen = request.cookies.get(LANGUAGE_COOKIE, "")
    return chosen if chosen in LANGUAGES else preferred_language(request.headers.get("accept-language", ""))


def translate_for(request: Request, text: str) -> str:
    return translate(text, language_of(request))


def view_of(request: Request, path: str, query: str) -> View:
    """Return the view of a page for the client that sent a request."""
    return View(
        path,
        tuple((name, value) for name, value in parse_qsl(query) if name in QUERY_PARAMETERS),
        language_of(request),
        has_permission(request.scope, Permission.WRITE),
    )


def require_login(request: Request) -> Response | None:
    """Redirect a client without read permission to the sign-in page, which then returns to this page."""
    if has_permission(request.scope, Permission.READ):
        return None
    here = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    return RedirectResponse(f"/login?{urlencode({'back': here})}", HTTPStatus.SEE_OTHER)


def local_url(url: str) -> str:
    """Reduce a URL to a local one, so that a form cannot redirect to another site."""
    path, query = path_and_query(url)
    path = "/" + path.lstrip("/")  # to a browser, //name is another site
    return quote(path, safe="/") + (f"?{query}" if query else "")


def path_and_query(url: str) -> tuple[str, str]:
    """Return the path and query of a URL from a client. Both are empty if the URL is invalid."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return "", ""
    return parts.path, parts.query
