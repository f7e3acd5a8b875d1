"""``relevo stop``: ends the daemon, and comes back when it has ended."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from relevo.api import schema
from relevo.api.client import ask
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.errors import ControlError
from relevo.host.files.run_dir import directory_of_daemon, is_taken
from relevo.host.processes.wait_for_exit import RunningDaemon
from relevo.model.process import PlaneAtStop

QUIET_S: Final = 3.0
"""Seconds after which the command says what it waits for. A usual stop takes less."""


@click.command()
@click.option("--keep-plane", is_flag=True, help="Leave the data plane running; the next daemon adopts it.")
@click.option("--for-restart", is_flag=True, help="Keep connections for the next daemon, as SIGTERM does.")
@click.option("--timeout", type=click.IntRange(1, 86_400), default=60, show_default=True, help="Longest wait in seconds.")
@run_dir_option
def stop(keep_plane: bool, for_restart: bool, timeout: int, run_dir: str | None) -> None:
    """Stop the daemon gracefully: a peer takes over before the addresses are removed.

    The command comes back when the daemon has ended; exit 1 if it has not within --timeout. A script that the daemon itself runs
    does not wait.

    Without an option, the data plane is removed. SIGTERM, which service managers send, also takes the plane out of service, but
    keeps its connections for the next daemon, so that they survive an upgrade or a restart. When no daemon is running, this
    command removes the connections that were kept.
    """
    at_stop = PlaneAtStop.KEEP_CONNECTIONS if for_restart else PlaneAtStop.REMOVE
    if keep_plane:  # it includes the connections
        at_stop = PlaneAtStop.KEEP
    folder = directory_of_daemon(run_dir)
    daemon = RunningDaemon.at(folder)
    if daemon is None and is_taken(folder):
        ask(folder, schema.Plane())  # any question waits for one that is starting
        daemon = RunningDaemon.at(folder)
    if daemon is None and at_stop is PlaneAtStop.REMOVE and _remove_kept_connections(folder):
        echo("no daemon is running; removed the connections that the last one had kept", err=True)
        return
    ask(folder, schema.Stop(at_stop))  # answered when the stop begins
    if daemon is not None and not daemon.has_started_us():  # it waits for its scripts: neither would end
        _wait(daemon, timeout)


def _wait(daemon: RunningDaemon, timeout_s: float) -> None:
    name = f"the daemon (process {daemon.pid})" if daemon.pid else "the daemon"
    if daemon.ends_within(min(QUIET_S, timeout_s)):
        return
    if timeout_s > QUIET_S:
        echo(f"waiting for {name} to end", err=True)
        if daemon.ends_within(timeout_s - QUIET_S):
            return
    hint = "it goes on stopping, and its log says what it waits for; a second relevo stop has it wait no longer"
    raise ControlError(f"{name} has not ended within {timeout_s:g} s", hint=hint)


def _remove_kept_connections(folder: Path) -> bool:
    """Remove what the kernel keeps of the ebpf plane when its process has ended; return whether there was anything."""
    from relevo.planes.ebpf.attach import remove_filters
    from relevo.planes.ebpf.pins import remove_pins
    from relevo.planes.registry import pin_folder  # the planes take longer to load than this command needs

    pins = pin_folder(folder)
    if not pins.exists():
        return False
    remove_filters(pins)
    remove_pins(pins)
    return True
