"""Which data plane the daemon has. Programs for the kernel are loaded first: if it refuses them, another plane serves."""

from __future__ import annotations

import asyncio
import socket
from functools import partial
from pathlib import Path
from typing import Final

from relevo.daemon import sandbox
from relevo.daemon.balancer import ROLES
from relevo.errors import PlaneError
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident, Say, hold_if
from relevo.host.processes.fork import end, fork_connected
from relevo.model import Configuration
from relevo.model.problems import Kind, Mishap
from relevo.planes import registry
from relevo.planes.interface import Plane
from relevo.severity import Severity

TRIAL_S: Final = 30.0
"""Seconds that loading may take; a second is usual."""
_DONE: Final = "\0"
"""Ends the answer of the process that tries: without it, it has died on the way."""


class PlaneChooser:
    """Chooses. ``refused`` are the planes that the system did not accept when the present one was chosen, and why."""

    def __init__(self, runtime: Path, say: Say) -> None:
        self._runtime = runtime
        self._say = say
        self.refused: dict[str, str] = {}

    async def choose(self, configuration: Configuration) -> registry.Choice:
        """Return the plane for a configuration, and log why, and what it lacks, if anything is served.

        ``PlaneError`` when the system refuses the plane that the configuration names.
        """
        choice = registry.choose(configuration)
        if not configuration.virtual_servers:  # the balancer may still have directors to talk to
            return registry.Choice("memory", "nothing is served") if configuration.directors.addresses else choice
        refused = {}
        if registry.is_loaded(choice.name):
            plane = registry.make(choice.name, self._runtime, configuration)
            if reason := await refusal(plane, sandbox.identity(ROLES[choice.name])):
                refused = {choice.name: reason}
                choice = registry.choose(configuration, refused)
        self.refused = refused
        self._say(Log(f"data plane: {choice.name} ({choice.reason})", Severity.NOTICE))
        self._say(hold_if(Kind.PLANE_LIMITED, f"data plane {choice.name}", choice.reason if refused else "", ask="relevo doctor"))
        # What this plane never does is no change and no fault: check, doctor and status name it as long as it is so.
        for message in registry.lacking(choice.name, configuration):
            self._say(Incident(message, kind=Mishap.ADVICE))
        return choice


async def refusal(plane: Plane, owner: tuple[int, int]) -> str:
    """Have another process prepare a plane for ``owner``, who adopts it; return why the system refuses it, or an empty string."""
    try:
        pid, sock = fork_connected(partial(_prepare, plane, owner), "relevo-trial")
    except OSError as error:
        return f"it cannot be tried: {error.strerror}"
    sock.setblocking(False)
    reply = bytearray()
    try:
        async with asyncio.timeout(TRIAL_S):
            while chunk := await asyncio.get_running_loop().sock_recv(sock, 1 << 16):
                reply += chunk
    except TimeoutError:
        return f"it was not ready within {TRIAL_S:g} s"
    finally:
        end(pid, sock)
    text = reply.decode(errors="replace")
    return text.removesuffix(_DONE) if text.endswith(_DONE) else "the process that loaded it has died"


def _prepare(plane: Plane, owner: tuple[int, int], asker: socket.socket) -> None:
    try:
        plane.prepare(owner)
        reason = ""
    except PlaneError as error:
        lines = [line.strip() for line in str(error).splitlines()]
        reason = "; ".join(dict.fromkeys((lines[0], lines[-1])))  # the verifier's last word says why
    asker.sendall((reason + _DONE).encode())
