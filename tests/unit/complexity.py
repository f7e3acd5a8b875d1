"""Measures how work grows with input size.

Work is counted in Python bytecode instructions, so that the result does not depend on the host or its load.
"""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

SIZES = (15, 30, 60)


def count_instructions(body: Callable[[], object]) -> int:
    """Count the instructions that ``body`` executes."""
    count = 0

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal count
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        count += event == "opcode"
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        body()
    finally:
        sys.settrace(previous)
    return count


def grows_linearly(work: Callable[[int], Callable[[], object]], times: int = 1) -> bool:
    """Whether the cost is linear. ``work`` returns the function to measure for a given number of items.

    ``times`` multiplies the sizes, to expose a quadratic term that is small compared with the other work per item.
    """
    work(SIZES[0])()  # warm up imports and caches
    first, second, third = (count_instructions(work(times * size)) for size in SIZES)
    return third - second < 2.05 * (second - first)  # linear growth gives exactly 2
