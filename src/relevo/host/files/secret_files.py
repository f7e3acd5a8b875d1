"""Reads keys, passwords and tokens, each from a file of its own. No error of this module quotes the content of a file."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from relevo.errors import HostError
from relevo.host.files.open_regular_file import NotRegularFile, open_regular
from relevo.host.files.text_file import InvalidText, plain_text, without_bom
from relevo.model.secret import WithSecrets

# -- reading a file ----------------------------------------------------------------------------------------------------

MIN_KEY: Final = 16
"""Minimum key length in bytes: a shorter key can be brute-forced."""
MAX_KEY: Final = 4096
MAX_PASSWORD: Final = 4096
_LINE_ENDS: Final = b"\r\n"


def read_key(path: str) -> bytes:
    """Return the key in a file, without trailing newlines. Raises ``HostError`` if it is invalid or readable by other users."""
    key = _read(path, "the key", MAX_KEY).rstrip(_LINE_ENDS)
    if not MIN_KEY <= len(key) <= MAX_KEY:
        raise HostError(f"{path}: the key must be {MIN_KEY} to {MAX_KEY} bytes long", hint=f"openssl rand -base64 32 > {path}")
    return key


def read_password(path: str, description: str = "the password") -> str:
    """Return the password in a file, which is its only line; ``HostError`` as for ``read_key``."""
    content = _read(path, description, MAX_PASSWORD)
    if len(content.rstrip(_LINE_ENDS)) > MAX_PASSWORD:
        raise HostError(f"{path}: {description} is longer than {MAX_PASSWORD} bytes")
    try:
        first, _, rest = plain_text(content).partition("\n")
    except InvalidText as error:
        raise HostError(f"{path}: cannot read {description}: {error}") from None
    if not first.strip() or rest.strip():
        raise HostError(f"{path}: {description} must be on the first line, with no other lines")
    return first.rstrip("\r")


def read_check_secret(path: str) -> bytes:
    """Return a password or token for a health check; ``HostError`` as for ``read_password``."""
    secret = read_password(path, "the secret")
    if not secret.isprintable() or len(secret.encode()) > MAX_PASSWORD:
        raise HostError(f"{path}: the secret must be printable text of at most {MAX_PASSWORD} bytes")
    return secret.encode()


def read_token(path: str) -> str:
    """Return the token in a file; ``HostError`` if it is invalid. The file may be world-readable, as in Kubernetes pods."""
    token = _read(path, "the token", MAX_PASSWORD, private=False).strip()
    if not token.isascii() or not token.decode("ascii").isprintable() or b" " in token or not 0 < len(token) <= MAX_PASSWORD:
        raise HostError(f"{path}: the token must be a single word of printable ASCII")
    return token.decode("ascii")


def stray_whitespace(secret: bytes) -> str:
    """Describe the whitespace around a secret, such as ``ends with whitespace``; empty if there is none."""
    text = b"".join(secret.split())
    if not text.isascii() or not text.decode().isprintable():  # random bytes may begin or end with a space by chance
        return ""
    found = []
    if secret[:1].isspace():
        found.append("begins with whitespace" if secret.splitlines()[0].strip() else "begins with a blank line")
    if secret[-1:].isspace():
        found.append("ends with whitespace" if secret.splitlines()[-1].strip() else "ends with a line of only whitespace")
    return " and ".join(found)


def _read(path: str, description: str, limit: int, *, private: bool = True) -> bytes:
    """Read enough to show whether ``limit`` is exceeded. If ``private``, only its owner may have access to the file."""
    try:
        with open_regular(path) as file:
            if private and os.fstat(file.fileno()).st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                raise HostError(f"{path}: {description} is accessible to other users", hint=f"chmod 600 {path}")
            return without_bom(file.read(3 * limit))
    except InvalidText as error:
        raise HostError(f"{path}: cannot read {description}: {error}") from None
    except NotRegularFile:
        raise HostError(f"{path} is not a regular file") from None
    except OSError as error:
        raise HostError(f"cannot read {path}: {error.strerror}") from error


# -- passing keys from a privileged process to one that cannot read the files ------------------------------------------


class Key(WithSecrets, frozen=True):
    """The content of a key file, or the error from reading it."""

    secrets = ("key",)

    key: bytes = b""
    error: str = ""
    hint: str = ""


_keys: dict[str, Key] = {}
"""Keys that another process has read for this one, by path."""


def read_keys(files: Iterable[str], read: Callable[[str], bytes] = read_key) -> dict[str, Key]:
    """Read key files. Errors are returned in the result instead of being raised."""
    keys = {}
    for file in files:
        try:
            keys[file] = Key(read(file))
        except HostError as error:
            keys[file] = Key(error=str(error), hint=error.hint)
    return keys


def use_keys(keys: Mapping[str, Key]) -> None:
    """Make ``get_key`` return these keys instead of reading the files."""
    _keys.clear()
    _keys.update(keys)


def get_key(file: str) -> bytes:
    """Return the key in a file. Raises ``HostError`` if the key is invalid or other users can read the file."""
    key = _keys.get(file)
    if key is None:
        return read_key(file)
    if key.error:
        raise HostError(key.error, hint=key.hint)
    return key.key
