"""Passes the contents of key files from a privileged process to one that cannot read them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from relevo.errors import HostError
from relevo.host.files.secret_files import read_key
from relevo.model.secret import WithSecrets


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
