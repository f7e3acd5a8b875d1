"""How work grows with the size of what it is done to.

It is counted in instructions of Python, so that neither the machine nor its load matters.
"""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

SIZES = (15, 30, 60)


def steps(body: Callable[[], object]) -> int:
    """Count the instructions that ``body`` executes."""
    count = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal count
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        count += event == "opcode"
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        body()
    finally:
        sys.settrace(former)
    return count


def grows_evenly(work: Callable[[int], Callable[[], object]], times: int = 1) -> bool:
    """Whether each further thing costs as much as the former ones; ``work`` makes what is counted for a number of things.

    There are ``times`` as many things as usual: a look at each costs little beside what else is done for one.
    """
    work(SIZES[0])()  # what is imported and remembered once is no part of it
    first, second, third = (steps(work(times * size)) for size in SIZES)
    return third - second < 2.05 * (second - first)  # exactly twice is usual
