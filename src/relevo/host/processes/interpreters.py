"""Finds the file that an interpreter runs, in a command line such as ``/usr/bin/env bash -o pipefail FILE``."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

LAUNCHERS: Final = ("env", "busybox")
"""The programs whose operand is another command line."""
_SHELLS: Final = r"(a|ba|da|k|z)?sh"


class _Options(NamedTuple):
    """Regular expressions for the options of an interpreter that change which word is its file."""

    with_value: str = ""  # the next word is the value of the option
    with_code: str = ""  # the code is on the command line or in a module, so there is no file


_INTERPRETERS: Final = {
    "env": _Options(r"-[iv]*[uC]|--unset|--chdir"),
    "busybox|tclsh": _Options(),
    _SHELLS: _Options(r"[-+][a-zA-Z]*[oO]|--rcfile|--init-file", r"-[a-zA-Z]*c[a-zA-Z]*"),
    "python": _Options(r"-[bBEIOqsSu]*[WX]", r"-[bBEIOqsSu]*[cm].*"),
    "perl|ruby": _Options(r"-[Ir]", r"-[alnptTw]*[eE].*"),
    "php": _Options(r"-[cd]", r"-r"),
    "lua|node": _Options(r"-[lr]|--require", r"-[ep]+|--(eval|print).*"),
}
"""The options by the name of the program, without its version number."""


def operands(argv: Sequence[str]) -> Sequence[str]:
    """Return the file that the interpreter in ``argv[0]`` runs, followed by its arguments; nothing if there is no such file."""
    name = os.path.basename(argv[0]).rstrip("0123456789.")
    options = next((options for pattern, options in _INTERPRETERS.items() if re.fullmatch(pattern, name)), None)
    if options is None:
        return ()
    words, has_code = list(argv[1:]), False
    while words and (words[0].startswith(("-", "+")) or (name == "env" and "=" in words[0])):
        option = words.pop(0)
        has_code = has_code or re.fullmatch(options.with_code, option) is not None
        if re.fullmatch(options.with_value, option):
            del words[:1]
        elif (name, option) == ("env", "-S"):
            words[:1] = " ".join(words[:1]).split()
    if has_code:  # shell code is not parsed, unless it is only the path of a program
        return words[:1] if words and re.fullmatch(_SHELLS, name) and re.fullmatch(r"/[\w./+-]+", words[0]) else ()
    return words
