"""Finds and reads the files of an ``include`` for the configuration compiler, which does no I/O.

    include sites/{web,mail}/*.conf

reads the same files as a shell would name, relative to the including file, and in the same order: ``web`` first, then ``mail``.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from typing import Final

from relevo.errors import ConfigurationError
from relevo.host.files.configuration_file import MAX_CONFIGURATION, read_configuration
from relevo.host.files.staged_files import LIVE_FILES, Stage
from relevo.model.included_file import Included
from relevo.non_utf8 import encode_lossless

MAX_ALTERNATIVES: Final = 10_000
"""Maximum number of files, or of brace alternatives, in one include."""
MAX_SCANNED_ENTRIES: Final = 100_000
"""Maximum number of directory entries that one include may scan: a pattern can cover the whole disk."""
DENIED: Final = os.strerror(errno.EACCES)
"""Ends the error of a file or directory that this user may not read."""
_BRACES: Final = r"\{([^{}]*)\}"
"""Matches innermost braces, which are expanded first."""
_WILDCARDS: Final = frozenset("*?[")
_FNM_PERIOD: Final = 4
"""A flag of fnmatch(3): as in a shell, a wildcard does not match the dot of a hidden file."""


def read_included(pattern: str, including: str, stage: Stage = LIVE_FILES) -> list[Included]:
    """Return the files that match ``pattern``, with their texts or errors. ``including`` is the file with the ``include``.

    An alternative without a match is returned as missing. An include beyond the limits is returned as a single error.
    """
    directory = os.path.dirname(os.path.abspath(including))
    files: list[Included] = []
    size = 0
    glob = _LimitedGlob(stage)
    try:
        for alternative in _expand_braces(pattern):
            path = os.fsdecode(encode_lossless(alternative))
            matches = glob.matches(directory, path)
            if len(files) + len(matches) > MAX_ALTERNATIVES:
                raise ConfigurationError(f"the pattern matches more than {MAX_ALTERNATIVES} files")
            if not matches:
                files.append(_without_match(directory, path))
            for match in sorted(matches):
                files.append(_read_file(match, stage.source_of(match)))
                size += len(files[-1].text)
                if size > MAX_CONFIGURATION:
                    raise ConfigurationError(f"the included files total more than {MAX_CONFIGURATION} characters")
    except ConfigurationError as error:
        return [Included(pattern, error=str(error))]
    return files


def _without_match(directory: str, pattern: str) -> Included:
    """Return why a pattern has no match: the directory before its first wildcard is closed or missing, or no file is there."""
    parent = os.path.join(directory, os.path.dirname(re.split(r"[*?[]", pattern)[0]))
    try:
        os.scandir(parent).close()
    except PermissionError:
        return Included(parent, error=DENIED)
    except (OSError, ValueError):
        pass  # a missing directory is named below
    is_parent_missing = not _WILDCARDS.isdisjoint(pattern) and not os.path.exists(parent)
    return Included(parent if is_parent_missing else os.path.join(directory, pattern), error="no file matches", missing=True)


def _read_file(path: str, source: str) -> Included:
    """Read one file. As in keepalived, it must be a regular file that is not executable."""
    try:
        mode = os.stat(source).st_mode
        if stat.S_ISREG(mode) and mode & (stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH):
            return Included(path, error="executable files cannot be included (use chmod -x)")
        return Included(path, read_configuration(source))
    except OSError as error:
        return Included(path, error=error.strerror or str(error))
    except ConfigurationError as error:
        return Included(path, error=str(error))


def _expand_braces(pattern: str) -> list[str]:
    """Return the alternatives of the braces in ``pattern``; ``ConfigurationError`` if they are too many."""
    expanded: list[str] = []
    stack = [pattern]
    while stack:
        text = stack.pop()
        braces = next((match for match in re.finditer(_BRACES, text) if "," in match[1]), None)  # as in a shell, {a} is literal
        if braces is None:
            expanded.append(text)
        else:  # pushed in reverse, so that the first alternative is popped first
            stack += [text[: braces.start()] + part + text[braces.end() :] for part in reversed(braces[1].split(","))]
        if len(expanded) + len(stack) > MAX_ALTERNATIVES:
            raise ConfigurationError(f"the braces expand to more than {MAX_ALTERNATIVES} names")
    return expanded


class _LimitedGlob:
    """glob(3) with a limit: it raises ``ConfigurationError`` after ``MAX_SCANNED_ENTRIES`` directory entries."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._scanned = 0

    def matches(self, directory: str, pattern: str) -> list[str]:
        """Return the paths that match ``pattern``, relative to ``directory``. Wildcards in ``directory`` itself are literal."""
        paths = ["/" if os.path.isabs(pattern) else directory]
        for part in pattern.split("/"):
            if _WILDCARDS.isdisjoint(part):
                paths = [os.path.join(path, part) for path in paths]
            else:
                paths = [os.path.join(path, name) for path in paths for name in self._names(path, part)]
        return list(filter(self._stage.has, paths))

    def _names(self, directory: str, pattern: str) -> list[str]:
        import ctypes  # imported lazily for fast startup: few configurations have a wildcard

        try:
            names = self._stage.with_new_names(os.listdir(directory))
        except OSError:
            return []
        self._scanned += len(names)
        if self._scanned > MAX_SCANNED_ENTRIES:
            raise ConfigurationError(f"the pattern requires scanning more than {MAX_SCANNED_ENTRIES} directory entries")
        fnmatch = ctypes.CDLL(None).fnmatch  # as in keepalived; Python's has no [[:digit:]], and reads [^a] as "^ or a"
        return [name for name in names if fnmatch(os.fsencode(pattern), os.fsencode(name), _FNM_PERIOD) == 0]
