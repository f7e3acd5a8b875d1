"""``relevo reload`` makes the daemon reload its configuration file, or roll back to the previous configuration."""

from __future__ import annotations

import contextlib
import sys
import time

import click

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.cli.reload.plan import (
    PARTLY_APPLIED,
    affects_clients,
    change_paragraphs,
    print_paragraphs,
    print_problems,
    remaining_impact,
    summary,
)
from relevo.errors import OutcomeUnknown, PartialReload
from relevo.observe.wording import pluralise


def _serve_copy(context: click.Context, _: click.Parameter, client_format: int | None) -> None:
    """``--copy`` runs this on each peer."""
    if client_format is not None:
        from relevo.cli.reload.distribution.peer_process import serve

        serve(client_format)
        context.exit()


@click.command()
@click.option("--verify", is_flag=True, help="Refuse a change whose trials fail, and roll back if a service stops working.")
@click.option("--all-nodes", is_flag=True, help="Verify on every node, the backups first; roll back all if one fails.")
@click.option("--copy", is_flag=True, help="With --all-nodes: copy the file and its includes to the peers with ssh.")
@click.option("--yes", is_flag=True, help="Remove a VIP, or a service or server with clients, or overwrite a peer's edit.")
@click.option("--force", is_flag=True, help="Accept new errors in the file and failed trials, and overwrite a peer's edit.")
@click.option("--rollback", is_flag=True, help="Roll back to the previous configuration.")
@click.option("--serve-copy", type=int, hidden=True, is_eager=True, expose_value=False, callback=_serve_copy)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the result as JSON.")
@run_dir_option
def reload(
    *, verify: bool, all_nodes: bool, copy: bool, yes: bool, force: bool, rollback: bool, as_json: bool, run_dir: str | None
) -> None:
    """Reload the configuration file, or roll back the last reload.

    Print a summary, the file's errors and warnings, the changed settings and the operations that were applied. If the file has an
    error that the running file lacks, such as a misspelt keyword or a failed include, the daemon rejects it and changes nothing,
    and the command exits 1. It exits 7 if the reload took effect but caused a failure, such as a new service that cannot listen,
    or if its result is not known yet. A failure that existed before is printed, but does not change the exit status. A restart
    does not load a rejected file until that file changes. Use relevo plan for a dry run.

    --rollback also restores the files, and keeps the rejected text beside them. With --all-nodes, every node rolls back, and
    the files of the peers are restored with ssh. A restart does not load a file that could not be restored.

    --verify and --all-nodes print the plan. They exit 0 if the change is in effect, 1 if it was refused or rolled back, and 7 if
    the result on some node is unknown or different. If the command is interrupted, the daemon completes the verification or, with
    --copy, rolls back. Without a terminal, the removal of a VIP or of something with clients requires --yes.
    """
    if copy and not all_nodes:
        raise click.UsageError("--copy requires --all-nodes")
    if rollback and (copy or force or (verify and not all_nodes)):
        raise click.UsageError("--rollback cannot be combined with --verify, --copy or --force")
    if verify or all_nodes:
        from relevo.cli.reload.reload_progress import Options, reload_verified  # a plain reload must start quickly

        sys.exit(reload_verified(run_dir, Options(all_nodes, copy, rollback, force, yes), as_json=as_json))
    if yes:
        raise click.UsageError("--yes requires --verify or --all-nodes")
    request = schema.ReloadPrevious(with_impact=True) if rollback else schema.Reload(with_impact=True, force=force)
    try:
        reloaded = request_daemon(run_dir, request)
    except PartialReload as error:
        echo(f"relevo: {error}", err=True)
        sys.exit(PARTLY_APPLIED)
    except OutcomeUnknown as error:
        echo(f"relevo: {error}; the reload may still take effect, and relevo status shows its result", err=True)
        sys.exit(PARTLY_APPLIED)
    if as_json:
        echo(json_of(reloaded))
    else:
        _show(reloaded)
    if rollback:
        from relevo.cli.reload.distribution.peer_process import NodeProcess
        from relevo.cli.reload.distribution.restore_files import restore_files

        with contextlib.closing(NodeProcess(run_dir)) as node:
            restore_files({"this node": node})
    sys.exit(PARTLY_APPLIED if reloaded.problems else 0)


def _show(reloaded: schema.Reloaded) -> None:
    echo(_summary(reloaded), err=True)
    for diagnostic in reloaded.findings:
        echo(diagnostic, err=True)
    print_paragraphs(*change_paragraphs(reloaded.changes, reloaded.steps))
    print_problems(reloaded.problems, reloaded.existing_problems)
    if (rollback := reloaded.went_back) is not None:
        _show_rollback(rollback, was_active=_has_no_effect(reloaded))


def _show_rollback(rollback: schema.RollbackResult, *, was_active: bool) -> None:
    since = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(rollback.used_at))
    result = f"The configuration of {since} is already active" if was_active else f"Rolled back to the configuration of {since}"
    echo(result, err=True)


def _has_no_effect(reloaded: schema.Reloaded) -> bool:
    return not (reloaded.changes or reloaded.steps or reloaded.problems)


def _summary(reloaded: schema.Reloaded) -> str:
    """Return the first line. A reload runs no trials, so the impact of a changed check is unknown."""
    if _has_no_effect(reloaded):
        return "nothing to do"
    if disruptive := sum(bool(step.breaks) for step in reloaded.steps):
        impact = f"{pluralise(disruptive, 'operation')} disrupted clients"
    elif affects_clients(reloaded.consequences or ()):
        impact = "Clients are affected"
    elif reloaded.problems or reloaded.consequences is None:
        impact = "Client impact unknown"
    else:
        impact = remaining_impact(reloaded.consequences)
    result = f"Reloaded with {pluralise(len(reloaded.problems), 'error')}" if reloaded.problems else "Reloaded"
    return f"{result}: {summary(reloaded.changes, reloaded.steps, impact, reloaded.findings)}"
