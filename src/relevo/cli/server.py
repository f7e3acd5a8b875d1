"""``relevo server``: an administrator takes a server out of service, or changes its weight, without editing the file."""

from __future__ import annotations

import sys
import time
from typing import Final

import click
import msgspec

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli import completion
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.errors import ControlError
from relevo.model import ServerMode, ServerOrder
from relevo.model.service_table import ConnectionFilter
from relevo.observe.plan_text import counted
from relevo.observe.remaining_capacity import ordered, remaining
from relevo.observe.snapshot import ServerSnapshot, ServiceSnapshot

POLL_S: Final = 0.5
HALF_CLOSED: Final = ("FIN_WAIT", "CLOSE_WAIT")
REACHING: Final = {"TCP": HALF_CLOSED, "UDP": ("UDP",)}
"""By protocol: inactive states in which data may still come, as only one end is closed, or there is no end.

In other inactive states, such as TIME_WAIT, a connection only waits for its timer, and nobody has to wait for that.
"""


@click.command()
@click.argument("service", shell_complete=completion.services)
@click.argument("server", shell_complete=completion.servers)
@click.argument("mode", type=click.Choice([mode.value for mode in ServerMode]))
@click.argument("weight", type=click.IntRange(0, 65_535), required=False)
@click.option("-m", "--reason", "--message", default="", help="Why, for everybody who sees the server: at most 200 characters.")
@click.option("--keep", is_flag=True, help="Over restarts of the daemon too, not only over reloads.")
@click.option("--wait", is_flag=True, help="With drain, maint and weight 0: wait until no connection is left.")
@click.option("--timeout", default=3600.0, show_default=True, help="Longest wait in seconds; exit 1 if any is left then.")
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
    """Say what SERVER does in SERVICE, whatever its checks say, until it is ready again.

    SERVICE is ADDRESS:PORT, a name as in the log, a group, or "all". SERVER is ADDRESS:PORT, or ADDRESS for every port; several
    have commas between them, and if one of them is unknown, nothing is changed.

    \b
    drain     no new connections; those that there are go on
    maint     out of service
    weight N  this weight, in place of that of the file and the checks
    ready     what the file and the checks say

    Nothing is asked before. The answer says what remains: the weight in service and the open connections. An order is of this
    node alone. Exit 1 too if the disk refuses what a restart has to know: the order counts all the same.
    """
    if (weight is not None) != (mode == ServerMode.WEIGHT):
        raise click.UsageError("'weight' needs a number, and nothing else has one")
    request = schema.Server(service, server, ServerMode(mode), weight or 0, keep, reason)
    answer = ask_daemon(run_dir, request)
    orders = answer.servers
    for order in orders:
        echo(f"{order.server} of {order.service}: {order}")
    if answer.not_kept:
        echo(f"relevo: not kept: {answer.not_kept}", err=True)
        echo("  the order is in force now, and a restart would undo it; it is written as soon as the disk takes it", err=True)
    _say_what_remains(run_dir, orders, takes_away=mode != ServerMode.READY)
    if wait and (mode in (ServerMode.DRAIN, ServerMode.MAINT) or weight == 0):
        _wait(run_dir, orders, timeout)
    elif wait:
        echo("relevo: --wait has no effect: the server goes on getting connections", err=True)
    if answer.not_kept:
        sys.exit(1)


def _say_what_remains(run_dir: str | None, orders: list[ServerOrder], *, takes_away: bool) -> None:
    """Print what the services have left. The orders are in force already, so an error here does not fail the command."""
    try:
        snapshot = ask_daemon(run_dir, schema.Status())
    except ControlError as error:
        echo(f"relevo: what remains is not known: {error}", err=True)
        return
    for service in remaining(snapshot, orders) if takes_away else ():
        echo(service)
        if service.weight < service.quorum:
            sorry = ": the sorry server answers" if service.uses_sorry_server else ""
            echo(f"relevo: {service.service} is below its quorum{sorry}", err=True)
    # A master does not hear its backups: whoever has a virtual router, or announces routes, is taken to have other nodes.
    if snapshot.director.instances or snapshot.bgp.routes or snapshot.balancer.directors:
        echo("relevo: this order is of this node alone: give it on the other directors too", err=True)


def _wait(run_dir: str | None, orders: list[ServerOrder], timeout: float) -> None:
    """Wait until the servers of these orders are known to have no connection, and say how many are left."""
    deadline, shown = time.monotonic() + timeout, ""
    while True:
        count = _connections(run_dir, orders)
        left = "not known how many connections are left" if count is None else f"{counted(count, 'connection')} left"
        if count == 0 or time.monotonic() >= deadline:
            break
        if left != shown:
            echo(left, err=True)
            shown = left
        time.sleep(POLL_S)
    echo(left)
    if count != 0:
        sys.exit(1)


def _connections(run_dir: str | None, orders: list[ServerOrder]) -> int | None:
    """Return how many connections can still reach the servers of these orders; ``None`` if that is not known."""
    snapshot = ask_daemon(run_dir, schema.Status())
    # A balancer that does not answer, or cannot read its plane, shows no servers or zeros.
    if snapshot.balancer.plane_error or any(worker.role == "balancer" and not worker.answered for worker in snapshot.workers):
        return None
    servers = list(ordered(snapshot, orders))
    if active := sum(server.active for _, server in servers):
        return active
    # Only at the end: to count the inactive ones that matter, the data plane goes through its whole table.
    return sum(_reaching(run_dir, service, server) for service, server in servers if server.inactive)


def _reaching(run_dir: str | None, service: ServiceSnapshot, server: ServerSnapshot) -> int:
    """Return how many connections of a service to a server are in one of ``REACHING``."""
    matching = ConnectionFilter(
        virtual="" if service.mark else service.address,
        virtual_port=service.port,
        server=server.address,
        server_port=server.port,
        templates=False,
    )
    # DNS has two services at one address and port, and each must count its own. A mark is for both protocols.
    states = (*HALF_CLOSED, "UDP") if service.mark else REACHING.get(service.protocol, ())
    requests = (schema.Connections(msgspec.structs.replace(matching, state=state), limit=1) for state in states)
    return sum(ask_daemon(run_dir, request).total for request in requests)
