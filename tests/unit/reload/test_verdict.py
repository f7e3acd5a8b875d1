"""The verdict of a verified reload, from the snapshots before and after it."""

import pytest
from msgspec.structs import replace

from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind, Level
from relevo.model.readiness import HostReadiness
from relevo.model.reason import SENTENCES
from relevo.model.snapshot import SourceSnapshot, TrackerSnapshot, TrafficRates, VrrpSnapshot, WorkerSnapshot
from relevo.reload.reload_phases import PhaseResult, Symbol
from relevo.reload.verdict import is_settling
from tests.unit.observe.snapshots import AWAITED, DOWN, REFUSED, node, router, server, service
from tests.unit.reload.reloads import FIRST_CHECK, OLD, PASSED, state, watch_of, with_script


def with_role(**changes):
    return replace(state(), **router(**changes))


FAILING = {"checks": (replace(REFUSED, up=True, failures=1),)}


def busy(per_s=10, refused=None, **changes):
    return state(rates=TrafficRates(connections=per_s, refused=refused), **changes)


BUSY = busy(success_rate=1.0, recent_attempts=100)
UNSERVED = replace(state(), raised_problems=(Problem.of(Level.WARNING, Kind.CLIENTS_NOT_SERVED, "shop", "no data"),))
SILENT = replace(state(), workers=(WorkerSnapshot(role="balancer", pid=2, restarts=0, since_at=0, answered=False),))
NEW_SOURCE = SourceSnapshot(service=service().name, source="dns", servers=0, changed_at=None)
DENIED = {"packets": {"drop_denied": 3}}
WITHOUT_VRRP = replace(state(), vrrp=VrrpSnapshot())
REFUSED_EARLIER = busy(1, refused=9)
# The check of the second server is unchanged, so only the state of the service can explain the result.
SECOND_UNCHECKED = node(service(server(1, checks=(PASSED,)), server(2, checks=(AWAITED,)), up=False))
NAME = service().name
MOST_REJECTED = f"{NAME} refuses, denies or limits most of its clients"
VERIFIED = PhaseResult(Symbol.PASSED)


def failed(reason):
    return PhaseResult(Symbol.FAILED, reason)


VERDICTS = {
    "master": (state(), state(), VERIFIED, 8),
    "backup": (with_role(state="BACKUP"), with_role(state="BACKUP"), VERIFIED, 2),
    "without VRRP": (WITHOUT_VRRP, WITHOUT_VRRP, VERIFIED, 8),
    "new master": (with_role(state="BACKUP"), state(), VERIFIED, 9),
    "removed service": (state(), node(), VERIFIED, 8),
    "service down": (state(), state(up=False), failed(f"{NAME} has no real server in service"), 1),
    "service already down": (state(up=False), state(up=False), VERIFIED, 8),
    "critical problem": (
        state(),
        state(critical_problem="clients_refused"),
        failed(f"{NAME} {SENTENCES[Kind.CLIENTS_REFUSED]}"),
        1,
    ),
    "changed check fails": (state(), state(FAILING), failed(f"10.0.0.1:80 of {NAME} fails TCP_CHECK: {REFUSED.last_result}"), 1),
    "check suspended on a backup": (state(), state({"checks": (replace(PASSED, up=False, suspended=True),)}), VERIFIED, 8),
    "server already down": (state(DOWN), state(FAILING), VERIFIED, 8),
    "server in maintenance": (state(), state(FAILING | {"override": "maint"}), VERIFIED, 8),
    "no check result": (
        state(),
        state({"checks": (AWAITED,)}),
        failed(f"TCP_CHECK of 10.0.0.1:80 of {NAME} has no result after 60 s"),
        60,
    ),
    "down until rechecked": (
        state(),
        state({"checks": (AWAITED,)}, up=False),
        failed(f"TCP_CHECK of 10.0.0.1:80 of {NAME} has no result after 60 s"),
        60,
    ),
    "down until checked": (state(), SECOND_UNCHECKED, failed(f"{NAME} is waiting for its health checks after 60 s"), 60),
    "no script result": (
        state(),
        with_role(trackers=(TrackerSnapshot(kind="script", name="S", weight=0),)),
        failed("vrrp_script S of VI_1 has no result after 60 s"),
        60,
    ),
    "unresponsive worker": (state(), SILENT, failed(f"{SILENT.missing_reason('balancer')} after 60 s"), 60),
    "down until discovered": (
        state(),
        replace(state(up=False), sources=(NEW_SOURCE,)),
        failed(f"{NAME} is waiting for its discovery source after 60 s"),
        60,
    ),
    "fault": (state(), with_role(state="FAULT", reason="eth0 is down"), failed("VI_1 is in FAULT state: eth0 is down"), 3),
    "existing fault": (with_role(state="FAULT"), with_role(state="FAULT"), VERIFIED, 2),
    "clients fail": (
        BUSY,
        state(success_rate=0.49, recent_attempts=3),
        failed(f"the success rate of {NAME} has fallen from 100% to 49%"),
        1,
    ),
    "some clients fail": (BUSY, busy(success_rate=0.5, recent_attempts=3), VERIFIED, 25),
    "few clients fail": (BUSY, busy(success_rate=0.94, recent_attempts=100), VERIFIED, 25),
    "very few clients fail": (BUSY, busy(success_rate=0.95, recent_attempts=100), VERIFIED, 8),
    "too few attempts": (BUSY, busy(success_rate=0.0, recent_attempts=2), VERIFIED, 25),
    "clients denied": (BUSY, busy(4.9, balancer=DENIED), failed(MOST_REJECTED), 1),
    "two clients denied": (BUSY, busy(0, balancer={"packets": {"drop_denied": 2}}), VERIFIED, 8),
    "rare clients denied": (busy(0.5), busy(0, balancer=DENIED), failed(MOST_REJECTED), 6),
    "clients refused": (BUSY, busy(0, refused=1), failed(MOST_REJECTED), 3),
    "clients refused earlier": (REFUSED_EARLIER, busy(0, refused=9), VERIFIED, 8),
    "other clients denied": (BUSY, busy(5, balancer=DENIED), VERIFIED, 8),
    "counters restarted": (busy(balancer={"packets": {"drop_denied": 900}}), busy(balancer=DENIED), VERIFIED, 8),
    "restarted totals beside denied clients": (busy(connections=9000), busy(connections=5, balancer=DENIED), VERIFIED, 8),
    "rates unknown": (BUSY, state(balancer=DENIED), VERIFIED, 25),
    "rates of an idle service unknown": (busy(0), state(), VERIFIED, 8),
    "new warning": (state(), UNSERVED, failed(f"shop {SENTENCES[Kind.CLIENTS_NOT_SERVED]}: no data"), 1),
    "existing warning": (UNSERVED, UNSERVED, VERIFIED, 8),
}


@pytest.mark.parametrize(("before", "after", "verdict", "second"), VERDICTS.values(), ids=VERDICTS)
def test_verdict_and_its_time(before, after, verdict, second):
    watch = watch_of(before, OLD, FIRST_CHECK, 100.0, changes_access=True)
    verdicts = [watch.judge(after, 100.0 + each) for each in range(1, second + 1)]
    assert verdicts == [*[PhaseResult(Symbol.PENDING)] * (second - 1), verdict]


@pytest.mark.parametrize(
    ("changes", "verdict"),
    [
        ({"name": "G", "up": False}, failed("G has no real server in service")),
        ({"port": 81, "up": False}, failed(f"{NAME} has no real server in service")),
        ({"name": "G", "port": 81, "up": False}, PhaseResult(Symbol.PENDING)),
        ({"name": "G", "protocol": "UDP", "up": False}, PhaseResult(Symbol.PENDING)),
        ({"name": "G", "success_rate": 0.0, "recent_attempts": 3}, failed("the success rate of G has fallen from 100% to 0%")),
    ],
    ids=["moved into a group", "group with another port", "new service", "other protocol", "clients of a moved service"],
)
def test_verification_recognises_a_service_by_its_key_or_its_name(changes, verdict):
    watch = watch_of(BUSY, OLD, OLD, 100.0)
    assert watch.judge(state(**changes), 101.0) == verdict


@pytest.mark.parametrize(
    ("snapshot", "age_s", "expected"),
    [
        (BUSY, 7.9, True),
        (BUSY, 8, False),
        (UNSERVED, 29.9, True),
        (UNSERVED, 30, False),
        (with_role(state="BACKUP"), 1, False),
        (node(), 1, False),
    ],
)
def test_node_with_clients_has_no_baseline_shortly_after_a_reload(snapshot, age_s, expected):
    assert is_settling(replace(snapshot, started_at=0, reloaded_at=64, taken_at=64 + age_s)) is expected
    assert not is_settling(replace(snapshot, started_at=64, reloaded_at=64, taken_at=64 + age_s))


@pytest.mark.parametrize(
    ("command", "values", "line", "is_failure"),
    [
        ("/bin/new", (1, 0), {"weight": -60}, True),
        ("/bin/new", (1, 0), {"weight": 20}, True),
        ("/bin/new", (0, 1), {"weight": 0, "reverse": True}, True),
        ("/bin/new", (0, 0), {"weight": -60}, False),
        ("/bin/new", (0, 1), {"weight": -60}, False),
        ("/bin/old", (1, 0), {"weight": -60}, True),
    ],
)
def test_tracker_that_worked_must_not_fail(command, values, line, is_failure):
    before, after = (with_role(trackers=(TrackerSnapshot(kind="script", name="S", value=value, **line),)) for value in values)
    watch = watch_of(before, with_script("/bin/old"), with_script(command), 100.0, changes_access=False)
    expected = failed("vrrp_script S of VI_1 worked before the change, and now fails")
    assert watch.judge(after, 101.0) == (expected if is_failure else PhaseResult(Symbol.PENDING))


@pytest.mark.parametrize(("is_new", "caveat"), [(True, "shop cannot serve remote clients: a rule drops them"), (False, "")])
def test_new_obstacle_of_the_host_is_named_but_fails_no_change(is_new, caveat):
    closed = replace(state(), host=HostReadiness(obstacles={"shop": "a rule drops them"}))
    watch = watch_of(state() if is_new else closed, OLD, OLD, 0.0)
    assert (watch.judge(closed, 10.0).symbol, watch.caveat) == (Symbol.PASSED, caveat)


def with_problem(kind, level=Level.WARNING, subject="it"):
    return replace(state(), raised_problems=(Problem.of(level, kind, subject),))


def outcome(watch, after, **options):
    """Return the first result that is not pending, its second, and the caveat."""
    results = ((watch.judge(after, float(second), **options), second) for second in range(1, 100))
    result, second = next(each for each in results if each[0].symbol is not Symbol.PENDING)
    return result.symbol, second, watch.caveat


@pytest.mark.parametrize("kind", Kind)
@pytest.mark.parametrize("level", [Level.WARNING, Level.CRITICAL])
@pytest.mark.parametrize("force", [False, True])
def test_no_kind_of_new_problem_is_verified(kind, level, force):
    after = with_problem(kind, level)
    if kind is Kind.SERVERS_DOWN:
        after = replace(after, balancer=state(DOWN).balancer)
    symbol, _, caveat = outcome(watch_of(state(), OLD, OLD, 0.0, force=force), after, is_on_all_nodes=True)
    assert symbol is Symbol.FAILED or caveat
    assert outcome(watch_of(after, OLD, OLD, 0.0), after, is_on_all_nodes=True) == (Symbol.PASSED, 8, "")


@pytest.mark.parametrize(
    ("before", "after", "options", "expected"),
    [
        (state(), with_problem(Kind.NOT_IN_EFFECT), {}, (Symbol.FAILED, 6, "")),
        (state(), with_problem(Kind.VIP_NOT_SERVED, Level.CRITICAL), {}, (Symbol.FAILED, 3, "")),
        (with_problem(Kind.FIREWALL_CONFLICT), with_problem(Kind.FIREWALL_CONFLICT, Level.CRITICAL), {}, (Symbol.FAILED, 3, "")),
        (with_problem(Kind.SERVICE_DOWN, Level.CRITICAL), with_problem(Kind.SERVICE_ON_SORRY_SERVER), {}, (Symbol.PASSED, 8, "")),
        (state(), with_problem(Kind.VIPS_DIFFER), {}, (Symbol.PASSED, 8, "")),
        (state(), with_problem(Kind.VIPS_DIFFER), {"is_on_all_nodes": True}, (Symbol.FAILED, 60, "")),
        (state(), with_problem(Kind.UNDER_ATTACK), {}, (Symbol.PASSED, 8, f"it {Kind.UNDER_ATTACK.sentence}")),
        (BUSY, busy(0, recent_attempts=0), {}, (Symbol.PASSED, 8, f"no client has reached {NAME} since the change")),
    ],
    ids=["warning", "critical", "worse", "relieved", "in progress", "nodes differ", "new defence", "clients vanish"],
)
def test_new_problem_fails_a_change_once_it_has_lasted(before, after, options, expected):
    assert outcome(watch_of(before, OLD, OLD, 0.0), after, **options) == expected


def test_problem_that_ends_within_its_grace_period_fails_no_change():
    watch = watch_of(state(), OLD, OLD, 0.0)
    for second in range(1, 20):
        snapshot = with_problem(Kind.NOT_IN_EFFECT) if second % 5 else state()
        assert watch.judge(snapshot, float(second)).symbol is not Symbol.FAILED
    assert watch.judge(state(), 20.0) == VERIFIED
