"""Translation of the dashboard. The English text in the templates and the code is the key of each translation.

``translate`` handles fixed labels, and ``translate_message`` handles status messages with values. Names, and text that comes from
servers or the operating system, are not translated.

Translations are gettext catalogues, ``locale/LANGUAGE/LC_MESSAGES/relevo.po``. ``make docs`` compiles each into the ``relevo.mo``
beside it.
"""

from __future__ import annotations

import gettext
import io
import re
from functools import partial
from pathlib import Path
from typing import Final

from relevo.host.files import release_archive
from relevo.model.reason import Reason
from relevo.observe.explain import Sentence

LANGUAGES: Final = ("en", "es")
MAX_TAGS: Final = 20
"""Maximum number of ``Accept-Language`` tags to parse. Browsers send a few, but a header can hold thousands."""
WHOLE_LABELS: Final = ("connections", "clock", "drop connections")
LABEL_WORDS: Final = ("of all instances", "on all nodes", "of")
_LABEL_WORD: Final = re.compile(rf"^(?:{'|'.join(WHOLE_LABELS)})$|(?<= )(?:{'|'.join(LABEL_WORDS)})(?!\S)")
LOCALE: Final = Path(__file__).with_name("locale")
CATALOGUES: Final = {
    language: gettext.GNUTranslations(io.BytesIO(release_archive.read_bytes(LOCALE / language / "LC_MESSAGES" / "relevo.mo")))
    for language in LANGUAGES
    if language != "en"
}
"""The translations by language. They are loaded at import, because the sandboxed web process cannot open files."""


def translate(text: str, language: str) -> str:
    """Translate a text. A text without a translation is returned unchanged."""
    if not text or language not in CATALOGUES:  # the key of the catalogue's header is empty
        return text
    return CATALOGUES[language].gettext(text)


def translate_label(label: str, language: str) -> str:
    """Translate the words that join the names and commands in the label of an event."""
    return _LABEL_WORD.sub(lambda found: translate(found[0], language), label)


def translate_message(message: Sentence | Reason | str, language: str) -> str:
    """Translate a status message. A plain string is a name or external text, and is returned unchanged."""
    if isinstance(message, str):
        return message
    if isinstance(message, Reason):
        return message.render(partial(translate, language=language))
    values = {
        name: translate_message(value, language) if isinstance(value, Reason) else value for name, value in message.values.items()
    }
    return translate(message.template, language).format(**values)


def preferred_language(accepted: str) -> str:
    """Return the preferred language from an ``Accept-Language`` header (RFC 9110 §12.5.4)."""
    best, weight = "en", 0.0
    for part in accepted.split(",")[:MAX_TAGS]:
        tag, _, quality = part.strip().partition(";q=")
        try:
            value = float(quality or 1)
        except ValueError:
            continue
        if tag[:2].lower() in LANGUAGES and value > weight:  # es-MX matches es; the first tag wins a tie
            best, weight = tag[:2].lower(), value
    return best
