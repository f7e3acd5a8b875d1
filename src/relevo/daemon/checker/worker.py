"""The unprivileged checker process. It parses the replies of the services, which the supervisor must not do as root."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading

from relevo.daemon import sandbox
from relevo.daemon.checker import ROLE
from relevo.daemon.checker.ipc_messages import CheckEnded, ToWorker
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.errors import HostError
from relevo.fsm.check import Result
from relevo.fsm.reporting import process_limits_report, raise_or_clear
from relevo.host import pcre
from relevo.host.files.health_check_files import CheckFiles
from relevo.model.checks import NetworkCheck
from relevo.model.problem_kinds import Kind
from relevo.node.vip_checks import RunCheck
from relevo.probes import Engine
from relevo.probes.engine import THREAD_STACK
from relevo.probes.probe_protocol import load_probes
from relevo.probes.tls import TlsContexts


def serve(with_libraries: list[type[NetworkCheck]], files: CheckFiles, sock: socket.socket, *, has_regex: bool) -> None:
    """Run the worker. ``with_libraries`` are the configured check types that need a client library."""
    load_probes(with_libraries)
    if has_regex:
        with contextlib.suppress(HostError):  # the check reports the failure
            pcre.load()
    threading.stack_size(THREAD_STACK)
    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    channel.send(process_limits_report("checker", sandbox.confine(ROLE)))
    asyncio.run(_run(channel, files))


async def _run(channel: AsyncChannel[ToWorker], files: CheckFiles) -> None:
    """Serve until ``Stop`` arrives or the supervisor exits."""

    def report(results: list[tuple[int, Result]]) -> None:
        for run, result in results:
            channel.send(CheckEnded(run, result))

    def use(files: CheckFiles) -> None:
        engine.secrets = files.secrets
        engine.tls = TlsContexts(files.tls)
        errors = "; ".join(engine.tls.problems)
        channel.send(raise_or_clear(Kind.NOT_IN_EFFECT, "SSL", errors, suggested_command="relevo check"))

    await channel.open()
    engine: Engine[int] = Engine(report)
    engine.runs_trackers = True
    engine.report_bug = channel.send
    use(files)
    async for message in channel.messages():
        match message:
            case RunCheck(run=run, check=check):
                engine.start(run, check)
            case CheckFiles():
                use(message)
            case _:
                break
    engine.close()
