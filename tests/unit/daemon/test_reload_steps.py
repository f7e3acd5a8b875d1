"""The supervisor's share of a reload: its own steps, their log lines, and the ``reload_file`` marker."""

from __future__ import annotations

from pathlib import Path

import pytest

from relevo.daemon.config.candidate import being_read
from relevo.daemon.supervisor import own_steps, unlogged
from relevo.model import Configuration
from relevo.model.plan import Do, Step


@pytest.mark.parametrize(
    ("roles", "wanted", "expected"),
    [
        ([], ["balancer", "director"], [(Do.START_PROCESS, "balancer"), (Do.START_PROCESS, "director")]),
        (["proxy", "balancer", "director"], ["director"], [(Do.END_PROCESS, "proxy"), (Do.END_PROCESS, "balancer")]),
        (["director"], ["director"], []),
    ],
)
def test_started_and_stopped_processes_are_steps(roles: list[str], wanted: list[str], expected: list[tuple[Do, str]]) -> None:
    steps = own_steps(Configuration(), Configuration(), roles, wanted)
    assert [(step.do, step.name) for step in steps] == expected


def test_supervisor_logs_only_steps_that_workers_do_not() -> None:
    steps = [Step(Do.ADD_ADDRESS, "10.0.0.9/24 dev eth0"), Step(Do.ADD_SERVER, "x"), Step(Do.EDIT_CHECK, "c", "retry 1 → 2")]
    assert unlogged(steps) == ["add address 10.0.0.9/24 dev eth0", "edit check c: retry 1 → 2"]


def test_reload_file_exists_and_is_empty_during_the_read(tmp_path: Path) -> None:
    marker, said = tmp_path / "reading", list[str]()
    marker.write_text("from another program")
    with pytest.raises(KeyError), being_read(str(marker), lambda incident: said.append(incident.text)):
        assert marker.read_text() == ""
        raise KeyError
    assert not marker.exists()
    with being_read(str(tmp_path / "nowhere" / "reading"), lambda incident: said.append(incident.text)):
        pass
    assert len(said) == 1 and "No such file or directory" in said[0]
