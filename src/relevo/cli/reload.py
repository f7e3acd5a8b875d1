"""``relevo reload`` has the daemon read its file again, or go back to the former one."""

from __future__ import annotations

import time

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.cli.plan import keeps_no_former
from relevo.errors import ControlError
from relevo.observe.plan_text import line_of


@click.command()
@click.option("--former", is_flag=True, help="Use the configuration that was in use before the present one.")
@click.option("-j", "--json", "as_json", is_flag=True, help="What was done as JSON.")
@run_dir_option
def reload(former: bool, as_json: bool, run_dir: str | None) -> None:
    """Reload the configuration file, and print its findings, what changed, and what that did.

    The daemon refuses a file that cannot run, and changes nothing: exit 1. ``relevo plan`` says beforehand what it would do.

    --former does not touch the file: the next reload or restart reads it again, so mend it before.
    """
    try:
        reloaded = ask_daemon(run_dir, schema.ReloadFormer() if former else schema.Reload())
    except ControlError as error:
        if former and str(error).startswith("unknown command"):  # former releases have no kind of error for it
            raise keeps_no_former() from error
        raise
    if as_json:
        echo(json_of(reloaded))
    else:
        _show(reloaded)


def _show(reloaded: schema.Reloaded) -> None:
    for finding in reloaded.findings:
        echo(finding, err=True)
    for change in reloaded.changes or ():
        echo(str(change))
    if reloaded.changes and reloaded.steps:
        echo()
    for step in reloaded.steps:
        echo(line_of(step))
    if reloaded.changes is None:
        echo("reloaded; a daemon of a former release says neither findings nor which settings changed", err=True)
    elif not (reloaded.changes or reloaded.steps or reloaded.problems):
        echo("nothing to do", err=True)
    for problem in reloaded.problems:
        echo(f"relevo: {problem}", err=True)
    if (back := reloaded.went_back) is not None:
        since = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(back.used_at))
        echo(f"The configuration of {since} is in use again; a copy of it is {back.copy}", err=True)
        echo(f"{back.file} is not changed: the next reload or restart reads it, so mend it before", err=True)
