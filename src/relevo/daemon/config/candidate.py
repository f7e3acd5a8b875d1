"""A configuration file that may be used next: whether it can be, while the daemon runs.

A file is compiled once and refused as a whole, or used as a whole.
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
    """Read ``file`` as a reload does; ``error`` says why it cannot be used while the daemon runs.

    ``present`` and ``plane`` are in use and decide what can change; ``refused`` are the planes that the system does not accept.
    """
    reading = await read_while_serving(file, options)
    if reading.error or reading.blocking:
        return Reading(findings=reading.findings, error=reading.error or reading.blocking)
    if reading.torn:
        return Reading(findings=reading.findings, error=f"{reading.torn}: is somebody still writing?")
    configuration = part_of(reading.configuration, options)
    try:
        chosen = registry.choose(configuration, refused).name
    except PlaneError as error:
        return Reading(findings=reading.findings, error=str(error))
    refusal = _fixed_setting(present, configuration)
    # Their connections are in the present plane. A file for which the balancer ends needs none, whichever `auto` would choose.
    if chosen != plane and present.virtual_servers and (configuration.virtual_servers or configuration.directors.addresses):
        refusal = f"the data plane cannot change from {plane} to {chosen} while running; restart instead"
    return msgspec.structs.replace(reading, configuration=configuration, error=refusal)


def _fixed_setting(former: Configuration, new: Configuration) -> str:
    """Return the setting that a reload cannot change, empty if all of those are the same."""
    for name in ("net_namespace", "instance"):
        if getattr(former.global_defs.processes, name) != getattr(new.global_defs.processes, name):
            return f"{name} cannot change while running; restart instead"
    return ""


async def read_while_serving(file: str | Texts, options: Options) -> Reading:
    """Have ``file`` read and compiled, and this machine inspected for it, while the event loop goes on."""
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
        return Reading(error=f"the process that reads the file cannot be heard: {error.strerror}")
    finally:
        end(pid, sock)


@contextmanager
def being_read(marker: str, say: Say) -> Iterator[None]:
    """Have the file ``marker`` exist, empty, while the configuration is read; an empty name is none."""
    if not marker:
        yield
        return
    # As root, in a folder that may be anybody's: no link is followed, and a pipe without reader is an error instead of a wait.
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
    try:
        os.close(os.open(marker, flags, 0o644))
    except OSError as error:
        say(Incident(f"reload_file {marker} cannot be made: {error.strerror}", kind=Mishap.NOT_WRITTEN))
    try:
        yield
    finally:
        remove_marker(marker)


def remove_marker(marker: str) -> None:
    """Remove the file of ``being_read``."""
    if marker:
        with suppress(OSError):
            os.unlink(marker)
