"""Assembles whole pages from their sections, in the user's language."""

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
from relevo.web.access_control import COOKIE, Access, Right
from relevo.web.daemon_client import Feed
from relevo.web.i18n import LANGUAGES, preferred, translate
from relevo.web.middleware import may
from relevo.web.pages import View
from relevo.web.rendering import Templates

LANGUAGE: Final = "relevo_language"
"""The cookie that stores the selected language."""
WORDS: Final = ("name", "service", "find", "page", "since", "until", "zone")
"""Query parameters that pages use. Others are ignored, so arbitrary parameters cannot fill the ``live_updates`` cache."""


class Frame:
    """Puts parts into pages."""

    def __init__(self, templates: Templates, feed: Feed) -> None:
        self._templates = templates
        self._feed = feed

    def whole(
        self, request: Request, heading: str, parts: Mapping[str, Markup], *, live: str = "", status: int = HTTPStatus.OK
    ) -> Response:
        """Return a page. If ``live`` is set, the page polls that URL for updates."""
        access: Access = request.scope["access"]
        node = self._feed.name if self._feed.name and may(request.scope, Right.READ) else "Relevo"
        values = {
            "heading": heading,
            "title": f"{heading} · {node}",
            "parts": parts,
            "live": live,
            "now": f"{time.time():.1f}",
            "here": request.url.path,
            "node": node,
            "version": self._templates.version,
            "signed_in": COOKIE in request.cookies,
            "can_sign_in": bool(access.read_token or access.write_token),
        }
        page = self._templates.part("base", view_of(request, request.url.path, request.url.query), values)
        return HTMLResponse(str(page), status, {"Cache-Control": "no-store"})

    def plain(self, request: Request, heading: str, template: str, status: int = HTTPStatus.OK, **values: Any) -> Response:
        """Return a page of one part that is not kept up to date. Its heading is in English."""
        part = self._templates.part(template, view_of(request, request.url.path, ""), values)
        return self.whole(request, word(request, heading), {template: part}, status=status)

    def problem(self, request: Request, heading: str, status: int, problem: str, back: str = "/") -> Response:
        """Return an error page."""
        return self.plain(request, heading, "problem", status, problem=word(request, problem), back=back)

    def unreachable(self, request: Request, error: ControlError) -> Response:
        """Return the error page for an unresponsive daemon."""
        return self.problem(request, "The node is not responding", HTTPStatus.SERVICE_UNAVAILABLE, str(error))


def language_of(request: Request) -> str:
    """Return the language for a request: the selected one, or else the browser's preference."""
    chosen = request.cookies.get(LANGUAGE, "")
    return chosen if chosen in LANGUAGES else preferred(request.headers.get("accept-language", ""))


def word(request: Request, text: str) -> str:
    """Translate a text into the language of a request."""
    return translate(text, language_of(request))


def view_of(request: Request, path: str, query: str) -> View:
    """Return the view of a page for the client that sent a request."""
    return View(
        path,
        tuple((name, value) for name, value in parse_qsl(query) if name in WORDS),
        language_of(request),
        may(request.scope, Right.WRITE),
    )


def to_login(request: Request) -> Response | None:
    """Redirect a client without read permission to the sign-in page, which then returns to this page."""
    if may(request.scope, Right.READ):
        return None
    here = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    return RedirectResponse(f"/login?{urlencode({'back': here})}", HTTPStatus.SEE_OTHER)


def local(address: str) -> str:
    """Reduce a URL to a local one, so that a form cannot redirect to another site."""
    path, query = path_and_query(address)
    path = "/" + path.lstrip("/")  # to a browser, //name is another site
    return quote(path, safe="/") + (f"?{query}" if query else "")


def path_and_query(address: str) -> tuple[str, str]:
    """Return the path and query of a URL from a client. Both are empty if the URL is invalid."""
    try:
        parts = urlsplit(address)
    except ValueError:
        return "", ""
    return parts.path, parts.query
