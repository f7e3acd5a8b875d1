"""The state machine of ``clients_not_served``: its table, the evidence that it keeps, and when it needs a diagnosis."""

import itertools
from random import Random

import pytest

from relevo.model import Forwarding
from relevo.model.plane_state import Handshakes
from relevo.model.problem_kinds import Level
from relevo.model.reason import ReasonKind as Cause
from relevo.node.balancer.clients.diagnosis import DiagnosisMachine, State, Symbol
from relevo.node.balancer.clients.history import ServiceHistory
from relevo.node.balancer.clients.outage_rule import Evidence, Findings
from tests.scale import FRESH
from tests.unit.node.balancer.clients.readings import FAILING, KEY, PASSING, UDP_KEY, interval, paths, sample, service_state

NORMAL, SUSPECTED, DEGRADED = State.NORMAL, State.SUSPECTED, State.DEGRADED
NEW, DOWN, INTERMITTENT = State.NEWLY_DEGRADED, State.DOWN, State.INTERMITTENT


def found(results=PASSING, captured=None, **fields):
    return Findings(results, captured, methods=frozenset({Forwarding.NAT}), **fields)


BROKEN, BLOCKED = found(FAILING, sample(1)), found(PASSING, sample(1))
DROPPED = found((), sample(connections=30, fault=Cause.FIREWALL_DROPS))


class Service:
    """A machine whose history the test extends with intervals."""

    def __init__(self, key=KEY):
        self.history = ServiceHistory(service_state(key=key), 0.0)
        self.evidence = Evidence(self.history)
        self.machine = DiagnosisMachine(self.evidence)

    @property
    def state(self):
        return self.machine.state

    @property
    def now(self):
        return self.history.read_at

    def run(self, completed=0, failed=0, findings=None, *, seconds=5.0, discarded=0, **fields):
        history = self.history
        history.read_at += seconds
        new = interval(completed, failed, ended_at=self.now, seconds=seconds, **fields)
        history.intervals = (*history.intervals, new)[-6:]
        history.unserved_s = 0.0 if new.serves_clients else history.unserved_s + seconds
        history.has_served |= new.serves_clients
        self.machine.update(findings, discarded, may_diagnose=True)
        return self

    def steady(self):
        return self.run(30).run(30)

    def start(self, delay_loop_s=60.0):
        return self.machine.start_diagnosis(delay_loop_s, self.now)

    def diagnose(self, findings, completed=0, failed=10, **fields):
        self.start()
        return self.run(completed, failed, findings, **fields)

    def down(self):
        return self.run(0, 10).diagnose(BROKEN)


STATES = (NORMAL, SUSPECTED, NEW, DEGRADED, DOWN, INTERMITTENT)
TABLE = {
    Symbol.NO_PROBLEM: (NORMAL, SUSPECTED, NORMAL, NORMAL, NORMAL, NORMAL),
    Symbol.SUSPICION: (SUSPECTED,) * 6,
    Symbol.WARNING: (NEW, NEW, NEW, DEGRADED, DEGRADED, INTERMITTENT),
    Symbol.WARNING_WITH_SUCCESS: (NEW, NEW, NEW, DEGRADED, INTERMITTENT, INTERMITTENT),
    Symbol.CRITICAL: (DOWN,) * 6,
    Symbol.DIAGNOSIS_STARTED: (NORMAL, NORMAL, DEGRADED, DEGRADED, DOWN, INTERMITTENT),
    Symbol.EVIDENCE_DISCARDED: (NORMAL,) * 6,
}


@pytest.mark.parametrize(("state", "symbol"), list(itertools.product(State, Symbol)))
def test_every_pair_of_a_state_and_a_symbol(state, symbol):
    machine = Service().machine
    machine.state = state
    machine.receive(symbol)
    assert machine.state is TABLE[symbol][STATES.index(state)]


@pytest.mark.parametrize("seed", range(FRESH, FRESH + 10))
def test_invariants_hold_for_random_intervals_and_findings(seed):
    rng, service = Random(seed), Service()
    results = [BROKEN, BLOCKED, DROPPED, found(), found(FAILING, sample()), found(PASSING, sample(), carries_data=True)]
    levels = dict.fromkeys(State, Level.WARNING) | {NORMAL: None, SUSPECTED: None, DOWN: Level.CRITICAL}
    for _ in range(200):
        machine, findings, discarded = service.machine, None, rng.choice((0, 0, 50))
        if service.history.intervals and machine.is_due(service.now, discarded):
            assert service.state in (SUSPECTED, NEW) or service.now - machine.started_at >= 8
            service.start()
            findings = rng.choice(results)
        completed = rng.choice((0, 0, 1, 30))
        service.run(completed, rng.choice((0, 10, 50)), findings, discarded=discarded)
        assert (machine.outage and machine.outage.level) is levels[service.state]
        awaits_silence = not completed and not service.evidence.is_silent
        assert (service.evidence.findings is None) == (machine.outage is None) or (awaits_silence and machine.outage is None)
        if completed and service.state is DOWN:
            assert service.evidence.fault is not None
            assert service.evidence.addresses >= 3
            assert service.evidence.has_fallen


# -- suspicion -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("failed", "state"), [(0, NORMAL), (100, NORMAL), (101, SUSPECTED)])
def test_more_than_a_third_of_failures_is_a_suspicion(failed, state):
    assert Service().run(300 - failed, failed).state is state


def test_suspicion_lasts_until_its_diagnosis_starts_and_the_same_failures_raise_no_other():
    service = Service().run(0, 1).run()
    assert service.state is SUSPECTED
    assert service.start()
    assert service.run().state is NORMAL
    assert not service.machine.needs_diagnosis
    assert service.run(0, 1).state is NORMAL
    assert service.machine.needs_diagnosis


@pytest.mark.parametrize(
    ("completed", "discarded", "state"),
    [(0, 0, SUSPECTED), (1, 0, NORMAL), (18, 9, NORMAL), (18, 10, SUSPECTED), (21, 99, NORMAL)],
)
def test_fallen_successes_are_suspicious_if_they_stop_or_the_host_drops_packets(completed, discarded, state):
    assert Service().steady().run(completed, discarded=discarded).state is state


def test_stop_of_the_successes_is_suspicious_once():
    service = Service().steady().run(1).run()
    assert service.state is SUSPECTED
    assert not service.start()
    assert service.run().state is NORMAL


@pytest.mark.parametrize(("completed", "state"), [(30, NORMAL), (5, SUSPECTED)])
def test_lasting_failures_are_suspicious_again_when_the_successes_fall(completed, state):
    service = Service().steady().run(30, 20)
    service.start()
    assert service.run(completed, 20).state is state


@pytest.mark.parametrize(
    ("counts", "per_s"), [((3, 50), 0), ((4, 50), 0.8), ((50, 0, 50), 0), ((10, 20, 30, 5), 4), ((9, 9, 0, 0, 0, 0, 0), 0)]
)
def test_usual_rate_is_the_highest_that_two_consecutive_intervals_have_reached(counts, per_s):
    service = Service()
    for count in counts:
        service.run(count, attempts=0)
    assert service.evidence.usual_per_s == per_s


@pytest.mark.parametrize(("completed", "has_fallen"), [(199, True), (201, False)])
def test_successes_have_fallen_below_two_thirds_of_the_usual_rate(completed, has_fallen):
    assert Service().run(300).run(300).run(completed).evidence.has_fallen is has_fallen


def test_service_without_steady_successes_has_none_that_fall():
    assert not Service().run(1).run(0, 1).evidence.has_fallen


def test_outage_keeps_the_usual_rate_only_while_the_successes_have_fallen():
    service = Service().steady().down()
    for _ in range(8):
        service.run(0, 10)
    assert service.evidence.usual_per_s == 6
    assert service.run(40, 90).run(40, 90).machine.outage is not None
    assert service.evidence.usual_per_s == 8


# -- failures and their end ----------------------------------------------------------------------------------------------


def test_failures_add_up_across_pauses_without_the_successes_of_their_first_interval():
    service = Service().run(2, 3, known_failed=1).run(handshakes=Handshakes(0, 7), known_failed=2).run(1, 5)
    assert service.evidence.failures == (service.history.latest, 2, 8, 3, Handshakes(1, 15, 0, 8))


def test_pause_ends_the_failures_of_a_udp_service():
    assert Service(UDP_KEY).run(0, 3).run().evidence.failures is None


def test_interval_without_many_failures_discards_all_evidence():
    service = Service().down().run(2, 1)
    assert service.state is NORMAL
    assert service.evidence.failures is service.evidence.findings is service.machine.outage is None
    assert service.evidence.addresses == 0


def test_discarded_evidence_ends_the_problem_at_once():
    service = Service().down()
    service.machine.discard_evidence()
    assert service.state is NORMAL
    assert service.machine.outage is None


@pytest.mark.parametrize(("seconds", "state"), [(30, DOWN), (30.5, NORMAL)])
@pytest.mark.parametrize("renewal", ["failures", "findings"])
def test_evidence_expires_30_s_after_its_last_renewal(seconds, state, renewal):
    service = Service().down().run(0, 1) if renewal == "failures" else Service().run(findings=DROPPED)
    assert service.run(seconds=seconds).state is state


def test_failures_without_a_diagnosis_expire():
    assert Service().run(0, 1).run(seconds=31).evidence.failures is None


@pytest.mark.parametrize(("seconds", "state"), [(4.4, NEW), (4.5, DOWN)])
def test_no_client_is_served_after_four_and_a_half_seconds(seconds, state):
    assert Service().run(1, 9, known_failed=9).diagnose(BROKEN, known_failed=10, seconds=seconds).state is state


@pytest.mark.parametrize(("seconds", "state"), [(64.5, INTERMITTENT), (65, DOWN)])
def test_success_during_an_outage_keeps_it_a_warning_for_65_s(seconds, state):
    service = Service().run(0, 10, known_failed=10).diagnose(BROKEN, known_failed=10).run(1, 9, known_failed=9)
    assert service.state is INTERMITTENT
    assert service.run(0, 10, known_failed=10, seconds=seconds).state is state


def test_outage_that_loses_its_confirmation_without_a_success_is_degraded():
    assert Service().down().diagnose(BLOCKED).state is DEGRADED


# -- findings ------------------------------------------------------------------------------------------------------------


def test_findings_without_a_problem_are_not_applied_to_later_failures():
    service = Service().run(0, 10).diagnose(BROKEN, 10, 10)
    assert service.run(0, 10).machine.outage is None


def test_findings_without_a_path_check_do_not_judge_failures_that_began_meanwhile():
    service = Service().run().diagnose(found((), sample()))
    assert service.state is SUSPECTED


@pytest.mark.parametrize(("connections", "per_s"), [(17, 0), (18, 3.6)])
def test_sampled_clients_are_uncounted_if_they_exceed_twice_the_failures_of_three_intervals(connections, per_s):
    service = Service().run(0, 50).run(0, 1).run(0, 2).diagnose(found(FAILING, sample(connections=connections)), 3, 4)
    assert service.evidence.findings.uncounted_per_s == per_s
    assert service.evidence.findings.paths == (() if per_s else FAILING)
    assert (service.evidence.failures is None) == bool(per_s)


def test_counters_neither_end_nor_extend_an_outage_of_uncounted_clients():
    service = Service().run(findings=DROPPED).run(0, 1).run(1)
    assert service.evidence.failures is None
    assert service.machine.outage.cause.kind is Cause.FIREWALL_DROPS


@pytest.mark.parametrize(("completed", "addresses"), [(0, 5), (1, 2)])
def test_all_sampled_addresses_fail_if_none_has_succeeded(completed, addresses):
    service = Service().run(0, 10).diagnose(found(PASSING, sample(5, failing_addresses=2)), completed)
    assert service.evidence.addresses == addresses


def test_failing_addresses_are_the_maximum_of_one_problem():
    assert Service().run(0, 10).diagnose(found(PASSING, sample(5))).diagnose(BLOCKED).evidence.addresses == 5
    assert Service().run(0, 10).diagnose(found(PASSING, sample(5)), 10, 10).diagnose(found()).evidence.addresses == 0


def test_data_and_a_passed_path_check_are_remembered():
    service = Service().down()
    assert not service.history.has_served
    assert not service.evidence.path_has_passed
    service.diagnose(found(carries_data=True)).diagnose(BROKEN)
    assert service.history.has_served
    assert service.evidence.path_has_passed


@pytest.mark.parametrize(
    ("first", "then", "at_once", "later"),
    [
        (BROKEN, FAILING, DOWN, DOWN),
        (BROKEN, PASSING, NORMAL, NORMAL),
        (found(PASSING, sample()), PASSING, DOWN, NORMAL),
        (BLOCKED, FAILING, DEGRADED, NORMAL),
    ],
)
def test_without_clients_only_a_failing_path_check_renews_a_critical_problem(first, then, at_once, later):
    service = Service().run(0, 10).diagnose(first).diagnose(found(then), failed=0, seconds=20)
    assert service.state is at_once
    assert service.run(seconds=20).state is later


@pytest.mark.parametrize(("captured", "failed"), [(None, 1), (sample(1), 0)])
def test_findings_replace_the_previous_ones_while_there_are_clients(captured, failed):
    findings = found(paths(Cause.PORT_REFUSED), captured)
    assert Service().down().diagnose(findings, failed=failed).machine.outage.cause.kind is Cause.PORT_REFUSED


@pytest.mark.parametrize(
    ("prepare", "findings", "completed", "harmless"),
    [
        (lambda service: service.steady().run(30, 90), BROKEN, 30, Cause.NO_RETURN_ROUTE),
        (lambda service: service.steady().run(30, 90), BROKEN, 10, None),
        (lambda service: service, BROKEN, 1, Cause.NO_RETURN_ROUTE),
        (lambda service: service, BROKEN._replace(carries_data=True), 0, Cause.NO_RETURN_ROUTE),
        (lambda service: service, BROKEN, 0, None),
        (Service.down, BROKEN, 1, None),
        (lambda service: service, found(PASSING, sample(fault=Cause.FIREWALL_DROPS)), 1, None),
    ],
)
def test_fault_beside_the_usual_successes_is_harmless(prepare, findings, completed, harmless):
    service = prepare(Service()).diagnose(findings, completed, 90, forwarded=0)
    assert service.evidence.harmless_fault is harmless


@pytest.mark.parametrize(
    ("findings", "is_kept"), [(found(), False), (found(FAILING + PASSING), True), (found((), sample(connections=999)), True)]
)
def test_harmless_fault_is_forgotten_when_the_path_check_passes(findings, is_kept):
    service = Service().run(1, 9).diagnose(BROKEN, 1).diagnose(findings, 1)
    assert (service.evidence.harmless_fault is not None) is is_kept


# -- the next diagnosis --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("prepare", [lambda service: service.run(0, 1), lambda service: service.run(findings=DROPPED)])
def test_failures_and_problems_are_diagnosed_again_after_8_s(prepare):
    service = prepare(Service())
    service.start()
    machine = service.run(0, 1).machine
    assert not machine.is_due(machine.started_at + 7.9, 0)
    assert machine.is_due(machine.started_at + 8, 0)


@pytest.mark.parametrize(("discarded", "is_due"), [(0, False), (5, False), (6, True)])
def test_service_is_sampled_if_the_discarded_packets_could_be_a_third_of_its_attempts(discarded, is_due):
    service = Service().run(10)
    assert service.machine.is_due(service.now, discarded) is is_due
    assert not service.start()


@pytest.mark.parametrize(("completed", "is_due"), [(30, True), (1, False)])
def test_new_warning_is_diagnosed_again_at_once_if_the_successes_have_fallen(completed, is_due):
    service = Service().run(completed).run(completed).run(completed, 99).diagnose(BLOCKED, seconds=2.5)
    assert service.machine.is_due(service.now, 0) is is_due
    service.diagnose(BLOCKED, seconds=2.5)
    assert not service.machine.is_due(service.now, 0)


def checked_twice(second=BLOCKED):
    """Return a service whose path checks have started at 10 s and at 20 s."""
    service = Service().run(1).run(0, 10)
    service.evidence.addresses = 1
    return service.diagnose(BLOCKED).run(0, 10).diagnose(second)


@pytest.mark.parametrize(
    ("second", "delay_loop_s", "now", "needs_check"),
    [
        (BLOCKED, 60, 39.9, False),
        (BLOCKED, 60, 40, True),
        (BLOCKED, 10, 29.9, False),
        (BLOCKED, 10, 30, True),
        (found(paths(None, None), sample(1)), 60, 25, False),
        (found(PASSING + FAILING, sample(1)), 60, 20.5, True),
        (found(PASSING, sample(2)), 60, 25, True),
    ],
)
def test_repeated_path_check_is_reused_for_twice_its_interval_up_to_delay_loop(second, delay_loop_s, now, needs_check):
    assert checked_twice(second).machine.start_diagnosis(delay_loop_s, now) is needs_check


def test_path_check_with_another_cause_is_not_a_repetition():
    service = Service().run(1).run(0, 10).diagnose(BROKEN).diagnose(found(paths(Cause.PORT_REFUSED), sample(1)))
    assert service.state is DEGRADED
    assert service.start()


def test_reused_path_check_supplies_its_results():
    service = checked_twice().diagnose(found((), sample(2)))
    assert service.evidence.findings == found(PASSING, sample(2))


def test_reused_path_check_is_not_applied_to_a_service_without_failures():
    service = checked_twice().run(3)
    service.evidence.path_has_passed = False
    assert not service.diagnose(found(()), 3, 0).evidence.path_has_passed


def test_path_check_is_not_reused_after_a_fall_or_during_a_critical_problem():
    fallen = checked_twice()
    fallen.evidence.has_fallen = True
    assert fallen.start()
    assert Service().down().diagnose(BROKEN).start()
