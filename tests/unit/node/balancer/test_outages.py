"""The decision that a service serves no client, from its counters and the results of a diagnosis."""

import pytest
from msgspec.structs import replace

from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey, VirtualAddress, VrrpInstance
from relevo.model.path_check import ClientSample, PathResult, PathStatus
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import ClientHandshakes, Handshakes, Traffic
from relevo.node.balancer.effects import ReconcileTable, StartDiagnosis
from relevo.node.balancer.inputs import CountersRead, Diagnosed
from relevo.node.balancer.outages import OutageMonitor
from relevo.node.vrrp.effects import LocalAddresses
from tests.unit.node.balancer.scenario import VIP, Scenario, at, server, service

KEY = ServiceKey(Protocol.TCP, VIP)
PASSES, FAILS = (PathStatus.VERIFIED, None), (PathStatus.FAILED, Reason(ReasonKind.NO_RETURN_ROUTE))
CANNOT_RUN = (PathStatus.NOT_VERIFIED, Reason(ReasonKind.NEEDS_NET_RAW))
BARE_SYNS = ClientSample(service=KEY)
CONNECTING = ClientSample(service=KEY, addresses=1)
FAILING = replace(CONNECTING, are_failing=True)
DROPPED = replace(FAILING, fault=ReasonKind.FIREWALL_DROPS)
BANNED = replace(DROPPED, may_be_ban=True)
NO_RETURN_ROUTE = (Level.CRITICAL, ReasonKind.NO_RETURN_ROUTE)
UNCONFIRMED = (Level.WARNING, ReasonKind.SERVERS_IGNORE_CLIENTS)


class Node(Scenario):
    """A service whose counters the test advances. A diagnosis finds ``path`` and ``sample``; ``problem`` is the raised one."""

    def __init__(self, path=PASSES, sample=None, *, forwarding=Forwarding.NAT, servers=2, is_ipvs=False, **changes):
        super().__init__(service(*(server(number, forwarding=forwarding) for number in range(1, servers + 1))), **changes)
        self.path, self.sample, self.is_ipvs, self.paths = path, sample, is_ipvs, {}
        self.handshakes, self.traffic, self.half_open, self.discarded, self.denies = Handshakes(), Traffic(), 0, 0, False
        self.problem, self.ever, self.diagnoses = None, set(), []
        self.run(1)

    def run(self, intervals, *, served=0, failing=0, forged=0, dropped=0, replies_lost=0):
        """In each interval of five seconds, count these connections. A diagnosis lasts for half as many again."""
        for _ in range(intervals):
            for seconds, share in ((5.0, 1), (2.5, 0.5)):
                self.wait(seconds)
                self._count(*(int(number * share) for number in (served, failing, forged, replies_lost)))
                self.discarded += dropped
                if (started := self._read()) is None:
                    break
                self.diagnoses.append(started)
                ends = [target.server.endpoint for target in started.targets]
                paths = tuple(PathResult(KEY, end, *self.paths.get(end, self.path)) for end in ends)
                self.host.recorder.receive(Diagnosed(paths, (self.sample,) if self.sample else ()), self.host.now)
        return self

    def _count(self, served, failing, forged, lost):
        self.handshakes += Handshakes(served + lost, failing + forged, 0, failing)
        self.half_open += failing + forged + lost
        old, syns = self.traffic, 3 * (failing + lost)
        self.traffic = Traffic(
            connections=old.connections + served + failing + forged + lost,
            packets_in=old.packets_in + 10 * served + syns + forged,
            bytes_in=old.bytes_in + 1000 * served + 60 * syns + 40 * forged,
            packets_out=old.packets_out + served + lost,
        )

    def _read(self):
        table = self.host.table[KEY]
        counted = [(self.handshakes, self.half_open)] + [(Handshakes(), 0)] * len(table.servers)
        servers = tuple(
            state if self.is_ipvs else replace(state, handshakes=handshakes, half_open=half_open)
            for state, (handshakes, half_open) in zip(table.servers, counted, strict=False)
        )
        state = replace(table, servers=servers, traffic=self.traffic)
        if self.is_ipvs:
            begun = self.traffic.connections
            state = replace(state, clients=ClientHandshakes(begun, begun, begun - self.half_open))
        effects = self.host.recorder.receive(
            CountersRead((state,), denies_clients=self.denies, discarded=self.discarded), self.host.now
        )
        for effect in effects:
            if isinstance(effect, RaiseProblem | ClearProblem) and effect.kind is Kind.CLIENTS_NOT_SERVED:
                self.problem = (effect.level, effect.reason.kind) if isinstance(effect, RaiseProblem) else None
                self.ever |= {self.problem} - {None}
        return next((effect for effect in effects if isinstance(effect, StartDiagnosis)), None)


@pytest.mark.parametrize("sample", [FAILING, CONNECTING, None], ids=["retransmitting", "impatient", "XDP"])
@pytest.mark.parametrize("served", [0, 20], ids=["never worked", "worked"])
def test_failed_path_check_is_critical_after_one_interval_until_a_client_succeeds(sample, served):
    node = Node(FAILS, sample).run(2, served=served).run(1, served=served // 4, failing=served).run(1, failing=20)
    assert (node.problem, len(node.table())) == (NO_RETURN_ROUTE, 2)
    assert node.run(1, served=1, failing=19).problem is None


def test_problem_without_clients_lasts_until_the_path_check_passes():
    node = Node(FAILS, FAILING).run(1, failing=20)
    node.sample = None
    assert node.run(20).problem == NO_RETURN_ROUTE
    node.path = PASSES
    assert node.run(2).problem is None


def test_healthy_and_idle_services_are_not_diagnosed():
    assert not Node().run(10).diagnoses
    assert not Node().run(10, served=20, dropped=5).diagnoses


@pytest.mark.parametrize("path", [PASSES, FAILS, CANNOT_RUN], ids=["passes", "servers drop it", "no CAP_NET_RAW"])
@pytest.mark.parametrize("served", [0, 1, 20])
def test_forged_syns_cause_no_problem_and_few_probes(path, served):
    node = Node(path, None if path is CANNOT_RUN else BARE_SYNS, forwarding=Forwarding.DR, servers=10).run(1, served=1)
    node.run(10, served=served, forged=100_000).run(10, forged=100_000)
    assert not node.ever
    assert 0 < sum(len(diagnosis.targets) for diagnosis in node.diagnoses) <= 3 * 11


def test_retransmitting_clients_are_critical_for_a_service_that_has_never_worked():
    assert Node(PASSES, FAILING).run(1, failing=20).problem == (Level.CRITICAL, ReasonKind.SERVERS_IGNORE_CLIENTS)


def test_imitated_clients_of_a_quiet_service_are_a_warning_at_most():
    assert Node(PASSES, FAILING).run(1, served=4, replies_lost=20).run(10, replies_lost=20).ever == {
        (Level.WARNING, ReasonKind.REPLIES_LOST)
    }
    assert Node(PASSES, FAILING).run(1, served=4).run(10, failing=20).ever == {UNCONFIRMED}
    assert Node(CANNOT_RUN).run(2, served=20).run(10, failing=20).ever == {(Level.WARNING, ReasonKind.NO_RETURN_ROUTE)}


def test_path_check_that_fails_beside_successful_clients_is_not_trusted():
    node = Node(FAILS, FAILING).run(3, served=2, failing=20).run(5, failing=20)
    assert node.ever == {(Level.WARNING, ReasonKind.NO_RETURN_ROUTE)}


def test_outage_during_a_flood_is_detected_if_the_path_check_has_passed_before():
    node = Node(PASSES, BARE_SYNS).run(4, served=20, forged=100_000)
    node.path = FAILS
    assert node.run(1, failing=20, forged=100_000).problem == NO_RETURN_ROUTE


def test_clients_that_are_all_hashed_to_a_broken_server_are_an_outage():
    node = Node(PASSES, FAILING).run(1, served=1)
    node.paths = {at(1): FAILS}
    assert node.run(1, failing=20).problem == NO_RETURN_ROUTE


@pytest.mark.parametrize(
    ("sample", "forwarding", "problem"),
    [
        (
            replace(FAILING, fault=ReasonKind.NO_ROUTE_TO_CLIENTS),
            Forwarding.NAT,
            (Level.CRITICAL, ReasonKind.NO_ROUTE_TO_CLIENTS),
        ),
        (replace(FAILING, fault=ReasonKind.NO_ROUTE_TO_CLIENTS), Forwarding.DR, UNCONFIRMED),
        (replace(FAILING, subnet="10.0.0.0/24"), Forwarding.NAT, (Level.CRITICAL, ReasonKind.CLIENTS_IN_SERVER_SUBNET)),
        (replace(FAILING, subnet="10.1.0.0/24"), Forwarding.NAT, UNCONFIRMED),
        (DROPPED, Forwarding.NAT, UNCONFIRMED),
    ],
)
def test_cause_of_forwarded_clients_that_fail_although_the_path_check_passes(sample, forwarding, problem):
    assert Node(PASSES, sample, forwarding=forwarding).run(1, served=1).run(3, failing=20).ever == {problem}


def test_steady_service_whose_replies_stop_reaching_the_clients_stays_critical():
    node = Node(PASSES, FAILING).run(2, served=20).run(1, replies_lost=20)
    for _ in range(20):
        assert node.problem == (Level.CRITICAL, ReasonKind.REPLIES_LOST)
        node.half_open -= 20  # the first half-open connections expire
        node.run(1, replies_lost=20)
    assert node.run(1, served=20).problem is None


def test_direct_routing_without_counters_per_server_is_suspected_by_the_handshakes_of_its_clients():
    node = Node(FAILS, FAILING, forwarding=Forwarding.DR, is_ipvs=True).run(3, served=20)
    assert not node.diagnoses
    assert node.run(1, failing=20).problem == NO_RETURN_ROUTE


@pytest.mark.parametrize(("served", "dropped"), [(0, 20), (20, 20), (20, 0)])
def test_firewall_that_drops_every_client_is_critical_until_its_evidence_expires(served, dropped):
    node = (
        Node(sample=DROPPED).run(2, served=served).run(1, served=served // 10, dropped=served and dropped).run(1, dropped=dropped)
    )
    assert node.problem == node.run(10, dropped=dropped).problem == (Level.CRITICAL, ReasonKind.FIREWALL_DROPS)
    node.sample = None
    assert node.run(7).problem is None


def test_ban_is_a_problem_only_if_it_stops_several_clients_and_none_succeeds():
    assert not Node(sample=BANNED).run(2, served=20).run(10, dropped=20).ever
    assert not Node(sample=replace(BANNED, addresses=30)).run(10, served=2, dropped=20).ever
    for addresses, level in ((9, Level.WARNING), (10, Level.CRITICAL)):
        assert Node(sample=replace(BANNED, addresses=addresses)).run(10, dropped=20).ever == {(level, ReasonKind.FIREWALL_DROPS)}
    for sample in (FAILING, DROPPED):
        node = Node(sample=sample).run(2, served=20)
        node.denies = True
        assert not node.run(10, dropped=20).ever


def test_constant_drops_beside_an_idle_service_are_sampled_about_once_a_minute():
    node = Node().run(24, dropped=1)
    earlier = len(node.diagnoses)
    assert len(node.run(120, dropped=1).diagnoses) - earlier in (10, 11)
    assert not any(diagnosis.targets for diagnosis in node.diagnoses)


def test_problem_ends_when_the_vip_moves_or_the_health_checks_explain_it():
    instance = VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=1, addresses=(VirtualAddress(address=VIP.address),))
    node = Node(FAILS, FAILING, vrrp_instances=(instance,))
    assert node.run(1, failing=20).problem
    node.host.recorder.receive(LocalAddresses(frozenset(), frozenset()), node.host.now)
    assert node.run(1).problem is None
    node = Node(FAILS, FAILING).run(1, failing=20)
    node.dead = {at(1), at(2)}
    assert node.run(2).problem is None


class Monitor(OutageMonitor):
    """The monitor alone, with a table that the test edits."""

    def __init__(self, *services):
        host = Scenario(*services).wait(1).host
        super().__init__(host.balancer.services)
        self.table = host.table
        self.receive(CountersRead(tuple(self.table.values())), 0)

    def read(self, now, discarded=None, *, responds=True):
        """Return the diagnosis that starts. By default, the host has discarded more packets."""
        effects = self.receive(CountersRead(tuple(self.table.values()), discarded=discarded or now), now)
        if effects and responds:
            assert self.receive(Diagnosed(), now) == [ReconcileTable()]
        return next(iter(effects), None)

    def fail_clients(self, **counts):
        """Count failed connections of the service ``KEY``, and set counters of each of its servers."""
        servers = tuple(
            replace(each, handshakes=Handshakes(failed=1), **{name: values[index] for name, values in counts.items()})
            for index, each in enumerate(self.table[KEY].servers)
        )
        self.table[KEY] = replace(self.table[KEY], servers=servers, traffic=Traffic(connections=9))


def test_pause_between_samples_of_idle_services_doubles_up_to_60_s_while_packets_are_discarded():
    monitor = Monitor(service(server(1)), service(server(1), endpoint=Endpoint(VIP.address, 81)))
    assert [now for now in range(6, 200, 6) if monitor.read(now)] == [6, 18, 36, 72, 132, 192]
    assert not monitor.read(204, discarded=198)
    assert [now for now in range(210, 250, 6) if monitor.read(now)] == [210, 222, 240]


def test_diagnosis_without_a_response_blocks_the_next_for_15_s():
    for after_s, starts in ((15, False), (15.5, True)):
        monitor = Monitor(service(server(1)))
        assert monitor.read(10, responds=False)
        assert bool(monitor.read(10 + after_s)) is starts


def test_diagnosis_has_32_tcp_services_with_suspected_and_longest_waiting_ones_first():
    idle = [service(server(1), endpoint=Endpoint(VIP.address, port)) for port in range(1, 34)]
    monitor = Monitor(service(server(1), protocol=Protocol.UDP), *idle, service(server(1)))
    monitor.fail_clients()
    first = monitor.read(10)
    assert [key.endpoint.port for key in first.sampled] == [80, *range(1, 32)]
    assert [(target.service, target.is_active) for target in first.targets] == [(KEY, True)]
    assert [key.endpoint.port for key in monitor.read(20).sampled[:2]] == [32, 33]


@pytest.mark.parametrize("counter", ["half_open", "inactive"])
def test_path_check_tests_the_three_servers_in_use_with_the_most_unfinished_connections(counter):
    monitor = Monitor(service(*map(server, (1, 2, 3, 4)), server(5, weight=0)))
    monitor.fail_clients(**{counter: (1, 4, 2, 3, 5)})
    assert [target.server.endpoint for target in monitor.read(10).targets] == [at(2), at(4), at(3)]


def test_service_that_cannot_listen_is_not_diagnosed():
    monitor = Monitor(service(server(1)))
    monitor.fail_clients()
    monitor.table[KEY] = replace(monitor.table[KEY], listen_error="address in use")
    assert monitor.read(10) is None
