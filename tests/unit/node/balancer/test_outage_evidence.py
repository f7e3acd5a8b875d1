"""The thresholds and time limits of the evidence for an outage. ``test_outages.py`` tests whole scenarios."""

import pytest
from msgspec.structs import replace

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.path_check import ClientSample, PathResult, PathStatus
from relevo.model.problem_kinds import Level
from relevo.model.reason import Reason
from relevo.model.reason import ReasonKind as Cause
from relevo.model.service_table import (
    ClientHandshakes,
    FloodProtectionState,
    Handshakes,
    LimitedSource,
    ServerEntry,
    ServerState,
    ServiceEntry,
    ServiceState,
    Traffic,
)
from relevo.node.balancer.inputs import CountersRead, Diagnosed
from relevo.node.balancer.outage_evidence import ServiceEvidence, Verdict
from tests.unit.node.balancer.scenario import VIP, at

KEY = ServiceKey(Protocol.TCP, VIP)
OTHER = ServiceKey(Protocol.TCP, Endpoint("2001:db8::1", 80))
CRITICAL, WARNING = Level.CRITICAL, Level.WARNING
PASSES = PathResult(KEY, at(1), PathStatus.VERIFIED)
FAILS = PathResult(KEY, at(1), PathStatus.FAILED, Reason(Cause.PORT_REFUSED))
NOT_RUN = PathResult(KEY, at(1), PathStatus.NOT_VERIFIED, Reason(Cause.NEEDS_NET_RAW))
FORGED = ClientSample(service=KEY)
CONNECTING = replace(FORGED, addresses=1)
FAILING = replace(CONNECTING, are_failing=True)
BY_PATH_CHECK = Verdict(Cause.PORT_REFUSED, CRITICAL, by_path_check=True)


class Service:
    """A service with one server. Its counters begin at different values, so that only their increase can give a result."""

    def __init__(self, forwarding=Forwarding.DR, key=KEY, *, handshakes=True, half_open=None):
        entry = ServerEntry(endpoint=at(1), forwarding=forwarding)
        server = ServerState(server=entry, handshakes=Handshakes(failed=7) if handshakes else None, half_open=half_open)
        traffic = Traffic(connections=11, packets_in=130, packets_out=170, bytes_in=1900)
        self.state = ServiceState(service=ServiceEntry(key=key), servers=(server,), traffic=traffic)
        self.evidence = ServiceEvidence.starting_at(self.state)
        self.now = 100

    def read(self, after_s=5, *, served=0, failed=0, forged=0, packets=0, size=0, replies=0, half_open=0, **changes):
        (server,) = self.state.servers
        if server.handshakes:
            server = replace(server, handshakes=server.handshakes + Handshakes(served, failed + forged, 0, failed))
        if half_open:
            server = replace(server, half_open=server.half_open + half_open)
        old = self.state.traffic
        traffic = Traffic(
            connections=old.connections + served + failed + forged,
            packets_in=old.packets_in + packets,
            bytes_in=old.bytes_in + packets * size,
            packets_out=old.packets_out + replies,
        )
        self.state = replace(self.state, servers=(server,), traffic=traffic, **changes)
        self.now += after_s
        self.evidence.update(self.state, self.now)
        return self

    def diagnose(self, *paths, sample=None, served=0, **plane):
        self.evidence.begin_diagnosis(self.now)
        self.read(0, served=served)
        samples = (replace(FAILING, service=OTHER), *filter(None, [sample]))
        result = Diagnosed((replace(PASSES, service=OTHER), *paths), samples)
        self.evidence.conclude(self.state, result, CountersRead((), **plane), self.now)
        return self.evidence.verdict


def quiet(*arguments, **options):
    return Service(*arguments, **options).read(served=1).read(60)


@pytest.mark.parametrize(("key", "sizes"), [(KEY, range(57, 65)), (OTHER, range(77, 85))])
def test_connections_with_few_packets_of_the_size_of_a_syn_do_not_end_an_outage(key, sizes):
    def is_suspect(packets, size):
        service = Service(key=key, half_open=0)
        service.evidence.verdict = Verdict(Cause.REPLIES_LOST, WARNING)
        return service.read(served=2, packets=packets, size=size).evidence.needs_path_check

    assert [size for size in range(50, 90) if is_suspect(4, size)] == list(sizes)
    assert [packets for packets in range(20) if is_suspect(packets, sizes[0])] == list(range(1, 17))


@pytest.mark.parametrize(
    ("forwarding", "counts", "has_served"),
    [
        (Forwarding.NAT, {"replies": 0}, False),
        (Forwarding.FULLNAT, {"replies": 0}, False),
        (Forwarding.NAT, {"replies": -5}, False),
        (Forwarding.DR, {"replies": 0, "half_open": 4}, True),
        (Forwarding.NAT, {"replies": 1, "size": 60}, True),
        (Forwarding.NAT, {"replies": 4, "half_open": 3}, True),
        (Forwarding.NAT, {"replies": 4, "half_open": 4}, False),
        (Forwarding.NAT, {"replies": 4, "half_open": 5}, True),
        (Forwarding.NAT, {"replies": 1, "half_open": 1, "served": 1}, False),
    ],
)
def test_nat_success_needs_a_reply_and_a_connection_that_is_not_half_open(forwarding, counts, has_served):
    for before in (0, 9):
        service = Service(forwarding, half_open=before).read(packets=1, **{"served": 4} | counts)
        assert service.evidence.has_served is has_served


def test_successes_of_a_previous_daemon_count_as_served_but_not_as_new():
    state = quiet().read(failed=9).state
    evidence = ServiceEvidence.starting_at(replace(state, servers=(*state.servers, *Service().state.servers)))
    assert (evidence.has_served, Service().evidence.has_served) == (True, False)
    assert not Service().read().evidence.needs_diagnosis


@pytest.mark.parametrize(
    ("first", "pause_s", "second", "silent_s", "level"),
    [(4, 8.5, 6, 20, CRITICAL), (4, 8.5, 6, 20.5, WARNING), (4, 5, 5, 5, WARNING), (4, 9, 9, 5, WARNING), (0, 5, 9, 5, WARNING)],
)
def test_failing_clients_are_critical_within_20_s_of_10_successes(first, pause_s, second, silent_s, level):
    service = Service().read(served=first).read(pause_s, served=second).read(silent_s, failed=3)
    assert service.diagnose(PASSES, sample=FAILING) == Verdict(Cause.SERVERS_IGNORE_CLIENTS, level)
    assert service.read(25, failed=3).diagnose(PASSES, sample=FAILING).level is level


def test_busy_service_that_becomes_silent_is_diagnosed_once():
    service = Service().read(served=10)
    assert not service.evidence.is_due(service.now, even_if_idle=True)
    assert service.read().evidence.needs_diagnosis
    assert service.diagnose() is None
    assert not service.read().evidence.needs_diagnosis


def test_path_check_repeats_after_9_s_and_is_not_delayed_by_a_sample():
    service = quiet()
    service.diagnose()
    assert [service.evidence.is_due(service.now + after_s, even_if_idle=True) for after_s in (8.5, 9)] == [False, True]
    assert service.read(1, failed=3).evidence.is_due(service.now, even_if_idle=False)
    service.diagnose(FAILS)
    assert [service.evidence.is_due(service.now + after_s, even_if_idle=False) for after_s in (8.5, 9)] == [False, True]


@pytest.mark.parametrize("renewals", [0, 1])
def test_verdict_expires_30_s_after_its_last_evidence(renewals):
    service = quiet().read(failed=3).read()
    service.diagnose(FAILS)
    for _ in range(renewals):
        service.read(20, failed=1)
    assert service.read(30).evidence.verdict == BY_PATH_CHECK
    assert service.read(0.5).evidence.verdict is None
    assert not service.evidence.needs_path_check


@pytest.mark.parametrize(("after_s", "cause"), [(10, Cause.SERVERS_IGNORE_CLIENTS), (10.5, Cause.CLIENTS_UNANSWERED)])
def test_retransmissions_belong_to_counted_connections_for_10_s(after_s, cause):
    assert quiet().read(failed=3).read(after_s).diagnose(PASSES, sample=FAILING).cause is cause


def test_clients_that_the_data_plane_has_refused_are_no_evidence_for_20_s():
    service = quiet().read(refused={"no_destination": 1})
    assert service.read(20).diagnose(sample=FAILING) is None
    assert service.read(0.5).diagnose(sample=FAILING) == Verdict(Cause.CLIENTS_UNANSWERED, WARNING)


@pytest.mark.parametrize(
    ("served", "counts", "sample", "verdict"),
    [
        (1, {"failed": 1}, None, BY_PATH_CHECK),
        (1, {"failed": 1}, CONNECTING, BY_PATH_CHECK),
        (1, {"failed": 1}, FORGED, None),
        (1, {"forged": 1}, None, None),
        (0, {"forged": 1}, None, BY_PATH_CHECK),
        (1, {"forged": 1}, FAILING, BY_PATH_CHECK),
        (1, {"forged": 1}, CONNECTING, None),
        (10, {"forged": 1}, CONNECTING, BY_PATH_CHECK),
        (0, {}, None, None),
    ],
)
def test_failed_path_check_needs_real_clients(served, counts, sample, verdict):
    service = Service().read(served=served).read(**counts)
    assert service.diagnose(FAILS, sample=sample) == verdict
    assert service.read().diagnose(FAILS, sample=FORGED) == verdict


@pytest.mark.parametrize(("path", "is_trusted"), [(FAILS, False), (NOT_RUN, True), (PASSES, True)])
def test_path_check_is_calibrated_once_after_two_intervals_of_a_flood(path, is_trusted):
    service = Service()
    due = [service.read(served=2, forged=forged).evidence.needs_path_check for forged in (3, 2, 3, 3)]
    assert due == [False, False, False, True]
    service.diagnose(served=1)
    assert service.evidence.needs_diagnosis
    service.diagnose(path, served=1)
    assert not service.evidence.needs_diagnosis
    assert service.read(served=1, forged=3).read(served=1, forged=3).evidence.needs_diagnosis is (path is NOT_RUN)
    assert service.read(failed=3).diagnose(FAILS).by_path_check is is_trusted


def test_success_after_a_failed_path_check_requires_a_calibration():
    service = quiet()
    service.diagnose(PASSES)
    assert service.read(forged=1).diagnose(FAILS) == BY_PATH_CHECK
    assert service.read(served=1).evidence.needs_path_check
    assert service.read(forged=1).diagnose(FAILS) is None
    assert not service.evidence.needs_diagnosis


@pytest.mark.parametrize(
    ("counts", "paths", "sample", "verdict"),
    [
        ({"failed": 2}, [PASSES], FAILING, None),
        ({"failed": 3}, [], FAILING, None),
        ({"failed": 3}, [PASSES], CONNECTING, None),
        ({"failed": 3}, [NOT_RUN], None, (Cause.NO_RETURN_ROUTE, WARNING)),
        ({"failed": 2, "forged": 1}, [NOT_RUN], None, None),
        ({"failed": 3, "forged": 4}, [NOT_RUN], None, None),
        ({"failed": 3}, [NOT_RUN, NOT_RUN, FAILS], FAILING, (Cause.PORT_REFUSED, WARNING)),
        ({"failed": 3}, [PASSES, FAILS], FAILING, (Cause.PORT_REFUSED, CRITICAL)),
        ({"failed": 3}, [PASSES], replace(FAILING, subnet="10.0.0.0/24"), (Cause.CLIENTS_IN_SERVER_SUBNET, CRITICAL)),
        ({"failed": 3}, [PASSES], replace(FAILING, subnet="10.0.1.0/24"), (Cause.SERVERS_IGNORE_CLIENTS, WARNING)),
        (
            {"failed": 3},
            [PASSES],
            replace(FAILING, fault=Cause.NO_ROUTE_TO_CLIENTS, may_be_ban=True),
            (Cause.NO_ROUTE_TO_CLIENTS, WARNING),
        ),
    ],
)
def test_verdict_for_forwarded_clients(counts, paths, sample, verdict):
    assert quiet(Forwarding.NAT).read(**counts).diagnose(*paths, sample=sample) == (verdict and Verdict(*verdict))


def test_proxy_needs_no_sample_for_a_critical_verdict():
    verdict = Service().read(failed=3).diagnose(NOT_RUN, sample=CONNECTING, terminates=True)
    assert verdict == Verdict(Cause.SERVICE_PORT_FILTERED, CRITICAL)
    assert Service().read(failed=3).diagnose(NOT_RUN) == Verdict(Cause.NO_VIP_ON_SERVER, WARNING)


def test_estimate_from_packet_sizes_continues_a_critical_verdict_but_does_not_begin_one():
    syns = {"served": 3, "packets": 3, "size": 60}
    assert Service(half_open=0).read(**syns).diagnose(PASSES, sample=FAILING) is None
    service = Service().read(failed=3)
    assert service.diagnose(PASSES, sample=FAILING)
    assert service.read(**syns).evidence.verdict is None
    service = Service(half_open=0).read(failed=3)
    service.diagnose(PASSES, sample=FAILING)
    assert service.read(**syns).diagnose(PASSES, sample=FAILING) == Verdict(Cause.REPLIES_LOST, CRITICAL)


@pytest.mark.parametrize(
    ("clients", "connections", "expected"),
    [
        pytest.param((8, 7, 3), 0, (False, True), id="failing before IPVS counts them"),
        pytest.param((8, 4, 3), 3, (False, True), id="IPVS cannot send them"),
        pytest.param((8, 4, 3), 0, (False, False), id="dropped by the firewall"),
        pytest.param((5, 4, 3), 3, (False, False), id="IPVS counts earlier ones"),
        pytest.param((8, 7, 4), 3, (True, False), id="one completes"),
        pytest.param((1, 1, 1), 0, (True, False), id="counters were reset"),
        pytest.param((0, 0, 0), 3, (True, False), id="none was ever observed"),
    ],
)
def test_observed_clients_take_precedence_over_the_traffic_counters(clients, connections, expected):
    service = Service()
    service.state = replace(service.state, clients=ClientHandshakes(5, 4, 3), traffic=Traffic())
    service.evidence = evidence = ServiceEvidence.starting_at(service.state)
    service.read(forged=connections, clients=ClientHandshakes(*clients))
    assert (evidence.has_served, evidence.needs_path_check) == expected


@pytest.mark.parametrize(
    ("traffic", "paths", "sample", "is_outage"),
    [
        ({"packets": 24}, [PASSES], FAILING, True),
        ({"packets": 25}, [PASSES], replace(FAILING, addresses=2), False),
        ({"replies": 1}, [FAILS], None, False),
        ({"replies": 8, "served": 1}, [PASSES], FAILING, True),
        ({"replies": 1}, [PASSES], replace(FAILING, addresses=3), True),
        ({"replies": 1}, [PASSES], replace(FAILING, fault=Cause.NO_ROUTE_TO_CLIENTS), True),
        ({"replies": 1}, [PASSES, FAILS], FAILING, True),
    ],
)
def test_few_failing_addresses_beside_established_traffic_are_no_outage(traffic, paths, sample, is_outage):
    service = Service().read(failed=3, clients=ClientHandshakes(3, 3), **traffic)
    assert bool(service.diagnose(*paths, sample=sample)) is is_outage


@pytest.mark.parametrize(("addresses", "level"), [(2, None), (3, WARNING), (9, WARNING), (10, CRITICAL)])
def test_level_of_a_possible_ban_depends_on_the_number_of_clients(addresses, level):
    sample = replace(FAILING, addresses=addresses, fault=Cause.FIREWALL_DROPS)
    verdict = level and Verdict(Cause.FIREWALL_DROPS, level)
    assert Service().diagnose(sample=replace(sample, may_be_ban=True)) == verdict
    assert Service().diagnose(sample=sample, denies_clients=True) == verdict
    assert Service().diagnose(sample=sample).level is CRITICAL
    assert Service().diagnose(sample=replace(sample, fault=Cause.NO_ROUTE_TO_CLIENTS, may_be_ban=True)).level is (
        level or WARNING
    )


@pytest.mark.parametrize(("up", "limited"), [(False, ()), (True, ()), (False, (LimitedSource(source="192.0.2.9", refused=1),))])
def test_active_flood_protection_explains_failing_clients(up, limited):
    service = quiet().read(flood_protection=FloodProtectionState(up=up, above=1, limited_sources=limited))
    verdict = service.diagnose(sample=replace(FAILING, are_answered=True))
    assert verdict == (None if up or limited else Verdict(Cause.REPLIES_LOST, WARNING))


@pytest.mark.parametrize(("sample", "lasts"), [(None, True), (FORGED, True), (FAILING, True), (CONNECTING, False)])
def test_only_connecting_clients_end_a_verdict_from_a_sample(sample, lasts):
    service = quiet()
    service.diagnose(sample=FAILING)
    assert bool(service.read().diagnose(sample=sample, denies_clients=True)) is lasts
