"""``relevo reload --verify`` and ``--all-nodes``: starts a verified reload, and prints its plan and its progress.

The daemon continues without this command, unless it needs an answer or the installation of staged files.
"""

from __future__ import annotations

import contextlib
import sys
import time
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.api import schema
from relevo.api.schema import Awaited, VerificationResult
from relevo.cli.output import echo, has_terminal, json_of
from relevo.cli.reload.distribution.copy_to_peers import Distribution
from relevo.cli.reload.distribution.peer_process import Logins, NodeProcess
from relevo.cli.reload.distribution.restore_files import reporting_failure, restore_files
from relevo.cli.reload.distribution.shell import Operator
from relevo.cli.reload.plan import PARTLY_APPLIED, plan_paragraphs
from relevo.errors import ControlError, OutcomeUnknown

POLL_S: Final = 0.05
INTERRUPTED: Final = "the command was interrupted"
_EXIT_STATUSES: Final = {
    VerificationResult.APPLIED: 0,
    VerificationResult.REFUSED: 1,
    VerificationResult.ROLLED_BACK: 1,
    VerificationResult.INCOMPLETE: PARTLY_APPLIED,
}


class Options(NamedTuple):
    all_nodes: bool = False
    copy: bool = False
    rollback: bool = False
    force: bool = False
    yes: bool = False
    absent: tuple[str, ...] = ()


def reload_verified(run_dir: str | None, options: Options, *, as_json: bool) -> int:
    """Return the exit status."""
    with Logins(Operator(has_terminal=has_terminal())) as logins, contextlib.closing(NodeProcess(run_dir)) as local:
        report = VerifiedChange(local, logins, options).run()
        if options.rollback and report.result is VerificationResult.APPLIED:
            with reporting_failure("the nodes"):
                _restore_files_of_all_nodes(local, logins)
    echo(json_of(report) if as_json else report.describe())
    assert report.result is not None
    return _EXIT_STATUSES[report.result]


def _restore_files_of_all_nodes(local: NodeProcess, logins: Logins) -> None:
    snapshot = local.request(schema.Status())
    nodes = {snapshot.router_id: local}
    for peer in snapshot.balancer.directors[1:]:
        with reporting_failure(peer.name):
            nodes[peer.name] = logins.process_on(peer.address)
    restore_files(nodes)


class VerifiedChange:
    """The daemon of ``node`` coordinates the change."""

    def __init__(self, node: NodeProcess, logins: Logins, options: Options) -> None:
        self._node = node
        self._logins = logins
        self._options = options
        self._has_terminal = has_terminal()
        self._distribution: Distribution | None = None
        self._plan: schema.ReloadPlan | None = None
        self._printed = 0
        self._has_restored_all = True

    def run(self) -> schema.Verification:
        try:
            return self._run()
        except OutcomeUnknown as error:
            reason = f"{error}; a node rolls back by itself unless the change is confirmed"
            return schema.Verification(result=VerificationResult.INCOMPLETE, reason=reason)

    def _run(self) -> schema.Verification:
        options = self._options
        kind = schema.ClusterRollback if options.rollback else schema.VerifiedReload
        is_accepted = options.yes or (options.rollback and not self._has_terminal)  # a script's rollback must not be delayed
        request = kind(options.all_nodes, force=options.force, asks=not is_accepted, absent=options.absent)
        if not options.copy:
            return self._follow(self._node.request(request))
        shared = self._node.request(schema.PrepareCopy(force=options.force, absent=options.absent))
        distribution = self._distribution = Distribution(shared, self._logins)
        distribution.prepare(self._confirm, force=options.force)
        started = self._node.request(replace(request, stage=distribution.stage.number))
        return self._conclude(distribution, self._follow(started))

    def _conclude(self, distribution: Distribution, report: schema.Verification) -> schema.Verification:
        """The files follow the daemons. If their result is unknown, the files stay as they are, and a node reports a mismatch."""
        if report.nodes_differ:
            for line in distribution.other_files():
                echo(line, err=True)
        if report.result in (VerificationResult.REFUSED, VerificationResult.ROLLED_BACK):
            self._has_restored_all &= distribution.restore()
        elif report.result is VerificationResult.APPLIED or report.nodes_differ:
            distribution.record()
        if self._has_restored_all:
            return report
        return replace(report, result=VerificationResult.INCOMPLETE, reason=f"{report.reason}; a peer may have the new files")

    def _follow(self, report: schema.Verification) -> schema.Verification:
        while True:
            try:
                self._print(report)
                if report.result is not None:
                    return replace(report, plan=self._plan)
                report = self._node.request(self._next_request(report))
            except ControlError as error:
                raise OutcomeUnknown(str(error)) from error
            except KeyboardInterrupt:
                report = self._interrupt(report)

    def _next_request(self, report: schema.Verification) -> schema.ReloadProgress | schema.ReloadDecision:
        if report.awaits is Awaited.ANSWER:
            removal = f"removes {'; '.join(report.removals)}, which may have clients"
            is_confirmed = self._confirm(f"This {removal}. Continue?")
            return schema.ReloadDecision(report.change, "" if is_confirmed else f"the change {removal}; confirm that with --yes")
        if report.awaits is Awaited.INSTALLATION:
            return schema.ReloadDecision(report.change, self._install())
        time.sleep(POLL_S)
        return schema.ReloadProgress(report.change, omits_plan=self._plan is not None)

    def _install(self) -> str:
        """Return why the change must be aborted. The files are restored first, so that no peer reports them as rejected."""
        assert self._distribution is not None
        try:
            self._distribution.install()
        except ControlError as error:
            self._has_restored_all &= self._distribution.restore()
            return str(error)
        return ""

    def _interrupt(self, report: schema.Verification) -> schema.Verification:
        if self._distribution is None and report.awaits is None:
            raise OutcomeUnknown(f"{INTERRUPTED}, but the daemon continues the reload") from None
        with contextlib.suppress(ControlError):
            return self._node.request(schema.ReloadDecision(report.change, INTERRUPTED))
        raise OutcomeUnknown(INTERRUPTED) from None

    def _print(self, report: schema.Verification) -> None:
        """Only the result goes to standard output."""
        if report.plan is not None and self._plan is None:
            self._plan = report.plan
            for paragraph in filter(None, (report.plan.findings, *plan_paragraphs(report.plan))):
                echo("\n".join(paragraph), err=True)
        for line in report.progress[self._printed :]:
            echo(line, err=True)
        self._printed = len(report.progress)

    def _confirm(self, question: str) -> bool:
        if self._options.yes:
            return True
        if not self._has_terminal:
            return False
        echo(f"{question} [y/N] ", nl=False, err=True)
        return sys.stdin.readline().strip().lower() in ("y", "yes")
