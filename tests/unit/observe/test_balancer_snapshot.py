"""Tests of virtual server and real server snapshots."""

import pytest
from msgspec import UNSET
from msgspec.structs import asdict, replace

from relevo.fsm.check import Result
from relevo.fsm.server_health import SLOW_START_STEPS
from relevo.model import Endpoint, Forwarding, Protocol, ServerMode, ServerOverride, ServiceKey
from relevo.model.plane_state import FloodProtectionState, Handshakes, Traffic
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import Failure
from relevo.model.snapshot import CheckSnapshot, ServerSnapshot, ServiceSnapshot, TrafficRates, Usage
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.inputs import CountersRead, ProbeFinished, UseConfiguration, UseOverrides
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.health import health_of
from tests.sim.service_host import PROBE_S
from tests.unit.node.balancer.scenario import NAME, Scenario, at, configuration_of, server, service, service_snapshots
from tests.unit.observe.distinct_values import DistinctValues
from tests.unit.observe.snapshots import node


def test_server_without_port_inherits_service_port():
    members = tuple(ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", port)) for port in (80, 443))
    anywhere = [Endpoint(at(number).address) for number in (1, 2)]
    declared = [replace(server(1 + n, forwarding=Forwarding.DR), endpoint=endpoint) for n, endpoint in enumerate(anywhere)]
    story = Scenario(service(*declared, members=members, group="web"), dead=[at(2)]).wait(12.0)
    servers = [[(real.endpoint, real.in_plane) for real in virtual.servers] for virtual in service_snapshots(story)]
    assert servers == [
        [("10.0.0.1:80", True), ("10.0.0.2:80", False)],
        [("10.0.0.1:443", True), ("10.0.0.2:443", False)],
    ]


def test_real_server_that_is_also_sorry_server_is_listed_once():
    story = Scenario(service(server(1), server(2), sorry_server=at(2)), dead=[at(1)])
    for _ in range(2):
        (virtual,) = service_snapshots(story.wait(12.0))
        assert [real.endpoint for real in virtual.servers] == ["10.0.0.1:80", "10.0.0.2:80"]
        story.dead = {at(1), at(2)}


def test_service_that_the_data_plane_rejects_is_not_listening_and_has_no_measurements():
    balancer = Scenario(service(server(1))).host.balancer
    balancer.table.rejected[ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))] = "no room"
    (virtual,) = ServiceView(balancer, {}, 0.0).services()
    (real,) = virtual.servers
    assert (virtual.listen_error, virtual.usage, real.usage, real.weight) == ("no room", None, None, 0)
    host = Scenario(service(server(1))).host
    emptied = {key: replace(state, servers=(), listen_error="in use") for key, state in host.table.items()}
    assert ServiceView(host.balancer, emptied, 0.0).services()[0].listen_error == "in use"


def test_stale_agent_result_keeps_structured_reason():
    story = Scenario(service(server(1))).wait(12.0)
    ((key, runner),) = story.host.balancer.services.checks.runners.items()
    for detail in (Reason(ReasonKind.AGENT_STALE, ("50%", "timeout")), "50%"):
        runner.running = True
        story.host.balancer.receive(ProbeFinished(key, Result(detail=detail)), 13.0)
        ((real,),) = (virtual.servers for virtual in service_snapshots(story))
        assert real.checks[0].last_result == str(detail)
        assert real.checks[0].why == (detail if isinstance(detail, Reason) else UNSET)


def test_check_that_cannot_run_keeps_server_up_and_raises_problem():
    story = Scenario(service(server(1))).wait(12.0)
    ((key, runner),) = story.host.balancer.services.checks.runners.items()
    for _ in range(5):
        runner.running = True
        assert story.host.balancer.receive(ProbeFinished(key, Result.not_run("no port")), 12.0) == []
    (problem,) = health_of(node(*service_snapshots(story))).problems
    assert (problem.kind, problem.subject, problem.reason) == ("check_not_run", "TCP_CHECK 10.0.0.1:80", "not run: no port")
    assert health_of(node(*service_snapshots(story.wait(2.0)))).problems == ()


def test_every_field_of_a_service_and_its_server_has_the_value_of_its_source():
    values, now, offset = DistinctValues(), 2000.0, 70_000.0
    fill, declared = values.fill, server(1, weight=6, display_name="web1", source="dns", forwarding=Forwarding.FULLNAT)
    settings = {"scheduler": "sh", "scheduler_flags": ("sh-port",), "display_name": "shop", "one_packet": True, "quorum": 4}
    settings |= {"persistence_timeout_s": 50, "persistence_granularity": 24}
    story = Scenario(service(declared, sorry_server=at(9), **settings)).wait(12.0)
    ((key, idle),), (pool,) = story.host.table.items(), story.host.balancer.pools.values()
    health = pool.servers[at(1)] = fill(pool.servers[at(1)], step=SLOW_START_STEPS, fail_open_since=None)
    pool.since, flood_protection = 3.0, fill(FloodProtectionState(up=True, above=0))
    real = fill(idle.servers[0], server=fill(idle.servers[0].server), handshakes=fill(Handshakes()), traffic=fill(Traffic()))
    state = replace(
        idle, servers=(real,), traffic=fill(Traffic()), refused=values.counters(["table_full"]), flood_protection=flood_protection
    )
    history, held = story.host.balancer.clients.history, real.active + real.inactive - real.answered
    history.add(CountersRead((idle,)), now - 4, begins_period=True)
    history.add(CountersRead((state,)), now)
    usage = Usage(used=held, peak=held, limit=real.server.upper_threshold)

    def counted(traffic, **refused):
        rates = TrafficRates(**{name: count / 4 for name, count in (asdict(traffic) | refused).items()})
        return asdict(traffic) | {"rates": rates, "usage": usage}

    times = {"last_at": pytest.approx(offset + 11, abs=0.1), "duration_s": pytest.approx(PROBE_S)}
    check = CheckSnapshot(kind="TCP_CHECK", target="10.0.0.1:80", up=True, state="up", last_result="ok", **times)
    expected = ServerSnapshot(
        address="10.0.0.1", port=80, display_name="web1", up=True, in_plane=True, weight=real.server.weight, declared_weight=6,
        forwarding="FULLNAT", source="dns", share=1, expected_share=1, since_at=health.since + offset, checks=(check,),
        failed_checks=health.failed_checks, state_changes=health.state_changes, downtime_s=health.past_downtime_s,
        recent_checks="+++", **counted(real.traffic),
        **{name: value for name, value in asdict(real).items() if name in ServerSnapshot.__struct_fields__},
    )  # fmt: skip
    assert ServiceView(story.host.balancer, {key: state}, offset, now).services() == (
        ServiceSnapshot(
            name=NAME, protocol="TCP", address="192.0.2.1", port=80, up=True, since_at=offset + 3, live_weight=6,
            uses_sorry_server=False, sorry_server="10.0.0.9:80", refused=state.refused,
            flood_protection=flood_protection, servers=(expected,),
            **settings, **counted(state.traffic, refused=state.refused["table_full"]),
        ),
    )  # fmt: skip


def test_server_snapshot_has_override_user_time_and_reason():
    story = Scenario(service(server(1), server(2)))
    (virtual,) = service_snapshots(story)
    order = ServerOverride(virtual.name, str(at(1)), ServerMode.DRAIN, by="anna", at=5.0, reason="disk swap")
    story.host.balancer.receive(UseOverrides([order]), 6.0)
    ((drained, other),) = (virtual.servers for virtual in service_snapshots(story))
    shown = [(real.override, real.overridden_by, real.overridden_at, real.override_reason) for real in (drained, other)]
    assert shown == [("drain", "anna", 5.0, "disk swap"), ("", "", None, "")]


def check_statistics(story):
    (virtual,) = ServiceView(story.host.balancer, {}, 0.0, story.host.now).services()
    return [(real.failed_checks, real.state_changes, real.downtime_s) for real in virtual.servers]


def test_failed_checks_state_changes_and_downtime_survive_a_reload():
    story = Scenario(service(server(1), server(2))).wait(2.0)
    story.dead = {at(1)}
    story.wait(20.0)
    [(failed, changes, downtime_s), healthy] = check_statistics(story)
    down_at = story.host.now - downtime_s
    assert (failed > 2, changes, 2.0 < down_at < 10.0, healthy) == (True, 1, True, (0, 0, 0.0))

    story.dead = set()
    story.reload(service(server(1), server(2), server(3)))
    assert check_statistics(story) == [(failed, 1, downtime_s), healthy, healthy]
    (virtual,) = service_snapshots(story.wait(20.0))
    assert check_statistics(story)[0] == (failed, 2, pytest.approx(virtual.servers[0].since_at - down_at))


def test_retried_failure_is_counted_and_the_probe_is_timed():
    balancer = Balancer(lambda: 0.0)
    balancer.receive(UseConfiguration(configuration_of(service(server(1)))), 0.0)
    for result, duration_s in (
        (Result(), 0.1),
        (Result(Failure.TIMEOUT), 3.0),
        (Result(), 2.5),
        (Result.not_run("no port"), 0.0),
    ):
        started_at = balancer.deadline()
        [probe] = balancer.expire(started_at)
        balancer.receive(ProbeFinished(probe.key, result), started_at + duration_s)
    (real,) = ServiceView(balancer, {}, 0.0).services()[0].servers
    assert (real.failed_checks, real.state_changes, real.check_duration_s) == (1, 0, pytest.approx(2.5))
    assert real.recent_checks == "+-+"


@pytest.mark.parametrize(("scheduler", "expected"), [("wrr", [0.75, 0.25, 0]), ("rr", [0.5, 0.5, 0]), ("fo", [None] * 3)])
def test_actual_share_follows_the_traffic_and_expected_share_the_scheduler(scheduler, expected):
    story = Scenario(service(server(1, weight=3), server(2, weight=1), server(3, weight=0), scheduler=scheduler)).wait(12.0)
    (idle,) = story.host.table.values()
    counts = {at(1): 10, at(2): 40, at(3): 0}
    servers = tuple(replace(each, traffic=Traffic(connections=counts[each.server.endpoint])) for each in idle.servers)
    busy = replace(idle, servers=servers)
    for now, state in ((0.0, idle), (5.0, busy)):
        story.host.balancer.receive(CountersRead((state,)), now)
    (virtual,) = ServiceView(story.host.balancer, {busy.service.key: busy}, 0.0, 5.0).services()
    assert [(real.rates.connections, real.share) for real in virtual.servers] == [(2, 0.2), (8, 0.8), (0, 0)]
    assert [real.expected_share for real in virtual.servers] == expected
