"""Repeats a client's request in a thread, while a test changes the cluster."""

from __future__ import annotations

import contextlib
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor


@contextlib.contextmanager
def repeating(step: Callable[[], object], pause_s: float = 0.01) -> Iterator[None]:
    """Call a function repeatedly during the block. Its first exception ends the calls, and is raised after the block."""
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.is_set():
            step()
            stopped.wait(pause_s)

    with ThreadPoolExecutor(1) as executor:
        running = executor.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
            running.result()


@contextlib.contextmanager
def counting_results(request: Callable[[], str | None], pause_s: float = 0.01) -> Iterator[Counter[str]]:
    """Repeat a request during the block, and count its results. ``None`` counts as "ok", and an ``OSError`` as its class name."""
    results: Counter[str] = Counter()

    def count() -> None:
        try:
            result = request()
        except OSError as error:
            result = type(error).__name__
        results["ok" if result is None else result] += 1

    with repeating(count, pause_s):
        yield results
