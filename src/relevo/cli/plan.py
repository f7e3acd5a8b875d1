"""``relevo plan`` says what a reload would do."""

from __future__ import annotations

import os
import sys

import click

from relevo.api.client import ask_daemon
from relevo.api.schema import Plan, ReloadPlan
from relevo.cli.options import PATH, run_dir_option
from relevo.cli.output import echo, json_of
from relevo.observe.plan import line_of


@click.command()
@click.argument("file", type=PATH, default="")
@click.option("-j", "--json", "as_json", is_flag=True, help="The plan as JSON.")
@run_dir_option
def plan(file: str, as_json: bool, run_dir: str | None) -> None:
    """Say what a reload with FILE would do now, and what clients would lose by it. Nothing changes.

    Without FILE: with the file of the running daemon. First come the changes of the configuration, as ``relevo diff`` shows
    them, then the operations in order. The daemon carries them out on a copy of itself, so that is what ``relevo reload`` does.

    Exit 0 when the reload would work, 1 when it would be refused or no daemon runs.
    """
    reload = ask_daemon(run_dir, Plan(os.path.abspath(file) if file else ""))  # the daemon has another working directory
    if as_json:
        echo(json_of(reload))
    else:
        _show(reload)
    sys.exit(1 if reload.refused else 0)


def _show(reload: ReloadPlan) -> None:
    if reload.refused:
        echo(f"relevo: the reload would be refused: {reload.refused}", err=True)
        return
    for change in reload.changes:
        echo(str(change))
    if reload.changes and reload.steps:
        echo()
    for step in reload.steps:
        echo(line_of(step))
    for problem in reload.problems:
        echo(f"relevo: {problem}", err=True)
    broken = sum(bool(step.breaks) for step in reload.steps)
    counts = f"{len(reload.changes)} changes, {len(reload.steps)} operations"
    echo(f"{counts}, {broken or 'none'} of which clients notice", err=True)
