"""FULLNAT and local clients, with a simulated IPVS and the firewall and routes of a real kernel."""

import asyncio
import errno
import re
import socket
import threading
from pathlib import Path

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.firewall.snat_rules import SnatRules
from relevo.host.network import conntrack, original_settings
from relevo.model import Endpoint, Forwarding, PlaneTimeouts, Protocol, ServiceKey, Sysctl
from relevo.model.ended_connections import EndedConnection
from relevo.model.plane_state import SyncRole
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    ServerEntry,
    ServiceEntry,
    SyncTask,
)
from relevo.planes.ipvs.ending.end_connections import Target, TranslatedSources
from relevo.planes.ipvs.nat import fullnat, local_clients
from relevo.planes.ipvs.nat.fullnat import MAX_SOURCES, matching, rules_for
from relevo.planes.ipvs.nat.nat_support import NatOwner, NatSupport
from relevo.planes.ipvs.optional_part import Change, Context
from relevo.planes.ipvs.plane import IpvsPlane
from relevo.planes.ipvs.sysctls import IpvsSysctls
from relevo.wire.firewall.snat_rule import SnatRule
from tests.blocking_plane import BlockingPlane
from tests.conftest import shell
from tests.unit.planes.ipvs.simulated import AUTOMATIC, simulate

VIP = "10.0.0.9"
FULLNAT = ServerEntry(endpoint=Endpoint("10.0.0.2", 8080), forwarding=Forwarding.FULLNAT)
NAT = ServerEntry(endpoint=Endpoint("10.0.0.3", 8080))
DR = replace(NAT, forwarding=Forwarding.DR)
LOCAL = ServerEntry(endpoint=Endpoint("10.0.0.1", 8080))
RULE = SnatRule(6, VIP, range(80, 81))


def key_of(port):
    return ServiceKey(Protocol.TCP, Endpoint(VIP, port))


WEB = key_of(80)


class Node(BlockingPlane):
    def __init__(self, number=0):
        super().__init__(IpvsPlane(owner=NatOwner(number)))

    def serve(self, *servers, key=WEB, extensions=AUTOMATIC):
        self.plane.set_configured(frozenset([key]), extensions)
        assert self.apply(AddService(ServiceEntry(key=key)), *(AddServer(key, server) for server in servers)) == []

    def servers(self):
        return [each.server for state in self.observe() for each in state.servers]

    def events(self):
        self.observe()
        return list(dict.fromkeys(self.plane.events()))  # as the balancer does

    def set_master(self, is_master, vip=VIP):
        self._run(lambda: self.plane.set_local(frozenset([vip] * is_master), frozenset([vip])))
        self.observe()

    def set_sync(self, task):
        assert self._run(lambda: self.plane.synchronise(task, print)) == ""
        self.observe()

    def stop(self):
        self._run(self.plane.remove)


@pytest.fixture
def ipvs(monkeypatch, tmp_path):
    return simulate(monkeypatch, tmp_path)


@pytest.fixture
def sysctl(tmp_path):
    (tmp_path / "conntrack").write_text("0\n")
    return tmp_path / "conntrack"


@pytest.fixture
def node(lone_host, ipvs, sysctl):
    shell("ip address add 10.0.0.1/24 dev eth0")
    return Node()


def installed():
    return SnatRules("relevo_fullnat_00000000", 4).read()


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        ({WEB: [FULLNAT, DR], key_of(81): [FULLNAT], key_of(82): [NAT]}, [RULE._replace(ports=range(80, 82))]),
        ({WEB: [FULLNAT, NAT]}, [RULE._replace(server=Endpoint("10.0.0.2"))]),
        ({WEB: [FULLNAT, replace(NAT, endpoint=Endpoint("10.0.0.2", 1))]}, [RULE._replace(server=FULLNAT.endpoint)]),
        ({key_of(0): [FULLNAT], WEB: [NAT]}, [RULE._replace(ports=range(80)), RULE._replace(ports=range(81, 65536))]),
        (
            {ServiceKey.of_mark(7, ipv6=False): [FULLNAT], ServiceKey.of_mark(8, ipv6=False): []},
            [SnatRule(protocol, mark=7, server=Endpoint("10.0.0.2")) for protocol in (132, 17, 6)],
        ),
        (
            {WEB: [replace(FULLNAT, local_addresses=("10.0.0.7", VIP, "10.0.0.8"))], replace(WEB, protocol=Protocol.UDP): []},
            [RULE._replace(every=2, source="10.0.0.7"), RULE._replace(source="10.0.0.8")],
        ),
    ],
)
def test_rules_cover_exactly_the_fullnat_servers(services, expected):
    table = {key: {server.endpoint: server for server in servers} for key, servers in services.items()}
    assert rules_for(table, table, [VIP]) == expected
    for key, servers in table.items():
        assert bool(matching(expected, key, FULLNAT.endpoint)) == (FULLNAT.endpoint in servers)


@pytest.mark.parametrize("protocols", [(6, 17, 132), (0,)], ids=["current", "0.3.0"])
def test_source_of_a_firewall_mark_service_is_adopted_once(protocols):
    rules = [SnatRule(protocol, mark=7, source="10.0.0.7") for protocol in protocols]
    assert [rule.source for rule in matching(rules, ServiceKey.of_mark(7, ipv6=False), FULLNAT.endpoint)] == ["10.0.0.7"]


def test_large_address_group_has_a_limited_number_of_rules():
    server = replace(FULLNAT, local_addresses=tuple(f"10.1.0.{number}" for number in range(200)))
    assert len(rules_for([WEB], {WEB: {server.endpoint: server}}, ())) == MAX_SOURCES


def test_owner_depends_on_the_run_directory_and_the_fullnat_services():
    text = "virtual_server fd00::9 80 {\nlb_kind FULLNAT\nreal_server fd00::2 80 {\n}\n}\n"
    configuration = compile_text(text + text.replace("fd00::", "10.0.0.").replace("FULL", ""), "test.conf").configuration
    one, other = (NatOwner.of(Path(name), configuration) for name in ("/run/a", "/run/b"))
    assert one.number != other.number
    assert one.fullnat_versions == {6}


def test_connection_tracking_is_on_from_the_first_fullnat_server_until_its_service_is_deleted(node, sysctl):
    for _ in range(2):
        node.serve(NAT)
        assert (node.events(), sysctl.read_text(), shell("nft list ruleset")) == ([], "0\n", "")
        node.apply(DeleteServer(WEB, NAT.endpoint), AddServer(WEB, FULLNAT))
        assert (installed(), sysctl.read_text(), node.servers()) == ([RULE], "1\n", [FULLNAT])
        node.apply(EditServer(WEB, plain := replace(FULLNAT, forwarding=Forwarding.NAT)))
        assert (installed(), node.servers()) == ([], [plain])
        node.apply(DeleteService(WEB))
    assert installed() is None


def test_rule_exists_whenever_ipvs_has_the_server(node, ipvs, monkeypatch):
    seen, change = [], ipvs.change
    monkeypatch.setattr(ipvs, "change", lambda commands: seen.append(installed()) or change(commands))
    node.serve(FULLNAT)
    node.apply(DeleteService(WEB), AddService(ServiceEntry(key=WEB)), AddServer(WEB, FULLNAT))
    node.apply(DeleteServer(WEB, FULLNAT.endpoint), AddServer(WEB, FULLNAT))
    node.apply(DeleteServer(WEB, FULLNAT.endpoint))
    assert (seen, installed()) == ([[RULE]] * 4, [])


@pytest.mark.parametrize("sources", [(), ("10.0.0.8", "10.0.0.7")])
def test_next_daemon_adopts_the_rules_and_another_daemon_leaves_them(node, sources):
    server = replace(FULLNAT, local_addresses=sources)
    node.serve(server, NAT)
    before = shell("nft -a list ruleset")
    assert Node().servers() == [server, NAT]
    Node(1).stop()
    assert shell("nft -a list ruleset") == before
    Node().stop()
    assert installed() is None


def test_tracking_rule_stays_from_a_stop_for_a_restart_until_the_next_daemon_has_its_servers(node, sysctl, tmp_path, request):
    def change(nat, operation):
        nat.before_change(Change([operation]))
        nat.after_change([operation])
        nat.follow(None, [])
        nat.repair()

    def start():
        sysctls = IpvsSysctls(tmp_path, Context(), pytest.fail)
        return NatSupport(NatOwner(0, frozenset([4])), sysctls, Context(), pytest.fail)

    original_settings.open_record(tmp_path / "record")
    request.addfinalizer(original_settings.close_record)
    for is_restarted in (True, False):
        old, new = start(), start()
        old.describe([])
        change(old, AddServer(WEB, FULLNAT))
        old.prepare_restart()
        change(old, DeleteService(WEB))
        old.remove(keep_connections=True)
        assert (installed(), sysctl.read_text()) == ([], "0\n")
        if is_restarted:
            new.describe([])
            assert installed() == []
            change(new, AddServer(WEB, FULLNAT))
            change(new, DeleteService(WEB))
        else:
            new.remove(keep_connections=False)
        assert installed() is None and not original_settings.has_changes(tmp_path / "record")


def test_earlier_connection_through_the_master_keeps_its_route_until_it_closes(node, monkeypatch):
    remote, local, later = (Endpoint("10.0.0.1", port) for port in (1001, 1002, 1003))
    sockets = {(remote, WEB.endpoint), (local, WEB.endpoint), (LOCAL.endpoint, local)}
    monkeypatch.setattr(local_clients, "open_tcp_connections", lambda peers: {each for each in sockets if each[1] in peers})
    node.serve(LOCAL)
    node.set_master(False)
    sockets.add((later, WEB.endpoint))
    assert node.events() == []
    routes = [shell(f"ip route get {VIP} ipproto tcp sport {client.port} dport 80") for client in (remote, local, later)]
    assert [route.startswith("local") for route in routes] == [False, True, True]
    sockets.clear()
    assert node.events() == [] and "sport" not in shell("ip rule")


def test_weight_set_with_ipvsadm_keeps_the_rule(node):
    node.serve(FULLNAT)
    Node(1).apply(EditServer(WEB, replace(FULLNAT, forwarding=Forwarding.NAT, weight=5)))
    assert (node.servers(), installed()) == ([replace(FULLNAT, weight=5)], [RULE])


def test_vip_is_a_source_only_on_the_master(node):
    node.serve(replace(FULLNAT, local_addresses=(VIP,)))
    for is_master, source in ((False, ""), (True, VIP)):
        node.set_master(is_master)
        assert installed() == [RULE._replace(source=source)]


def test_external_changes_are_undone_and_untranslated_flows_are_forgotten(node, sysctl):
    node.serve(FULLNAT)
    for command in ("flush ruleset", "add rule relevo_fullnat_00000000 postrouting accept"):
        for port in (80, 81):
            with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
                client.connect_ex((VIP, port))
        shell(f"nft {command}")
        sysctl.write_text("0\n")
        assert [event.restored for event in node.events()] == [True, True]
        assert (installed(), sysctl.read_text(), node.events()) == ([RULE], "1\n", [])
        assert {entry.original.destination.port for entry in conntrack.unanswered_without_snat()} - {0} == {81}


@pytest.mark.parametrize("user", ["lvs_sysctls", "kube-proxy"])
def test_sysctl_stays_set_for_its_other_users(node, sysctl, user):
    node.serve(FULLNAT)
    if user == "kube-proxy":
        shell("ip link add kube-ipvs0 type bridge")
    else:
        node._run(lambda: node.plane.set_sysctls([Sysctl("conntrack", (1,))]))
    node.apply(DeleteService(WEB))
    assert sysctl.read_text() == "1\n"


@pytest.mark.parametrize(("retry_s", "expected"), [(0, [RULE]), (1000, None)])
def test_rejected_rules_are_a_critical_problem_until_a_later_attempt_succeeds(node, monkeypatch, retry_s, expected):
    def reject(*_):
        raise OSError(errno.ENOENT, "the cause")

    monkeypatch.setattr(fullnat, "RETRY_S", retry_s)
    with monkeypatch.context() as patch:
        patch.setattr(SnatRules, "replace", reject)
        node.serve(FULLNAT)
        (event,) = node.events()
    assert event.affects_traffic and "(the cause)" in event.text
    assert (node.events(), installed()) == ([] if expected else [event], expected)


def test_ended_connection_gets_its_translated_source_and_loses_its_entry(node, sysctl):
    shell("nft table t { chain c { type nat hook postrouting priority 0; tcp dport 80 snat to 10.0.0.7:777; }; }")
    with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
        sock.connect_ex((VIP, 80))
        client = Endpoint(*sock.getsockname())
    ended = {(WEB, WEB.endpoint): FULLNAT}  # without IPVS, the destination is unchanged
    listed = {Target(Protocol.TCP, WEB.endpoint, WEB.endpoint): [client]}
    ends = {"client": client, "virtual": WEB.endpoint, "source": client, "destination": WEB.endpoint}
    plain = EndedConnection(**ends, server=VIP, forwarding=Forwarding.FULLNAT)
    translated, other = replace(plain, source=Endpoint("10.0.0.7", 777)), replace(plain, client=Endpoint("10.0.0.5", 1))
    assert TranslatedSources(ended).complete([plain], listed) == [plain]
    sysctl.write_text("1")
    assert TranslatedSources(ended).complete([], {}) == [translated]
    assert TranslatedSources({(WEB, NAT.endpoint): NAT}).complete([], {}) == []
    sources = TranslatedSources(ended)
    for _ in range(2):
        assert sources.complete([plain, other], listed) == [translated, other]
    assert conntrack.open_with_snat() == []


@pytest.mark.parametrize(("ip", "vip", "own"), [("ip", VIP, "10.0.0.1"), ("ip -6", "fd00::9", "fd00::1")])
def test_backup_routes_only_the_port_of_its_local_server_locally(node, ip, vip, own):
    def route(port=80):
        return shell(f"{ip} route get {vip} ipproto tcp dport {port}")

    shell("ip address add fd00::1/64 dev eth0 nodad")
    before = shell(f"{ip} rule")
    node.set_master(False, vip)
    node.serve(replace(LOCAL, endpoint=Endpoint(own, 8080)), key=replace(WEB, endpoint=Endpoint(vip, 80)))
    assert route().startswith("local") and f"src {own} " in route()
    assert "dev eth0" in route(22)
    shell(f"{ip} rule del iif lo")
    assert node.events() == [] and route().startswith("local")
    node.set_master(True, vip)
    assert shell(f"{ip} rule") == before
    node.set_master(False, vip)
    Node(1).stop()
    assert route().startswith("local")
    Node().stop()
    assert shell(f"{ip} rule") == before and vip not in shell(f"{ip} route show table all")


@pytest.mark.parametrize(
    ("servers", "backup_only"),
    [([NAT], 0), ([LOCAL, DR], 0), ([LOCAL], 1), ([replace(NAT, endpoint=Endpoint("127.0.0.1", 1))], 0)],
)
def test_other_services_get_no_routing_rule(node, tmp_path, servers, backup_only):
    (tmp_path / "backup_only").write_text(str(backup_only))
    node.serve(*servers)
    node.set_master(False)
    assert VIP not in shell("ip rule")


def test_service_gets_no_routing_rule_without_the_extension(node):
    node.serve(LOCAL, extensions=frozenset())
    node.set_master(False)
    assert VIP not in shell("ip rule")


def test_reading_the_table_restores_neither_the_rules_nor_the_sysctl(node, sysctl):
    node.serve(FULLNAT)
    shell("nft flush ruleset")
    sysctl.write_text("0\n")
    (state,) = node._run(node.plane.observe)
    assert [each.server for each in state.servers] == [FULLNAT]
    assert installed() is None
    assert sysctl.read_text() == "0\n"


async def test_removal_of_a_server_does_not_wait_for_the_firewall(node, monkeypatch):
    plane, is_waiting, may_continue = node.plane, threading.Event(), threading.Event()
    await plane.observe()
    await plane.apply([AddService(ServiceEntry(key=WEB)), AddServer(WEB, FULLNAT)])
    monkeypatch.setattr(SnatRules, "read", lambda _: is_waiting.set() or may_continue.wait(30))
    repair = asyncio.create_task(plane.repair())
    await asyncio.to_thread(is_waiting.wait, 30)
    await plane.apply([DeleteServer(WEB, FULLNAT.endpoint)])
    (state,) = await plane.observe()
    assert state.servers == ()
    assert not repair.done()
    may_continue.set()
    await repair


def test_udp_flows_follow_the_timeout_of_ipvs(node):
    node.serve(FULLNAT)
    node.observe()
    assert "ct timeout" not in shell("nft list ruleset")
    node.serve(FULLNAT, key=replace(WEB, protocol=Protocol.UDP))
    for seconds in (300, 900):
        node._run(lambda seconds=seconds: node.plane.set_timeouts(PlaneTimeouts(udp_s=seconds)))
        assert node.events() == []
        assert re.findall(r'ct timeout set "(\w+)"', shell("nft list ruleset")) == [f"udp_{seconds}"]


@pytest.mark.parametrize(
    ("ephemeral", "expected"), [("32768 60999", "1024-32767"), ("1024 30000", "30001-65535"), ("10000 65000", "1024-65535")]
)
def test_source_ports_avoid_the_ephemeral_ones_only_with_connection_sync(node, ephemeral, expected):
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(ephemeral)
    node.serve(FULLNAT)
    node.set_sync(SyncTask(roles=frozenset({SyncRole.MASTER}), interface="lo", sync_id=51))
    assert f"masquerade to :{expected} " in shell("nft list ruleset")
    node.set_sync(None)
    assert "masquerade to :1024-65535 " in shell("nft list ruleset")
