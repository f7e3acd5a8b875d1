"""Selects the daemon's data plane. Kernel programs are loaded first, so that another one can be used if they are rejected."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec

from relevo.daemon import sandbox
from relevo.daemon.balancer import ROLES
from relevo.errors import PlaneError
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident, Reporter, raise_or_clear
from relevo.host.processes.child_result import result_of_child
from relevo.model import Configuration
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.planes import registry
from relevo.planes.interface import Plane
from relevo.severity import Severity


class _Selection(msgspec.Struct):
    choice: registry.Choice | None
    error: str = ""
    hint: str = ""


class PlaneSelector:
    """Selects a data plane. ``refused`` holds those that the system rejected at the last selection, with the reasons."""

    def __init__(self, runtime: Path, report: Reporter) -> None:
        self._runtime = runtime
        self._report = report
        self.refused: dict[str, str] = {}

    async def choose(self, configuration: Configuration) -> registry.Choice:
        """Return the data plane for a configuration. If it has services, log the reason and any unsupported features.

        Raise ``PlaneError`` if the system rejects the data plane that the configuration specifies.
        """
        if not configuration.virtual_servers:
            return await choose_without_loading(configuration, {})
        from relevo.planes import selection

        choice = selection.choose(configuration)
        refused = {}
        if registry.needs_loading(choice.name):
            plane = registry.make(choice.name, self._runtime, configuration)
            owner = sandbox.identity(ROLES[choice.name])
            if reason := await firewall_loss(configuration) or await try_load(plane, owner):
                refused = {choice.name: reason}
                choice = selection.choose(configuration, refused)
        self.refused = refused
        self._report(Log(f"data plane: {choice.name} ({choice.reason})", Severity.NOTICE))
        reason = choice.reason if refused else ""
        self._report(raise_or_clear(Kind.PLANE_LIMITED, f"data plane {choice.name}", reason, suggested_command="relevo doctor"))
        # Unsupported features are not raised as problems: check, doctor and status keep showing them.
        for message in registry.limitations(choice.name, configuration):
            self._report(Incident(message, kind=IncidentKind.ADVICE))
        return choice


async def choose_without_loading(configuration: Configuration, refused: Mapping[str, str]) -> registry.Choice:
    """Select in a child process, so that a node without virtual servers keeps no data plane in its memory."""

    def choose() -> str:
        from relevo.planes import selection

        try:
            return msgspec.json.encode(_Selection(selection.choose(configuration, refused))).decode()
        except PlaneError as error:
            return msgspec.json.encode(_Selection(None, str(error), error.hint)).decode()

    try:
        selected = msgspec.json.decode(await _reply_of_child(choose, "selecting"), type=_Selection)
    except PlaneError as error:  # the node needs no data plane, so it starts anyway
        return registry.Choice("", str(error))
    if selected.choice is None:
        raise PlaneError(selected.error, hint=selected.hint)
    return selected.choice


async def firewall_loss(configuration: Configuration) -> str:
    """Return why ``auto`` must not select the eBPF programs. The kernel's version does not show that it accepts them all."""
    from relevo.firewall.ruleset import Ruleset

    settings = configuration.global_defs
    if settings.plane != "auto" or not Ruleset().has_input_rules(own_table=settings.firewall.table):
        return ""
    error = await run_in_child(_load_netfilter_program, "loading")
    return f"it would bypass the host's firewall: {error}" if error else ""


def _load_netfilter_program() -> None:
    from relevo.planes.ebpf.loader.load_or_adopt import try_load_netfilter

    try_load_netfilter()


async def try_load(plane: Plane, owner: tuple[int, int]) -> str:
    """Prepare a data plane in a child process, for ``owner`` to adopt. Return why the system rejects it, or an empty string."""
    return await run_in_child(partial(plane.prepare, owner), "loading")


async def run_in_child(work: Callable[[], None], activity: str) -> str:
    """Run ``work`` on a data plane in a child process. Return its error, or an empty string."""
    try:
        return await _reply_of_child(partial(_error_of, work), activity)
    except PlaneError as error:
        return str(error)


def _error_of(work: Callable[[], None]) -> str:
    try:
        work()
    except (PlaneError, OSError) as error:
        lines = [line.strip() for line in str(error).splitlines()]
        return "; ".join(dict.fromkeys((lines[0], lines[-1])))  # the last line of the verifier's log has the cause
    return ""


async def _reply_of_child(work: Callable[[], str], activity: str) -> str:
    return await result_of_child(work, "relevo-trial", f"{activity} it", PlaneError)
