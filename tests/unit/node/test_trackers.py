"""The trackers of a node: results in; runs, watches and observations out."""

import pytest

from relevo.fsm.events import Log
from relevo.fsm.reporting import ClearProblem, ProblemLog, RaiseProblem
from relevo.model import (
    Configuration,
    Endpoint,
    Protocol,
    Script,
    Tracked,
    TrackerKind,
    Trackers,
    TrackFile,
    TrackProcess,
    VirtualServer,
    VrrpInstance,
    VrrpScript,
)
from relevo.model.problem_kinds import Kind
from relevo.model.subject import Subject, SubjectKind
from relevo.node import trackers as node
from relevo.node.tracked_script import RunScript, StopScript
from relevo.node.trackers import MAX_NUMBER, WatchFiles, WatchProcesses
from relevo.node.vrrp.inputs import Observation

COMMAND = Script(("/bin/check",))
CHK = VrrpScript(name="chk", script=COMMAND, interval_s=2.0, timeout_s=1.0)
MODE = TrackFile(name="mode", path="/run/mode")
WEB = TrackProcess(name="web", process="nginx")
SERVICE = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP)


def file(*, tracked=(), services=(), **trackers):
    instance = VrrpInstance(name="V", interface="eth0", virtual_router_id=1, tracked=tracked)
    return Configuration(vrrp_instances=(instance,), trackers=Trackers(**trackers), virtual_servers=services)


def started(configuration, unusable=None):
    trackers = node.Trackers()
    trackers.configure(configuration, unusable or {}, 0.0)
    return trackers


def run(trackers, reason, now):
    """Start the script that is due, finish it with this result, and return the effects."""
    (start,) = [effect for effect in trackers.expire(now) if isinstance(effect, RunScript)]
    return trackers.script_ended(start.run, reason, now)


def values(trackers):
    return {(each.kind, each.name): each.value for each in trackers.observations()}


def last_lines(trackers):
    return {name: script.last_line for name, script in trackers.scripts.items() if script.last_line}


def observations(effects):
    return [(effect.kind, effect.name, effect.value) for effect in effects if isinstance(effect, Observation)]


# -- scripts ----------------------------------------------------------------------------------------------------------


def test_a_script_runs_at_the_start_and_every_interval():
    trackers = started(file(scripts=(CHK,)))
    assert trackers.deadline() == 0.0
    assert trackers.expire(0.0) == [RunScript("chk", 1, COMMAND, 1.0)]
    assert trackers.deadline() is None
    trackers.script_ended(1, "", 0.1)
    assert trackers.deadline() == 2.0
    assert trackers.expire(2.0) == [RunScript("chk", 2, COMMAND, 1.0)]


def test_reload_reruns_an_unchanged_script():
    trackers = started(file(scripts=(CHK,)))
    run(trackers, "", 0.0)
    trackers.configure(file(scripts=(CHK,)), {}, 0.5)
    assert trackers.deadline() == 0.5


def test_script_status_is_logged_and_observed_only_on_change():
    trackers = started(file(scripts=(CHK,)))
    assert run(trackers, "", 0.0) == [Log("VRRP_Script(chk) succeeded"), Observation(TrackerKind.SCRIPT, 1, "chk")]
    assert run(trackers, "", 2.0) == []
    assert run(trackers, "timed out", 4.0) == [
        ProblemLog("VRRP_Script(chk) failed (timed out)", kind=Kind.TRACKER_FAILS),
        Observation(TrackerKind.SCRIPT, 0, "chk"),
    ]
    assert values(trackers) == {(TrackerKind.SCRIPT, "chk"): 0}


def test_init_fail_is_observed_before_the_first_run():
    trackers = node.Trackers()
    changed = CHK.__class__(name="chk", script=COMMAND, init_fail=True)
    assert observations(trackers.configure(file(scripts=(changed,)), {}, 0.0)) == [(TrackerKind.SCRIPT, "chk", 0)]


def test_each_change_of_a_refusal_is_reported():
    trackers = started(file(scripts=(CHK,)), {"chk": "missing"})
    for refused, expected in ((["chk"], [True]), (["chk"], []), ([], [False])):
        effects = trackers.configure(file(scripts=(CHK,)), {"chk": "insecure"}, 0.0, refused)
        assert [effect.is_refused for effect in effects if isinstance(effect, Observation)] == expected


def test_unusable_script_is_untracked_and_raises_a_problem():
    trackers = node.Trackers()
    unusable = {"chk": "/bin/check: No such file or directory"}
    effects = trackers.configure(file(scripts=(CHK,)), unusable, 0.0)
    assert effects == [
        RaiseProblem(
            Kind.CHECK_NOT_RUN,
            "vrrp_script chk",
            "/bin/check: No such file or directory",
            suggested_command="relevo check",
            owners=(Subject(SubjectKind.SCRIPT, "chk"),),
        ),
        Observation(TrackerKind.SCRIPT, None, "chk"),
    ]
    assert trackers.configure(file(scripts=(CHK,)), unusable, 1.0) == effects[:1]
    assert trackers.deadline() is None
    assert ClearProblem(Kind.CHECK_NOT_RUN, "vrrp_script chk") in trackers.configure(file(scripts=(CHK,)), {}, 2.0)  # installed
    assert trackers.deadline() == 2.0


def test_a_removed_script_is_stopped_and_its_late_result_ignored():
    trackers = started(file(scripts=(CHK,)))
    trackers.expire(0.0)
    assert trackers.configure(file(), {}, 1.0) == [StopScript(1)]
    assert trackers.script_ended(1, "", 1.1) == []
    assert (values(trackers), trackers.deadline()) == ({}, None)


def test_changed_command_stops_the_running_script_and_keeps_the_status():
    trackers = started(file(scripts=(CHK,)))
    run(trackers, "", 0.0)
    trackers.expire(2.0)
    other = VrrpScript(name="chk", script=Script(("/bin/other",)), interval_s=2.0, timeout_s=1.0)
    assert trackers.configure(file(scripts=(other,)), {}, 2.5) == [StopScript(2)]
    assert trackers.script_ended(2, "killed", 2.6) == []
    assert values(trackers) == {(TrackerKind.SCRIPT, "chk"): 1}
    assert trackers.expire(2.6) == [RunScript("chk", 3, Script(("/bin/other",)), 1.0)]


def test_first_status_of_a_changed_command_is_observed_although_it_is_the_same():
    trackers = started(file(scripts=(CHK,)))
    run(trackers, "timed out", 0.0)
    trackers.configure(file(scripts=(VrrpScript(name="chk", script=Script(("/bin/other",))),)), {}, 1.0)
    assert run(trackers, "timed out", 1.0) == [Observation(TrackerKind.SCRIPT, 0, "chk")]
    assert run(trackers, "timed out", 2.0) == []


# -- files ------------------------------------------------------------------------------------------------------------


def test_files_are_watched_and_their_numbers_observed_when_they_change():
    trackers = node.Trackers()
    assert trackers.configure(file(files=(MODE,)), {}, 0.0) == [WatchFiles((MODE,))]
    assert trackers.configure(file(files=(MODE,)), {}, 1.0) == []
    assert observations(trackers.file_read("mode", 0)) == [(TrackerKind.FILE, "mode", 0)]
    assert observations(trackers.file_read("mode", -20)) == [(TrackerKind.FILE, "mode", -20)]
    assert trackers.file_read("mode", -20) == []


@pytest.mark.parametrize("number", [MAX_NUMBER + 1, -(2**40)])
def test_out_of_range_value_keeps_the_previous_one(number):
    trackers = started(file(files=(MODE,)))
    trackers.file_read("mode", 5)
    assert observations(trackers.file_read("mode", number)) == []
    assert values(trackers) == {(TrackerKind.FILE, "mode"): 5}


# -- processes --------------------------------------------------------------------------------------------------------


def test_processes_are_counted_and_changes_of_the_quorum_observed():
    trackers = node.Trackers()
    assert trackers.configure(file(processes=(WEB,)), {}, 0.0) == [WatchProcesses((WEB,))]
    assert trackers.processes_counted("web", 2, 0.0) == [Observation(TrackerKind.PROCESS, 1, "web")]
    assert trackers.processes_counted("web", 1, 0.0) == []
    assert trackers.processes_counted("web", 0, 0.0) == [
        ProblemLog("Quorum lost for tracked process web: 0 running", kind=Kind.TRACKER_FAILS),
        Observation(TrackerKind.PROCESS, 0, "web"),
    ]
    assert trackers.processes_counted("other", 7, 0.0) == []


def test_the_delay_of_a_process_is_a_deadline():
    slow = TrackProcess(name="web", process="nginx", terminate_delay_s=3.0)
    trackers = started(file(processes=(slow,)))
    trackers.processes_counted("web", 1, 0.0)
    trackers.processes_counted("web", 0, 1.0)
    assert trackers.deadline() == 4.0
    assert observations(trackers.expire(4.0)) == [(TrackerKind.PROCESS, "web", 0)]


# -- virtual servers --------------------------------------------------------------------------------------------------


def test_the_state_of_a_virtual_server_is_observed_if_an_instance_tracks_it():
    name = SERVICE.name
    trackers = started(file(services=(SERVICE,)))
    assert trackers.service_changed(name, False) == []
    trackers.configure(file(services=(SERVICE,), tracked=(Tracked(TrackerKind.VIRTUAL_SERVER, name, -50),)), {}, 1.0)
    assert observations(trackers.service_changed(name, False)) == [(TrackerKind.VIRTUAL_SERVER, name, 0)]
    assert observations(trackers.service_changed(name, True)) == [(TrackerKind.VIRTUAL_SERVER, name, 1)]
    assert trackers.service_changed(name, True) == []
    trackers.configure(file(), {}, 2.0)
    assert values(trackers) == {}


def test_ignored_tracker_is_a_problem_until_a_reload_corrects_it():
    instance = VrrpInstance(
        name="V", interface="eth0", virtual_router_id=1, ignored_trackers=(Tracked(TrackerKind.SCRIPT, "chk", -20),)
    )
    trackers = node.Trackers()
    (problem,) = trackers.configure(Configuration(vrrp_instances=(instance,)), {}, 0.0)
    assert (problem.kind, problem.subject, problem.owners) == (
        Kind.NOT_IN_EFFECT,
        "tracker chk of V",
        (Subject(SubjectKind.INSTANCE, "V"),),
    )
    assert trackers.configure(file(), {}, 1.0) == [ClearProblem(Kind.NOT_IN_EFFECT, "tracker chk of V")]


def test_hidden_file_is_a_problem_of_its_instances_until_it_is_read():
    tracked = (Tracked(TrackerKind.FILE, "mode"), Tracked(TrackerKind.PROCESS, "web"))
    trackers = started(file(files=(MODE,), processes=(WEB,), tracked=tracked))
    problem = RaiseProblem(Kind.CHECK_NOT_RUN, "track_file mode", "denied", owners=(Subject(SubjectKind.INSTANCE, "V"),))
    assert trackers.cannot_observe(TrackerKind.FILE, "mode", "denied") == [problem, Observation(TrackerKind.FILE, None, "mode")]
    assert trackers.cannot_observe(TrackerKind.FILE, "mode", "denied") == []
    assert trackers.cannot_observe(TrackerKind.FILE, "untracked", "denied")[0].owners == ()
    assert trackers.file_read("mode", 3) == [
        ClearProblem(problem.kind, problem.subject),
        Observation(TrackerKind.FILE, 3, "mode"),
    ]


def test_process_that_is_visible_again_is_observed_with_its_first_count():
    trackers = started(file(processes=(WEB,)))
    for now in (1.0, 2.0):
        assert observations(trackers.processes_counted("web", 1, now)) == [(TrackerKind.PROCESS, "web", 1)]
        trackers.cannot_observe(TrackerKind.PROCESS, "web", "hidepid")


def test_directory_is_needed_only_for_the_first_value_of_a_reversed_file():
    trackers = started(file(files=(MODE,), tracked=(Tracked(TrackerKind.FILE, "mode", weight=0, reverse=True),)))
    assert (trackers.needs_directory("mode"), trackers.needs_directory("other")) == (True, False)
    trackers.file_read("mode", 0)
    assert not trackers.needs_directory("mode")


def findings(trackers):
    return {name: str(finding) for (_, name), finding in trackers.findings().items()}


def test_each_tracker_says_what_it_has_looked_for_and_found():
    limited = TrackProcess(name="few", process="haproxy", parameters=("secret",), quorum=2, quorum_max=4)
    trackers = started(file(scripts=(CHK,), files=(MODE,), processes=(WEB, limited)))
    run(trackers, "timed out", 0.0)
    trackers.file_read("mode", 0, exists=False)
    trackers.processes_counted("web", 0, 0.0)
    trackers.processes_counted("few", 5, 0.0)
    assert findings(trackers) == {
        "chk": "the last run of /bin/check failed (timed out)",
        "mode": "/run/mode does not exist",
        "web": "processes named nginx: 0 running, 1 required",
        "few": "processes named haproxy: 5 running, 2..4 required",
    }
    run(trackers, "", 2.0)
    trackers.file_read("mode", 3)
    trackers.cannot_observe(TrackerKind.PROCESS, "web", "hidepid")
    expected = {"chk": "the last run of /bin/check succeeded", "mode": "read from /run/mode", "web": "hidepid"}
    assert expected.items() <= findings(trackers).items()


def test_last_output_is_logged_once_and_ends_with_the_failure_or_the_command():
    trackers = started(file(scripts=(CHK,)))
    logged = []
    for now, line in ((0.0, "refused"), (2.0, "no route")):
        (start,) = trackers.expire(now)
        logged += [each for each in trackers.script_ended(start.run, "exited with status 7", now, line) if type(each) is Log]
    assert logged == [Log("Last output of vrrp_script chk: refused")]
    assert last_lines(trackers) == {"chk": "no route"}
    trackers.configure(file(scripts=(VrrpScript(name="chk", script=Script(("/bin/other",))),)), {}, 3.0)
    assert (last_lines(trackers), findings(trackers)) == ({}, {})
    (start,) = trackers.expire(3.0)
    trackers.script_ended(start.run, "", 3.0, "fine")
    assert last_lines(trackers) == {}
