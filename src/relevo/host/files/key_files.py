"""Keys in files, for a process that cannot read them: one that can gives it their content."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from relevo.errors import HostError
from relevo.host.files.secret_files import read_key


class Key(msgspec.Struct, frozen=True):
    """The key in a file, or why there is none."""

    key: bytes = b""
    error: str = ""
    hint: str = ""


_keys: dict[str, Key] = {}
"""By file: what another process has read for this one."""


def keys_in(files: Iterable[str]) -> dict[str, Key]:
    """Read key files, whatever is in them."""
    keys = {}
    for file in files:
        try:
            keys[file] = Key(read_key(file))
        except HostError as error:
            keys[file] = Key(error=str(error), hint=error.hint)
    return keys


def use_keys(keys: Mapping[str, Key]) -> None:
    """Have ``key_of`` return these, whatever the files say."""
    _keys.clear()
    _keys.update(keys)


def key_of(file: str) -> bytes:
    """Return the key in a file; ``HostError`` if it is no key, or if others may read the file."""
    key = _keys.get(file)
    if key is None:
        return read_key(file)
    if key.error:
        raise HostError(key.error, hint=key.hint)
    return key.key
