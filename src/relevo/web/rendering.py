"""Renders a page from its template, in the common frame and in the user's language.

Templates and static files are read once at startup, because the sandboxed web process cannot open files. In a template,
``_("State")`` translates a label, and ``message(…)`` translates a status message or reason. All other values are escaped and
shown unchanged.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import datetime
from functools import cache, partial
from hashlib import sha256
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from jinja2 import DictLoader, Environment, StrictUndefined
from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from relevo.errors import ControlError
from relevo.host.files import release_archive
from relevo.observe.wording import format_duration
from relevo.web import formatting
from relevo.web.access_control import AccessPolicy, Permission, cookie_name
from relevo.web.charts import RANGES
from relevo.web.daemon_client import SnapshotCache
from relevo.web.formatting import tone_of
from relevo.web.i18n import LANGUAGES, preferred_language, translate, translate_message
from relevo.web.middleware import has_permission
from relevo.web.page_context import View

# -- templates and static files ----------------------------------------------------------------------------------------


def _iso(at: float) -> str:
    return datetime.fromtimestamp(at).astimezone().isoformat(timespec="seconds")


def _clock(at: float) -> str:
    """Format a time for browsers without JavaScript. The user's time zone is unknown, so the node's zone is shown."""
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(at))


def _minute(at: float) -> str:
    return time.strftime("%H:%M", time.localtime(at))


def _label(text: str, *, language: str, **values: object) -> str:
    """Translate a label, and fill its placeholders if values are given."""
    return translate(text, language).format(**values) if values else translate(text, language)


def _printable(value: Any) -> Any:
    """Escape control characters in a template value, because names and check results come from untrusted sources."""
    if not isinstance(value, str) or isinstance(value, Markup) or value.isprintable():
        return value
    return "".join(char if char.isprintable() else f"\\x{ord(char):02x}" for char in value)


@cache
def load_templates() -> Templates:
    return Templates()


class Templates:
    """``static`` maps file names to their contents. ``version`` changes whenever a template or static file changes."""

    def __init__(self) -> None:
        directory = Path(__file__).parent
        self.static = release_archive.read_directory(directory / "static")
        sources = {name: text.decode() for name, text in release_archive.read_directory(directory / "templates").items()}
        self._environment = Environment(
            loader=DictLoader(sources),
            autoescape=True,
            finalize=_printable,
            undefined=StrictUndefined,  # a typo fails the tests instead of leaving a gap on the page
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
        )
        self._environment.filters.update(iso=_iso, clock=_clock, minute=_minute, duration=format_duration, tone=tone_of)
        self._environment.filters.update(
            count=formatting.count, bandwidth=formatting.bandwidth, latency=formatting.latency, percent=formatting.percent
        )
        self._environment.globals.update(static=self._static_url, RANGES=RANGES)
        self.version = sha256(b"".join([*self.static.values(), *map(str.encode, sources.values())])).hexdigest()[:8]
        for name in sources:  # compiled while modules can still be imported
            self._environment.get_template(name)

    def _static_url(self, name: str) -> str:
        """Return the URL of a static file. It contains a content hash, so browsers can cache the file indefinitely."""
        return f"/static/{name}?{sha256(self.static[name]).hexdigest()[:8]}"

    def render(self, name: str, view: View, values: Mapping[str, Any]) -> Markup:
        common = {
            "view": view,
            "_": partial(_label, language=view.language),
            "message": partial(translate_message, language=view.language),
        }
        assert not values.keys() & common.keys(), "a value would hide one that all templates use"
        return Markup(self._environment.get_template(f"{name}.html").render({**common, **values}))  # noqa: S704 - it is escaped


# -- the frame of a page -----------------------------------------------------------------------------------------------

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
            "signed_in": access.is_valid_token(request.cookies.get(cookie_name(request.headers), "")),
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
        """Return the error page for an unresponsive daemon. The browser repeats the request until it succeeds."""
        response = self.error_page(request, "The node is not responding", HTTPStatus.SERVICE_UNAVAILABLE, str(error))
        response.headers["Refresh"] = "3"
        return response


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
    fragment = url.partition("#")[2]
    path = "/" + path.lstrip("/")  # to a browser, //name is another site
    if path == "/do":  # the referrer of the links on an error page; it accepts only a form
        return "/"
    return quote(path, safe="/") + (f"?{query}" if query else "") + (f"#{fragment}" if fragment else "")


def path_and_query(url: str) -> tuple[str, str]:
    """Return the path and query of a URL from a client. Both are empty if the URL is invalid."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return "", ""
    return parts.path, parts.query
