"""Gives the configuration compiler, which does no I/O, what it needs from this machine: included files, and ``Surroundings``.

    include sites/{web,mail}/*.conf

reads the same files as a shell would name, relative to the including file, and in the same order: ``web`` first, then ``mail``.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable
from typing import Final

from relevo.config import Included, Surroundings
from relevo.errors import ConfigurationError
from relevo.host.files.configuration_file import MAX_CONFIGURATION, read_configuration
from relevo.octets import bytes_of, text_of

MAX_ALTERNATIVES: Final = 10_000
"""The most files, or alternatives in braces, that one include may name."""
MAX_LOOKED_AT: Final = 100_000
"""The most directory entries that one include may examine: a pattern can cover the whole disk."""
_BRACES: Final = r"\{([^{}]*)\}"
"""Matches innermost braces, which are expanded first."""
_WILDCARDS: Final = frozenset("*?[")
_FNM_PERIOD: Final = 4
"""A flag of fnmatch(3): as in a shell, a wildcard does not match the dot of a hidden file."""
_TABLE_NAMES: Final = ("/usr/share/iproute2/rt_tables", "/usr/lib/iproute2/rt_tables", "/etc/iproute2/rt_tables")
"""The files in which iproute2 names routing tables; a later one overrides an earlier one. Each may have a folder ``.d``."""
MAX_NAMES: Final = 1 << 16
"""Bytes that are read of each of these files."""


def read_included(pattern: str, including: str) -> list[Included]:
    """Return the files that match ``pattern``, with their texts or errors. ``including`` is the file with the ``include``.

    An alternative without a match is returned as missing. An include beyond the limits is returned as a single error.
    """
    folder = os.path.dirname(os.path.abspath(including))
    files: list[Included] = []
    size, search = 0, _Search()
    try:
        for alternative in _expand_braces(pattern):
            path = os.fsdecode(bytes_of(alternative))
            matches = search.matches(folder, path)
            if len(files) + len(matches) > MAX_ALTERNATIVES:
                raise ConfigurationError(f"it names more than {MAX_ALTERNATIVES} files")
            if not matches:
                files.append(Included(os.path.join(folder, path), error="no file matches", missing=True))
            for match in sorted(matches):
                files.append(_include(match))
                size += len(files[-1].text)
                if size > MAX_CONFIGURATION:
                    raise ConfigurationError(f"its files have more than {MAX_CONFIGURATION} characters")
    except ConfigurationError as error:
        return [Included(pattern, error=str(error))]
    return files


def _include(path: str) -> Included:
    """Read one file. As in keepalived, it must be a regular file that is not executable."""
    try:
        mode = os.stat(path).st_mode
        if stat.S_ISREG(mode) and mode & (stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH):
            return Included(path, error="it can be executed, so it is no configuration (chmod -x)")
        return Included(path, read_configuration(path))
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
            raise ConfigurationError(f"the braces stand for more than {MAX_ALTERNATIVES} names")
    return expanded


class _Search:
    """glob(3) with a limit: it raises ``ConfigurationError`` after ``MAX_LOOKED_AT`` directory entries."""

    def __init__(self) -> None:
        self._looked_at = 0

    def matches(self, folder: str, pattern: str) -> list[str]:
        """Return the paths that match a pattern from ``folder`` on, whose own name is no pattern."""
        paths = ["/" if os.path.isabs(pattern) else folder]
        for part in pattern.split("/"):
            if _WILDCARDS.isdisjoint(part):
                paths = [os.path.join(path, part) for path in paths]
            else:
                paths = [os.path.join(path, name) for path in paths for name in self._names(path, part)]
        return list(filter(os.path.lexists, paths))

    def _names(self, folder: str, pattern: str) -> list[str]:
        """Return the names in a folder that match ``pattern``."""
        import ctypes  # imported late, for a quick start: few configurations have a wildcard

        try:
            names = os.listdir(folder)
        except OSError:
            return []
        self._looked_at += len(names)
        if self._looked_at > MAX_LOOKED_AT:
            raise ConfigurationError(f"the pattern leads to more than {MAX_LOOKED_AT} names")
        fnmatch = ctypes.CDLL(None).fnmatch  # keepalived's; Python's knows no [[:digit:]], and takes [^a] for "^ or a"
        return [name for name in names if fnmatch(os.fsencode(pattern), os.fsencode(name), _FNM_PERIOD) == 0]


def surroundings(file: str, config_id: str | None = None) -> Surroundings:
    """Return the facts of this machine that a configuration can use. ``config_id``, for ``@id``, defaults to the host's name."""

    def draw(seed: int | None) -> Callable[[int, int], int]:
        import random

        return random.Random(seed).randint  # noqa: S311 - for ${_RANDOM}, not for secrets

    return Surroundings(
        config_id=os.uname().nodename.partition(".")[0] if config_id is None else config_id,
        folder=os.path.dirname(os.path.abspath(file)),
        environment={os.fsdecode(name): text_of(value) for name, value in os.environb.items()},
        tables=routing_tables(),
        random=draw,
    )


def routing_tables() -> dict[str, int]:
    """Return the numbers of the routing tables that have names on this machine."""
    tables: dict[str, int] = {}
    for path in _TABLE_NAMES:
        try:
            drop_ins = sorted(f"{path}.d/{name}" for name in os.listdir(f"{path}.d") if name.endswith(".conf"))
        except OSError:
            drop_ins = []
        for file in (path, *drop_ins):
            tables |= _read_table_names(file)
    return tables


def _read_table_names(file: str) -> dict[str, int]:
    """Parse lines such as ``254 main``. Like a missing file, an invalid line is skipped."""
    try:
        with open(file, "rb") as opened:
            lines = opened.read(MAX_NAMES).decode("utf-8", "replace").splitlines()
    except OSError:
        return {}
    tables = {}
    for line in lines:
        words = line.partition("#")[0].split()
        if len(words) == 2 and (number := _table_number(words[0])) is not None:
            tables[words[1]] = number
    return tables


def _table_number(text: str) -> int | None:
    """Parse a decimal or hexadecimal table number; ``None`` if it is invalid."""
    try:
        number = int(text, 0) if text.isascii() and text.isalnum() else -1
    except ValueError:
        return None
    return number if 0 <= number < 2**32 else None
