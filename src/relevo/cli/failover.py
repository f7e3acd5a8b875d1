"""``relevo failover``: a planned hand-over that synchronises connections first."""

from __future__ import annotations

import contextlib

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli import completion
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.errors import ControlError
from relevo.observe.explain import MAX_NAMED
from relevo.observe.health import ORDERED_OUT


@click.command()
@click.argument("instance", metavar="INSTANCE|bgp", shell_complete=completion.instances)
@click.option("--back", is_flag=True, help="End the hand-over: the higher priority takes over again.")
@run_dir_option
def failover(instance: str, back: bool, run_dir: str | None) -> None:
    """Hand INSTANCE over to another node: send it every connection, then let it take the addresses.

    With bgp, the routes that lead here are marked, so that neighbours prefer other nodes, and withdrawn when no traffic comes.

    Afterwards this node ignores its higher priority. It takes over again when no other node is master, or with --back. Exit 1
    when no node takes over; this one then stays master.
    """
    ask_daemon(run_dir, schema.Failover(instance, back=back))
    if back:
        echo("routes are announced again" if instance == "bgp" else f"priorities decide about {instance} again")
    else:
        echo(f"{instance} is handed over")
        _name_orders(run_dir)


def _name_orders(run_dir: str | None) -> None:
    """Say which servers are out here by an order: the next master may not have it, and send them clients."""
    with contextlib.suppress(ControlError):  # the hand-over is done, whatever this question meets
        servers = ask_daemon(run_dir, schema.Status()).balancer.servers
        if out := sorted({f"{server.endpoint} {server.order}" for server in servers if server.order in ORDERED_OUT}):
            named = ", ".join(out[:MAX_NAMED]) + (", …" if len(out) > MAX_NAMED else "")
            echo(f"relevo: orders are of this node alone: {named}. Give them on the other node, if it lacks them", err=True)
