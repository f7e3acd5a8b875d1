"""The failures that a plan predicts."""

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.fsm.check import Result
from relevo.model.path_check import PathResult, PathStatus
from relevo.model.server_states import Failure
from relevo.reload.impact.checks import changed_checks
from relevo.reload.impact.failures import PredictedFailures
from relevo.reload.impact.paths import changed_paths, path_impact
from relevo.reload.impact.rolling import advert_obstacle, key_obstacle, member_obstacle
from tests.unit.observe.snapshots import DOWN
from tests.unit.reload.reloads import FIRST_CHECK, OLD, PASSED, TEXT, edited, state, with_script


@pytest.mark.parametrize(
    ("old", "new", "before", "failure", "expected"),
    [
        ("retry ", "retry 1", state(), Failure.CONNECTION_REFUSED, (1, 2)),
        ("retry ", "retry 1", state(), None, (0, 0)),
        ("retry ", "retry 1", state(DOWN), None, (0, 0)),
        ("retry ", "retry 1", state(), Failure.WRONG_ROLE, (1, 0)),
        ("retry ", "retry 1", state(DOWN, up=False), Failure.CONNECTION_REFUSED, (0, 1)),
        ("retry 2", "retry 3", state(), Failure.CONNECTION_REFUSED, (0, 1)),
        ("retry 2", "retry 3", state(DOWN), Failure.CONNECTION_REFUSED, (1, 1)),
        ("retry 2", "retry 3", state({"override": "drain"}), Failure.CONNECTION_REFUSED, (1, 1)),
        ("lb_algo rr", "delay_loop 9\nmax_unavailable 50%", state(), Failure.CONNECTION_REFUSED, (0, 2)),
        ("lb_algo rr", "delay_loop 9\nsingle_writer", state(), Failure.CONNECTION_REFUSED, (1, 0)),
        ("retry ", "retry 1", state({"checks": (replace(PASSED, suspended=True),)}), Failure.CONNECTION_REFUSED, (0, 0)),
        ("weight 1", "weight 0", state(), None, (1, 0)),
        ("lb_algo rr", "quorum 2", state(), None, (0, 0)),
        ("lb_algo rr", "quorum 2", state(DOWN), None, (1, 0)),
        ("lb_algo rr", "quorum 2\nhysteresis 1", state(DOWN), None, (0, 0)),
        ("weight 1", "weight 0", state({"weight": 2, "override": "weight 2"}), None, (0, 0)),
        ("lb_algo rr", "quorum 2\ndelay_loop 9\nbackup_real_server 10.0.0.3 80 { }", state(), Failure.CONNECTION_REFUSED, (0, 2)),
        ("80/24", "81/24", state(), None, (1, 0)),
        ("192.0.2.80", "192.0.2.81", state(), None, (0, 0)),
    ],
)
def test_plan_counts_new_outages_and_failed_trials(old, new, before, failure, expected):
    configuration, failures = edited(old, new), PredictedFailures(before)
    changed = changed_checks(OLD, configuration, other_tls_files=False)
    failures.add_checks(changed, {each.check: Result(failure) for each in changed})
    assert (len(list(failures.outages(OLD, configuration))), len(failures.failed_trials)) == expected


@pytest.mark.parametrize(
    ("first", "quorum", "failed_trials"),
    [(DOWN, 1, 0), ({"override": "maint"}, 1, 0), (DOWN, 2, 1), ({}, 1, 1)],
    ids=["down", "in maintenance", "needed for the quorum", "up on another port"],
)
def test_new_service_may_fail_on_a_host_that_is_out_of_service(first, quorum, failed_trials):
    second_service = TEXT[TEXT.index("virtual_server") :].replace(" 80 {", " 81 {").replace("lb_algo rr", f"quorum {quorum}")
    new, failures = compile_text(TEXT + second_service, "file").configuration, PredictedFailures(state(first))
    on_first_host, on_second_host = changed = changed_checks(OLD, new, other_tls_files=False)
    failures.add_checks(changed, {on_first_host.check: Result(Failure.CONNECTION_REFUSED), on_second_host.check: Result(None)})
    failures.require_quorum(new)
    assert len(failures.failed_trials) == failed_trials


def test_vip_that_leaves_vrrp_is_no_outage_with_bgp():
    routed = replace(edited("80/24", "81/24"), bgp=object())
    assert list(PredictedFailures(state()).outages(OLD, routed)) == []


@pytest.mark.parametrize(("failure", "outages"), [(Failure.CONNECTION_REFUSED, 1), (None, 0)])
def test_servers_beyond_the_limit_of_trials_fail_if_all_others_have(failure, outages):
    configuration, failures = edited("retry ", "retry 1"), PredictedFailures(state())
    changed = changed_checks(OLD, configuration, other_tls_files=False)
    failures.add_checks(changed, {changed[0].check: Result(failure)})
    assert len(list(failures.outages(OLD, configuration))) == outages


@pytest.mark.parametrize(("status", "impacts"), list(zip(PathStatus, (["harmless"], ["happens"], []), strict=True)))
def test_changed_forwarding_method_gets_a_path_check(status, impacts):
    new, failures = edited("lb_algo rr", "lb_kind DR"), PredictedFailures(state())
    results = {path: PathResult(path.key, path.server, status) for path in changed_paths(OLD, new)}
    failures.add_paths(results)
    assert ([each.certainty for each in path_impact(results)], list(changed_paths(OLD, FIRST_CHECK))) == (impacts * 2, [])
    assert any(failures.outages(OLD, new)) == bool(failures.failed_trials) == (status is PathStatus.FAILED)


@pytest.mark.parametrize(
    ("method", "added_vip", "paths"), [("NAT", "", 2), ("NAT", "198.51.100.254/24", 0), ("DR", "198.51.100.254/24", 2)]
)
def test_nat_path_is_not_checked_before_the_reload_adds_a_possible_gateway(method, added_vip, paths):
    service = TEXT[TEXT.index("virtual_server") :].replace(" 80 {", " 81 {").replace("lb_algo rr", f"lb_kind {method}")
    new = compile_text(TEXT.replace("192.0.2.80/24", f"192.0.2.80/24\n{added_vip}") + service, "file").configuration
    assert len(list(changed_paths(OLD, new))) == paths


@pytest.mark.parametrize(("static", "paths"), [("", 2), ("static_ipaddress {\n10.0.0.77/24 dev eth1\n}\n", 0)])
def test_fullnat_path_is_not_checked_before_the_reload_adds_its_source(static, paths):
    text = TEXT.replace("lb_algo rr", "lb_kind FULLNAT\nladdr_group_name inside")
    new = compile_text(f"{static}local_address_group inside {{\n10.0.0.77\n}}\n{text}", "file").configuration
    assert len(list(changed_paths(OLD, new))) == paths


@pytest.mark.parametrize(
    ("old", "new", "keyword"),
    [
        ("id 51", "id 52", "virtual_router_id"),
        ("VI_1 {", "VI_2 { advert_int 2\n", "advert_int"),
        ("id 51", f"id 51\nauth_hmac {{\nkey 1 hex:{'ab' * 32}\nactive_key 1\n}}", "auth_hmac"),
        ("192.0.2.2", "192.0.2.3", "directors"),
        ("id 51", "id 51\npriority 7", ""),
        ("192.0.2.80/24", "192.0.2.80/24\n192.0.2.81/24", ""),
    ],
)
def test_change_that_cannot_be_made_node_by_node_is_named(old, new, keyword):
    configuration = edited(old, new)
    obstacle = advert_obstacle(OLD, configuration) or member_obstacle(OLD, configuration, ())
    assert obstacle.partition(" ")[0] == keyword


def test_only_an_absent_address_may_enter_or_leave_the_directors():
    new = edited("192.0.2.2", "192.0.2.3")
    assert member_obstacle(OLD, new, ["192.0.2.3"]).endswith("for 192.0.2.2")
    assert member_obstacle(OLD, new, ["192.0.2.2", "192.0.2.3"]) == ""


def test_signing_key_changes_only_by_an_exchange_with_a_secondary_key_that_all_nodes_have():
    old, last = {"directors_key": "old"}, {"directors_key": "new"}
    first, second = old | {"secondary_key": "new"}, last | {"secondary_key": "old"}
    for loaded, planned in ((old, first), (first, second), (second, last)):
        assert key_obstacle(loaded, planned, nodes_share_keys=True) == ""
    for loaded, planned in ((old, last), (old, second), (first, last), (first, second | {"directors_key": "third"})):
        assert "exchanged with secondary_key" in key_obstacle(loaded, planned, nodes_share_keys=True)
    assert "different keys" in key_obstacle(first, second, nodes_share_keys=False)


def in_group(members):
    """Return the file with the service moved into a group, and without a usable server."""
    text = TEXT.replace("virtual_server 192.0.2.80 80", "virtual_server group G").replace("weight 1", "weight 0")
    return compile_text(f"virtual_server_group G {{\n{members}\n}}\n{text}", "file").configuration


@pytest.mark.parametrize(
    ("members", "outages"), [("192.0.2.80 80", 1), ("192.0.2.80 81\n192.0.2.80 80", 1), ("192.0.2.80 81", 0)]
)
def test_plan_follows_an_address_and_port_into_a_group(members, outages):
    assert len(list(PredictedFailures(state()).outages(OLD, in_group(members)))) == outages


@pytest.mark.parametrize(("settings", "is_refused"), [("", True), ("passes_on one_node", False)])
def test_router_id_may_change_node_by_node_only_if_the_vip_follows_a_role(settings, is_refused):
    before = with_script("/bin/true", line="", settings=settings)
    after = replace(before, vrrp_instances=(replace(before.vrrp_instances[0], virtual_router_id=52),))
    assert bool(advert_obstacle(before, after)) is is_refused
