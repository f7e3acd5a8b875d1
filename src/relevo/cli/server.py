"""``relevo server``: overrides the state or weight of a real server without a change to the configuration file."""

from __future__ import annotations

import sys
import time
from typing import Final

import click
import msgspec

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli import completion
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.errors import ControlError
from relevo.model import ServerMode, ServerOverride
from relevo.model.service_table import ConnectionFilter
from relevo.observe.plan_text import pluralise
from relevo.observe.remaining_capacity import overridden_servers, remaining
from relevo.observe.service_names import served_ports
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot

POLL_S: Final = 0.5
HALF_CLOSED: Final = ("FIN_WAIT", "CLOSE_WAIT")
LIVE_INACTIVE_STATES: Final = {"TCP": HALF_CLOSED, "UDP": ("UDP",)}
"""Inactive states in which data can still arrive, by protocol: half-closed TCP connections, and UDP flows.

In other inactive states, such as TIME_WAIT, a connection only waits for its timer, so ``--wait`` ignores it.
"""


@click.command()
@click.argument("service", shell_complete=completion.services)
@click.argument("server", shell_complete=completion.servers)
@click.argument("mode", type=click.Choice([mode.value for mode in ServerMode]))
@click.argument("weight", type=click.IntRange(0, 65_535), required=False)
@click.option("-m", "--reason", "--message", default="", help="Reason to show next to the server (at most 200 characters).")
@click.option("--keep", is_flag=True, help="Keep the override across daemon restarts, not only across reloads.")
@click.option("--wait", is_flag=True, help="After drain, maint or weight 0, wait until no connections remain.")
@click.option("--timeout", default=3600.0, show_default=True, help="Maximum seconds for --wait; exit 1 if connections remain.")
@run_dir_option
def server(
    service: str,
    server: str,
    mode: str,
    weight: int | None,
    reason: str,
    keep: bool,
    wait: bool,
    timeout: float,
    run_dir: str | None,
) -> None:
    """Drain a real server, put it in maintenance or override its weight.

    SERVICE is ADDRESS:PORT, a service name as in the log, a group, or "all". SERVER is ADDRESS:PORT, or ADDRESS for all ports.
    Separate several servers with commas; if any of them is unknown, nothing is changed.

    \b
    drain     accept no new connections, but keep the existing ones
    maint     take the server out of service
    weight N  use weight N instead of the configured or dynamic weight
    ready     clear the override: the configuration and health checks apply again

    There is no confirmation prompt. The output shows the remaining weight and the open connections. An override applies only to
    this node, and lasts until you set the server to ready or, without --keep, restart the daemon. If it cannot be saved for a
    restart, it still takes effect, but the command exits 1.
    """
    if (weight is not None) != (mode == ServerMode.WEIGHT):
        raise click.UsageError("'weight' needs a number, and the other modes take none")
    request = schema.Server(service, server, ServerMode(mode), weight or 0, keep, reason)
    reply = request_daemon(run_dir, request)
    overrides = reply.servers
    for override in overrides:
        echo(f"{override.server} of {override.service}: {override}")
    if reply.not_kept:
        echo(f"relevo: cannot save the change: {reply.not_kept}", err=True)
        echo("  the change is in effect, but a restart would undo it; the daemon keeps trying to save it", err=True)
    _print_remaining_capacity(run_dir, overrides, reduces_capacity=mode != ServerMode.READY)
    if wait and (mode in (ServerMode.DRAIN, ServerMode.MAINT) or weight == 0):
        _wait_for_drain(run_dir, overrides, timeout)
    elif wait:
        echo("relevo: --wait has no effect, because the server still receives new connections", err=True)
    if reply.not_kept:
        sys.exit(1)


def _print_remaining_capacity(run_dir: str | None, overrides: list[ServerOverride], *, reduces_capacity: bool) -> None:
    """Print the remaining capacity of the services. The overrides are already in effect, so an error here is not fatal."""
    try:
        snapshot = request_daemon(run_dir, schema.Status())
    except ControlError as error:
        echo(f"relevo: cannot determine the remaining capacity: {error}", err=True)
        return
    for service in remaining(snapshot, overrides) if reduces_capacity else ():
        echo(service)
        if service.weight < service.quorum:
            sorry = "; traffic goes to the sorry server" if service.uses_sorry_server else ""
            echo(f"relevo: {service.service} is below its quorum{sorry}", err=True)
    # A master receives no adverts from its backups, so any node with a VRRP instance or BGP routes is assumed to have peers.
    if snapshot.director.instances or snapshot.bgp.routes or snapshot.balancer.directors:
        echo("relevo: applied on this node only; run the same command on its peers", err=True)


def _wait_for_drain(run_dir: str | None, overrides: list[ServerOverride], timeout: float) -> None:
    """Wait until these servers are known to have no connections, and print the remaining number whenever it changes."""
    deadline, shown = time.monotonic() + timeout, ""
    while True:
        count = _connection_count(run_dir, overrides)
        left = "the number of remaining connections is unknown" if count is None else f"{pluralise(count, 'connection')} left"
        if count == 0 or time.monotonic() >= deadline:
            break
        if left != shown:
            echo(left, err=True)
            shown = left
        time.sleep(POLL_S)
    echo(left)
    if count != 0:
        sys.exit(1)


def _connection_count(run_dir: str | None, overrides: list[ServerOverride]) -> int | None:
    """Return the number of connections that can still reach these servers, or ``None`` if it is unknown."""
    snapshot = request_daemon(run_dir, schema.Status())
    # If the balancer process does not respond or cannot read the data plane, the snapshot has no servers or only zeros.
    if snapshot.balancer.plane_error or any(worker.role == "balancer" and not worker.answered for worker in snapshot.workers):
        return None
    servers = list(overridden_servers(snapshot, overrides))
    if active := sum(server.active for _, server in servers):
        return active
    # Checked last, because counting the relevant inactive connections scans the whole table.
    return sum(
        _live_inactive_count(run_dir, service, ports, server)
        for service, server in servers
        if server.inactive
        for ports in served_ports(service, snapshot.balancer.services)
    )


def _live_inactive_count(run_dir: str | None, service: ServiceSnapshot, ports: tuple[int, int], server: ServerSnapshot) -> int:
    """Return the number of connections from a service's ports to a server that are in a ``LIVE_INACTIVE_STATES`` state."""
    matching = ConnectionFilter(
        virtual="" if service.mark else service.address,
        virtual_port=ports[0],
        virtual_last_port=ports[1],
        server=server.address,
        server_port=server.port,
        templates=False,
    )
    # DNS has a TCP and a UDP service on the same address and port; count them separately. A firewall mark covers both.
    states = (*HALF_CLOSED, "UDP") if service.mark else LIVE_INACTIVE_STATES.get(service.protocol, ())
    requests = (schema.Connections(msgspec.structs.replace(matching, state=state), limit=1) for state in states)
    return sum(request_daemon(run_dir, request).total for request in requests)
