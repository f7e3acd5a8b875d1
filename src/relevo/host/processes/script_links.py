"""Resolves the symbolic links in the paths of scripts when a configuration comes into use, as keepalived does.

A script then sees its resolved path in ``$0``, and a changed link takes effect at the next reload. With ``use_symlink_paths``,
nothing is resolved in advance.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from typing import NamedTuple

from relevo.host.files.path_security import insecure_reason
from relevo.non_utf8 import decode_lossless, encode_lossless


class _Target(NamedTuple):
    file: str
    is_secure: bool  # no other user could have chosen the file


_targets: dict[str, _Target] = {}
"""The targets of the scripts of the running configuration, by their configured path."""


def resolve_links(paths: Iterable[str]) -> None:
    """Resolve these paths for ``target_of``, and forget all earlier ones."""
    _targets.clear()
    for path in paths:
        with contextlib.suppress(OSError, ValueError):  # each run reports the error
            encoded = encode_lossless(path)
            is_secure = not insecure_reason(os.fsdecode(encoded))  # first: a secure path does not change afterwards
            _targets[path] = _Target(decode_lossless(_resolve(encoded)), is_secure)


def _resolve(path: bytes) -> bytes:
    """Return the real path of a file. It keeps the configured name if its directory has that too: scripts act on their name."""
    real = os.path.realpath(path, strict=True)
    named = os.path.join(os.path.dirname(real), os.path.basename(path))
    return named if os.path.realpath(named) == real else real


def target_of(path: str, *, secure: bool) -> str:
    """Return the file to execute for a path. If ``secure``, a target that another user could have chosen is not used.

    The result is the path itself if the target has been removed, as after the deployment of a new release.
    """
    target = _targets.get(path)
    if target is None or (secure and not target.is_secure) or not os.path.exists(encode_lossless(target.file)):
        return path
    return target.file
