"""The options and the output that ``relevo server`` and ``relevo access`` share."""

from __future__ import annotations

from collections.abc import Sequence

import click

from relevo.cli.output import echo
from relevo.model.cluster_commands import NodeResult
from relevo.observe.wording import pluralise

nodes_option = click.option(
    "--all-nodes/--local",
    default=None,
    help="Change all `directors`, or only this node [default: all nodes if the file has `directors` and `directors_key`].",
)
keep_option = click.option(
    "--keep/--no-keep", default=True, help="Keep the change across restarts and reboots, or only across reloads [default: keep]."
)


def print_results(nodes: Sequence[NodeResult], write_error: str, *, err: bool = False) -> bool:
    """Print the result of each node. Return whether every node has applied and saved the change, or will obtain it."""
    if write_error:
        echo(f"relevo: cannot save the change: {write_error}", err=True)
        echo("  the change is in effect, but a restart would undo it; the daemon keeps trying to save it", err=True)
    for node in nodes:
        echo(f"{node.describe_node()}: {_describe(node)}", err=err)
    return not write_error and not any(node.failed for node in nodes)


def _describe(node: NodeResult) -> str:
    if node.error:
        return f"FAILED: {node.error}"
    if node.pending:
        return f"obtains the change later: {node.pending}"
    applied = f"applied to {pluralise(node.servers, 'server')}" if node.servers else "applied"
    return f"{applied}, but not saved: {node.write_error}" if node.write_error else applied
