"""What the pages say in other languages. English is what the templates and the code say, and is the key of each translation.

``translate`` is for words of the pages themselves, ``say`` for what is said of the state. Names, and the words of servers and
systems, stay as they are.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from relevo.model.reason import Reason
from relevo.observe.explain import Sentence
from relevo.web.spanish import SPANISH

LANGUAGES: Final = ("en", "es")
MOST_TAGS: Final = 20
"""Languages of an ``Accept-Language`` that are read: browsers name a few, and a header has room for thousands."""


def translate(text: str, language: str) -> str:
    """Return a text in another language; one that is not known stays."""
    return SPANISH.get(text, text) if language == "es" else text


def say(said: Sentence | Reason | str, language: str) -> str:
    """Return what is said of the state in another language. A text is a name, or somebody else's words."""
    if isinstance(said, str):
        return said
    if isinstance(said, Reason):
        return said.said(partial(translate, language=language))
    values = {name: say(value, language) if isinstance(value, Reason) else value for name, value in said.values.items()}
    return translate(said.template, language).format(**values)


def preferred(accepted: str) -> str:
    """Return the language that a browser prefers, by its ``Accept-Language`` (RFC 9110 §12.5.4)."""
    best, weight = "en", 0.0
    for part in accepted.split(",")[:MOST_TAGS]:
        tag, _, quality = part.strip().partition(";q=")
        try:
            value = float(quality or 1)
        except ValueError:
            continue
        if tag[:2].lower() in LANGUAGES and value > weight:  # es-MX is Spanish too; of two that weigh the same the first counts
            best, weight = tag[:2].lower(), value
    return best
