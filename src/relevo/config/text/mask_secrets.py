"""Detects secrets in the lines of a configuration, so that diagnostics and excerpts do not print them.

    masked_line("auth_pass s3cret")  →  "auth_pass ******"

A secret begins after a name that suggests one, or where a key or a URL begins, and runs to the end of its line. The words of the
line decide, not the keyword table: a misspelt ``auth_pas`` and a definition ``$AUTH_PASS=…`` have secrets too. Hiding a harmless
word is better than showing a secret.

A macro can carry a secret into a line that does not look secret. Such values are collected, and ``KnownSecrets`` masks them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final

from relevo.config.text.tokenizer import words

_NAME_BEFORE_VALUE: Final = r"""(?x)
    (?<![^\s{"])                      # at the start of a word
    (?P<name>\$?[A-Za-z_][\w-]*)      # a keyword, or the name of a definition
    (?:=|[\s"]+) (?=[^\s{}])          # and a value, which is not a brace
    """
_KEY_OR_URL: Final = r"hex:(?=[0-9A-Fa-f]{16})|https?://"
"""Secrets that are recognised by their form. A webhook URL is a secret, because it allows any client to post."""
_URL_WITH_CREDENTIALS: Final = r"https?://(?=[^/\s]*@)"
"""The only URLs that are secrets in a ``discover`` line."""
_NOT_A_LETTER = re.compile(r"[^a-z]")
_SECRET_PARTS: Final = ("pas", "psw", "pwd", "secret", "token", "webhook")
"""A name that contains one of these has a secret as its value. They are short, so that they match misspelt names too."""
_REQUEST_DATA: Final = ("header", "headers", "headerfile", "hdr", "body", "send", "sendhex", "sendfile", "sendbinary")
"""The data that a health check sends may contain credentials. HAProxy's names are included as likely mistakes."""
_HARMLESS_PARTS: Final = ("passive", "authtype", "authentication", "authhmac", "activekey", "bypass")
MASK: Final = "***"
MIN_SECRET_LENGTH: Final = 3
"""Shortest secret that is replaced anywhere in a message; a shorter one is replaced only where it is quoted alone."""


@lru_cache(maxsize=1024)
def is_secret(word: str) -> bool:
    """Whether the keyword or definition ``word`` has a secret as its value, judged by its name alone."""
    name = _NOT_A_LETTER.sub("", word.lower())
    if any(part in name for part in _HARMLESS_PARTS):
        return False
    if name in _REQUEST_DATA:
        return True
    return any(part in name for part in _SECRET_PARTS) or name.endswith("key") or name.startswith(("auth", "lvssynck"))


@lru_cache(maxsize=256)  # a definition has the same lines each time that it is used
def secret_start(text: str) -> int:
    """Return the index in ``text`` at which the secret begins; its length if there is none."""
    by_name = next((match.end() for match in re.finditer(_NAME_BEFORE_VALUE, text) if is_secret(match["name"])), len(text))
    is_discover = text.lstrip(' \t{"').split(maxsplit=1)[:1] == ["discover"]
    by_form = re.search(_URL_WITH_CREDENTIALS if is_discover else _KEY_OR_URL, text)
    return by_name if by_form is None else min(by_name, by_form.start())


def masked_line(text: str) -> str:
    """Return a source line with an asterisk for every secret character, so that columns are preserved."""
    start = secret_start(text)
    return text[:start] + "*" * (len(text) - start)


def masked_message(message: str, line: str) -> str:
    """Return ``message`` without the secrets of the source line ``line``."""
    start = secret_start(line)
    if start == len(line):
        return message
    secret = line[start:]
    parts = {*secret.split(), *map(str, words(secret))} - {"{", "}", ""}  # as written, and as parsed
    for part in sorted(parts, key=len, reverse=True):  # the longest first, since one part may contain another
        message = message.replace(part, MASK) if len(part) >= MIN_SECRET_LENGTH else message.replace(f"'{part}'", f"'{MASK}'")
    return message


class KnownSecrets:
    """Masks values that are known to be secrets, wherever they occur.

    A file may have a secret on every line, so searching each line for each secret would take quadratic time. Instead one pattern
    finds the places where a secret could start, and the text at such a place is looked up in a set.
    """

    def __init__(self, secrets: Iterable[str]) -> None:
        self._secrets = {secret for secret in secrets if len(secret) >= MIN_SECRET_LENGTH}
        self._lengths = sorted({len(secret) for secret in self._secrets}, reverse=True)
        self._possible_start = _start_pattern(self._secrets) if self._secrets else None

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
        """Yield the start and end of the longest secret at each place where one starts."""
        if self._possible_start is None:
            return
        for match in self._possible_start.finditer(text):
            start = match.start()
            for length in self._lengths:
                if start + length <= len(text) and text[start : start + length] in self._secrets:
                    yield start, start + length
                    break


def _start_pattern(secrets: set[str]) -> re.Pattern[str]:
    """Return a lookahead for the first characters of all secrets: ``(?=[ax][by][cz])`` for ``abcd`` and ``xyz``."""
    classes = ("".join({secret[index] for secret in secrets}) for index in range(MIN_SECRET_LENGTH))
    return re.compile("(?=" + "".join(f"[{re.escape(characters)}]" for characters in classes) + ")")
