"""The traffic rates of real servers, services and the node."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.plane_state import Traffic
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.model.snapshot import TrafficRates
from relevo.node.balancer.clients.monitor import ClientMonitor
from relevo.node.balancer.inputs import CountersRead
from relevo.node.balancer.service_pools import Services
from relevo.observe.traffic_rates import current_rates

PROXY = CountersRead((), terminates=True)
EBPF = replace(PROXY, terminates=False)
IPVS = replace(EBPF, counts_refusals=False)
SERVER = Endpoint("10.0.0.1", 80)


class RateMeter:
    """The rates that the history of a balancer yields."""

    def __init__(self) -> None:
        self._monitor = ClientMonitor(Services(lambda: 0.0))

    def sample(self, reading: CountersRead, now: float) -> None:
        self._monitor.receive(reading, now)

    def node(self, now: float) -> TrafficRates | None:
        return current_rates(self._monitor.history, now).node

    def service(self, key: ServiceKey, now: float) -> TrafficRates | None:
        return current_rates(self._monitor.history, now).services.get(key)

    def servers(self, key: ServiceKey, now: float) -> dict[Endpoint, TrafficRates]:
        return current_rates(self._monitor.history, now).servers(key)


def table(*counters: int) -> list[ServiceState]:
    keys = (ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", port)) for port in range(80, 90))
    return [
        ServiceState(service=ServiceEntry(key=key), traffic=Traffic(connections=count))
        for count, key in zip(counters, keys, strict=False)
    ]


def rates(*readings: tuple[float, list[ServiceState]]) -> list[float | None]:
    rate, results = RateMeter(), []
    for now, observed in readings:
        rate.sample(replace(EBPF, observed=observed), now)
        results.append((node := rate.node(now)) and node.connections)
    return results


def test_increase_is_divided_by_the_time_between_readings() -> None:
    assert rates((0, table(9000, 0)), (5, table(9060, 40)), (10, table(9060, 40)), (15, table(9060, 40))) == [None, 20, 10, 0]


def test_readings_in_quick_succession_cause_no_spike() -> None:
    assert rates((0, table(0)), (5, table(100)), (8.9, table(101)), (10, table(200))) == [None, 20, 20, 20]


def test_counter_reset_makes_the_rate_unknown_for_one_reading() -> None:
    assert rates((0, table(9000)), (5, table(30)), (11, table(130)), (16, table(1))) == [None, None, 16.667, None]


def test_added_and_removed_services_do_not_affect_the_others() -> None:
    assert rates((0, table(0)), (5, table(100, 9000)), (10, table(200)), (15, [])) == [None, 20, 20, 0]


def test_rate_is_unknown_if_the_counters_cannot_be_read() -> None:
    rate = RateMeter()
    rate.sample(replace(EBPF, observed=table(0)), 0)
    rate.sample(replace(EBPF, observed=table(100)), 5)
    assert (rate.node(20).connections, rate.node(20.5)) == (20, None)
    rate.sample(replace(EBPF, observed=table(9000)), 600)
    assert rate.node(600) is None


def service(count: int, forwarding: Forwarding = Forwarding.NAT, port: int = 80) -> ServiceState:
    replies = count * (forwarding is Forwarding.NAT)
    traffic = Traffic(connections=count, packets_in=3 * count, packets_out=4 * replies, bytes_in=5 * count, bytes_out=6 * replies)
    return ServiceState(
        service=ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", port))),
        servers=(ServerState(server=ServerEntry(endpoint=SERVER, forwarding=forwarding), traffic=traffic),),
        traffic=traffic,
        refused={"no_destination": count, "table_full": count},
    )


def test_rates_that_cannot_be_measured_are_none() -> None:
    everything = TrafficRates(connections=1, refused=2, packets_in=3, packets_out=4, bytes_in=5, bytes_out=6)
    for plane, forwarding, missing in (
        (EBPF, Forwarding.NAT, ()),
        (EBPF, Forwarding.DR, ("packets_out", "bytes_out")),
        (IPVS, Forwarding.TUN, ("refused", "packets_out", "bytes_out")),
        (PROXY, Forwarding.NAT, ("packets_in", "packets_out")),
    ):
        meter, key = RateMeter(), service(0).service.key
        for now in (0, 5):
            meter.sample(replace(plane, observed=[service(now, forwarding)]), now)
        expected = replace(everything, **dict.fromkeys(missing))
        assert meter.node(5) == meter.service(key, 5) == expected
        assert meter.servers(key, 5) == {SERVER: replace(expected, refused=None)}
        assert (meter.service(key, 21), meter.servers(key, 21)) == (None, {})


def test_node_counts_the_replies_that_pass_through_it() -> None:
    meter = RateMeter()
    for now in (0, 5):
        meter.sample(replace(EBPF, observed=[service(now), service(now, Forwarding.DR, 81)]), now)
    assert (meter.node(5).bytes_in, meter.node(5).bytes_out) == (10, 6)


def test_server_that_returns_with_its_old_counters_causes_no_spike() -> None:
    meter, results = RateMeter(), []
    for now, state in ((0, service(0)), (5, replace(service(0), servers=())), (10, service(9000)), (15, service(9005))):
        meter.sample(replace(EBPF, observed=[state]), now)
        results.append([rates.connections for rates in meter.servers(state.service.key, now).values()])
    assert results == [[], [], [], [1]]


def test_replies_of_a_service_are_measured_only_if_none_bypasses_the_node() -> None:
    nat, dr = service(1), service(1, Forwarding.DR)
    cases = (EBPF, nat, nat.servers + dr.servers), (EBPF, dr, ()), (EBPF, nat, ()), (PROXY, dr, ()), (PROXY, dr, dr.servers)
    for (plane, state, servers), expected in zip(cases, (None, None, 0, 0, 0), strict=True):
        meter = RateMeter()
        for now, reading in ((0, state), (5, replace(state, servers=servers))):
            meter.sample(replace(plane, observed=[reading]), now)
        assert meter.node(5).bytes_out == expected
