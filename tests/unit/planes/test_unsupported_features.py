import pytest

from relevo.model import (
    Configuration,
    Endpoint,
    Forwarding,
    GlobalDefs,
    Protocol,
    RealServer,
    Shield,
    SyncDaemon,
    Tunnel,
    TunnelChecksum,
    TunnelKind,
    VirtualServer,
)
from relevo.planes import registry
from relevo.planes.ebpf.requirements import capabilities_of_ebpf
from relevo.planes.interface import Capabilities
from relevo.planes.unsupported_features import shortcomings
from relevo.planes.user_space import capabilities_of_user_space

PLANE = capabilities_of_user_space("proxy")
NAME = "[192.0.2.1]:tcp:80"


def configuration(*, port=80, protocol=Protocol.TCP, forwarding=(), daemon=None, **changes):
    servers = tuple(
        RealServer(endpoint=Endpoint(f"10.0.0.{number}", 80), forwarding=kind) for number, kind in enumerate(forwarding)
    )
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", port), protocol=protocol, real_servers=servers, **changes)
    return Configuration(global_defs=GlobalDefs(lvs_sync_daemon=daemon), virtual_servers=(service,))


@pytest.mark.parametrize("scheduler", ["rr", "wrr", "lc", "wlc", "sed", "nq", "fo", "ovf", "sh", "mh"])
def test_a_supported_configuration_has_no_shortcomings(scheduler):
    for protocol in (Protocol.TCP, Protocol.UDP):
        assert shortcomings(configuration(scheduler=scheduler, protocol=protocol, forwarding=(Forwarding.NAT,)), PLANE) == []


def test_an_empty_configuration_has_no_shortcomings():
    assert shortcomings(Configuration(), PLANE) == []


@pytest.mark.parametrize(
    ("changes", "keyword", "messages"),
    [
        ({"scheduler": "dh"}, "lb_algo", [f"{NAME}: data plane 'proxy' has no scheduler 'dh'"]),
        ({"port": 0}, "virtual_server", ["[192.0.2.1]:tcp:0: data plane 'proxy' cannot serve every port"]),
        (
            {"forwarding": (Forwarding.TUN, Forwarding.DR, Forwarding.DR, Forwarding.NAT)},
            "lb_kind",
            [f"{NAME}: data plane 'proxy' cannot forward by DR", f"{NAME}: data plane 'proxy' cannot forward by TUN"],
        ),
        ({"mark": 4}, "virtual_server", ["FWM 4: data plane 'proxy' does not see firewall marks"]),
        ({"one_packet": True}, "ops", [f"{NAME}: data plane 'proxy' keeps a session for every client: ops has no effect"]),
        ({"shield": Shield(syn_proof=0)}, "syn_proof", [f"{NAME}: data plane 'proxy' has no shield: syn_proof has no effect"]),
        (
            {"shield": Shield(src_conn_cur=9)},
            "src_conn_cur",
            [f"{NAME}: data plane 'proxy' has no limits for sources: src_conn_cur has no effect"],
        ),
        ({"daemon": SyncDaemon(interface="eth0")}, "lvs_sync_daemon", ["connection synchronisation has no effect"]),
    ],
)
def test_each_shortcoming_is_reported_once_with_its_keyword_and_a_hint(changes, keyword, messages):
    found = shortcomings(configuration(**changes), PLANE)
    assert [item.keyword for item in found] == [keyword] * len(messages)
    assert all(item.message.startswith(message) and item.hint for item, message in zip(found, messages, strict=True))


@pytest.mark.parametrize(("forwarding", "told"), [(Forwarding.NAT, 1), (Forwarding.DR, 0), (Forwarding.FULLNAT, 1)])
def test_answers_to_single_packets_are_not_translated(forwarding, told):
    asked = configuration(protocol=Protocol.UDP, one_packet=True, forwarding=(forwarding,))
    found = shortcomings(asked, capabilities_of_ebpf())
    assert [each.keyword for each in found] == ["ops"] * told


def test_a_transport_that_a_plane_does_not_carry_is_named():
    able = Capabilities(
        name="tiny",
        transports=frozenset({Protocol.TCP}),
        schedulers=frozenset({"wlc"}),
        forwarding=frozenset({Forwarding.NAT}),
        any_port=True,
        marks=True,
        one_packet=True,
        tunnels=frozenset(TunnelKind),
        keeps_connections=True,
    )
    asked = configuration(protocol=Protocol.UDP, port=0, daemon=SyncDaemon(interface="eth0"))
    [found] = shortcomings(asked, able)
    assert found.keyword == "protocol"
    assert found.message == "[192.0.2.1]:udp:0: data plane 'tiny' does not carry UDP: the virtual server is left out"


@pytest.mark.parametrize(
    ("tunnel", "formatted"),
    [
        (Tunnel(), ""),
        (Tunnel(TunnelKind.GUE, 6080), ""),
        (Tunnel(TunnelKind.GUE, 6080, TunnelChecksum.REMOTE), "gue with remcsum"),
        (Tunnel(TunnelKind.GRE), "gre"),
    ],
)
def test_a_tunnel_that_a_plane_lacks_is_named(tunnel, formatted):
    server = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.TUN, tunnel=tunnel)
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(server,))
    expected = [f"{NAME}: data plane 'ebpf' has no tunnel of type {formatted}: its servers are left out"] if formatted else []
    assert [each.message for each in shortcomings(Configuration(virtual_servers=(service,)), capabilities_of_ebpf())] == expected


def test_what_discovered_servers_will_need_is_named_before_they_are_there():
    routed = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.DR)
    wrapped = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.TUN, tunnel=Tunnel(TunnelKind.GRE))
    [lacking] = shortcomings(configuration(discovered=routed), PLANE)
    assert lacking.message == f"{NAME}: data plane 'proxy' cannot forward by DR: it terminates connections"
    [lacking] = shortcomings(configuration(discovered=wrapped), capabilities_of_ebpf())
    assert "has no tunnel of type" in lacking.message


def test_a_plane_is_chosen_that_can_serve_discovered_servers():
    proxied = RealServer(endpoint=Endpoint("10.0.0.1", 80), proxy_protocol=1)
    translated = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.FULLNAT)
    assert registry._unfit_for_packets(configuration(discovered=proxied)) == "the PROXY protocol needs a proxy"
    assert registry._unfit_for_ipvs(configuration(discovered=translated)) == "lb_kind FULLNAT is not in ipvs"


def test_lists_of_clients_are_of_the_ebpf_plane_alone():
    asked = Configuration(global_defs=GlobalDefs(deny_file="/denied"))
    assert shortcomings(asked, capabilities_of_ebpf()) == []
    [lacking] = shortcomings(asked, PLANE)
    assert (lacking.keyword, lacking.message) == (
        "deny_file",
        "data plane 'proxy' has no lists of clients: deny_file has no effect",
    )


def test_a_loopback_server_of_the_other_ip_version_brings_the_proxy_unless_it_would_cost_another_service():
    front = VirtualServer(
        endpoint=Endpoint("2001:db8::1", 80),
        protocol=Protocol.TCP,
        real_servers=(RealServer(endpoint=Endpoint("127.0.0.1", 80), forwarding=Forwarding.FULLNAT),),
    )
    alone = Configuration(virtual_servers=(front,))
    assert (registry.choose(alone).name, shortcomings(alone, PLANE)) == ("proxy", [])
    beside = Configuration(virtual_servers=(front, *configuration(forwarding=(Forwarding.DR,)).virtual_servers))
    assert registry._unfit_for_packets(beside) == ""
    assert shortcomings(beside, capabilities_of_ebpf()) == []
    lacking, _ = shortcomings(beside, registry.capabilities("ipvs"))
    assert lacking.message.startswith("[2001:db8::1]:tcp:80: data plane 'ipvs' does not translate between IPv4 and IPv6")


def test_ipvs_leaves_servers_by_fullnat_out():
    [lacking] = shortcomings(configuration(forwarding=[Forwarding.FULLNAT]), registry.capabilities("ipvs"))
    assert lacking.message == f"{NAME}: data plane 'ipvs' cannot forward by FULLNAT: its servers are left out"
