"""For what a process cannot undo: another user, a filter, a limit. A fork takes milliseconds, another Python a second."""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable
from typing import TypeVar

Result = TypeVar("Result")


def in_child(function: Callable[[], Result]) -> Result:
    """Return what a function returns in a child of this process, or raise what it raises there."""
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
    """Return the number of the error that a call ends with, 0 without one."""
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return 0
