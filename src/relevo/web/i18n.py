"""Translation of the dashboard. The English text in the templates and the code is the key of each translation.

``translate`` handles fixed labels, and ``say`` handles status messages with values. Names, and text that comes from servers or
the operating system, are not translated.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from relevo.model.reason import Reason
from relevo.observe.explain import Sentence
from relevo.web.spanish import SPANISH

LANGUAGES: Final = ("en", "es")
MOST_TAGS: Final = 20
"""Maximum number of ``Accept-Language`` tags to parse. Browsers send a few, but a header can hold thousands."""


def translate(text: str, language: str) -> str:
    """Translate a text. A text without a translation is returned unchanged."""
    return SPANISH.get(text, text) if language == "es" else text


def say(said: Sentence | Reason | str, language: str) -> str:
    """Translate a status message. A plain string is a name or external text, and is returned unchanged."""
    if isinstance(said, str):
        return said
    if isinstance(said, Reason):
        return said.said(partial(translate, language=language))
    values = {name: say(value, language) if isinstance(value, Reason) else value for name, value in said.values.items()}
    return translate(said.template, language).format(**values)


def preferred(accepted: str) -> str:
    """Return the preferred language from an ``Accept-Language`` header (RFC 9110 §12.5.4)."""
    best, weight = "en", 0.0
    for part in accepted.split(",")[:MOST_TAGS]:
        tag, _, quality = part.strip().partition(";q=")
        try:
            value = float(quality or 1)
        except ValueError:
            continue
        if tag[:2].lower() in LANGUAGES and value > weight:  # es-MX matches es; the first tag wins a tie
            best, weight = tag[:2].lower(), value
    return best
