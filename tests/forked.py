"""Run code in a forked child if it changes the user, a seccomp filter or a limit. A fork is much faster than a new Python."""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable
from typing import TypeVar

Result = TypeVar("Result")


def in_child(function: Callable[[], Result]) -> Result:
    """Call a function in a child process; return its result, or raise its exception."""
    reader, writer = os.pipe()
    pid = os.fork()
    if not pid:
        try:
            try:
                outcome = function(), None
            except BaseException as error:
                outcome = None, error
            os.write(writer, pickle.dumps(outcome))
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader, "rb") as pipe:
        result, raised = pickle.load(pipe)
    os.waitpid(pid, 0)
    if raised is not None:
        raise raised
    return result


def errno_of(call: Callable[..., object], *arguments: object) -> int | None:
    """Return the errno that a call raises, or 0 if it succeeds."""
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return 0
