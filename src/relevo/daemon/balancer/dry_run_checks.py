"""Asks checks once for a plan, from the process and with the rights that would run them. No server's state changes by that."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

from relevo.fsm.check import Result
from relevo.host.files.tls_files import TlsFiles
from relevo.model.checks import NetworkCheck
from relevo.probes import Engine
from relevo.probes.tls import TlsContexts

TRIAL_S: Final = 6.0
"""Seconds for all of them: a little more than the default of ``connect_timeout``, so that a silent server has a result."""


async def ask_once(checks: Sequence[NetworkCheck], tls_files: TlsFiles) -> tuple[Result | None, ...]:
    """Return the result of each check; ``None`` of one that has none in time."""
    results: dict[int, Result] = {}
    more = asyncio.Event()

    def finished(batch: list[tuple[int, Result]]) -> None:
        results.update(batch)
        more.set()

    with contextlib.closing(Engine(finished)) as engine, contextlib.suppress(TimeoutError):
        engine.tls = TlsContexts(tls_files)
        for number, check in enumerate(checks):
            engine.start(number, check)
        async with asyncio.timeout(TRIAL_S):
            while len(results) < len(checks):
                await more.wait()
                more.clear()
    return tuple(results.get(number) for number in range(len(checks)))
