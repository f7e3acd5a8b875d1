import pytest

from relevo.fsm.track_process import ProcessMachine
from relevo.model import TrackProcess
from relevo.model.trackers import ParameterMatch


def new_machine(**changes):
    return ProcessMachine(TrackProcess(**{"name": "web", "process": "nginx"} | changes))


@pytest.mark.parametrize(
    ("limits", "count", "up"),
    [
        ({}, 0, False),
        ({}, 1, True),
        ({}, 500, True),
        ({"quorum": 3}, 2, False),
        ({"quorum": 3}, 3, True),
        ({"quorum": 1, "quorum_max": 2}, 3, False),
        ({"quorum": 0, "quorum_max": 0}, 0, True),
        ({"quorum": 0, "quorum_max": 0}, 1, False),
    ],
)
def test_up_if_count_is_between_quorum_and_quorum_max(limits, count, up):
    machine = new_machine(**limits)
    assert (machine.up, machine.count, machine.deadline()) == (None, 0, None)
    assert machine.receive(count, 0.0)
    assert machine.up is up


def test_only_changes_are_reported():
    machine = new_machine()
    assert [machine.receive(count, 0.0) for count in (1, 2, 1, 0, 0, 1)] == [True, False, False, True, False, True]


def test_change_applies_after_its_delay():
    machine = new_machine(fork_delay_s=2.0, terminate_delay_s=5.0)
    machine.receive(1, 0.0)  # the first count applies immediately
    assert not machine.receive(0, 10.0)
    assert (machine.up, machine.deadline()) == (True, 15.0)
    assert not machine.expire(14.9)
    assert machine.expire(15.0)
    assert (machine.up, machine.deadline()) == (False, None)
    assert not machine.receive(1, 20.0)
    assert machine.deadline() == 22.0
    assert machine.expire(22.0)
    assert machine.up is True


def test_change_reversed_within_delay_is_ignored():
    machine = new_machine(terminate_delay_s=5.0)
    machine.receive(1, 0.0)
    machine.receive(0, 10.0)
    assert not machine.receive(1, 12.0)
    assert machine.deadline() is None
    assert not machine.expire(99.0)
    assert machine.up is True


def test_exceeding_quorum_max_uses_fork_delay():
    machine = new_machine(quorum_max=1, fork_delay_s=2.0, terminate_delay_s=5.0)
    machine.receive(1, 0.0)
    machine.receive(2, 10.0)
    assert not machine.receive(3, 11.0)
    assert machine.deadline() == 12.0, "a further change does not extend the delay"
    machine.reconfigure(machine.process)
    assert machine.deadline() is None
    machine.receive(3, 11.0)
    assert machine.deadline() == 16.0, "no process has started since the reload"


@pytest.mark.parametrize("change", [{"process": "haproxy"}, {"parameters": ("-g",)}, {"match": ParameterMatch.EXACT}])
def test_reload_resets_status_only_if_process_changes(change):
    machine = new_machine()
    machine.receive(2, 0.0)
    machine.reconfigure(new_machine(quorum=5).process)
    assert machine.up is True
    assert machine.receive(2, 1.0)
    assert machine.up is False
    machine.reconfigure(new_machine(quorum=5, **change).process)
    assert machine.up is None
