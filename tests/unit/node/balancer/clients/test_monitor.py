"""The success rate and the problem of a service, from its counters and the results of a diagnosis."""

from collections import Counter

import pytest
from msgspec.structs import replace

from relevo.fsm.reporting import ClearProblem, RaiseProblem
from relevo.model import Endpoint, Forwarding, GlobalDefs, Protocol, ServiceKey, VirtualAddress, VrrpInstance
from relevo.model.checks import DnsCheck, HttpCheck, TcpCheck, UdpCheck
from relevo.model.path_check import ClientSample, PathResult, PathStatus
from relevo.model.plane_state import ClientOutcomes, FloodProtectionState, Handshakes, Traffic
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason
from relevo.model.reason import ReasonKind as Cause
from relevo.model.service_table import AddServer
from relevo.model.subject import SubjectKind, owners
from relevo.node.balancer.clients.monitor import ClientMonitor
from relevo.node.balancer.effects import ReconcileTable, StartDiagnosis
from relevo.node.balancer.inputs import CountersRead, Diagnosed, RunChangedChecks, TableReconciled, TakeoverScriptsRun
from relevo.node.vrrp.effects import LocalAddresses
from tests.unit.node.balancer.clients.readings import server_state, service_state
from tests.unit.node.balancer.scenario import TIMING, VIP, Scenario, at, server, service

KEY = ServiceKey(Protocol.TCP, VIP)
CRITICAL, WARNING = Level.CRITICAL, Level.WARNING
PASSES, FAILS = (PathStatus.VERIFIED, None), (PathStatus.FAILED, Reason(Cause.NO_RETURN_ROUTE))
CANNOT_RUN = (PathStatus.NOT_VERIFIED, Reason(Cause.NEEDS_NET_RAW))
BARE_SYNS = ClientSample(service=KEY)
IMPATIENT = ClientSample(service=KEY, connections=12, addresses=3)
SEVERAL = replace(IMPATIENT, are_failing=True, failing_addresses=3)
FEW = replace(SEVERAL, addresses=2, failing_addresses=2)
NO_ROUTE = replace(SEVERAL, fault=Cause.NO_ROUTE_TO_CLIENTS)
DROPPED = replace(FEW, fault=Cause.FIREWALL_DROPS)
BANNED = replace(DROPPED, may_be_ban=True)
NO_RETURN_ROUTE = (CRITICAL, Cause.NO_RETURN_ROUTE)
CHECK = {"timing": TIMING, "connect": at(1), "connect_timeout_s": 1.0}


class Node(Scenario):
    """A service whose counters the test advances. A diagnosis finds ``path`` and ``sample``; ``problem`` is the raised one."""

    def __init__(self, path=PASSES, sample=None, *, forwarding=Forwarding.NAT, protocol=Protocol.TCP, checks=(), **changes):
        servers = [server(number, *checks, forwarding=forwarding) for number in (1, 2)]
        super().__init__(service(*servers, protocol=protocol), **changes)
        self.wait(1)
        self.monitor = ClientMonitor(self.host.balancer.services)
        self.path, self.sample, self.paths = path, sample, {}
        self.carries_data, self.plane, self.overrides = False, {}, {}
        self.counts, self.now = Counter(), 0
        self.problem, self.ever, self.diagnoses = None, set(), []
        self.failing_servers = {}
        self.run(1)

    def having(self, **attributes):
        vars(self).update(attributes)
        return self

    def steady(self):
        return self.run(2, served=20)

    def quiet(self):
        return self.run(1, served=1).run(2)

    def run(self, intervals, **counts):
        """In each interval of five seconds, count these clients. A diagnosis lasts for half as many again."""
        for _ in range(intervals):
            started = self.read(5.0, counts)
            while started:
                self.diagnoses.append(started)
                ends = [target.server.endpoint for target in started.targets]
                paths = tuple(PathResult(self.state.service.key, end, *self.paths.get(end, self.path)) for end in ends)
                self.feed(Diagnosed(paths, (self.sample,) if self.sample else (), (KEY,) * self.carries_data))
                started = self.read(2.5, {name: count // 2 for name, count in counts.items()})
        return self

    def read(self, seconds, counts):
        """``failing`` clients were served before, unlike ``unknown_clients``. The firewall stops ``filtered`` and ``dropped``."""
        self.now += seconds
        self.counts.update(counts)
        total = self.counts
        completed = total["served"] + total["empty"]
        confirmed = total["failing"] + total["unknown_clients"]
        handshakes = Handshakes(completed + total["replies_lost"], confirmed + total["forged"], 0, confirmed)
        forwarded = handshakes.succeeded + handshakes.failed
        requests, replies = forwarded + total["requests"], total["served"] + total["replies"]
        traffic = Traffic(connections=forwarded, packets_in=requests, bytes_in=requests, packets_out=replies, bytes_out=replies)
        clients = ClientOutcomes(forwarded + total["filtered"], forwarded, completed, total["failing"], total["replies"])
        (table,) = self.host.table.values()
        first = {"handshakes": handshakes, "traffic": traffic, "ended_without_data": total["empty"], "active": total["synced"]}
        second = {"traffic": Traffic(connections=total["second"])}
        servers = tuple(replace(state, **fields) for state, fields in zip(table.servers, (first, second), strict=False))
        refused = {"no_destination": total["refused"]} if total["refused"] else {}
        self.state = replace(replace(table, servers=servers, traffic=traffic, clients=clients, refused=refused), **self.overrides)
        return self.feed(CountersRead((self.state,), discarded=total["dropped"], **self.plane))

    def feed(self, observed):
        effects = self.monitor.receive(observed, self.now)
        for effect in effects:
            if isinstance(effect, RaiseProblem) and effect.kind is Kind.HANDSHAKES_FAILING:
                self.failing_servers[effect.subject] = effect.reason.kind
            if isinstance(effect, RaiseProblem | ClearProblem) and effect.kind is Kind.CLIENTS_NOT_SERVED:
                self.problem = (effect.level, effect.reason.kind) if isinstance(effect, RaiseProblem) else None
                self.ever |= {self.problem} - {None}
                self.command = self.problem and str(effect.reason.next_step)
        return next((effect for effect in effects if isinstance(effect, StartDiagnosis)), None)

    @property
    def levels(self):
        return {level for level, _ in self.ever}

    @property
    def successes(self):
        return self.monitor.successes(self.state)


def udp(**options):
    return Node(protocol=Protocol.UDP, **options)


# -- outages -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("sample", [SEVERAL, FEW, IMPATIENT, None], ids=["several", "few", "impatient", "XDP"])
@pytest.mark.parametrize("served", [0, 1, 20], ids=["never worked", "quiet", "steady"])
def test_failed_path_check_is_critical_after_one_interval_each_time_until_clients_succeed(sample, served):
    node = Node(FAILS, sample).run(2, served=served)
    for _ in range(2):
        assert node.run(1, failing=20).problem == NO_RETURN_ROUTE
        assert node.run(1, served=14, failing=7).problem is None


@pytest.mark.parametrize(
    ("first", "second", "is_raised"), [(FAILS, PASSES, True), (PASSES, PASSES, False), (FAILS, FAILS, False)]
)
def test_path_check_confirms_a_failing_server_after_few_clients(first, second, is_raised):
    node = Node(second, FEW).having(paths={at(1): first}).quiet()
    node.run(1, failing=2)
    assert node.failing_servers == ({str(at(1)): Cause.NO_RETURN_ROUTE} if is_raised else {})


def test_problem_without_clients_lasts_until_the_path_check_passes():
    node = Node(FAILS, replace(FEW, connections=1)).run(1, failing=1).having(sample=None)
    assert node.run(20).problem == NO_RETURN_ROUTE
    assert node.having(path=PASSES).run(2).problem is None


@pytest.mark.parametrize("kind", ["replies_lost", "dropped"], ids=["counted", "proxy"])
@pytest.mark.parametrize("monitor", [2, 10])
def test_monitor_does_not_hide_a_lost_route(kind, monitor):
    node = Node(sample=NO_ROUTE).steady()
    for _ in range(10):
        assert node.run(1, served=monitor, **{kind: 20 - monitor}).problem == (CRITICAL, Cause.NO_ROUTE_TO_CLIENTS)
    assert node.run(1, served=20).problem is None


def test_outage_beside_a_monitor_is_a_warning_without_a_confirmation_or_lost_successes():
    assert Node(sample=SEVERAL).steady().run(3, served=2, unknown_clients=18).ever == {(WARNING, Cause.SERVERS_IGNORE_CLIENTS)}
    assert Node(sample=NO_ROUTE).run(3, served=2, dropped=18).ever == {(WARNING, Cause.NO_ROUTE_TO_CLIENTS)}
    assert Node(sample=replace(NO_ROUTE, failing_addresses=2)).steady().run(3, served=2, failing=18).levels == {WARNING}
    assert not Node(sample=SEVERAL).steady().run(3, served=10, unknown_clients=10).ever


def test_blocked_client_in_the_counters_does_not_hide_clients_that_the_firewall_drops():
    node = Node(sample=replace(BANNED, failing_addresses=3)).steady()
    for unknown_clients in (2, 0, 2, 0):
        assert node.run(1, served=2, unknown_clients=unknown_clients, dropped=40).problem == (WARNING, Cause.FIREWALL_DROPS)


def test_rare_monitor_changes_the_level_only_once():
    node = Node(FAILS, FEW).run(1, failing=20).run(1, served=1, failing=20)
    assert node.having(ever={node.problem}).run(9, failing=20).levels == {WARNING}
    assert node.run(2, failing=20).problem == NO_RETURN_ROUTE


@pytest.mark.parametrize(
    ("kind", "cause"), [("unknown_clients", Cause.SERVERS_IGNORE_CLIENTS), ("replies_lost", Cause.REPLIES_LOST)]
)
@pytest.mark.parametrize(("before", "level"), [((), CRITICAL), ((4, 4), CRITICAL), ((3, 50), WARNING)])
def test_unconfirmed_outage_is_critical_if_the_service_was_steady_or_has_never_worked(kind, cause, before, level):
    node = Node(sample=SEVERAL)
    for served in before:
        node.run(1, served=served)
    assert node.run(10, **{kind: 20}).ever == {(level, cause)}


def test_outage_during_a_flood_is_detected_if_the_path_check_has_passed_before():
    node = Node(PASSES, BARE_SYNS).run(4, served=20, forged=100_000).having(path=FAILS)
    assert node.run(2, failing=20, forged=100_000).problem == NO_RETURN_ROUTE


def test_clients_that_give_up_before_they_retransmit_count_as_failing_while_none_is_served():
    assert Node(sample=IMPATIENT).steady().run(3, failing=20).levels == {CRITICAL}


def test_stop_of_the_successes_is_diagnosed_without_the_pause_after_the_previous_diagnosis():
    node = Node(PASSES, BARE_SYNS).steady().run(1, served=20, forged=100)
    assert len(node.diagnoses) == 1
    assert len(node.run(1, failing=20).diagnoses) > 1


def test_unconfirmed_outage_that_begins_within_an_interval_is_critical_five_seconds_after_its_end():
    node = Node(sample=SEVERAL).steady()
    assert node.run(1, served=1, unknown_clients=19).problem == (CRITICAL, Cause.SERVERS_IGNORE_CLIENTS)
    assert node.now == 25


def test_one_broken_server_is_an_outage_only_if_it_gets_nearly_all_clients():
    assert Node(PASSES, FEW).having(paths={at(1): FAILS}).quiet().run(1, failing=20).problem == NO_RETURN_ROUTE
    assert not Node(PASSES, SEVERAL).having(paths={at(1): FAILS}).steady().run(3, served=4, failing=12).ever


@pytest.mark.parametrize(
    ("path", "sample", "forwarding", "problem"),
    [
        (PASSES, NO_ROUTE, Forwarding.NAT, (CRITICAL, Cause.NO_ROUTE_TO_CLIENTS)),
        (PASSES, NO_ROUTE, Forwarding.DR, (WARNING, Cause.SERVERS_IGNORE_CLIENTS)),
        (PASSES, replace(FEW, subnet="10.0.0.0/24"), Forwarding.NAT, (WARNING, Cause.CLIENTS_IN_SERVER_SUBNET)),
        (PASSES, replace(FEW, subnet="10.1.0.0/24"), Forwarding.NAT, (WARNING, Cause.SERVERS_IGNORE_CLIENTS)),
        (PASSES, DROPPED, Forwarding.NAT, (WARNING, Cause.SERVERS_IGNORE_CLIENTS)),
        (FAILS, SEVERAL, Forwarding.DR, NO_RETURN_ROUTE),
        (FAILS, SEVERAL, Forwarding.NAT, (WARNING, Cause.ACL_OR_RETURN_ROUTE)),
        (CANNOT_RUN, None, Forwarding.DR, (WARNING, Cause.CAUSE_UNKNOWN)),
    ],
)
def test_cause_and_level_for_new_clients_of_a_quiet_service(path, sample, forwarding, problem):
    assert Node(path, sample, forwarding=forwarding).quiet().run(3, unknown_clients=20).ever == {problem}


def test_first_client_in_the_subnet_of_nat_servers_is_critical():
    node = Node(sample=replace(FEW, connections=1, subnet="10.0.0.0/24"))
    assert node.run(1, unknown_clients=1).problem == (CRITICAL, Cause.CLIENTS_IN_SERVER_SUBNET)


@pytest.mark.parametrize(("served", "counts"), [(0, {"dropped": 20}), (20, {"dropped": 20}), (20, {}), (1, {"filtered": 20})])
def test_firewall_that_drops_every_client_is_critical_until_its_evidence_expires(served, counts):
    node = Node(sample=DROPPED).run(2, served=served).run(1, **counts)
    assert node.problem == node.run(10, **counts).problem == (CRITICAL, Cause.FIREWALL_DROPS)
    assert node.having(sample=None).run(3).problem
    assert node.run(3).problem is None


def test_failed_connections_of_the_proxy_need_no_sample():
    node = Node(CANNOT_RUN).having(plane={"terminates": True})
    node.monitor = ClientMonitor(node.host.balancer.services)
    assert node.run(1).steady().run(1, forged=20).problem == (CRITICAL, Cause.CAUSE_UNKNOWN)


@pytest.mark.parametrize("clients", [None, ClientOutcomes()], ids=["no observer", "other interface"])
@pytest.mark.parametrize(("forwarding", "problem"), [(Forwarding.NAT, NO_RETURN_ROUTE), (Forwarding.DR, None)])
def test_traffic_counters_alone_show_missing_replies_but_no_success_rate(clients, forwarding, problem):
    node = Node(FAILS, FEW, forwarding=forwarding).having(overrides={"clients": clients}).steady()
    assert (node.successes, node.run(1, unknown_clients=20).problem) == ((None, None), problem)


def test_problem_ends_when_the_vip_moves_or_the_health_checks_explain_it():
    instance = VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=1, addresses=(VirtualAddress(address=VIP.address),))
    node = Node(FAILS, FEW, vrrp_instances=(instance,))
    assert node.run(1, failing=20).problem
    for vips in (frozenset(), frozenset({VIP.address})):  # it does not return with the VIP
        node.host.recorder.receive(LocalAddresses(vips, vips), node.host.now)
        assert node.run(1).problem is None
    node = Node(FAILS, FEW).run(1, failing=20).having(dead={at(1), at(2)})
    assert node.wait(15).run(1).problem is None


def test_problem_ends_at_once_when_all_servers_are_replaced():
    node = Node(FAILS, FEW).run(1, failing=20)
    old = node.state.servers[0]
    new = replace(old, server=replace(old.server, endpoint=at(3)))
    for servers, problem in (((old, new), NO_RETURN_ROUTE), ((new,), None)):
        node.feed(TableReconciled((replace(node.state, servers=servers),), (AddServer(KEY, new.server),)))
        assert node.problem == problem
    assert node.successes == (0, None)


# -- failures that are no outage -----------------------------------------------------------------------------------------


def test_healthy_and_idle_services_are_not_diagnosed():
    assert not Node().run(10).diagnoses
    assert not Node().run(3, served=20, unknown_clients=10, dropped=10).run(3, served=5).diagnoses
    assert not Node().having(plane={"counts_refusals": False}).run(3, served=20, dropped=1000).diagnoses
    assert len(Node().steady().run(10).diagnoses) == 1


@pytest.mark.parametrize("path", [PASSES, FAILS, CANNOT_RUN], ids=["passes", "servers drop it", "no CAP_NET_RAW"])
@pytest.mark.parametrize(
    "sample", [BARE_SYNS, replace(NO_ROUTE, are_failing=False, failing_addresses=0), None], ids=["bare", "options", "XDP"]
)
@pytest.mark.parametrize("served", [0, 20])
def test_forged_syns_cause_no_problem_and_few_probes(path, sample, served):
    node = Node(path, sample).quiet().run(5, served=served, forged=100_000).run(5, forged=100_000)
    assert not node.ever
    assert 5 <= len(node.diagnoses) <= (11 if served else 5)  # more while the successes have just fallen


def test_forged_syns_before_the_first_client_cause_no_problem():
    assert not Node(PASSES, None).run(5, forged=100_000).ever


@pytest.mark.parametrize(
    ("path", "cause"), [(PASSES, Cause.SERVERS_IGNORE_CLIENTS), (FAILS, Cause.ACL_OR_RETURN_ROUTE)], ids=["ban", "ACL"]
)
@pytest.mark.parametrize("before", [{"served": 20}, {"served": 1}, {"synced": 50}])
def test_blocked_client_beside_an_idle_pool_is_only_a_warning(path, cause, before):
    node = Node(path, replace(FEW, connections=1)).run(2, **before)
    assert node.run(7, unknown_clients=1).ever == {(WARNING, cause)}


@pytest.mark.parametrize("served", [0, 8], ids=["first attempt", "after successes in the same interval"])
@pytest.mark.parametrize(("sample", "is_problem"), [(ClientSample(service=KEY, connections=1, addresses=1), True), (None, False)])
def test_one_failed_attempt_is_a_problem_if_its_client_is_still_waiting(served, sample, is_problem):
    node = Node(PASSES, sample).quiet().run(1, served=served, failing=1).run(2)
    assert (bool(node.problem), node.diagnoses[0].awaited, node.diagnoses[0].awaits_retransmission) == (is_problem, (KEY,), False)


def test_uncounted_slow_client_is_a_problem_until_a_client_succeeds():
    waiting = ClientSample(service=KEY, connections=1, addresses=1, are_answered=True)
    node = Node(PASSES, replace(waiting, are_failing=True, failing_addresses=1)).quiet().run(1, dropped=1)
    assert node.problem == (WARNING, Cause.REPLIES_LOST)
    assert (node.diagnoses[0].awaited, node.diagnoses[0].awaits_retransmission) == ((KEY,), True)
    for sample in (waiting, None):  # a short capture has one retransmission, or none
        assert node.having(sample=sample).run(2, dropped=1).problem
    assert not node.run(3, served=4).problem


def test_blocked_client_of_a_service_without_clients_is_not_critical():
    assert Node(PASSES, FEW).run(5, unknown_clients=6).levels == {WARNING}


def test_data_on_established_connections_shows_that_clients_are_served():
    assert Node(FAILS, FEW).having(carries_data=True).steady().run(5, failing=20).levels == {WARNING}
    assert Node(sample=DROPPED).steady().run(5, dropped=20, replies=2).levels == {WARNING}


def test_path_check_that_fails_beside_the_usual_successes_is_not_trusted_until_it_passes():
    node = Node(FAILS, SEVERAL).run(3, served=20, failing=40).run(5, served=10, failing=40)
    assert node.ever == {(WARNING, Cause.ACL_OR_RETURN_ROUTE)}
    assert (
        node.having(path=PASSES).run(2, served=10, failing=40).having(path=FAILS).run(2, served=2, failing=40).problem
        == NO_RETURN_ROUTE
    )


@pytest.mark.parametrize(("addresses", "levels"), [(2, set()), (3, {WARNING}), (9, {WARNING}), (10, {CRITICAL})])
def test_possible_ban_is_critical_only_for_many_addresses_while_none_is_served(addresses, levels):
    sample = replace(BANNED, addresses=addresses, failing_addresses=addresses)
    assert Node(sample=sample).run(3, dropped=20).levels == (levels or {WARNING})
    assert (
        Node(sample=replace(sample, may_be_ban=False)).having(plane={"denies_clients": True}).run(3, dropped=20).levels == levels
    )
    assert CRITICAL not in Node(sample=sample).run(3, served=2, dropped=20).levels


def test_ban_of_the_only_client_is_a_warning():
    assert Node(sample=BANNED).steady().run(10, dropped=20).ever == {(WARNING, Cause.FIREWALL_DROPS)}


@pytest.mark.parametrize(("idle_intervals", "is_problem"), [(0, True), (4, False)])
def test_possible_ban_of_one_client_is_a_problem_only_if_the_successes_end_with_it(idle_intervals, is_problem):
    node = Node(sample=BANNED).run(1, served=1).run(idle_intervals).run(12, dropped=2)
    assert node.problem == ((WARNING, Cause.FIREWALL_DROPS) if is_problem else None)


def test_one_success_shows_that_a_lasting_ban_is_intended():
    node = Node(sample=BANNED).run(3, dropped=2)
    assert node.problem
    node.run(1, served=1, dropped=2).run(1, dropped=2).having(ever=set())
    for _ in range(5):
        assert not node.run(12, dropped=2).run(1, served=1, dropped=2).ever


def test_command_keeps_the_first_failing_address_until_the_problem_ends():
    node = Node(FAILS, replace(FEW, client="10.7.0.1")).run(1, failing=20)
    node.having(sample=replace(FEW, client="10.7.0.2")).run(4, failing=20)
    assert node.command.startswith("on the server, ip route get 10.7.0.1 shows")
    assert "10.7.0.2" in node.run(1, served=20).run(4, failing=20).command


def test_clients_that_relevo_rejects_are_no_outage():
    assert Node(sample=SEVERAL).steady().run(2).ever == {(CRITICAL, Cause.CLIENTS_UNANSWERED)}
    assert not Node(sample=SEVERAL).steady().run(2, refused=20).ever
    assert not Node(sample=SEVERAL).having(plane={"denies_clients": True}).steady().run(2).ever
    protected = {"flood_protection": FloodProtectionState(up=True, above=1)}
    assert not Node(sample=SEVERAL).having(overrides=protected).steady().run(2).ever


def test_inactive_flood_protection_does_not_explain_an_outage():
    inactive = {"flood_protection": FloodProtectionState(up=False, above=1)}
    assert Node(sample=SEVERAL).having(overrides=inactive).steady().run(2).levels == {CRITICAL}


def test_constant_drops_beside_an_idle_service_are_sampled_about_once_a_minute():
    node = Node().run(24, dropped=2)
    earlier = len(node.diagnoses)
    assert len(node.run(120, dropped=2).diagnoses) - earlier in (10, 11)
    assert not any(diagnosis.targets for diagnosis in node.diagnoses)


# -- data and replies ----------------------------------------------------------------------------------------------------


def test_one_way_protocol_whose_server_closes_first_is_healthy():
    node = Node().run(1, served=1).run(8, empty=20)
    assert not node.ever
    assert node.successes == (40, 1.0)


@pytest.mark.parametrize(("ended", "levels"), [(20, set()), (21, {WARNING})])
def test_server_may_close_as_many_idle_connections_as_stay_open(ended, levels):
    assert Node().steady().run(1, served=20, synced=20).run(4, empty=ended).levels == levels


@pytest.mark.parametrize(("pause", "is_reported"), [(0, True), (12, False)], ids=["half-open", "open after their timeout"])
def test_unanswered_handshakes_are_not_taken_for_idle_connections(pause, is_reported):
    node = Node().steady().run(6, served=20, replies_lost=5, synced=5).run(pause, served=20)
    assert not node.ever
    assert bool(node.run(2, empty=20).problem) is is_reported


def test_server_with_an_http_check_must_send_data_from_the_start():
    node = Node(checks=(HttpCheck(**CHECK, urls=()),)).run(1).run(3, empty=20)
    assert node.problem == (WARNING, Cause.ENDS_WITHOUT_DATA)


def test_server_that_nearly_always_ends_without_data_is_a_warning_after_two_intervals():
    node = Node().steady().run(2, empty=15, served=5).run(1, empty=16, served=4)
    assert not node.ever
    assert node.run(1, empty=20).problem == (WARNING, Cause.ENDS_WITHOUT_DATA)
    assert (node.successes, node.diagnoses) == ((40, 0.1), [])
    assert node.run(1, served=20).run(2, empty=1).problem is None
    assert node.run(1).run(1, empty=1).problem
    assert node.run(3).problem is None


@pytest.mark.parametrize(
    ("counts", "level"),
    [({"forged": 80}, CRITICAL), ({"forged": 81}, WARNING), ({"forged": 18, "served": 2}, WARNING), ({"requests": 20}, CRITICAL)],
    ids=["usual clients", "flood", "monitor", "established flows"],
)
def test_udp_service_that_stops_replying_is_a_problem_after_two_intervals(counts, level):
    node = udp().steady()
    assert not node.run(1, **counts).ever
    assert node.run(1, **counts).problem == node.run(9, **counts).problem == (level, Cause.NO_UDP_REPLIES)
    assert (node.run(1, served=20).problem, node.diagnoses) == (None, [])


@pytest.mark.parametrize(
    ("check", "forwarding", "is_measured"),
    [
        (UdpCheck(**CHECK), Forwarding.NAT, False),
        (UdpCheck(**CHECK, require_reply=True), Forwarding.NAT, True),
        (DnsCheck(**CHECK), Forwarding.NAT, True),
        (DnsCheck(**CHECK), Forwarding.DR, False),
    ],
)
def test_udp_service_that_has_never_replied_is_one_way_unless_its_check_expects_a_reply(check, forwarding, is_measured):
    node = udp(checks=[check], forwarding=forwarding).run(3, forged=20)
    assert (node.levels, node.successes) == (({WARNING}, (40, 0)) if is_measured else (set(), (None, None)))


def test_one_check_that_expects_a_reply_is_enough_among_several():
    assert udp(checks=[UdpCheck(**CHECK), DnsCheck(**CHECK)]).run(3, forged=20).levels == {WARNING}


def test_udp_keepalives_and_answered_streams_are_no_failures():
    assert not udp().quiet().run(2, requests=1).run(1).run(2, requests=1).run(3, requests=50, replies=1).ever


def test_one_udp_server_without_replies_is_a_warning():
    assert udp().run(3, served=10, forged=10, second=10).ever == {(WARNING, Cause.SERVER_DOES_NOT_REPLY)}


def test_udp_outage_from_traffic_counters_is_a_warning_and_icmp_errors_are_no_replies():
    node = udp().having(overrides={"clients": None}).steady()
    assert (node.successes, node.run(2, forged=20).levels) == ((40, 1), {WARNING})
    assert not udp().having(overrides={"clients": None}).run(2, forged=20, replies=2).run(3, forged=20).ever


def test_success_rate_covers_two_intervals_and_includes_refused_clients():
    node = Node()
    assert node.successes == (0, None)
    assert node.run(1, served=99).run(2, served=13, unknown_clients=1, empty=2, refused=4).successes == (40, 0.65)
    assert node.run(2).successes == (0, None)
    assert node.having(overrides={"counters_frozen": True}).run(1).successes == (None, None)


# -- the schedule of diagnoses -------------------------------------------------------------------------------------------


class Monitor(ClientMonitor):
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
        self.table[KEY] = replace(self.table[KEY], servers=servers, clients=ClientOutcomes(9, 9))


def test_pause_between_samples_of_idle_services_doubles_up_to_60_s_while_packets_are_discarded():
    monitor = Monitor(service(server(1)), service(server(1), endpoint=Endpoint(VIP.address, 81)))
    assert [now for now in range(6, 200, 6) if monitor.read(now)] == [6, 18, 36, 72, 132, 192]
    assert not monitor.read(204, discarded=198)
    assert [now for now in range(210, 250, 6) if monitor.read(now)] == [210, 222, 240]


def test_diagnosis_without_a_response_blocks_the_next_for_20_s():
    for after_s, starts in ((20, False), (20.5, True)):
        monitor = Monitor(service(server(1)))
        assert monitor.read(10, responds=False)
        assert bool(monitor.read(10 + after_s)) is starts


def test_failures_of_another_service_end_the_wait_for_a_slow_client():
    idle = service(server(1), endpoint=Endpoint(VIP.address, 81))
    monitor = Monitor(service(server(1)), idle)
    del monitor.table[KEY]
    assert monitor.read(10, responds=False).awaited == tuple(idle.keys)
    monitor.table = Monitor(service(server(1)), idle).table
    assert not monitor.read(15, responds=False)
    monitor.fail_clients()
    assert set(monitor.read(20).sampled) == {KEY, *idle.keys}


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


def path_checks(node):
    return sum(bool(started.targets) for started in node.diagnoses)


def test_path_checks_for_a_blocked_client_converge_to_delay_loop():
    node = Node(PASSES, FEW).quiet().run(24, unknown_clients=8)
    node.diagnoses.clear()
    started_at = node.now
    node.run(40, unknown_clients=8)
    assert node.problem == (WARNING, Cause.SERVERS_IGNORE_CLIENTS)
    assert 0 < path_checks(node) <= (node.now - started_at) / 60 + 1


def test_path_check_is_not_postponed_when_more_addresses_fail():
    node = Node(PASSES, FEW).quiet().run(24, unknown_clients=8)
    assert node.having(path=FAILS, sample=SEVERAL).run(3, failing=20).problem == NO_RETURN_ROUTE


def test_extensions_off_reports_an_outage_from_the_counters_alone():
    node = Node(FAILS, SEVERAL, global_defs=GlobalDefs(extensions=False)).steady().run(3, failing=20)
    assert (node.problem, node.diagnoses) == ((CRITICAL, Cause.NOT_DIAGNOSED), [])
    assert node.steady().problem is None


# -- readings and verified reloads ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("is_diagnosed", "after_s", "is_read"), [(False, 3.9, False), (False, 4, True), (True, 1.9, False), (True, 2, True)]
)
def test_interval_lasts_four_seconds_or_two_after_a_diagnosis(is_diagnosed, after_s, is_read):
    monitor = Monitor(service(server(1)))
    monitor.read(10, responds=is_diagnosed)
    monitor.read(10 + after_s)
    assert (monitor.history.read_at > 10) is is_read


def test_result_of_a_diagnosis_applies_only_to_its_services_and_only_once():
    monitor = Monitor(service(server(1)))
    monitor.fail_clients()
    result = Diagnosed((PathResult(KEY, at(1), *FAILS),), (SEVERAL,))
    monitor.receive(result, 5)
    assert monitor.read(10, responds=False).targets
    assert monitor.read(15) is None
    monitor.receive(result, 16)
    (problem,) = monitor.receive(CountersRead(tuple(monitor.table.values())), 17)
    assert problem.kind is Kind.CLIENTS_NOT_SERVED


def test_verified_reload_has_a_success_rate_without_earlier_clients_after_four_seconds():
    node = Node().steady()
    monitor = node.monitor
    assert monitor.deadline() is None
    assert monitor.expire(node.now) == []
    assert monitor.receive(RunChangedChecks(), node.now) == [ReconcileTable()]
    node.read(0.5, {"served": 2})
    assert node.successes == (40, 1)
    assert monitor.deadline() == node.now + 4
    assert monitor.expire(node.now + 3.9) == []
    assert monitor.expire(node.now + 4) == [ReconcileTable()]
    node.read(4, {"served": 1, "failing": 3})
    assert node.successes == (4, 0.25)
    assert monitor.deadline() is None


def test_problem_outlasts_a_restart_of_the_counters_and_a_verified_reload():
    node = Node(FAILS, FEW).run(1, failing=20)
    node.counts.clear()
    assert node.run(1, failing=1).problem == NO_RETURN_ROUTE
    node.feed(RunChangedChecks())
    assert node.run(1, failing=1).problem == NO_RETURN_ROUTE


def test_problem_ends_when_its_service_disappears():
    node = Node(FAILS, FEW).run(1, failing=20)
    node.having(now=node.now + 5).feed(CountersRead(()))
    assert node.problem is None
    assert node.successes == (None, None)


def test_problem_is_raised_once_with_its_subject_and_command():
    monitor = Monitor(service(server(1)))
    monitor.fail_clients()
    monitor.read(10, responds=False)
    monitor.receive(Diagnosed((PathResult(KEY, at(1), *FAILS),), (SEVERAL,)), 12)
    reading, name = CountersRead(tuple(monitor.table.values())), "TCP 192.0.2.1:80"
    (problem,) = monitor.receive(reading, 12)
    assert problem.subject == name
    assert problem.suggested_command == "relevo explain 192.0.2.1:80"
    assert problem.owners == owners(SubjectKind.SERVICE, name)
    assert monitor.receive(reading, 17) == []


def test_replacement_of_the_servers_discards_a_running_diagnosis_and_the_current_interval():
    monitor = Monitor(service(server(1)))
    monitor.fail_clients()
    monitor.read(10, responds=False)
    (old,) = monitor.table[KEY].servers
    new = replace(old, server=replace(old.server, endpoint=at(3)))
    monitor.table[KEY] = replace(monitor.table[KEY], servers=(new,), clients=ClientOutcomes(20, 20))
    added = replace(monitor.table[KEY], service=replace(monitor.table[KEY].service, key=ServiceKey(Protocol.UDP, VIP)))
    monitor.receive(TableReconciled((added, monitor.table[KEY]), (AddServer(KEY, new.server),)), 11)
    monitor.receive(Diagnosed(samples=(DROPPED,)), 12)
    assert monitor.receive(CountersRead((monitor.table[KEY],), discarded=10), 16) == []
    assert monitor.successes(monitor.table[KEY]) == (0, None)


def test_table_without_operations_or_without_servers_replaces_nothing():
    node = Node().steady()
    old = node.state.servers[0]
    new = replace(old, server=replace(old.server, endpoint=at(3)))
    node.feed(TableReconciled((replace(node.state, servers=(new,)),)))
    node.feed(TableReconciled((replace(node.state, servers=()),), (AddServer(KEY, new.server),)))
    assert node.successes == (40, 1)


@pytest.mark.parametrize(
    ("quorum", "changes"),
    [
        pytest.param(1, {"listen_error": "address in use"}, id="cannot listen"),
        pytest.param(1, {"servers": (server_state(weight=0),)}, id="weight 0"),
        pytest.param(1, {"servers": (server_state(overloaded=True),)}, id="overloaded"),
        pytest.param(2, {}, id="no quorum and no sorry server"),
    ],
)
def test_service_that_is_known_not_to_serve_is_not_diagnosed(quorum, changes):
    monitor = Monitor(service(server(1), quorum=quorum))
    monitor.fail_clients()
    monitor.table[KEY] = replace(monitor.table[KEY], **changes)
    assert monitor.read(10) is None


def test_service_that_uses_its_sorry_server_is_diagnosed():
    monitor = Monitor(service(server(1), sorry_server=at(9), quorum=2))
    monitor.fail_clients()
    assert [target.server.endpoint for target in monitor.read(10).targets] == [at(9)]


def test_service_of_another_program_is_not_diagnosed():
    monitor = Monitor(service(server(1), endpoint=Endpoint(VIP.address, 81)))
    monitor.table = {KEY: service_state(clients=ClientOutcomes(9, 9), refused={"no_destination": 9})}
    assert monitor.read(10) is monitor.read(15) is None


@pytest.mark.parametrize("completed", [0, 1])
def test_service_for_all_ports_is_checked_after_its_first_success_but_never_sampled(completed):
    monitor = Monitor(service(server(1), endpoint=Endpoint(VIP.address, 0)))
    ((key, state),) = monitor.table.items()
    monitor.table[key] = replace(state, clients=ClientOutcomes(9, 9, completed))
    started = monitor.read(10)
    assert (started and (len(started.targets), started.sampled)) == ((1, ()) if completed else None)


@pytest.mark.parametrize(
    ("plane", "changes", "is_measured"),
    [
        ({}, {"one_packet": True}, False),
        ({"terminates": True}, {"one_packet": True}, True),
        ({}, {"key": ServiceKey(Protocol.SCTP, VIP)}, False),
    ],
)
def test_success_rate_needs_a_data_plane_that_sees_the_replies(plane, changes, is_measured):
    node = udp().having(plane=plane)
    node.having(overrides={"service": replace(node.state.service, **changes)}).steady()
    assert (node.successes.rate is not None) is is_measured


@pytest.mark.parametrize(("replies", "is_measured"), [(10, False), (11, True)])
def test_udp_service_without_outcomes_must_reply_to_over_a_tenth_of_its_packets(replies, is_measured):
    node = udp().having(overrides={"clients": None}).run(1, forged=100, replies=replies)
    assert (node.successes.rate is not None) is is_measured


def test_one_answered_flow_shows_that_a_udp_service_replies():
    assert udp().run(1, served=1).successes == (1, 1)


def test_first_reading_may_have_discarded_packets():
    host = Scenario(service(server(1))).wait(1).host
    assert ClientMonitor(host.balancer.services).receive(CountersRead(tuple(host.table.values()), discarded=9), 0) == []


def test_udp_outage_is_critical_if_it_begins_with_a_replacement_of_all_servers():
    node = udp().steady()
    old = node.state.servers[0]
    new = replace(old, server=replace(old.server, endpoint=at(3)))
    node.feed(TableReconciled((replace(node.state, servers=(new,)),), (AddServer(node.state.service.key, new.server),)))
    assert node.run(2, forged=20).problem == (CRITICAL, Cause.NO_UDP_REPLIES)


@pytest.mark.parametrize(("vip", "during_script"), [(VIP.address, set()), ("192.0.2.99", {NO_RETURN_ROUTE})])
def test_failures_at_a_new_vip_are_a_problem_only_after_its_notify_scripts(vip, during_script):
    node = Node(FAILS, SEVERAL)
    for _ in range(5):
        node.feed(TakeoverScriptsRun(frozenset([vip])))
        node.run(1, failing=20)
    assert node.ever == during_script
    assert node.run(2, failing=20).problem == NO_RETURN_ROUTE


def test_udp_service_with_direct_routing_is_checked_only_while_it_has_clients_or_a_fault():
    no_vip = (PathStatus.FAILED, Reason(Cause.NO_VIP_ON_SERVER))
    node = Node(no_vip, forwarding=Forwarding.DR, protocol=Protocol.UDP, checks=(TcpCheck(**CHECK),))
    assert node.run(4).diagnoses == []
    assert node.run(1, requests=2).problem[0] is WARNING, "the firewall of the server may drop only the SYN"
    assert node.having(path=PASSES).run(3).problem is None
    assert node.having(path=no_vip).run(3, requests=2).problem[0] is CRITICAL
