"""The steps of a plan. Every scenario in ``tests/sim`` verifies that a reload then performs them."""

from __future__ import annotations

import msgspec
import pytest

from relevo.model import (
    Configuration,
    Endpoint,
    Protocol,
    Script,
    ServiceKey,
    TcpCheck,
    Trackers,
    TrackFile,
    TrackProcess,
    VirtualAddress,
    VirtualServer,
    VrrpScript,
)
from relevo.model.checks import HttpCheck, Url
from relevo.model.reload import StepAction, format_step
from relevo.model.service_table import ServerEntry
from relevo.reload.steps.balancer import dry_run_balancer
from relevo.reload.steps.trackers import tracker_steps
from relevo.schedulers.remap_estimate import moved_share
from tests.sim.service_host import ServiceHost
from tests.unit.node.balancer.scenario import TIMING, server
from tests.unit.node.vrrp.simulated_host import configuration_of, instance, make_host, started, wait


def texts(steps):
    return [format_step(step) for step in steps]


# -- VRRP ----------------------------------------------------------------------------------------------------------------


def test_a_plan_of_the_same_file_is_empty():
    host = started()
    assert host.plan(configuration_of(instance())) == []


def test_address_changes_are_listed_with_their_impact():
    host = started()
    other = VirtualAddress(address="10.0.0.10", prefix_length=24)
    assert texts(host.plan(configuration_of(instance(addresses=(other,))))) == [
        "add address 10.0.0.10/24 dev eth0",
        "remove address 10.0.0.9/24 dev eth0 (it becomes unreachable unless another node takes it over)",
    ]


def test_an_address_that_changes_its_interface_is_not_lost():
    host = started()
    moved = VirtualAddress(address="10.0.0.9", prefix_length=24, device="eth1")
    steps = host.plan(configuration_of(instance(addresses=(moved,))))
    assert {step.do for step in steps} == {StepAction.ADD_ADDRESS, StepAction.REMOVE_ADDRESS}
    assert not any(step.breaks for step in steps)


def test_a_new_instance_is_shown_up_to_its_first_state():
    host = started()
    second = instance("W", virtual_router_id=52, addresses=(VirtualAddress(address="10.0.0.11", prefix_length=24),))
    assert texts(host.plan(configuration_of(instance(), second))) == [
        "open socket W: multicast 224.0.0.18 from 10.0.0.1 on eth0",
        "change state W: BACKUP: started",
    ]


def test_identity_change_steps_down():
    host = started()
    steps = host.plan(configuration_of(instance(virtual_router_id=60)))
    assert "change state V: BACKUP: virtual_router_id changed (no node is master until another takes over)" in texts(steps)


def test_priority_change_shows_both_values():
    host = started()
    assert texts(host.plan(configuration_of(instance(priority=90)))) == ["change priority V: 100 → 90"]


def test_dry_run_changes_nothing():
    host = started()
    host.plan(configuration_of())
    host.plan(configuration_of(instance(virtual_router_id=60, priority=1)))
    wait(host, 5.0)
    assert host.engine.routers["V"].machine.counters.became_master == 1
    assert host.plan(configuration_of(instance())) == []


def test_host_without_a_vrrp_engine_plans_nothing():
    assert make_host().plan(configuration_of(instance())) == []


# -- balancer ------------------------------------------------------------------------------------------------------------


def services(*servers, port=80, **changes):
    values = {"endpoint": Endpoint("192.0.2.1", port), "protocol": Protocol.TCP, "real_servers": servers}
    return Configuration(virtual_servers=(VirtualServer(**values | changes),))


def balancing(configuration, dead=()):
    host = ServiceHost(lambda check: check.connect.address not in dead)
    host.configure(configuration)
    host.run(10.0)
    return host


def test_server_changes_show_weights_and_connections():
    host = balancing(services(server(1), server(2), scheduler="rr"))
    key, state = next(iter(host.table.items()))
    busy = tuple(msgspec.structs.replace(each, active=3, inactive=2) for each in state.servers)
    host.table[key] = msgspec.structs.replace(state, servers=busy)
    assert texts(host.plan(services(server(1, weight=4), server(3), scheduler="wrr"))) == [
        "edit service TCP 192.0.2.1:80: scheduler rr → wrr",
        "delete server 10.0.0.2:80 of TCP 192.0.2.1:80 (5 connections)",
        "edit server 10.0.0.1:80 of TCP 192.0.2.1:80: weight 1 → 4",
        "add server 10.0.0.3:80 to TCP 192.0.2.1:80: weight 1",
        "delete check TCP_CHECK of 10.0.0.2:80 in [192.0.2.1]:tcp:80",
        "add check TCP_CHECK of 10.0.0.3:80 in [192.0.2.1]:tcp:80",
    ]
    assert texts(host.plan(Configuration()))[0] == "delete service TCP 192.0.2.1:80 (10 connections)"


def test_a_server_that_is_down_is_not_added():
    host = balancing(services(server(1), server(2)), dead={"10.0.0.2"})
    steps = host.plan(services(server(1), server(2, weight=3)))
    assert not [step for step in steps if step.do in (StepAction.ADD_SERVER, StepAction.EDIT_SERVER)]


def test_check_change_shows_the_changed_settings():
    host = balancing(services(server(1)))
    slower = TcpCheck(timing=TIMING, connect=Endpoint("10.0.0.1", 80), connect_timeout_s=2.5)
    assert texts(host.plan(services(server(1, slower)))) == [
        "edit check TCP_CHECK of 10.0.0.1:80 in [192.0.2.1]:tcp:80: connect_timeout_s 1 → 2.5"
    ]


def page(*urls, timing=TIMING, **changes):
    return HttpCheck(timing=timing, connect=Endpoint("10.0.0.1", 80), connect_timeout_s=1.0, urls=urls, **changes)


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (page(Url(path="/health")), "- urls /, + urls /health"),
        (
            page(Url(path="/", status_codes=((200, 200), (300, 399)))),
            "+ urls / status_codes 200-200, + urls / status_codes 300-399",
        ),
        (page(Url(path="/"), Url(path="/db", regex="ok")), "+ urls /db"),
        (page(Url(path="/"), timing=msgspec.structs.replace(TIMING, retry=4)), "timing retry 1 → 4"),
        (page(Url(path="/"), bind=Endpoint("10.0.0.9")), "+ bind 10.0.0.9:0"),
    ],
)
def test_nested_check_settings_are_described(new, expected):
    host = balancing(services(server(1, page(Url(path="/")))))
    assert [step.detail for step in host.plan(services(server(1, new)))] == [expected]


def test_lost_quorum_is_listed():
    host = balancing(services(server(1), server(2)))
    steps = host.plan(services(server(1), quorum=2))
    assert "change quorum [192.0.2.1]:tcp:80: lost with weight 1 (its servers no longer receive clients)" in texts(steps)


def test_services_of_other_programs_are_not_in_the_plan():
    host = balancing(services(server(1)))
    foreign = balancing(services(server(9), port=99)).table
    observed = [*host.table.values(), *foreign.values()]
    assert list(dry_run_balancer(host.balancer, services(server(1)), observed, host.now, shared=True)) == []


class Counted(tuple):
    """A tuple of servers that counts how often it is iterated."""

    rounds = 0

    def __iter__(self):
        Counted.rounds += 1
        return super().__iter__()


def test_plan_iterates_over_the_servers_a_constant_number_of_times():
    host = balancing(services(*(server(number) for number in range(1, 201))))
    observed = [msgspec.structs.replace(state, servers=Counted(state.servers)) for state in host.table.values()]
    slower = services(*(server(number, weight=2) for number in range(1, 101)))
    assert len(list(dry_run_balancer(host.balancer, slower, observed, host.now, shared=False))) >= 200
    assert 0 < Counted.rounds < 20


def test_share_of_remapped_clients_is_listed():
    host = balancing(services(server(1), server(2), scheduler="sh"))
    steps = host.plan(services(server(1), scheduler="sh"))
    assert "edit service TCP 192.0.2.1:80: hash table (about 50.0% of its clients move to another server)" in texts(steps)


def test_added_server_comes_first_in_the_hash_table():
    host = balancing(services(server(1), server(2), scheduler="sh"))
    (moved,) = [step.breaks for step in host.plan(services(server(1), server(2), server(3), scheduler="sh")) if step.breaks]
    assert moved.startswith("about 67.2% ")


# -- trackers ------------------------------------------------------------------------------------------------------------


def script(name, **changes):
    return VrrpScript(name=name, script=Script(("/bin/true",)), **changes)


def test_tracker_changes_are_listed():
    previous = Trackers(scripts=(script("a"), script("b")), files=(TrackFile(name="f", path="/f"),))
    new = Trackers(scripts=(script("b", rise=3), script("c")), processes=(TrackProcess(name="p", process="nginx"),))
    assert texts(tracker_steps(previous, new)) == [
        "delete tracker vrrp_script a",
        "add tracker vrrp_script c",
        "edit tracker vrrp_script b: rise 1 → 3",
        "delete tracker track_file f",
        "add tracker vrrp_track_process p",
    ]
    assert tracker_steps(new, new) == []


# -- remapped clients ----------------------------------------------------------------------------------------------------


def entries(*numbers, weight=1):
    return [ServerEntry(endpoint=Endpoint(f"10.0.0.{number}", 80), weight=weight) for number in numbers]


@pytest.mark.parametrize("scheduler", ["sh", "mh"])
def test_unchanged_servers_remap_no_clients(scheduler):
    assert moved_share(scheduler, entries(1, 2, 3), entries(1, 2, 3)) == 0.0


@pytest.mark.parametrize("scheduler", ["sh", "mh"])
def test_all_clients_move_when_the_first_server_is_added_or_the_last_removed(scheduler):
    assert moved_share(scheduler, entries(1), []) == 1.0
    assert moved_share(scheduler, [], entries(1)) == 1.0
    assert moved_share(scheduler, [], []) == 0.0


def test_source_hash_remaps_the_buckets_that_change_their_server():
    assert moved_share("sh", entries(1, 2), [*entries(1, weight=3), *entries(2)]) == 0.25  # ABAB becomes AAAB


def test_maglev_remaps_little_more_than_the_clients_of_the_removed_server():
    assert 0.1 < moved_share("mh", entries(*range(1, 11)), entries(*range(1, 10))) < 0.15


def test_maglev_remaps_all_clients_when_all_weights_were_0():
    assert moved_share("mh", entries(1, 2, weight=0), entries(1, 2)) == 1.0
    assert moved_share("mh", entries(1), entries(2, weight=0)) == 1.0


def test_a_server_that_maglev_drains_keeps_its_slots():
    assert moved_share("mh", entries(1, 2), [*entries(1, 3, weight=0), *entries(2)]) == 0.0


@pytest.mark.parametrize("scheduler", ["rr", "wlc", "fo"])
def test_non_hashing_schedulers_remap_no_clients(scheduler):
    host = balancing(services(server(1), server(2), scheduler=scheduler))
    assert not [step for step in host.plan(services(server(1), scheduler=scheduler)) if "another server" in step.breaks]


def test_resized_port_range_breaks_only_the_connections_of_removed_servers():
    def port_range(last, *servers):
        key = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80), last_port=last)
        return services(*servers, group="G", members=(key,), scheduler="rr")

    host = balancing(port_range(90, server(1), server(2)))
    key, state = next(iter(host.table.items()))
    busy = tuple(msgspec.structs.replace(each, active=3) for each in state.servers)
    host.table[key] = msgspec.structs.replace(state, servers=busy)
    assert texts(host.plan(port_range(99, server(1))))[:3] == [
        "add service TCP 192.0.2.1:80-99: rr",
        "add server 10.0.0.1:80 to TCP 192.0.2.1:80-99: weight 1",
        "delete service TCP 192.0.2.1:80-90: replaced by TCP 192.0.2.1:80-99 (3 connections)",
    ]
