"""The routes of the dashboard. Pages are rendered on the server; ``relevo.js`` only polls for changed sections.

    GET /                                  the whole page: ``pages`` defines its sections, ``layout`` assembles them
    GET /changes?of=/&seen=1800000000-7    the lines that have changed since that state (``live_updates``)
    GET /change?… POST /do                 a confirmation, and the change itself (``actions``)

Every page must work without JavaScript: it then reloads itself every ten seconds.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode

import msgspec
from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Route

from relevo.api import schema
from relevo.errors import ControlError
from relevo.model.service_table import ConnectionFilter
from relevo.observe.rates import EVERY_S as RATES_S
from relevo.observe.rates import Sample
from relevo.web.access_control import COOKIE, Access, Right
from relevo.web.actions import Changing
from relevo.web.compression import packed
from relevo.web.daemon_client import Daemon, Feed, ask
from relevo.web.event_cache import News
from relevo.web.events import NO_BUFFER
from relevo.web.i18n import LANGUAGES
from relevo.web.layout import LANGUAGE, Frame, local, path_and_query, to_login, view_of, word
from relevo.web.live_updates import Live
from relevo.web.middleware import failure, may
from relevo.web.pages import KINDS, Missing, State, View
from relevo.web.rendering import load_templates
from relevo.web.request_body import body_of

LISTED: Final = 200
"""Maximum rows on the connections page."""
SHORT: Final = 500
"""Bytes up to which pages and changes are not compressed."""
GZIP_LEVEL: Final = 6
"""For changes, which come every second, and are short."""
LOAD_AGAIN: Final = '<meta http-equiv="refresh" content="0">'
"""A fragment that makes a browser reload the page."""


class Dashboard:
    """Serves the pages, and what changes on them."""

    def __init__(self, daemon: Daemon, feed: Feed, news: News) -> None:
        self._daemon = daemon
        self._feed = feed
        self._news = news
        self._templates = load_templates()
        self._frame = Frame(self._templates, feed)
        self._live = Live(self._render, self._templates.version)
        self._changing = Changing(daemon, feed, self._frame)
        self._rates: tuple[float, dict[str, list[Sample]]] = (-RATES_S, {})  # the time of the last fetch, and its result

    def routes(self) -> list[BaseRoute]:
        return [
            *(Route(path, self._page) for path in KINDS),
            Route("/connections", self._connections),
            Route("/changes", self._changes),
            Route("/live", self._former_stream),
            *self._changing.routes(),
            Route("/login", self._login, methods=["GET", "POST"]),
            Route("/logout", self._logout, methods=["POST"]),
            Route("/language/{code}", self._choose_language),
            Route("/static/{name}", self._static),
        ]

    async def _state(self) -> State:
        snapshot = await self._feed.snapshot()
        at, rates = self._rates
        if time.monotonic() - at >= RATES_S:  # the daemon takes no new sample before then
            rates = (await ask(self._daemon, schema.Rates())).services
            self._rates = (time.monotonic(), rates)
        return State(snapshot, rates, await self._news.latest())

    async def _parts(self, view: View) -> tuple[str, dict[str, Markup]]:
        """Return the heading of a page, and its parts by name. A whole page and its changes both come from here."""
        kind, state = KINDS[view.path], await self._state()
        heading, values = kind.content(view, state)
        values["snapshot"] = state.snapshot
        return heading, {name: self._templates.part(name, view, values) for name in kind.parts}

    async def _render(self, view: View) -> Mapping[str, str]:
        _, parts = await self._parts(view)
        return {name: str(html) for name, html in parts.items()}

    async def _page(self, request: Request) -> Response:
        if refused := to_login(request):
            return refused
        view = view_of(request, request.url.path, request.url.query)
        try:
            heading, parts = await self._parts(view)
        except Missing as error:
            return self._frame.problem(request, str(error), HTTPStatus.NOT_FOUND, "Not found. It may have been removed.")
        except ControlError as error:
            return self._frame.unreachable(request, error)
        shown = view.path + (f"?{request.url.query}" if request.url.query else "")
        page = self._frame.whole(request, heading, parts, live=f"/changes?{urlencode({'of': shown})}")
        return packed(request, page, SHORT)

    async def _changes(self, request: Request) -> Response:
        """Return the changes to a page since the browser's last poll."""
        if not may(request.scope, Right.READ):
            return failure(HTTPStatus.UNAUTHORIZED, "sign-in required")
        path, query = path_and_query(request.query_params.get("of", ""))
        if path not in KINDS:
            return failure(HTTPStatus.NOT_FOUND, "page not found")
        try:
            changes = await self._live.changes(view_of(request, path, query), request.query_params.get("seen", ""))
        except Missing as error:
            return failure(HTTPStatus.NOT_FOUND, f"not found: {error}")
        except ControlError as error:
            return failure(HTTPStatus.SERVICE_UNAVAILABLE, str(error))
        body, headers = msgspec.json.encode(changes), {"Cache-Control": "no-store"}
        return packed(request, Response(body, media_type="application/json", headers=headers), SHORT, GZIP_LEVEL)

    async def _former_stream(self, request: Request) -> Response:
        """Make the open pages of an older release reload: they expect server-sent events at this path."""
        if not may(request.scope, Right.READ):
            return failure(HTTPStatus.UNAUTHORIZED, "sign-in required")
        parts = dict.fromkeys(("node", "service", "server", "latest", "wiring"), LOAD_AGAIN)
        return Response(b"data: %s\n\n" % msgspec.json.encode(parts), media_type="text/event-stream", headers=NO_BUFFER)

    async def _connections(self, request: Request) -> Response:
        if refused := to_login(request):
            return refused
        query: dict[str, Any] = {name: request.query_params.get(name, "") for name in ("client", "virtual", "server")}
        problem, answer = "", schema.ConnectionList()
        try:
            selection = ConnectionFilter(**query)
            selection.test()  # raises ``ValueError`` for an invalid address, which the form then displays
            await self._feed.snapshot()  # for the name of the node
            answer = await ask(self._daemon, schema.Connections(selection, limit=LISTED))
        except (ValueError, ControlError) as error:
            problem = str(error)
        return self._frame.plain(request, "Connections", "connections", asked=query, problem=problem, answer=answer)

    # -- sign-in, language and static files ------------------------------------------------------------------------

    async def _login(self, request: Request) -> Response:
        if request.method == "GET":
            back = local(request.query_params.get("back") or request.headers.get("referer", ""))
            return self._frame.plain(request, "Sign in", "login", problem="", back=back)
        form = dict(parse_qsl((await body_of(request)).decode("utf-8", "replace")))
        token, back = form.get("token", ""), local(form.get("back", ""))
        access: Access = request.scope["access"]
        if not access.knows(token):
            problem = word(request, "Invalid token.")
            return self._frame.plain(request, "Sign in", "login", HTTPStatus.FORBIDDEN, problem=problem, back=back)
        response = RedirectResponse("/" if back.startswith("/login") else back, HTTPStatus.SEE_OTHER)
        # The cookie is the token itself: no script may read it, and no request that another site causes carries it.
        response.set_cookie(COOKIE, token, httponly=True, samesite="strict", secure=request.url.scheme == "https")
        return response

    async def _logout(self, _: Request) -> Response:
        response = RedirectResponse("/", HTTPStatus.SEE_OTHER)
        response.delete_cookie(COOKIE)
        return response

    async def _choose_language(self, request: Request) -> Response:
        response = RedirectResponse(local(request.headers.get("referer", "")), HTTPStatus.SEE_OTHER)
        if request.path_params["code"] in LANGUAGES:
            response.set_cookie(LANGUAGE, request.path_params["code"], max_age=365 * 86400, samesite="strict", httponly=True)
        return response

    async def _static(self, request: Request) -> Response:
        name = request.path_params["name"]
        if name not in self._templates.static:  # they are in memory: no name from outside ever becomes a path
            return failure(HTTPStatus.NOT_FOUND, "file not found")
        kind = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}[name.rpartition(".")[2]]
        keep = "public, max-age=31536000, immutable" if request.url.query else "no-cache"  # the query is a digest of the content
        return Response(self._templates.static[name], media_type=kind, headers={"Cache-Control": keep})
