"""What ``relevo plan`` and ``relevo reload`` print, also of a daemon of a former release."""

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
    assert lines[3:5] == ["Not known from here:", "  a, b, c and 2 more: whether clients notice it is not known"]
    refused = run(monkeypatch, plan, schema.ReloadPlan(refused="no", findings=["f:3: error: x"]))
    assert (refused.exit_code, refused.output.splitlines()[0]) == (1, "f:3: error: x")


@pytest.mark.parametrize(
    ("reloaded", "says"),
    [
        (schema.Reloaded(changes=[]), "nothing to do"),
        (schema.Reloaded(changes=[CHANGE], findings=["f:3: error: x"]), "f:3: error: x\n~ global_defs router_id: a → b"),
        (schema.Reloaded(), "reloaded; a daemon of a former release says neither findings nor which settings changed"),
    ],
)
def test_a_reload_says_nothing_to_do_only_if_it_knows_that(monkeypatch, reloaded, says):
    assert run(monkeypatch, reload, reloaded).output == f"{says}\n"


def test_going_back_says_what_the_next_reload_will_read(monkeypatch):
    back = schema.Reloaded(changes=[CHANGE], went_back=schema.WentBack(0.0, "/state/copy", "/etc/file"))
    assert "/etc/file is not changed: the next reload or restart reads it" in run(monkeypatch, reload, back, "--former").output


@pytest.mark.parametrize(
    ("module", "answer"), [(reload, ControlError("unknown command 'reloadformer'; known: reload")), (plan, schema.ReloadPlan())]
)
def test_a_daemon_of_a_former_release_has_no_way_back(monkeypatch, module, answer):
    assert "keeps no former file" in str(run(monkeypatch, module, answer, "--former").exception)
