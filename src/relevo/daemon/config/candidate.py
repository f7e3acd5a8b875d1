"""Reads a configuration for a reload, and checks whether the running daemon can use it.

A file is compiled once, and is accepted or rejected as a whole.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

import msgspec

from relevo.daemon.config.load_protocol import CHUNK, READ_S, Job, Reading, Texts
from relevo.daemon.config.reader import TOO_SLOW, begin, not_begun, result_of
from relevo.daemon.options import Options, part_of
from relevo.errors import PlaneError
from relevo.fsm.reporting import Incident, Say
from relevo.host.processes.fork import end
from relevo.model import Configuration
from relevo.model.problems import Mishap
from relevo.planes import registry
from relevo.wire.framing import MAX_BODY


async def read_candidate(
    file: str | Texts, options: Options, present: Configuration, plane: str, refused: Mapping[str, str]
) -> Reading:
    """Read ``file`` for a reload. The result's ``error`` is set if the running daemon cannot use it.

    ``present`` and ``plane`` are in use and limit what can change. ``refused`` holds the data planes that the system rejected.
    """
    reading = await read_while_serving(file, options)
    if reading.error or reading.blocking:
        return Reading(findings=reading.findings, error=reading.error or reading.blocking)
    if reading.torn:
        return Reading(findings=reading.findings, error=f"{reading.torn}: the file may still be being written")
    configuration = part_of(reading.configuration, options)
    try:
        chosen = registry.choose(configuration, refused).name
    except PlaneError as error:
        return Reading(findings=reading.findings, error=str(error))
    refusal = _fixed_setting(present, configuration)
    # Connections live in the current data plane. A file that stops the balancer needs none, whichever `auto` would choose.
    if chosen != plane and present.virtual_servers and (configuration.virtual_servers or configuration.directors.addresses):
        refusal = f"the data plane cannot change from {plane} to {chosen} while running; restart instead"
    return msgspec.structs.replace(reading, configuration=configuration, error=refusal)


def _fixed_setting(former: Configuration, new: Configuration) -> str:
    """Return an error if a setting that requires a restart has changed, otherwise an empty string."""
    for name in ("net_namespace", "instance"):
        if getattr(former.global_defs.processes, name) != getattr(new.global_defs.processes, name):
            return f"{name} cannot change while running; restart instead"
    return ""


async def read_while_serving(file: str | Texts, options: Options) -> Reading:
    """Read and compile ``file`` and run the host checks in child processes, without blocking the event loop."""
    try:
        pid, sock = begin(Job(file, options.config_id, options.strict, inspected=True))
    except OSError as error:
        return not_begun(error)
    sock.setblocking(False)
    loop = asyncio.get_running_loop()
    data = bytearray()
    try:
        async with asyncio.timeout(READ_S):
            while len(data) <= MAX_BODY and (chunk := await loop.sock_recv(sock, CHUNK)):
                data += chunk
        return result_of(data)
    except TimeoutError:
        return TOO_SLOW
    except OSError as error:
        return Reading(error=f"cannot receive the result from the configuration reader process: {error.strerror}")
    finally:
        end(pid, sock)


@contextmanager
def being_read(marker: str, say: Say) -> Iterator[None]:
    """Keep the empty file ``marker`` in place while the configuration is read. An empty name disables this."""
    if not marker:
        yield
        return
    # Root opens this in a possibly world-writable directory: follow no symlink, and never block on a FIFO without a reader.
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        os.close(os.open(marker, flags, 0o644))
    except OSError as error:
        say(Incident(f"cannot create reload_file {marker}: {error.strerror}", kind=Mishap.NOT_WRITTEN))
    try:
        yield
    finally:
        remove_marker(marker)


def remove_marker(marker: str) -> None:
    """Remove the file that ``being_read`` creates."""
    if marker:
        with suppress(OSError):
            os.unlink(marker)
