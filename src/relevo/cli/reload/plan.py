"""``relevo plan`` prints the dry run of a reload. The daemon computes the plan, because only it has the current state."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Final

import click

from relevo.api.client import request_daemon
from relevo.api.schema import Plan, ReloadPlan
from relevo.cli.keyword_names import consequence_in_keywords, difference_in_keywords, step_in_keywords
from relevo.cli.options import PATH, run_dir_option
from relevo.cli.output import echo, json_of
from relevo.model.config_diff import Difference
from relevo.model.reload import Consequence, Impact, Step, format_step
from relevo.observe.wording import pluralise
from relevo.reload.plan_text import HEADINGS, format_subjects

PARTLY_APPLIED: Final = 7
"""Exit status of a reload that takes effect but causes a failure. Scripts rely on status 1 meaning that nothing has changed."""


@click.command()
@click.argument("file", type=PATH, default="")
@click.option(
    "--rollback",
    is_flag=True,
    help="Preview a rollback to the previous configuration.",
)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the plan as JSON.")
@run_dir_option
def plan(file: str, rollback: bool, as_json: bool, run_dir: str | None) -> None:
    """Preview a reload and its impact on clients (dry run).

    FILE defaults to the running daemon's configuration file. The first line gives the number of changes and the overall client
    impact. It is followed by the file's errors and warnings, the changed settings (as in relevo diff), the operations in order,
    and the impact of each change. Nothing is changed. Each new or changed health check is run once, and so is the path check of
    each new server, but no script is run.

    Exit 0 if the reload would succeed. Exit 1 if it would be rejected, or if no daemon is running. Exit 7 if it would take effect
    but cause a failure: a working service would stop working, or the data plane cannot apply a service. A failure that already
    exists does not count.
    """
    if file and rollback:
        raise click.UsageError("FILE cannot be combined with --rollback")
    # The daemon has a different working directory.
    reload = request_daemon(run_dir, Plan(os.path.abspath(file) if file else "", former=rollback, run_checks=True))
    if as_json:
        echo(json_of(reload))
    else:
        _show(reload)
    sys.exit(1 if reload.refused else PARTLY_APPLIED if _new_rejections(reload) or reload.outages else 0)


def _new_rejections(reload: ReloadPlan) -> list[str]:
    return [line for line in reload.rejections if line not in reload.existing_problems]


def print_problems(new: Sequence[str], existing: Sequence[str]) -> None:
    for problem in (*new, *(f"existing problem: {problem}" for problem in existing)):
        echo(f"relevo: {problem}", err=True)


def print_paragraphs(*paragraphs: list[str]) -> None:
    """Print the non-empty paragraphs, separated by blank lines."""
    if any(paragraphs):
        echo("\n\n".join("\n".join(lines) for lines in paragraphs if lines))


def change_paragraphs(changes: Sequence[Difference], steps: Sequence[Step]) -> tuple[list[str], list[str]]:
    """Format the changed settings and the operations of a reload, using configuration keywords."""
    return [str(difference_in_keywords(change)) for change in changes], [format_step(step_in_keywords(step)) for step in steps]


def summary(changes: Sequence[Difference], steps: Sequence[Step], impact: str, diagnostics: Sequence[str]) -> str:
    """Return the first line of the output: the size of a reload, its client impact, and whether the file has issues."""
    issues = f" The file has {pluralise(len(diagnostics), 'issue')}." if diagnostics else ""
    return f"{pluralise(len(changes), 'change')}, {pluralise(len(steps), 'operation')}. {impact}.{issues}"


def _show(reload: ReloadPlan) -> None:
    if reload.refused:
        echo(f"relevo: the reload would be rejected: {reload.refused}", err=True)
    else:
        echo(summary(reload.changes, reload.steps, _impact(reload), reload.findings), err=True)
    for diagnostic in reload.findings:
        echo(diagnostic, err=True)
    if reload.refused:
        return
    print_paragraphs(*plan_paragraphs(reload))
    print_problems([*reload.problems, *_new_rejections(reload), *reload.outages], reload.existing_problems)


def plan_paragraphs(reload: ReloadPlan) -> list[list[str]]:
    """Format the changed settings, the operations, and the impact on clients."""
    consequences = [consequence_in_keywords(consequence) for consequence in reload.consequences]
    paragraphs = list(change_paragraphs(reload.changes, reload.steps))
    for impact, heading in HEADINGS.items():
        if lines := [f"  {format_subjects(each)}: {each.why}" for each in consequences if each.certainty is impact]:
            paragraphs.append([f"{heading}:", *lines])
    return paragraphs


def _impact(reload: ReloadPlan) -> str:
    """Summarise the client impact. A reload is called harmless only if every change is known to be harmless."""
    consequences = reload.consequences
    if _new_rejections(reload):
        return "Some services could not be applied"
    if reload.outages or affects_clients(consequences) or any(step.breaks for step in reload.steps):
        return "Clients would be affected"
    if reload.problems:
        return "Client impact unknown: the plan is incomplete"
    return remaining_impact(consequences)


def affects_clients(consequences: Sequence[Consequence]) -> bool:
    return any(each.certainty is Impact.HAPPENS for each in consequences)


def remaining_impact(consequences: Sequence[Consequence]) -> str:
    """Summarise consequences of which none is known to affect clients."""
    if unknown := {subject for each in consequences if each.certainty is Impact.NOT_KNOWN for subject in each.subjects}:
        return f"Client impact unknown for {pluralise(len(unknown), 'item')}"
    return "No client impact"
