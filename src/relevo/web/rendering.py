"""Templates and static files. They are read once at startup, because the sandboxed web process cannot open files.

In a template, ``_("State")`` translates a label, and ``message(…)`` translates a status message or reason. All other
values are escaped and shown unchanged.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import datetime
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from jinja2 import DictLoader, Environment, StrictUndefined
from markupsafe import Markup

from relevo.host.files import release_archive
from relevo.observe.event_history import EVENT_LABELS
from relevo.observe.explain import format_duration
from relevo.web import units
from relevo.web.charts import RANGES
from relevo.web.i18n import translate, translate_message
from relevo.web.page_context import View
from relevo.web.states import tone_of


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
            count=units.count, bandwidth=units.bandwidth, latency=units.latency, percent=units.percent
        )
        self._environment.globals.update(static=self._static_url, EVENT_LABELS=EVENT_LABELS, RANGES=RANGES)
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
