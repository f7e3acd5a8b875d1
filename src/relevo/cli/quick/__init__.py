"""The commands that scripts and monitoring run every few seconds, as functions: loading the command line's library would take
longer than they run.

``called`` reads a usual call::

    relevo status -j            status(as_json=True)
    relevo status 192.0.2.80    status("192.0.2.80")
    relevo status --help        None
    relevo status -jp           None

Every other one is left to ``relevo.cli.commands``, which has the help, says what is wrong with a word, and calls the same
functions. So an option that is missing here costs time and nothing else. One that is here must mean what it means there, and a
test compares.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import Any, Final

_JSON: Final = {"-j": "as_json", "--json": "as_json"}
_ASKING: Final = {**_JSON, "--run-dir": "run_dir"}
OPTIONS: Final = {
    "check": {**_JSON, "--offline": "offline", "--strict": "strict", "-q": "quiet", "--quiet": "quiet"},
    "status": {
        **_ASKING,
        "-p": "problems",
        "--problems": "problems",
        "-a": "everything",
        "--all": "everything",
        "--plugin": "plugin",
    },
    "events": {**_ASKING, "-f": "follow", "--follow": "follow"},
}
"""The options that a usual call has, and the parameter that each sets."""
WITH_VALUE: Final = ("--run-dir",)
"""Those that a value follows; the others are flags."""


def called(words: Sequence[str]) -> Callable[[], None] | None:
    """Return what a usual call does: a command with some of its ``OPTIONS`` and at most one name. ``None`` for another call."""
    if not words or words[0] not in OPTIONS:
        return None
    command, rest = words[0], iter(words[1:])
    names: list[str] = []
    options: dict[str, Any] = {}
    for word in rest:
        if not word.startswith("-"):
            names.append(word)
            continue
        parameter = OPTIONS[command].get(word)
        value = next(rest, None) if word in WITH_VALUE else True
        if parameter is None or value is None:
            return None
        options[parameter] = value
    if len(names) > 1:  # usual for no command; each has its own opinion of it
        return None
    function: Callable[..., None] = getattr(import_module(f"{__name__}.{command}"), command)
    return partial(function, *names, **options)
