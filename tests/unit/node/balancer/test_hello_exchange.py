"""Nodes compare their virtual servers: one that differs from the majority withdraws, and no node can make all withdraw."""

import msgspec
import pytest

from relevo.fsm.events import Log
from relevo.model import Configuration, Endpoint, Protocol, ServiceKey
from relevo.model.bgp import Bgp
from relevo.model.checks import CheckTiming, TcpCheck
from relevo.model.configuration import Directors, GlobalDefs
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.node.balancer.config_consistency import CONFIG_GRACE_S, TABLE_GRACE_S
from relevo.node.balancer.hello_exchange import HelloExchange, PeerChanged, SendHello
from relevo.node.balancer.peer_table import LOST_S
from relevo.wire.hello import MAX_HELLO, Hello
from relevo.wire.signed_hello import decode, encode
from tests.unit.node.balancer.test_balancer import server, service

BGP = Bgp(directors=("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"))
KEY = b"a key that nobody knows"


def table(*numbers, weight=1):
    key = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
    servers = (ServerState(server=ServerEntry(endpoint=Endpoint(f"10.0.0.{n}", 80), weight=weight)) for n in numbers)
    return [ServiceState(service=ServiceEntry(key=key), servers=tuple(servers))]


class Group:
    """Nodes that exchange hellos; ``files`` lists the servers in each node's configuration."""

    def __init__(self, *files):
        self.now = 100.0
        self.directors = [HelloExchange(f"d{number}", 50.0) for number in range(len(files))]
        self.log = []
        self.tables = [table(1, 2) for _ in files]
        self.without_routes = set()
        for number, numbers in enumerate(files):
            self.load(number, numbers)

    def load(self, number, numbers):
        services = (service(*(server(number) for number in numbers)),)
        self.directors[number].configure(Configuration(virtual_servers=services, bgp=BGP), self.now)

    def exchange_hellos(self, seconds, silent=()):
        end = self.now + seconds
        while self.now < end:
            for number, director in enumerate(self.directors):
                director.observe(self.tables[number])
                for effect in director.expire([] if number in self.without_routes else ["192.0.2.1/32"], self.now):
                    if isinstance(effect, SendHello) and number not in silent:
                        self._send(number, effect.hello)
            self.now += 0.5
            self.differing = [director.mismatch(self.now) for director in self.directors]

    def _send(self, source, hello):
        for number, director in enumerate(self.directors):
            if number != source:
                effects = director.receive(f"10.0.0.{source + 1}", hello, self.now)
                self.log += [effect.text for effect in effects if isinstance(effect, Log)]


def test_nodes_with_the_same_configuration_do_not_differ():
    group = Group((1, 2), (1, 2), (2, 1))
    group.exchange_hellos(60)
    assert group.differing == ["", "", ""]


def test_discovered_servers_are_excluded_from_the_configuration_digest():
    group = Group((1, 2), (1, 2), (1, 2))
    found = msgspec.structs.replace(server(3), source="dns web.example.com")
    group.directors[0].configure(Configuration(virtual_servers=(service(server(1), server(2), found),), bgp=BGP), group.now)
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
    assert "Peer d0 (10.0.0.1) changed its configuration: its virtual servers differ from this node's" in group.log


def test_evaluating_a_copy_does_not_shorten_the_grace_period():
    group = Group((1, 2), (1, 2), (1, 2))
    group.exchange_hellos(3)
    group.load(2, (1, 3))
    group.directors[2].copy().mismatch(group.now - 2 * CONFIG_GRACE_S)
    assert group.directors[2].mismatch(group.now) == ""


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
    group.directors[2].configure(Configuration(virtual_servers=(service(server(9)),), bgp=always_announce), group.now)
    group.exchange_hellos(60)
    assert group.differing[2] == ""


def test_lost_peer_has_no_vote():
    group = Group((1, 2), (1, 2), (1, 3))
    group.exchange_hellos(2)
    group.exchange_hellos(LOST_S + 3, silent=(0,))
    assert group.differing == ["", "", ""]
    assert "10.0.0.1" not in group.directors[1].peer_table.peers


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
        director.configure(Configuration(virtual_servers=(service(*servers),), bgp=BGP), group.now)
    group.tables[0] = table(1)
    group.exchange_hellos(60 + 5 + 1 + 5)
    assert group.differing == ["", "", ""]
    group.exchange_hellos(10)
    assert group.differing[0]


def test_replayed_hello_does_not_revive_a_lost_peer():
    group = Group((1,), (1,))
    group.exchange_hellos(5)
    heard = group.directors[0].peer_table.peers["10.0.0.2"].hello
    group.exchange_hellos(LOST_S + 3, silent=(1,))
    assert group.directors[0].receive("10.0.0.2", heard, group.now) == []
    assert not group.directors[0].peer_table.peers
    assert group.directors[0].receive("10.0.0.2", msgspec.structs.replace(heard, number=1000), group.now)
    assert list(group.directors[0].peer_table.peers) == ["10.0.0.2"]


def test_old_hellos_are_rejected():
    group = Group((1,), (1,))
    group.exchange_hellos(5)
    heard = group.directors[0].peer_table.peers["10.0.0.2"].hello
    old = msgspec.structs.replace(heard, number=1, services="other")
    assert group.directors[0].receive("10.0.0.2", old, group.now) == []
    assert group.directors[0].peer_table.peers["10.0.0.2"].hello == heard
    assert group.directors[0].peer_table.refused == {"old": 1}


def test_messages_are_signed():
    hello = Hello("d1", 1.5, 2, "a", "b", 30, tuple(f"2001:db8:ffff:ffff:ffff:ffff:ffff:{n:x}/128" for n in range(16)), 7)
    endpoints = "10.0.0.1", "10.0.0.2"
    sent = encode(hello, KEY, *endpoints)
    assert decode(sent, KEY, *endpoints) == hello
    assert len(sent) < MAX_HELLO
    assert decode(sent, b"another one", *endpoints) == decode(encode(hello, b"", *endpoints), KEY, *endpoints) == "another key"
    assert decode(sent, KEY, "10.0.0.3", "10.0.0.2") == "another key", "the signature covers the sender's address"
    for garbage in (encode(hello, b"", *endpoints)[32:-1], b"\xc1", b"\x91" * 1300):
        assert decode(bytes(32) + garbage, b"", *endpoints) == "not readable"
    assert decode(bytes(5000), b"", *endpoints) == "too long"


def test_hello_uses_the_current_router_id():
    cluster, names = HelloExchange("host", 50.0), []
    for second, router_id in enumerate(("lb1", "paris", "")):
        cluster.configure(Configuration(global_defs=GlobalDefs(router_id=router_id), bgp=BGP), second)
        names += [effect.hello.name for effect in cluster.expire([], second) if isinstance(effect, SendHello)]
    assert names == ["lb1", "paris", "host"]


def test_peer_removed_by_a_reload_is_not_reported_until_it_is_added_again():
    cluster, reported = HelloExchange("a", 50.0), []
    three = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
    for now, addresses in ((100.0, three), (110.0, three[:1]), (120.0, three)):
        cluster.configure(Configuration(global_defs=GlobalDefs(directors=Directors(addresses))), now)
        cluster.peer_table.expect_peers(addresses[1:], now)
        if now == 100.0:
            cluster.receive("10.0.0.2", Hello("b", 50.0, 1, "", "", 0, (), 0), now + 5)
        reported.append([effect.address for effect in cluster.expire([], now + 5) if isinstance(effect, PeerChanged)])
    assert reported == [["10.0.0.3"], [], ["10.0.0.2", "10.0.0.3"]]


def test_silent_peer_and_its_return_are_reported_once():
    """A peer that has never sent a hello is reported too: its daemon may be stopped, or a firewall may block it."""
    cluster, now = HelloExchange("a", 50.0), 100.0
    cluster.configure(Configuration(global_defs=GlobalDefs(directors=Directors(("10.0.0.1", "10.0.0.2", "10.0.0.3")))), now)
    cluster.peer_table.expect_peers(("10.0.0.2", "10.0.0.3"), now)
    reported = []
    for second in range(30):
        now += 1
        reported += [(second, each) for each in cluster.expire([], now) if isinstance(each, PeerChanged)]
        if not 10 <= second < 20:
            hello = Hello("b", 50.0, second + 1, "", "", 0, (), 0)
            reported += [(second, each) for each in cluster.receive("10.0.0.2", hello, now) if isinstance(each, PeerChanged)]
    assert reported == [
        (3, PeerChanged("10.0.0.3", "", heard=False)),
        (13, PeerChanged("10.0.0.2", "b", heard=False)),
        (20, PeerChanged("10.0.0.2", "b", heard=True)),
    ]
    assert list(cluster.peer_table.silent) == ["10.0.0.3"]
