"""``relevo failover``: a planned failover, which synchronises connections first."""

from __future__ import annotations

import contextlib

import click

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli import complete_names
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.errors import ControlError
from relevo.observe.remaining_capacity import local_overrides


@click.command()
@click.argument("instance", metavar="INSTANCE|bgp", required=False, shell_complete=complete_names.instances)
@click.option("--back", is_flag=True, help="Clear the planned failover (failback): the VIP returns if this node preempts.")
@click.option("--keep", is_flag=True, help="Hold this node in maintenance until --back, also across restarts.")
@click.option(
    "--force",
    is_flag=True,
    help="Fail over even if the peer is known to serve less than this node, or is in maintenance. "
    "With --back: accept the primary on this node, although it may have outdated data.",
)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the result as JSON.")
@run_dir_option
def failover(instance: str | None, back: bool, keep: bool, force: bool, as_json: bool, run_dir: str | None) -> None:
    """Move a VRRP instance to another node (planned failover).

    This node sends all its connections to the peer, and then lets the peer take over the VIPs of INSTANCE and of the other
    members of its sync group. The command prints each instance that moved, and its new master. With "bgp" instead of an instance,
    this node marks its routes so that BGP neighbours prefer other nodes, and withdraws them once traffic has stopped.

    Afterwards, this node does not preempt, even with a higher priority. It becomes master again only if no other node is master,
    after --back, or after a restart without --keep. Without INSTANCE, --keep and --back apply to all instances.

    Exit 1 if no peer is able to take over, if none does, or if the peer is known to serve less; this node then remains master.
    """
    if back and keep:
        raise click.UsageError("--back cannot be combined with --keep")
    if not instance and not (keep or back):
        raise click.UsageError("name an instance or bgp, or use --keep for the whole node")
    result = request_daemon(run_dir, schema.Failover(instance or "", back=back, keep=keep, force=force))
    subject = instance or "all instances"
    if as_json:
        echo(json_of(result))
    elif back:
        effect = (
            "routes are announced again"
            if instance == "bgp"
            else "this node has its priority again, and the usual election applies"
        )
        echo(f"planned failover of {subject} cleared: {effect}")
        if force:
            echo("a primary on this node may now receive the VIPs, even if its data is outdated")
    else:
        echo(f"planned failover of {subject} completed")
        for moved in result.moved:
            echo(f"  {moved.name} moved to {moved.describe_master()}")
    if result.maintenance and not as_json:
        echo(f"in maintenance until relevo failover --back: {', '.join(result.maintenance)}")
    if not back:
        _warn_about_overrides(run_dir)


def _warn_about_overrides(run_dir: str | None) -> None:
    """Warn about servers that an override disables on this node: the new master may still send them traffic."""
    with contextlib.suppress(ControlError):  # the failover has succeeded, even if this request fails
        if named := local_overrides(request_daemon(run_dir, schema.Status())):
            echo(
                f"relevo: these overrides apply only to this node: {named}; check that they are also set on the new master",
                err=True,
            )
