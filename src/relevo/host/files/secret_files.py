"""Reads keys, passwords and tokens, each from a file of its own. No error of this module quotes the content of a file."""

from __future__ import annotations

import os
import stat
from typing import Final

from relevo.errors import HostError
from relevo.host.files.regular_file import NotRegular, open_regular
from relevo.host.files.text_encoding import NoText, as_utf_8, plain_text

MIN_KEY: Final = 16
"""Shortest key in bytes: a shorter one can be found by trying."""
MAX_KEY: Final = 4096
MAX_PASSWORD: Final = 4096
_LINE_ENDS: Final = b"\r\n"


def read_key(path: str) -> bytes:
    """Return the key in a file, without trailing line ends; ``HostError`` if it is no key, or if others may read the file."""
    key = as_utf_8(_read(path, "the key", MAX_KEY)).rstrip(_LINE_ENDS)
    if not MIN_KEY <= len(key) <= MAX_KEY:
        raise HostError(f"{path}: a key has {MIN_KEY} to {MAX_KEY} bytes", hint=f"openssl rand -base64 32 > {path}")
    return key


def read_password(path: str, what: str = "the password") -> str:
    """Return the password in a file, which is its only line; ``HostError`` as for ``read_key``."""
    try:
        first, _, rest = plain_text(_read(path, what, MAX_PASSWORD)).partition("\n")
    except NoText as error:
        raise HostError(f"{path}: {what} cannot be read: {error}") from None
    if not first.strip() or rest.strip():
        raise HostError(f"{path}: {what} has to be the first line, and the only one")
    return first.rstrip("\r")


def read_token(path: str) -> str:
    """Return the token in a file; ``HostError`` if it is none. Others may read it: Kubernetes writes such files for its pods."""
    token = as_utf_8(_read(path, "the token", MAX_PASSWORD, private=False)).strip()
    if not token.isascii() or not token.decode("ascii").isprintable() or b" " in token or not 0 < len(token) <= MAX_PASSWORD:
        raise HostError(f"{path}: a token is one word")
    return token.decode("ascii")


def _read(path: str, what: str, limit: int, *, private: bool = True) -> bytes:
    """Return at most one byte more than ``limit`` of a file, which nobody but its owner may read if it is ``private``."""
    try:
        with open_regular(path) as file:
            if private and os.fstat(file.fileno()).st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                raise HostError(f"{path}: others may read {what}", hint=f"chmod 600 {path}")
            return file.read(limit + 1)
    except NotRegular:
        raise HostError(f"{path} is not a file") from None
    except OSError as error:
        raise HostError(f"cannot read {path}: {error.strerror}") from error
