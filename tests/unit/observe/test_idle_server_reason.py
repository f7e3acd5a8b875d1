"""A server that is up and gets no new connections says why, whatever the cause."""

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Weight
from relevo.fsm.pool import CheckWeight
from relevo.model import ServerMode, ServerOrder
from relevo.model.diff import CheckName
from relevo.node.balancer.inputs import Orders
from relevo.observe import explain
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.snapshot import BalancerSnapshot
from tests.unit.node.balancer.test_balancer import Story, at, server, service
from tests.unit.observe.test_balancer import shown


def reasons(virtual):
    return [str(real.unused or "") for real in virtual.servers]


def with_first(story, **changes):
    """The service, with a plane that reports something else of its first server."""
    (state,) = story.host.table.values()
    state = replace(state, servers=(replace(state.servers[0], **changes), *state.servers[1:]))
    return ServiceView(story.host.balancer, {state.service.key: state}, 0.0).services()[0]


@pytest.mark.parametrize("inhibit", [False, True])
def test_without_its_quorum_the_sorry_server_answers_and_is_not_counted(inhibit):
    declared = service(server(1, inhibit_on_failure=inhibit), server(2), quorum=2, sorry_server=at(3))
    (virtual,) = shown(Story(declared, dead=[at(2)]).wait(30.0))
    missing = "the quorum is missing (weight 1 of 2), so the sorry server answers instead"
    assert reasons(virtual) == [missing, "", ""]
    assert f"It gets no new connections: {missing}." in map(str, explain.server(virtual.servers[0], 30.0))
    last = str([*explain.service(virtual, BalancerSnapshot(), 30.0)][-1])
    assert last.startswith(f"2 of 2 servers get no new connections: 10.0.0.1:80 {missing}; 10.0.0.2:80 TCP_CHECK")


def test_without_a_sorry_server_those_that_are_left_answer():
    (virtual,) = shown(Story(service(server(1), server(2), quorum=2), dead=[at(2)]).wait(30.0))
    assert reasons(virtual) == ["", ""]
    assert "The servers that are left answer: it has no sorry server." in map(
        str, explain.service(virtual, BalancerSnapshot(), 0)
    )


def test_weight_0_names_who_said_so():
    story = Story(service(server(1, weight=0), server(2), server(3), server(4))).wait(12.0)
    balancer = story.host.balancer
    ((name, pool),) = balancer.pools.items()
    pool.receive(CheckWeight(at(2), CheckName("AGENT_CHECK", 0), Weight(0, percent=True)), 12.0)
    balancer.receive(Orders([ServerOrder(name, str(at(3)), ServerMode.DRAIN, by="anna")]), 12.0)
    (virtual,) = ServiceView(balancer, {}, 0.0).services()
    assert reasons(virtual) == [
        "it is declared with weight 0",
        "AGENT_CHECK has set its weight to 0",
        "relevo server said drain by anna",
        "the data plane has not taken it",
    ]


def test_a_service_that_waits_for_its_checks_says_so_of_its_servers():
    (virtual,) = shown(Story(service(server(1), wait_for_checks=True)))
    assert reasons(virtual) == ["the service waits for the first results of its checks"]


def test_a_server_at_its_threshold_is_named_by_its_service_too():
    virtual = with_first(Story(service(server(1, upper_threshold=50), server(2))).wait(12.0), overloaded=True)
    assert str([*explain.service(virtual, BalancerSnapshot(), 12.0)][-1]) == (
        "1 of 2 servers get no new connections: 10.0.0.1:80 it has reached its uthreshold of 50 connections."
    )


@pytest.mark.parametrize(
    ("scheduler", "active", "reason"),
    [
        ("fo", 9, "lb_algo fo prefers 10.0.0.1:80, which has more weight"),
        ("ovf", 5, "lb_algo ovf prefers 10.0.0.1:80, which has more weight"),
        ("ovf", 6, ""),
        ("wrr", 0, ""),
    ],
)
def test_a_scheduler_that_uses_one_server_at_a_time_names_it(scheduler, active, reason):
    story = Story(service(server(1, weight=5), server(2), scheduler=scheduler)).wait(12.0)
    assert reasons(with_first(story, active=active)) == ["", reason]


def test_a_sorry_server_that_stands_by_says_so():
    (virtual,) = shown(Story(service(server(1), sorry_server=at(3), sorry_server_inhibit=True)).wait(12.0))
    assert reasons(virtual) == ["", "it is the sorry server, and the quorum is there"]
