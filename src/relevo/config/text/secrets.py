"""Detects secrets in a line, so that findings and excerpts do not print them.

The words of the line decide, not the keyword table: a misspelt ``auth_pas`` and a definition ``$AUTH_PASS=…`` have secrets too.
Hiding a harmless word is better than showing a secret.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final

from relevo.config.text.source import words

_CANDIDATE: Final = r'(?<![^\s{"])(\$?[A-Za-z_][\w-]*)(=|[\s"]+)(?=[^\s{}])'
_KEY: Final = r"hex:(?=[0-9A-Fa-f]{16})|https?://"
"""A key says what it is, wherever it stands; and the URLs of a configuration are those of webhooks, which are secrets."""
_ACCOUNT: Final = r"https?://(?=[^/\s]*@)"
"""Of a source of real servers, a URL is a secret only if it has an account."""
_LETTERS = re.compile(r"[^a-z]")
_TELLING: Final = ("pas", "psw", "pwd", "secret", "token", "webhook")
"""Parts of names whose value is a secret, also where they are misspelt."""
_HARMLESS: Final = ("passive", "authtype", "authentication", "authhmac", "activekey", "bypass")
"""Parts of names that look so, and have none."""
MASK: Final = "***"
SHORTEST: Final = 3
"""Shortest secret that is replaced anywhere in a message; a shorter one is replaced only where it is quoted alone."""


@lru_cache(maxsize=1024)
def is_secret(word: str) -> bool:
    """Whether the keyword or definition ``word`` has a secret as its value, judged by its name alone."""
    name = _LETTERS.sub("", word.lower())
    if any(harmless in name for harmless in _HARMLESS):
        return False
    return any(part in name for part in _TELLING) or name.endswith("key") or name.startswith(("auth", "lvssynck"))


@lru_cache(maxsize=256)  # a definition has the same lines each time that it is used
def secret_start(text: str) -> int:
    """Return the index in ``text`` at which the secret begins; its length if there is none."""
    named = next((match.end() for match in re.finditer(_CANDIDATE, text) if is_secret(match[1])), len(text))
    first = text.lstrip(' \t{"').split(maxsplit=1)[:1]
    key = re.search(_ACCOUNT if first == ["discover"] else _KEY, text)
    return named if key is None else min(named, key.start())


def masked_line(text: str) -> str:
    """Return a source line with an asterisk for every secret character, so that columns stay."""
    start = secret_start(text)
    return text[:start] + "*" * (len(text) - start)


def masked_message(message: str, line: str) -> str:
    """Return ``message`` without the secrets of the source line ``line``."""
    start = secret_start(line)
    if start == len(line):
        return message
    rest = line[start:]
    # The longest first: a part of a secret that is another word must not leave the rest of it.
    for word in sorted({*rest.split(), *map(str, words(rest))} - {"{", "}", ""}, key=len, reverse=True):
        shown = word if len(word) >= SHORTEST else f"'{word}'"
        message = message.replace(shown, MASK if shown == word else f"'{MASK}'")
    return message


class KnownSecrets:
    """Masks values that are known to be secrets, wherever they stand.

    A file may have a secret on every line, so a text is not searched for each: what stands at a place is looked up.
    """

    def __init__(self, secrets: Iterable[str]) -> None:
        self._secrets = {secret for secret in secrets if len(secret) >= SHORTEST}
        self._lengths = sorted({len(secret) for secret in self._secrets}, reverse=True)
        classes = (re.escape("".join({secret[index] for secret in self._secrets})) for index in range(SHORTEST))
        self._beginning = re.compile("(?=" + "".join(f"[{letters}]" for letters in classes) + ")") if self._secrets else None

    def masked(self, text: str, mask: str = "") -> str:
        """Return ``text`` with ``mask`` in place of each secret; without one, with an asterisk for each character."""
        parts, shown_from = [], 0
        for start, end in self._spans(text):
            if start >= shown_from:
                parts += [text[shown_from:start], mask or "*" * (end - start)]
            elif not mask:  # it overlaps the one before
                parts.append("*" * (end - shown_from))
            shown_from = max(shown_from, end)
        return "".join((*parts, text[shown_from:])) if parts else text

    def _spans(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield start and end of the longest secret at each place: one may be a part of another, whose rest would stay."""
        for start in map(re.Match.start, self._beginning.finditer(text)) if self._beginning else ():
            for length in self._lengths:
                if start + length <= len(text) and text[start : start + length] in self._secrets:
                    yield start, start + length
                    break
