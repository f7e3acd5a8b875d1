"""Nodes compare their virtual servers: one that differs from the majority withdraws, and no node can make all withdraw."""

import msgspec
import pytest

from relevo.model import Configuration, Endpoint
from relevo.model.bgp import Bgp
from relevo.model.checks import CheckTiming, TcpCheck
from relevo.model.service_table import Desired, ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.node.balancer.inputs import PeerDigests
from relevo.node.cluster.config_consistency import CONFIG_GRACE_S, TABLE_GRACE_S, ConsistencyCheck
from relevo.node.cluster.hello import Hello
from relevo.node.cluster.peer_table import LOST_S
from tests.unit.node.balancer.scenario import server, service

BGP = Bgp(directors=("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"))


def table(*numbers, weight=1):
    (key,) = service().keys
    servers = (ServerState(server=ServerEntry(endpoint=Endpoint(f"10.0.0.{n}", 80), weight=weight)) for n in numbers)
    return [ServiceState(service=ServiceEntry(key=key), servers=tuple(servers))]


class Group:
    """Nodes that exchange hellos; ``files`` lists the servers in each node's configuration."""

    def __init__(self, *files):
        self.now = 100.0
        self.directors = [ConsistencyCheck() for _ in files]
        self.tables = [table(1, 2) for _ in files]
        self.without_routes = set()
        self.unapplied = {}
        for number, numbers in enumerate(files):
            self.load(number, numbers)

    def load(self, number, numbers):
        services = (service(*(server(number) for number in numbers)),)
        self.directors[number].configure(Configuration(virtual_servers=services, bgp=BGP))

    def exchange_hellos(self, seconds, silent=()):
        end = self.now + seconds
        while self.now < end:
            hellos = {}
            for number, director in enumerate(self.directors):
                director.observe_table(self.tables[number], self.unapplied.get(number, ()))
                status = director.status([] if number in self.without_routes else ["192.0.2.1/32"], None)
                hellos[number] = Hello("", 0.0, 0, status.services, status.table, len(status.announced))
            for number, director in enumerate(self.directors):
                others = (hello for sender, hello in hellos.items() if sender not in (number, *silent))
                director.observe_peers(PeerDigests.of(others), self.now)
            self.now += 0.5
            self.differing = [director.mismatch(self.now) for director in self.directors]


def test_nodes_with_the_same_configuration_do_not_differ():
    group = Group((1, 2), (1, 2), (2, 1))
    group.exchange_hellos(60)
    assert group.differing == ["", "", ""]


@pytest.mark.parametrize(("servers", "differs"), [((1, 2), False), ((1,), True)])
def test_service_that_cannot_be_applied_is_compared_as_intended(servers, differs):
    group = Group((1, 2), (1, 2), (1, 2))
    (state,) = table(*servers)
    group.tables[2], group.unapplied[2] = [], [Desired(state.service, tuple(each.server for each in state.servers))]
    group.exchange_hellos(TABLE_GRACE_S + 3)
    assert list(map(bool, group.differing)) == [False, False, differs]


def test_discovered_servers_are_excluded_from_the_configuration_digest():
    group = Group((1, 2), (1, 2), (1, 2))
    found = msgspec.structs.replace(server(3), source="dns web.example.com")
    group.directors[0].configure(Configuration(virtual_servers=(service(server(1), server(2), found),), bgp=BGP))
    group.exchange_hellos(CONFIG_GRACE_S + 3)
    assert group.differing == ["", "", ""]


def test_different_configuration_is_reported_after_the_grace_period():
    group = Group((1, 2), (1, 2), (1, 3))
    group.exchange_hellos(CONFIG_GRACE_S - 1)
    assert group.differing == ["", "", ""]
    group.exchange_hellos(3)
    assert group.differing == ["", "", "2 of 3 nodes have different virtual servers in their configuration"]


@pytest.mark.parametrize("files", [((1,), (2,)), ((1,), (1,), (2,), (2,)), ((1,), (2,), (3,)), ((1,), (1,), (2,), (3,))])
def test_no_node_withdraws_without_a_majority(files):
    group = Group(*files)
    group.exchange_hellos(60)
    assert set(group.differing) == {""}


def test_rolling_reload_always_leaves_a_majority():
    group = Group(*[(1, 2)] * 5)
    group.exchange_hellos(5)
    for number in range(5):
        group.load(number, (1, 2, 3))
        group.exchange_hellos(60)
        assert sum(not reason for reason in group.differing) >= 3
    assert set(group.differing) == {""}


def test_different_table_is_reported_after_a_longer_grace_period():
    group = Group((1, 2), (1, 2), (1, 2))
    group.tables[0] = table(1)
    group.exchange_hellos(TABLE_GRACE_S - 1)
    assert group.differing == ["", "", ""]
    group.exchange_hellos(3)
    assert group.differing == ["2 of 3 nodes have different real servers in their table", "", ""]
    group.tables[0] = table(2, 1, weight=7)  # the order and the exact weight are ignored
    group.exchange_hellos(2)
    assert group.differing == ["", "", ""]


def test_server_with_weight_0_is_excluded_from_the_table_digest():
    group = Group((1, 2), (1, 2), (1, 2))
    [state], [drained] = table(1, 2), table(3, weight=0)
    group.tables[0] = [msgspec.structs.replace(state, servers=state.servers + drained.servers)]
    group.exchange_hellos(TABLE_GRACE_S + 3)
    assert group.differing == ["", "", ""]


def test_announce_differing_ignores_a_mismatch():
    group = Group((1, 2), (1, 2), (1, 3))
    always_announce = msgspec.structs.replace(BGP, announce_differing=True)
    group.directors[2].configure(Configuration(virtual_servers=(service(server(9)),), bgp=always_announce))
    group.exchange_hellos(60)
    assert group.differing[2] == ""


def test_lost_peer_has_no_vote():
    group = Group((1, 2), (1, 2), (1, 3))
    group.exchange_hellos(2)
    group.exchange_hellos(LOST_S + 3, silent=(0,))
    assert group.differing == ["", "", ""]


def test_digests_expire_when_the_vrrp_process_stops_sending_them():
    group = Group((1, 2), (1, 2), (1, 3))
    group.exchange_hellos(CONFIG_GRACE_S + 3)
    assert group.differing[2]
    assert group.directors[2].mismatch(group.now + LOST_S) == ""


def test_peer_without_routes_has_no_vote():
    """Two racks without servers must not make the only rack that has servers withdraw."""
    group = Group((1, 2), (1, 2), (1, 2))
    group.tables[0] = group.tables[1] = table()
    group.without_routes = {0, 1}
    group.exchange_hellos(TABLE_GRACE_S + 10)
    assert group.differing[2] == ""


def test_slow_checks_extend_the_grace_period():
    timing = CheckTiming(delay_loop_s=60.0, retry=1, delay_before_retry_s=1.0, warmup_s=0.0, alpha=False)
    slow = TcpCheck(timing=timing, connect=Endpoint("10.0.0.1", 80), connect_timeout_s=5.0)
    group = Group((1, 2), (1, 2), (1, 2))
    for director in group.directors:
        servers = (server(1), msgspec.structs.replace(server(2), checks=(slow,)))
        director.configure(Configuration(virtual_servers=(service(*servers),), bgp=BGP))
    group.tables[0] = table(1)
    group.exchange_hellos(60 + 5 + 1 + 5)
    assert group.differing == ["", "", ""]
    group.exchange_hellos(10)
    assert group.differing[0]
