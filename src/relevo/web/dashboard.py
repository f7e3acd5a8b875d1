"""The routes of the dashboard. Pages are rendered on the server; ``relevo.js`` only polls for changes.

    GET /                                  the whole page: a handler in ``pages`` provides its content, ``rendering`` the frame
    GET /changes?of=/&seen=1800000000-7    the lines that have changed since that state (``live_updates``)
    GET /change?… POST /do                 a confirmation, and the change itself (``pages.confirm``)

Every page must work without JavaScript: it then reloads itself every ten seconds.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qsl, urlencode

import msgspec
from markupsafe import Markup
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Route

from relevo.errors import ControlError
from relevo.web.access_control import AccessPolicy, Permission, cookie_name
from relevo.web.daemon_client import Daemon, EventCache, SnapshotCache
from relevo.web.http_bodies import compress, read_body
from relevo.web.i18n import LANGUAGES
from relevo.web.live_updates import LiveUpdates
from relevo.web.middleware import error_response, has_permission
from relevo.web.page_context import Context, NotFound, ResponseCache, View
from relevo.web.pages import NOT_LIVE, PAGES
from relevo.web.pages.confirm import Actions
from relevo.web.rendering import (
    LANGUAGE_COOKIE,
    Layout,
    load_templates,
    local_url,
    path_and_query,
    require_login,
    translate_for,
    view_of,
)

MIN_GZIP_BYTES: Final = 500
"""Minimum size in bytes of a page or live update that is compressed."""
GZIP_LEVEL: Final = 6
"""Compression level for live updates, which are short and are sent every second."""


class Dashboard:
    """Serves the pages and their live updates."""

    def __init__(self, daemon: Daemon, cache: SnapshotCache, event_cache: EventCache) -> None:
        self._daemon = daemon
        self._cache = cache
        self._event_cache = event_cache
        self._templates = load_templates()
        self.layout = Layout(self._templates, cache)
        self._live = LiveUpdates(self._parts, self._templates.version)
        self._actions = Actions(daemon, cache, self.layout)
        self._responses = ResponseCache(daemon)

    def routes(self) -> list[BaseRoute]:
        return [
            *(Route(path, self._page) for path in PAGES),
            Route("/changes", self._changes),
            *self._actions.routes(),
            Route("/login", self._login, methods=["GET", "POST"]),
            Route("/logout", self._logout, methods=["POST"]),
            Route("/language/{code}", self._choose_language),
            Route("/static/{name}", self._static),
        ]

    async def _render(self, view: View) -> tuple[str, dict[str, Markup]]:
        """Return the title of a page, and its parts by name: the nodes in the header, and the content."""
        context = Context(view, await self._cache.snapshot(), await self._event_cache.latest(), self._daemon, self._responses)
        page = await PAGES[view.path](context)
        values = {"context": context, "snapshot": context.snapshot, "title": page.title, **page.values}
        parts = {"nodes": "nodes", "content": page.template}
        return page.title, {name: self._templates.render(template, view, values) for name, template in parts.items()}

    async def _parts(self, view: View) -> Mapping[str, str]:
        _, parts = await self._render(view)
        return {name: str(html) for name, html in parts.items()}

    async def _page(self, request: Request) -> Response:
        if redirect := require_login(request):
            return redirect
        view = view_of(request, request.url.path, request.url.query)
        try:
            title, parts = await self._render(view)
        except NotFound as error:
            return self.layout.error_page(request, str(error), HTTPStatus.NOT_FOUND, "Not found. It may have been removed.")
        except ControlError as error:
            return self.layout.unreachable(request, error)
        live = "" if view.path in NOT_LIVE else f"/changes?{urlencode({'of': view.url()})}"
        return compress(request, self.layout.page(request, title, parts, live=live), MIN_GZIP_BYTES)

    async def _changes(self, request: Request) -> Response:
        """Return the changes to a page since the browser's last poll."""
        if not has_permission(request.scope, Permission.READ):
            return error_response(HTTPStatus.UNAUTHORIZED, "sign-in required")
        path, query = path_and_query(request.query_params.get("of", ""))
        if path not in PAGES or path in NOT_LIVE:
            return error_response(HTTPStatus.NOT_FOUND, "page not found")
        try:
            changes = await self._live.changes(view_of(request, path, query), request.query_params.get("seen", ""))
        except NotFound as error:
            return error_response(HTTPStatus.NOT_FOUND, f"not found: {error}")
        except ControlError as error:
            return error_response(HTTPStatus.SERVICE_UNAVAILABLE, str(error))
        body, headers = msgspec.json.encode(changes), {"Cache-Control": "no-store"}
        return compress(request, Response(body, media_type="application/json", headers=headers), MIN_GZIP_BYTES, GZIP_LEVEL)

    # -- sign-in, language and static files ------------------------------------------------------------------------

    async def _login(self, request: Request) -> Response:
        if request.method == "GET":
            back = local_url(request.query_params.get("back") or request.headers.get("referer", ""))
            return self.layout.static_page(request, "Sign in", "login", error="", back=back)
        form = dict(parse_qsl((await read_body(request)).decode("utf-8", "replace")))
        token, back = form.get("token", ""), local_url(form.get("back", ""))
        access: AccessPolicy = request.scope["access"]
        if not access.is_valid_token(token):
            error = translate_for(request, "Invalid token.")
            return self.layout.static_page(request, "Sign in", "login", HTTPStatus.FORBIDDEN, error=error, back=back)
        response = RedirectResponse("/" if back.startswith("/login") else back, HTTPStatus.SEE_OTHER)
        # Behind a reverse proxy that terminates TLS, only the origin has the browser's scheme.
        uses_tls = request.url.scheme == "https" or request.headers.get("origin", "").startswith("https://")
        # The cookie is the token itself, so it is hidden from scripts and omitted from cross-site requests.
        response.set_cookie(cookie_name(request.headers), token, httponly=True, samesite="strict", secure=uses_tls)
        return response

    async def _logout(self, request: Request) -> Response:
        response = RedirectResponse("/", HTTPStatus.SEE_OTHER)
        response.delete_cookie(cookie_name(request.headers))
        return response

    async def _choose_language(self, request: Request) -> Response:
        response = RedirectResponse(local_url(request.headers.get("referer", "")), HTTPStatus.SEE_OTHER)
        if request.path_params["code"] in LANGUAGES:
            response.set_cookie(
                LANGUAGE_COOKIE, request.path_params["code"], max_age=365 * 86400, samesite="strict", httponly=True
            )
        return response

    async def _static(self, request: Request) -> Response:
        name = request.path_params["name"]
        if name not in self._templates.static:  # served from memory, so a client's input is never used as a path
            raise HTTPException(HTTPStatus.NOT_FOUND)
        kind = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}[name.rpartition(".")[2]]
        # The query is a digest of the content.
        cache_control = "public, max-age=31536000, immutable" if request.url.query else "no-cache"
        return Response(self._templates.static[name], media_type=kind, headers={"Cache-Control": cache_control})
