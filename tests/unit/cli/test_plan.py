"""The output of ``relevo plan`` and ``relevo reload``, including replies from an older daemon."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.cli import plan, reload
from relevo.errors import ControlError
from relevo.model.plan import Certainty, Consequence, Do, Step
from relevo.model.reason import Reason, Why
from relevo.observe.config_diff import Difference

CHANGE = Difference(("global_defs", "router_id"), "a", "b")


def run(monkeypatch, module, answer, *words):
    def ask(run_dir, request):
        if isinstance(answer, Exception):
            raise answer
        return answer

    monkeypatch.setattr(module, "ask_daemon", ask)
    return CliRunner().invoke(getattr(module, module.__name__.rpartition(".")[2]), words)


def knowing(*certainties, **more):
    consequences = [Consequence(certainty, tuple("abcde"), Reason(Why.NOT_FORESEEN)) for certainty in certainties]
    return schema.ReloadPlan(changes=[CHANGE], consequences=consequences, **more)


@pytest.mark.parametrize(
    ("planned", "ends"),
    [
        (knowing(Certainty.HARMLESS), "none of which clients notice"),
        (knowing(Certainty.HARMLESS, Certainty.NOT_KNOWN), "not known whether clients notice it"),
        (knowing(Certainty.HARMLESS, problems=["the balancer died"]), "not known whether clients notice it"),
        (knowing(Certainty.HAPPENS, Certainty.NOT_KNOWN), ": clients notice it"),
        (knowing(steps=[Step(Do.DELETE_SERVER, "s", "", "5 connections")]), ": clients notice it"),
        (schema.ReloadPlan(changes=[CHANGE]), "former release does not know whether clients notice it"),
    ],
)
def test_the_last_line_promises_only_what_is_known(monkeypatch, planned, ends):
    assert run(monkeypatch, plan, planned).output.endswith(f"{ends}\n")


def test_findings_come_first_also_of_a_file_that_is_refused(monkeypatch):
    lines = run(monkeypatch, plan, knowing(Certainty.NOT_KNOWN, findings=["f:3: error: x"])).output.splitlines()
    assert (lines[0], lines[-1].endswith("the file has 1 finding")) == ("f:3: error: x", True)
    assert lines[3:5] == ["Impact unknown:", "  a, b, c and 2 more: the client impact cannot be predicted"]
    refused = run(monkeypatch, plan, schema.ReloadPlan(refused="no", findings=["f:3: error: x"]))
    assert (refused.exit_code, refused.output.splitlines()[0]) == (1, "f:3: error: x")


@pytest.mark.parametrize(
    ("reloaded", "expected"),
    [
        (schema.Reloaded(changes=[]), "nothing to do"),
        (schema.Reloaded(changes=[CHANGE], findings=["f:3: error: x"]), "f:3: error: x\n~ global_defs router_id: a → b"),
        (schema.Reloaded(), "reloaded; the daemon is an older release and reports neither warnings nor changed settings"),
    ],
)
def test_reload_prints_nothing_to_do_only_without_changes(monkeypatch, reloaded, expected):
    assert run(monkeypatch, reload, reloaded).output == f"{expected}\n"


def test_rollback_warns_that_the_next_reload_reads_the_file(monkeypatch):
    back = schema.Reloaded(changes=[CHANGE], went_back=schema.WentBack(0.0, "/state/copy", "/etc/file"))
    assert "/etc/file was not changed: fix it before the next reload" in run(monkeypatch, reload, back, "--rollback").output


@pytest.mark.parametrize(
    ("module", "answer"), [(reload, ControlError("unknown command 'reloadformer'; known: reload")), (plan, schema.ReloadPlan())]
)
def test_rollback_with_an_older_daemon_is_an_error(monkeypatch, module, answer):
    assert "does not keep the previous configuration" in str(run(monkeypatch, module, answer, "--rollback").exception)
