"""The supervisor's share of a reload: its own steps, their log lines, and the ``reload_file`` marker."""

from __future__ import annotations

from pathlib import Path

import pytest

from relevo.daemon.config.validate_candidate import reload_marker
from relevo.daemon.supervisor import supervisor_steps, unlogged_lines
from relevo.model import Configuration
from relevo.model.reload import Step, StepAction


@pytest.mark.parametrize(
    ("roles", "wanted", "expected"),
    [
        ([], ["balancer", "vrrp"], [(StepAction.START_PROCESS, "balancer"), (StepAction.START_PROCESS, "vrrp")]),
        (
            ["proxy", "balancer", "vrrp"],
            ["vrrp"],
            [(StepAction.END_PROCESS, "proxy"), (StepAction.END_PROCESS, "balancer")],
        ),
        (["vrrp"], ["vrrp"], []),
    ],
)
def test_started_and_stopped_processes_are_steps(
    roles: list[str], wanted: list[str], expected: list[tuple[StepAction, str]]
) -> None:
    steps = supervisor_steps(Configuration(), Configuration(), roles, wanted)
    assert [(step.do, step.name) for step in steps] == expected


def test_supervisor_logs_only_steps_that_workers_do_not() -> None:
    steps = [
        Step(StepAction.ADD_ADDRESS, "10.0.0.9/24 dev eth0"),
        Step(StepAction.ADD_SERVER, "x"),
        Step(StepAction.EDIT_CHECK, "c", "retry 1 → 2"),
    ]
    assert unlogged_lines(steps) == ["add address 10.0.0.9/24 dev eth0", "edit check c: retry 1 → 2"]


def test_reload_file_exists_and_is_empty_during_the_read(tmp_path: Path) -> None:
    marker, messages = tmp_path / "reading", list[str]()
    marker.write_text("from another program")
    with pytest.raises(KeyError), reload_marker(str(marker), lambda incident: messages.append(incident.text)):
        assert marker.read_text() == ""
        raise KeyError
    assert not marker.exists()
    with reload_marker(str(tmp_path / "nowhere" / "reading"), lambda incident: messages.append(incident.text)):
        pass
    assert len(messages) == 1 and "No such file or directory" in messages[0]
