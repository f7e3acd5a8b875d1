"""The level and the cause that the evidence about a service yields."""

import itertools

import pytest
from msgspec.structs import replace

from relevo.model import Forwarding
from relevo.model.path_check import PathResult, PathStatus
from relevo.model.plane_state import FloodProtectionState, Handshakes, LimitedSource
from relevo.model.problem_kinds import Level
from relevo.model.reason import Reason
from relevo.model.reason import ReasonKind as Cause
from relevo.node.balancer.clients.history import ServiceHistory
from relevo.node.balancer.clients.outage_rule import Evidence, Failures, Findings, judge, silent_server
from relevo.node.balancer.inputs import CountersRead, Diagnosed
from tests.unit.node.balancer.clients.readings import (
    FAILING,
    KEY,
    PASSING,
    UDP_KEY,
    interval,
    paths,
    sample,
    server_state,
    service_state,
)
from tests.unit.node.balancer.scenario import at

CRITICAL, WARNING = Level.CRITICAL, Level.WARNING
NAT, DR = frozenset({Forwarding.NAT}), frozenset({Forwarding.DR})
NO_ROUTE, DROPPED = sample(fault=Cause.NO_ROUTE_TO_CLIENTS), sample(fault=Cause.FIREWALL_DROPS)
BANNED, IMPATIENT, FORGED = replace(DROPPED, may_be_ban=True), sample(are_failing=False), sample(0, are_failing=False)
NOT_FORWARDED, UNCONFIRMED = interval(0, 20, forwarded=0), interval(0, 20, handshakes=Handshakes(failed=20))
OUTAGE, ANSWERED = interval(0, 20), interval(0, 20, handshakes=Handshakes(20))
IGNORED_NAT = (PathResult(KEY, at(1), PathStatus.NOT_VERIFIED, Reason(Cause.SOURCE_NAT_IGNORED, ("lb_kind FULLNAT",))),)
DOUBTFUL = replace(DROPPED, rule="rule 1", is_rule_unknown=True)


def outage_of(latest=OUTAGE, *, state=None, has_served=True, may_diagnose=True, intervals=2, total=None, **changes):
    """Return the verdict. By default, three new addresses fail, none is served, and the path check passes.

    The ``changes`` are fields of ``Evidence`` and ``Findings``.
    """
    history = ServiceHistory(state or service_state(), latest.ended_at, (latest,), has_served)
    failures = Failures(latest, intervals, latest.failed if total is None else total, latest.known_failed, latest.handshakes)
    found = {name: changes.pop(name) for name in Findings._fields if name in changes}
    findings = Findings(**{"paths": PASSING, "sample": sample(), "methods": NAT} | found)
    fields = {"failures": failures, "findings": findings, "is_silent": True, "addresses": 3} | changes
    return judge(Evidence(history, **fields), may_diagnose=may_diagnose)


def verdict(*arguments, **changes):
    outage = outage_of(*arguments, **changes)
    return outage and (outage.level, outage.cause.kind)


def level(*arguments, **changes):
    return (verdict(*arguments, **changes) or (None,))[0]


def is_confirmed(*arguments, **changes):
    """Only a confirmed fault makes the failure of one address critical."""
    return level(*arguments, addresses=1, **changes) is CRITICAL


@pytest.mark.parametrize(
    ("confirmed", "served", "addresses", "successes"),
    list(itertools.product((False, True), ("none", "new", "established"), (2, 3), ("never", "steady", "fallen"))),
)
def test_level_is_that_of_the_first_row_of_the_table_that_applies(confirmed, served, addresses, successes):
    rows = [
        (confirmed and served == "none", CRITICAL),
        (addresses <= 2, WARNING),
        (successes == "steady", WARNING),
        (not confirmed and served != "none", WARNING),
        (True, CRITICAL),
    ]
    found = level(
        sample=NO_ROUTE if confirmed else sample(),
        is_silent=served != "new",
        carries_data=served == "established",
        addresses=addresses,
        has_served=successes != "never",
        has_fallen=successes == "fallen",
    )
    assert found is next(each for applies, each in rows if applies)


def test_failures_without_a_diagnosis_are_no_problem():
    assert verdict(findings=None) is None
    assert Evidence(ServiceHistory(service_state(), 0)).fault is None


# -- whether most clients fail -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("results", "failed", "is_problem"),
    [
        (PASSING, 50, False),
        (PASSING, 51, True),
        (FAILING, 51, True),
        (FAILING + PASSING, 75, False),
        (FAILING + PASSING, 76, True),
    ],
)
def test_more_than_half_must_fail_or_three_quarters_beside_a_working_server(results, failed, is_problem):
    assert bool(verdict(interval(100 - failed, failed), paths=results)) is is_problem


@pytest.mark.parametrize(
    ("found", "methods", "has_fallen", "is_problem"),
    [(NO_ROUTE, NAT, True, True), (NO_ROUTE, NAT, False, False), (NO_ROUTE, DR, True, False), (DROPPED, NAT, True, False)],
)
def test_lost_route_with_fallen_successes_needs_no_majority(found, methods, has_fallen, is_problem):
    assert bool(verdict(interval(10, 10), sample=found, methods=methods, has_fallen=has_fallen)) is is_problem


@pytest.mark.parametrize(("uncounted_per_s", "is_problem"), [(0, False), (4, False), (4.1, True)])
def test_uncounted_clients_must_be_more_than_twice_the_successes(uncounted_per_s, is_problem):
    assert bool(verdict(interval(10), failures=None, uncounted_per_s=uncounted_per_s)) is is_problem


@pytest.mark.parametrize(("found", "is_problem"), [(sample(), False), (DROPPED, True)])
def test_deny_list_explains_uncounted_clients_unless_a_setting_stops_them(found, is_problem):
    assert bool(verdict(interval(), failures=None, uncounted_per_s=1, is_restricted=True, sample=found)) is is_problem


@pytest.mark.parametrize("may_diagnose", [True, False])
@pytest.mark.parametrize(("forwarded", "is_problem"), [(11, False), (12, True)])
def test_failures_belong_to_clients_refused_if_fewer_than_half_were_forwarded(may_diagnose, forwarded, is_problem):
    latest = interval(2, 20, forwarded=forwarded, refused={"no_destination": 1})
    assert bool(verdict(latest, may_diagnose=may_diagnose)) is is_problem


@pytest.mark.parametrize(
    ("latest", "changes", "is_problem"),
    [
        (UNCONFIRMED, {"sample": sample()}, True),
        (UNCONFIRMED, {"sample": IMPATIENT}, False),
        (OUTAGE, {"sample": IMPATIENT}, True),
        (OUTAGE, {"sample": None}, True),
        (OUTAGE, {"sample": FORGED}, False),
        (OUTAGE, {"sample": FORGED, "terminates": True}, True),
        (OUTAGE, {"sample": FORGED, "paths": FAILING}, False),
        (OUTAGE, {"sample": FORGED, "path_has_passed": True}, False),
        (OUTAGE, {"sample": FORGED, "paths": FAILING, "path_has_passed": True}, True),
        (OUTAGE, {"sample": FORGED, "paths": FAILING + PASSING, "path_has_passed": True}, False),
        (OUTAGE, {"sample": FORGED, "paths": FAILING, "path_has_passed": True, "harmless_fault": Cause.NO_RETURN_ROUTE}, False),
        (UNCONFIRMED, {"sample": None, "paths": FAILING}, False),
        (UNCONFIRMED, {"sample": None, "has_served": False}, False),
        (UNCONFIRMED, {"sample": None, "paths": FAILING, "has_served": False}, True),
        (interval(), {"sample": IMPATIENT, "failures": None, "uncounted_per_s": 9, "terminates": True}, False),
    ],
)
def test_failures_must_be_those_of_real_clients(latest, changes, is_problem):
    assert bool(verdict(latest, **changes)) is is_problem


@pytest.mark.parametrize(("total", "sampled", "is_problem"), [(2, 2, False), (3, 2, True), (2, 3, True), (2, None, False)])
def test_three_attempts_must_fail_unless_a_fault_is_confirmed_or_no_client_is_served(total, sampled, is_problem):
    found = sampled and sample(connections=sampled)
    assert bool(verdict(total=total, sample=found, is_silent=False)) is is_problem
    assert bool(verdict(total=total, sample=found)) is bool(sampled)
    assert verdict(total=total, sample=found, paths=FAILING, path_has_passed=True)


@pytest.mark.parametrize("ban", [{"sample": BANNED}, {"sample": DROPPED, "is_restricted": True}], ids=["firewall", "deny list"])
@pytest.mark.parametrize(
    ("addresses", "has_fallen", "expected"),
    [(2, False, None), (3, False, WARNING), (9, False, WARNING), (10, False, CRITICAL), (2, True, WARNING), (3, True, CRITICAL)],
)
def test_possible_ban_needs_more_addresses_unless_the_successes_have_fallen(ban, addresses, has_fallen, expected):
    assert level(NOT_FORWARDED, has_served=False, addresses=addresses, has_fallen=has_fallen, **ban) is expected


def test_ban_does_not_explain_the_failure_of_forwarded_clients():
    assert level(sample=BANNED, has_served=False) is CRITICAL


def test_failed_connections_of_the_proxy_count_as_several_addresses_but_its_sampled_clients_do_not():
    assert level(terminates=True, addresses=0, has_fallen=True) is CRITICAL
    assert level(interval(), terminates=True, addresses=2, has_fallen=True, failures=None, uncounted_per_s=1) is WARNING


# -- the fault -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("latest", "changes", "expected"),
    [
        (OUTAGE, {}, False),
        (OUTAGE, {"path_has_passed": True}, True),
        (OUTAGE, {"has_served": False}, True),
        (OUTAGE, {"path_has_passed": True, "harmless_fault": Cause.NO_RETURN_ROUTE}, False),
        (OUTAGE, {"state": service_state(clients=None)}, True),
        (interval(0, 20, known_failed=10, handshakes=Handshakes(0, 12, 8, 20)), {}, False),
        (interval(0, 20, known_failed=11, handshakes=Handshakes(0, 13, 8, 20)), {}, True),
        (interval(), {"failures": None, "uncounted_per_s": 1}, True),
    ],
)
def test_failed_path_check_confirms_a_fault_unless_an_acl_may_explain_it(latest, changes, expected):
    assert is_confirmed(latest, paths=FAILING, **changes) is expected


@pytest.mark.parametrize(
    ("addresses", "methods", "has_fallen", "cause"),
    [
        (3, DR, False, Cause.NO_RETURN_ROUTE),
        (3, NAT, True, Cause.NO_RETURN_ROUTE),
        (3, NAT, False, Cause.ACL_OR_RETURN_ROUTE),
        (2, DR, True, Cause.ACL_OR_RETURN_ROUTE),
    ],
)
def test_several_new_addresses_confirm_a_failed_path_check(addresses, methods, has_fallen, cause):
    assert verdict(paths=FAILING, addresses=addresses, methods=methods, has_fallen=has_fallen)[1] is cause


@pytest.mark.parametrize(
    ("latest", "changes", "expected"),
    [
        (NOT_FORWARDED, {"sample": DROPPED}, True),
        (NOT_FORWARDED, {"sample": BANNED, "has_fallen": True}, False),
        (OUTAGE, {"sample": DROPPED}, False),
        (OUTAGE, {"sample": NO_ROUTE}, True),
        (OUTAGE, {"sample": NO_ROUTE, "methods": frozenset({Forwarding.NAT, Forwarding.FULLNAT})}, True),
        (OUTAGE, {"sample": NO_ROUTE, "methods": DR}, False),
        (OUTAGE, {"sample": NO_ROUTE, "harmless_fault": Cause.NO_ROUTE_TO_CLIENTS}, False),
        (OUTAGE, {"shares_subnet": True, "has_served": False}, True),
        (OUTAGE, {"shares_subnet": True}, False),
        (OUTAGE, {"has_served": False}, False),
        (NOT_FORWARDED, {"shares_subnet": True, "has_served": False}, False),
    ],
)
def test_setting_of_the_node_confirms_a_fault_if_it_stops_every_client(latest, changes, expected):
    assert is_confirmed(latest, **changes) is expected


@pytest.mark.parametrize(
    ("latest", "changes", "cause"),
    [
        (NOT_FORWARDED, {"sample": DROPPED, "paths": paths(Cause.SERVER_UNREACHABLE)}, Cause.FIREWALL_DROPS),
        (NOT_FORWARDED, {"sample": DOUBTFUL, "paths": paths(Cause.SERVER_UNREACHABLE)}, Cause.SERVER_UNREACHABLE),
        (NOT_FORWARDED, {"sample": DOUBTFUL}, Cause.CLIENTS_UNANSWERED),
        (NOT_FORWARDED, {"paths": paths(Cause.PORT_REFUSED)}, Cause.CLIENTS_UNANSWERED),
        (ANSWERED, {"paths": FAILING, "shares_subnet": True}, Cause.REPLIES_LOST),
        (NOT_FORWARDED, {"sample": DROPPED, "paths": FAILING}, Cause.FIREWALL_DROPS),
        (NOT_FORWARDED, {"sample": NO_ROUTE, "paths": paths(Cause.PORT_REFUSED)}, Cause.NO_ROUTE_TO_CLIENTS),
        (OUTAGE, {"paths": paths(Cause.NO_VIP_ON_SERVER, Cause.PORT_REFUSED, Cause.PORT_REFUSED)}, Cause.PORT_REFUSED),
        (NOT_FORWARDED, {}, Cause.CLIENTS_UNANSWERED),
        (NOT_FORWARDED, {"sample": None}, Cause.CLIENTS_UNANSWERED),
        (NOT_FORWARDED, {"sample": sample(are_answered=True)}, Cause.REPLIES_LOST),
        (OUTAGE, {"shares_subnet": True}, Cause.CLIENTS_IN_SERVER_SUBNET),
        (interval(2, 21, handshakes=Handshakes(13)), {}, Cause.REPLIES_LOST),
        (interval(2, 20, handshakes=Handshakes(12)), {}, Cause.SERVERS_IGNORE_CLIENTS),
        (OUTAGE, {"paths": (), "methods": DR | NAT}, Cause.CAUSE_UNKNOWN),
        (OUTAGE, {"paths": (), "methods": frozenset()}, Cause.CAUSE_UNKNOWN),
    ],
)
def test_cause_is_the_fault_or_else_the_step_at_which_connections_stop(latest, changes, cause):
    assert verdict(latest, **changes)[1] is cause


@pytest.mark.parametrize("addresses", [1, 3])
@pytest.mark.parametrize(
    ("latest", "changes", "parts"),
    [
        (NOT_FORWARDED, {"sample": replace(DROPPED, rule="rule 1")}, ("neither forwarded", "drops the clients (rule 1)")),
        (NOT_FORWARDED, {"sample": DOUBTFUL}, ("neither forwarded", "stop on this node", "rule 1, which Relevo cannot")),
        (NOT_FORWARDED, {}, ("neither forwarded", "stop on this node", "relevo doctor")),
        (OUTAGE, {"paths": FAILING}, ("no SYN-ACK is seen", "returns through this node", "ip route get 10.7.0.1 ")),
        (OUTAGE, {"paths": (), "methods": DR}, ("but the clients do not continue", "unknown", "address show to 192.0.2.1 ")),
        (OUTAGE, {"paths": paths(Cause.NO_ROUTE_TO_SERVER)}, ("neither forwarded", "no route to the server")),
        (OUTAGE, {"sample": NO_ROUTE}, ("but the clients do not continue", "no route to the clients")),
        (ANSWERED, {"paths": paths(Cause.FORWARDING_OFF)}, ("do not leave this node", "net.ipv4.ip_forward")),
        (OUTAGE, {"sample": sample(replies_stay=True)}, ("do not leave", "do not reach", "doctor")),
        (OUTAGE, {"sample": sample(replies_stay=True, is_next_hop_silent=True)}, ("do not leave", "next hop")),
        (NOT_FORWARDED, {"sample": sample(is_next_hop_silent=True), "terminates": True}, ("neither forwarded", "next hop")),
        (OUTAGE, {"paths": IGNORED_NAT}, ("no SYN-ACK is seen", "if the servers need it, use lb_kind FULLNAT", "route get")),
        (ANSWERED, {}, ("servers reply, but the clients", "do not reach", "route get")),
        (ANSWERED, {"sample": sample(are_answered=True)}, ("replies leave", "do not reach", "get 10.7.0.1 from 192.0.2.1 ")),
    ],
)
def test_message_has_the_last_step_and_then_a_certain_cause_or_a_command(latest, changes, parts, addresses):
    cause = outage_of(latest, has_served=False, addresses=addresses, client="10.7.0.1", **changes).cause
    found = filter(None, (cause.observed, Reason(cause.kind, cause.values), cause.next_step))
    for part, reason in zip(parts, found, strict=True):
        assert part in str(reason)
    assert str(cause).startswith(f"{cause.observed}: ")


def test_path_check_that_cannot_run_neither_passes_nor_fails():
    findings = Findings(paths=(PathResult(KEY, at(1), PathStatus.NOT_VERIFIED, Reason(Cause.NEEDS_NET_RAW)),))
    assert not findings.some_path_passes
    assert findings.path_fault is None


def test_findings_have_only_the_results_of_their_service():
    other = Diagnosed((replace(PASSING[0], service=UDP_KEY),), (replace(sample(), service=UDP_KEY),), (UDP_KEY,))
    assert Findings.of(service_state(), other, CountersRead(())) == Findings((), None, False, NAT, False, False, False, 0)
    both = Diagnosed(other.paths + FAILING, (*other.samples, DROPPED), (KEY,))
    found = Findings.of(service_state(), both, CountersRead((), terminates=True, denies_clients=True))
    assert found == Findings(FAILING, DROPPED, True, frozenset({Forwarding.FULLNAT}), True, False, True)


@pytest.mark.parametrize(
    ("subnet", "second", "expected"),
    [("10.0.0.0/30", Forwarding.NAT, True), ("10.0.0.0/31", Forwarding.NAT, False), ("10.0.0.0/30", Forwarding.DR, False)],
)
def test_clients_share_a_subnet_only_with_all_servers_of_a_nat_service(subnet, second, expected):
    state = service_state(server_state(1), server_state(2, second))
    assert Findings.of(state, Diagnosed(samples=(sample(subnet=subnet),)), CountersRead(())).shares_subnet is expected


@pytest.mark.parametrize(
    ("up", "limited", "expected"),
    [(False, (), False), (True, (), True), (False, (LimitedSource(source="::1", refused=1),), True)],
)
def test_flood_protection_restricts_clients_only_while_it_acts(up, limited, expected):
    state = service_state(flood_protection=FloodProtectionState(up=up, above=1, limited_sources=limited))
    assert Findings.of(state, Diagnosed(), CountersRead(())).is_restricted is expected


def test_failures_add_up_the_counts_of_their_intervals():
    failures = Failures(OUTAGE, 1, 2, 3, Handshakes(4)).including(interval(5, 7, known_failed=11))
    assert failures == Failures(OUTAGE, 1, 9, 14, Handshakes(9, 7, 0, 7))


# -- verdicts of the counters alone --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "may_diagnose", "cause"), [(UDP_KEY, True, Cause.NO_UDP_REPLIES), (KEY, False, Cause.NOT_DIAGNOSED)]
)
@pytest.mark.parametrize(
    ("latest", "changes", "expected"),
    [
        (OUTAGE, {}, CRITICAL),
        (OUTAGE, {"intervals": 1}, None),
        (OUTAGE, {"total": 2}, None),
        (OUTAGE, {"total": 3}, CRITICAL),
        (OUTAGE, {"failures": None}, None),
        (interval(5, 5), {}, None),
        (interval(5, 6), {"is_silent": False}, WARNING),
        (OUTAGE, {"has_fallen": False}, WARNING),
        (OUTAGE, {"clients": None}, WARNING),
        (interval(0, 40), {}, CRITICAL),
        (interval(0, 41), {}, WARNING),
    ],
)
def test_counters_alone_are_critical_only_if_the_usual_successes_stop(key, may_diagnose, cause, latest, changes, expected):
    changes = {"findings": None, "usual_per_s": 2, "has_fallen": True, "clients": service_state().clients} | changes
    state = service_state(key=key, clients=changes.pop("clients"))
    assert verdict(latest, state=state, may_diagnose=may_diagnose, **changes) == (expected and (expected, cause))


@pytest.mark.parametrize(("key", "cause"), [(KEY, Cause.ENDS_WITHOUT_DATA), (UDP_KEY, Cause.SERVER_DOES_NOT_REPLY)])
@pytest.mark.parametrize(
    ("counts", "is_problem"),
    [
        ((), False),
        ((9,), False),
        ((1, 1), False),
        ((1, 2), True),
        ((1, None, 2), True),
        ((9, 0, 1, 1), False),
        ((9, 9, 0), False),
    ],
)
def test_silent_server_needs_three_connections_in_two_consecutive_busy_intervals(key, cause, counts, is_problem):
    intervals = [interval(count is not None, silent_servers={at(2): count} if count else {}) for count in counts]
    outage = silent_server(ServiceHistory(service_state(key=key), 0, tuple(intervals)))
    assert outage == ((WARNING, Reason(cause, ("10.0.0.2:80",))) if is_problem else None)
