"""Prepares a server's reply for the log, alerts and the dashboard: short, printable, and without the secrets that it echoes."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from typing import Final

from relevo.model.secret import MASK
from relevo.non_utf8 import decode_lossless, escape_character

MAX_QUOTED: Final = 160
"""Bytes of a reply that are quoted: enough for the error message of a database."""
MIN_ECHO: Final = 6
"""This many consecutive bytes of a secret are masked, because a server may echo only a part. Fewer often match by chance."""


def quote_reply(reply: bytes, secrets: Iterable[bytes]) -> str:
    shown = range(min(len(reply), MAX_QUOTED))
    masked: set[int] = set()
    for word in {word for secret in secrets for word in secret.split()}:
        size = min(len(word), MIN_ECHO)
        for start in shown:
            if len(part := reply[start : start + size]) == size and part in word:
                masked.update(range(start, start + size))
    runs = groupby(shown, masked.__contains__)
    text = "".join(MASK if is_masked else decode_lossless(bytes(reply[at] for at in run)) for is_masked, run in runs)
    return "".join(character if character.isprintable() else escape_character(character) for character in text.strip())
