"""The programs that observe handshakes for the ipvs data plane, with the packets that IPVS would receive and send."""

import asyncio
import fcntl
import os
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from scapy.layers.inet import ICMP, TCP, UDP, IPOption_NOP
from scapy.layers.inet6 import ICMPv6DestUnreach, ICMPv6PacketTooBig
from scapy.layers.l2 import GRE

from relevo.model import Forwarding, Protocol
from relevo.model.plane_state import ClientOutcomes, Handshakes, Traffic
from relevo.planes.ebpf.loader import libbpf
from relevo.planes.ipvs.handshakes import attachments, counters, maps, observer
from relevo.planes.ipvs.handshakes.observer import HandshakeObserver, limitations
from tests.ebpf.ipvs_observer import OTHER_MAC, Node, mechanism, run, service
from tests.ebpf.packets import CLIENT, LOCAL, SECOND, SERVER, SERVER_MAC, VIRTUAL, families, ip, server
from tests.support.waiting import wait_until

TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
NOTHING = Handshakes()
NOW_NS = 2_001_000_000

__all__ = ["mechanism"]  # a fixture


@pytest.fixture
def stopped_clock(monkeypatch):
    """Replace each call of ``bpf_ktime_get_ns`` with a constant. ``Node.age`` then makes the stored times older."""
    call, move, read = struct.pack("<BxxxI", 0x85, 5), struct.pack("<BxxxI", 0xB4, NOW_NS), libbpf.read_object
    monkeypatch.setattr(libbpf, "read_object", lambda path: read(path).replace(call, move))
    monkeypatch.setattr(maps, "time", SimpleNamespace(monotonic_ns=lambda: NOW_NS))


@pytest.fixture
def node(ebpf, lone_host, stopped_clock, monkeypatch):
    monkeypatch.setattr(observer, "REFRESH_S", 0)
    run("ip", f"address add {LOCAL[4]}/24 dev eth0")
    created = Node()
    created.use(service(server(SERVER[4])))
    yield created
    created.observer.close()


@families
def test_nat_results_are_counted_once_for_their_service_and_server(node, family):
    first, second = server(SERVER[family]), server(SECOND[family])
    node.use(service(first, second, family=family), service(first, family=family, port=443))
    node.arrive(family).arrive(family, step=0).translate().translate().reply("SA").reply("SA").receive()
    node.receive()
    node.arrive(family).translate(source=LOCAL[family]).reply("SA")
    node.arrive(family).reply("RA", is_local=True)  # the firewall rejects it
    assert not node.notified()
    node.arrive(family).translate(SECOND).reply("RA").reply("RA").receive()
    node.arrive(family, 443).translate().reply("RA")
    assert node.counters() == [Handshakes(2), Handshakes(refused=1, confirmed=1), Handshakes(refused=1)]
    assert [state.clients for state in node.read()] == [ClientOutcomes(4, 3, 1, 1), ClientOutcomes(1, 1, 0, 1)]
    assert asyncio.run(node.observer.failing_servers()) == [
        (node.table[0].service.key, second.endpoint),
        (node.table[1].service.key, first.endpoint),
    ]


@families
def test_connection_that_the_server_ends_first_and_without_data_is_counted_once(node, family):
    def count_after(flags, client_flags="A", sequence=71, data=b""):
        node.arrive(family).translate().reply("SA").receive()
        node.receive(client_flags)
        node.reply(flags, sequence=sequence, data=data).reply("R", sequence=sequence)
        return [each.ended_without_data for each in node.read()[0].servers]

    node.use(service(server(SERVER[family]), server(SECOND[family], forwarding=Forwarding.TUN), family=family))
    assert count_after("FA", "FA") == count_after("FA", sequence=72) == count_after("FA", data=b"x") == [0, None]
    assert [count_after(flags)[0] for flags in ("FA", "RA", "R")] == [1, 2, 3]


def test_only_failures_of_an_address_that_was_served_are_known(node):
    node.arrive().translate().reply("SA").receive()
    for client in (CLIENT[4], SECOND[4]):
        node.arrive(client=client).translate().age(1000)
        node.arrive(client=client, step=0).age(2000)
        assert node.read()[0].clients.known_failed == 1


@families
def test_udp_flow_is_completed_by_its_first_reply(node, family):
    def request(port, service_port=80):
        node.send(ip(CLIENT[family], VIRTUAL[family]) / UDP(sport=port, dport=service_port), "relevo_in")

    def reply(port):
        node.send(ip(VIRTUAL[family], CLIENT[family]) / UDP(sport=80, dport=port) / bytes(20))
        return node.read()[1].clients

    direct = service(server(SERVER[family], forwarding=Forwarding.DR), family=family, port=81, protocol=Protocol.UDP)
    node.use(*(service(server(SERVER[family]), family=family, protocol=each) for each in (Protocol.TCP, Protocol.UDP)), direct)
    for port in (1, 1, 2):
        request(port)
    request(3, 81)
    assert reply(3) == ClientOutcomes(2)
    assert reply(1) == reply(3) == ClientOutcomes(2, completed=1, replies=1)
    assert reply(1) == ClientOutcomes(2, completed=1, replies=2)
    assert [state.clients for state in node.read()[::2]] == [ClientOutcomes(), None]


@families
def test_icmp_errors_of_a_udp_server_are_counted_once_the_service_has_outgoing_packets(node, family):
    def errors_after(port, protocol=UDP):
        error = ICMP(type=3, code=3) if family == 4 else ICMPv6DestUnreach(code=4)
        quoted = ip(CLIENT[family], SERVER[family]) / protocol(sport=1, dport=port)
        node.send(ip(SERVER[family], CLIENT[family]) / error / quoted, "relevo_in")
        return [each.icmp_errors for each in node.read()[0].servers]

    one_way = service(server(SERVER[family], 53), server(SECOND[family], 53), family=family, protocol=Protocol.UDP)
    node.use(one_way)
    assert errors_after(53) == [0, 0]
    node.use(replace(one_way, traffic=Traffic(packets_out=1)))
    assert errors_after(53) == [1, 0]
    assert errors_after(54) == [1, 0]
    assert errors_after(53, TCP) == [1, 0]


@families
def test_closed_udp_port_is_reported_only_by_its_server_and_for_an_address_of_this_node(node, family):
    def reported(source, sender=SERVER[family], is_closed=True):
        error = ICMP(type=3, code=3 if is_closed else 1) if family == 4 else ICMPv6DestUnreach(code=4 if is_closed else 3)
        node.send(ip(sender, source) / error / ip(source, SERVER[family]) / UDP(sport=1, dport=53), "relevo_in")
        return node.notified()

    run("ip", f"address add {LOCAL[6]}/64 dev eth0 nodad")
    node.use(replace(service(server(SERVER[family], 53), family=family, protocol=Protocol.UDP), traffic=Traffic(packets_out=1)))
    assert reported(CLIENT[family]) == reported(LOCAL[family], SECOND[family]) == reported(LOCAL[family], is_closed=False) == []
    assert reported(LOCAL[family]) == [SERVER[family]]


def test_unrelated_segments_end_no_handshake(node):
    node.arrive().translate().reply("RA", 0).reply("SA", 65537).reply("A", is_local=True).receive("R", 0)
    node.receive(frag=1)
    node.receive(proto=17)
    node.receive(source=SECOND[4])
    node.send(node.segment(offset=5, address=SERVER[4], port=8080))
    assert (node.counters(), node.read()[0].clients) == ([NOTHING], ClientOutcomes(1, 1, 0))
    node.receive("R", 65536, options=[IPOption_NOP()] * 4)
    assert node.counters() == [Handshakes(1)]


def test_only_icmp_unreachable_errors_are_refusals(node):
    errors = {4: (ICMP(type=3, code=4), ICMP(type=11), ICMP(type=3, code=3)), 6: (ICMPv6PacketTooBig(), ICMPv6DestUnreach())}
    for family, headers in errors.items():
        node.use(service(server(SERVER[family]), family=family))
        node.arrive(family).translate()
        for header in headers:
            assert node.counters() == [NOTHING]
            node.send(ip(VIRTUAL[family], CLIENT[family]) / header / node.segment())
        assert node.counters() == [Handshakes(refused=1)]


@families
def test_tunnel_servers_are_identified_with_every_encapsulation(node, family):
    node.use(service(*(server(address, forwarding=Forwarding.TUN) for address in SERVER.values()), family=family))
    protocol, ethertype = {4: (4, 0x0800), 6: (41, 0x86DD)}[family]
    gue = [UDP() / (bytes((words, protocol, 0, 0)) + bytes(4 * words)) for words in (0, 2)]
    for version, address in SERVER.items():
        outer = ip(LOCAL[version], address)
        for header in (outer, *(outer / each for each in (*gue, GRE(proto=ethertype), GRE(proto=ethertype, chksum_present=1)))):
            node.send(header / node.arrive(family).segment())
            node.receive()
    assert node.counters() == [Handshakes(5)] * 2


@families
def test_dr_server_is_identified_once_its_mac_address_is_known_and_unique(node, family):
    def connect(mac):
        node.send(node.arrive(family).segment(), mac=mac)
        node.receive()

    node.use(service(*(server(each[family], forwarding=Forwarding.DR) for each in (SERVER, SECOND)), family=family))
    run("ip", f"neighbour add {SERVER[family]} lladdr {SERVER_MAC} dev eth0")
    connect(SERVER_MAC)
    assert not node.notified()
    connect(SERVER_MAC)
    connect(OTHER_MAC)
    run("ip", f"neighbour delete {SERVER[family]} dev eth0")
    assert (node.counters(), node.read()[0].clients) == ([Handshakes(1), None], ClientOutcomes(3, 3, 3))
    run("ip", *(f"neighbour replace {each[family]} lladdr {OTHER_MAC} dev eth0" for each in (SERVER, SECOND)))
    assert node.counters() == [None, None]
    node.arrive(family).translate(VIRTUAL, 80, mac=OTHER_MAC).reply("RA")
    assert node.notified() == [SERVER[family], SECOND[family]]


def test_service_is_selected_by_mark_then_port_then_wildcard(node):
    first = server(SERVER[4])
    marked = service(first, mark=7), service(server(SERVER[6], 0), mark=7, family=6)
    node.use(*marked, service(first, persistence_timeout_s=9), service(first, port=0, persistence_timeout_s=9))
    node.arrive().translate(mark=7).receive()
    node.arrive(6).translate(mark=7).receive()
    node.arrive().translate(mark=8).receive()
    node.arrive().translate(port=81).receive()
    node.arrive(port=81).translate(port=81).receive()
    assert node.counters() == [Handshakes(1)] * 4


def test_local_server_is_identified_by_its_reply_and_has_no_counters_behind_a_mark(node):
    node.use(service(server("127.0.0.2"), server(SERVER[4])), service(server(LOCAL[4]), mark=7))
    node.arrive().reply("SA", is_local=True).arrive().reply("SA")
    node.arrive().translate().reply("SA", is_local=True)
    node.arrive(port=81).reply("RA", is_local=True)
    assert (node.counters(), node.read()[1].clients) == ([Handshakes(1), Handshakes(1), None], None)
    assert node.notified() == [LOCAL[4]]


def test_silence_is_reported_at_most_once_per_second_and_not_beside_successes(node):
    node.arrive().translate().age(875)
    node.arrive(step=0).translate().receive()
    assert node.notified() == [SERVER[4]]
    node.arrive().translate().reply("RA")
    assert not node.notified()
    node.arrive().translate().receive()
    node.age(1000)
    node.arrive().translate().translate()
    assert not node.notified()
    node.reply("RA")
    assert node.notified() == [SERVER[4]]


@pytest.mark.parametrize("is_evicted", [False, True])
def test_timeout_is_confirmed_only_if_no_scan_or_forged_source_explains_it(node, is_evicted):
    def time_out():
        node.age(3000)
        if is_evicted:
            node.receive("S", 5)
        return node.counters()[0]

    node.use(service(server(SERVER[4], 0), port=0))
    node.arrive().translate().receive()
    node.arrive().translate().receive("S", 5)  # the result of an early eviction is unknown
    node.arrive().translate().age(2999)
    assert node.counters() == [Handshakes(1)]
    assert time_out() == Handshakes(1, failed=1, confirmed=1)
    node.arrive(port=81).translate()
    assert time_out() == Handshakes(1, failed=2, confirmed=1)
    for delay_ms, confirmed in ((874, 1), (1251, 1), (875, 2), (1250, 3)):
        node.arrive(client="10.7.7.7").translate().age(delay_ms)
        node.receive("S", 0)
        assert time_out().confirmed == confirmed


def test_new_server_gets_neither_the_counters_nor_the_late_failures_of_a_removed_one(node):
    node.maps.capacity = 2
    node.arrive().translate().reply("RA").arrive().translate()
    node.use(service(server(SECOND[4])))
    assert (node.counters(), node.notified()) == ([None], [])
    assert node.observer.notes == ("no passive checks or handshake counters for 1 services and servers: the limit is 2",)
    node.age(3000)
    assert (node.counters(), node.observer.notes) == ([NOTHING], ())


def test_record_is_found_while_others_of_its_bucket_come_and_go(node):
    keys = list(node.maps._numbers)
    for others in ((1, 2, 3), (1, 3), (1,), ()):
        node.maps.set_keys([*keys, *(keys[1] ^ number << 32 for number in others)])
        node.arrive().translate().receive()
    assert node.counters() == [Handshakes(4)]


@families
@pytest.mark.skipif(not os.path.exists("/dev/net/tun"), reason="the host has no /dev/net/tun")
def test_remote_and_local_clients_are_observed_on_an_interface_without_ethernet_header(mechanism, node, family):
    with open("/dev/net/tun", "r+b", buffering=0) as tun:
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN_NO_PI))
        run("ip", "link set tun0 up", f"address add {LOCAL[6]} dev tun0 nodad", f"route add {VIRTUAL[family]} dev tun0")
        node.use(service(family=family))
        tun.write(bytes(ip(CLIENT[family], VIRTUAL[family]) / TCP(dport=80)))
        with socket.socket(socket.AF_INET6 if family == 6 else socket.AF_INET) as client:
            client.setblocking(False)
            client.connect_ex((VIRTUAL[family], 80))
            wait_until(lambda: node.read()[0].clients == ClientOutcomes(2, 1, 0), 10, "both SYNs are counted")


def test_service_whose_clients_are_not_seen_has_a_note_instead_of_outcomes(node, monkeypatch):
    monkeypatch.setattr(counters, "SAMPLE_INTERVAL_S", 0)
    node.arrive()
    for connections in range(0, 50, 10):
        (state,) = node.use(replace(node.table[0], traffic=Traffic(connections=connections)))
    (note,) = node.observer.notes
    assert state.clients is None
    assert f"for most clients of {state.service.key}" in note


def test_observer_that_was_not_loaded_at_startup_asks_for_a_restart():
    unloaded = HandshakeObserver(lambda event: None)
    unloaded.update([service(server(SERVER[4]))], frozenset())
    assert unloaded.notes[0].endswith("restart Relevo")


def test_counters_are_read_while_an_update_attaches_the_programs(node, monkeypatch):
    def read_in_another_thread(self, links):
        readings.append(executor.submit(node.observer.with_counters, node.table).result(timeout=10))
        return {}

    readings = []
    node.arrive()
    with ThreadPoolExecutor() as executor, monkeypatch.context() as patch:
        patch.setattr(attachments.Attachments, "update", read_in_another_thread)
        node.read()
    assert [state.clients for (state,) in readings] == [ClientOutcomes(1)]


def test_failures_leave_the_table_intact_and_give_their_cause(node, monkeypatch):
    def fail():
        raise OSError("no buffer\nsecond line")

    monkeypatch.setattr(attachments, "list_links", fail)
    assert (node.counters(), node.observer.notes) == ([NOTHING], ("cannot update the observation of handshakes: no buffer",))
    monkeypatch.setattr("relevo.host.processes.privileges.can_load_bpf", lambda: False)
    observer = HandshakeObserver(node.events.append)
    observer.load()
    observer.update([], frozenset())
    assert observer.notes == ()
    observer.update(node.table, frozenset())
    assert observer.with_counters(node.table) == list(node.table)
    assert list(observer.notes) == limitations()
    assert "CAP_BPF" in observer.notes[0]
