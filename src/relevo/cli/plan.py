"""``relevo plan`` prints the dry run of a reload. The daemon computes the plan, because only it has the current state."""

from __future__ import annotations

import os
import sys

import click

from relevo.api.client import ask_daemon
from relevo.api.schema import Plan, ReloadPlan
from relevo.cli.options import PATH, RenamedOption, run_dir_option
from relevo.cli.output import echo, json_of
from relevo.errors import ControlError
from relevo.model.plan import Certainty
from relevo.observe.plan_text import HEADINGS, counted, line_of, subjects_of


@click.command()
@click.argument("file", type=PATH, default="")
@click.option(
    "--rollback",
    cls=RenamedOption,
    deprecated_flag="--former",
    is_flag=True,
    help="Preview a rollback to the previous configuration.",
)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the plan as JSON.")
@run_dir_option
def plan(file: str, rollback: bool, as_json: bool, run_dir: str | None) -> None:
    """Preview a reload and its impact on clients (dry run).

    FILE defaults to the running daemon's configuration file. The output lists the file's errors and warnings, the changed
    settings (as in relevo diff), the operations in order, and their impact on clients. Nothing is changed. Each new or changed
    health check is run once, but no script is run.

    Exit 0 if the reload would succeed, and 1 if it would be rejected or no daemon is running.
    """
    if file and rollback:
        raise click.UsageError("FILE cannot be combined with --rollback")
    # The daemon has a different working directory.
    reload = ask_daemon(run_dir, Plan(os.path.abspath(file) if file else "", former=rollback, ask_checks=True))
    if rollback and reload.consequences is None:  # older daemons ignore ``former`` and plan the current file
        raise keeps_no_former()
    if as_json:
        echo(json_of(reload))
    else:
        _show(reload)
    sys.exit(1 if reload.refused else 0)


def keeps_no_former() -> ControlError:
    """Return the error for a daemon that does not support rollback."""
    message = "cannot roll back: the running daemon is an older release that does not keep the previous configuration"
    return ControlError(message, hint="nothing was changed; restart the daemon to upgrade it")


def _show(reload: ReloadPlan) -> None:
    for finding in reload.findings:
        echo(finding, err=True)
    if reload.refused:
        echo(f"relevo: the reload would be rejected: {reload.refused}", err=True)
        return
    paragraphs = [[str(change) for change in reload.changes], [line_of(step) for step in reload.steps]]
    for certainty, heading in HEADINGS.items():
        consequences = [consequence for consequence in reload.consequences or () if consequence.certainty is certainty]
        if consequences:
            paragraphs.append(
                [f"{heading}:", *(f"  {subjects_of(consequence)}: {consequence.why}" for consequence in consequences)]
            )
    if any(paragraphs):
        echo("\n\n".join("\n".join(lines) for lines in paragraphs if lines))
    for problem in reload.problems:
        echo(f"relevo: {problem}", err=True)
    changes, operations = counted(len(reload.changes), "change"), counted(len(reload.steps), "operation")
    findings = f"; the file has {counted(len(reload.findings), 'finding')}" if reload.findings else ""
    echo(f"{changes}, {operations}{verdict(reload)}{findings}", err=True)


def verdict(reload: ReloadPlan) -> str:
    """Return the end of the last line. It calls a reload harmless only if every change is known to be so."""
    certainties = {consequence.certainty for consequence in reload.consequences or ()}
    if Certainty.HAPPENS in certainties or any(step.breaks for step in reload.steps):
        return ": clients notice it"
    if reload.consequences is None:
        return ": a daemon of a former release does not know whether clients notice it"
    if Certainty.NOT_KNOWN in certainties or reload.problems:
        return ": not known whether clients notice it"
    return ", none of which clients notice"
