"""Whole pages: what is around their parts, in the language of who looks at them."""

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
"""The cookie with the language that somebody chose."""
WORDS: Final = ("name", "service", "find", "page", "since", "until", "zone")
"""Words of a query that pages read. Others make no other page: whoever invents some does not fill the memory (``live``)."""


class Frame:
    """Puts parts into pages."""

    def __init__(self, templates: Templates, feed: Feed) -> None:
        self._templates = templates
        self._feed = feed

    def whole(
        self, request: Request, heading: str, parts: Mapping[str, Markup], *, live: str = "", status: int = HTTPStatus.OK
    ) -> Response:
        """Return a page; one with an address where it is ``live`` is kept up to date."""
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
        """Return a page that says why something is not there, or was not done."""
        return self.plain(request, heading, "problem", status, problem=word(request, problem), back=back)

    def unreachable(self, request: Request, error: ControlError) -> Response:
        """Return the page of a daemon that does not answer."""
        return self.problem(request, "The node does not answer", HTTPStatus.SERVICE_UNAVAILABLE, str(error))


def language_of(request: Request) -> str:
    """Return the language of who sends a request: the one that was chosen, else the browser's."""
    chosen = request.cookies.get(LANGUAGE, "")
    return chosen if chosen in LANGUAGES else preferred(request.headers.get("accept-language", ""))


def word(request: Request, text: str) -> str:
    """Return a text in the language of who sends a request."""
    return translate(text, language_of(request))


def view_of(request: Request, path: str, query: str) -> View:
    """Return a page as who sends a request looks at it."""
    return View(
        path,
        tuple((name, value) for name, value in parse_qsl(query) if name in WORDS),
        language_of(request),
        may(request.scope, Right.WRITE),
    )


def to_login(request: Request) -> Response | None:
    """Lead who must sign in to where that is done, and then back here."""
    if may(request.scope, Right.READ):
        return None
    here = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    return RedirectResponse(f"/login?{urlencode({'back': here})}", HTTPStatus.SEE_OTHER)


def local(address: str) -> str:
    """Return an address as one of this site: a form must not lead elsewhere."""
    path, query = path_and_query(address)
    path = "/" + path.lstrip("/")  # to a browser, //name is another site
    return quote(path, safe="/") + (f"?{query}" if query else "")


def path_and_query(address: str) -> tuple[str, str]:
    """Return these parts of an address that a client has sent; both are empty if it is no address."""
    try:
        parts = urlsplit(address)
    except ValueError:
        return "", ""
    return parts.path, parts.query
