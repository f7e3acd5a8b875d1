import pytest

from relevo.model import (
    Configuration,
    Endpoint,
    FloodProtectionSettings,
    Forwarding,
    GlobalDefs,
    Protocol,
    RealServer,
    SyncDaemon,
    Tunnel,
    TunnelChecksum,
    TunnelKind,
    VirtualServer,
)
from relevo.planes import registry, selection
from relevo.planes.ebpf.requirements import capabilities_of_ebpf
from relevo.planes.interface import Capabilities
from relevo.planes.unsupported_features import unsupported_features
from relevo.planes.user_space import user_space_capabilities

PLANE = user_space_capabilities("proxy")
NAME = "[192.0.2.1]:tcp:80"


def configuration(*, port=80, protocol=Protocol.TCP, forwarding=(), daemon=None, **changes):
    servers = tuple(
        RealServer(endpoint=Endpoint(f"10.0.0.{number}", 80), forwarding=kind) for number, kind in enumerate(forwarding)
    )
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", port), protocol=protocol, real_servers=servers, **changes)
    return Configuration(global_defs=GlobalDefs(lvs_sync_daemon=daemon), virtual_servers=(service,))


@pytest.mark.parametrize("scheduler", ["rr", "wrr", "lc", "wlc", "sed", "nq", "fo", "ovf", "sh", "mh"])
def test_supported_configuration_has_no_unsupported_features(scheduler):
    for protocol in (Protocol.TCP, Protocol.UDP):
        assert (
            unsupported_features(configuration(scheduler=scheduler, protocol=protocol, forwarding=(Forwarding.NAT,)), PLANE) == []
        )


def test_empty_configuration_has_no_unsupported_features():
    assert unsupported_features(Configuration(), PLANE) == []


@pytest.mark.parametrize(
    ("changes", "keyword", "messages"),
    [
        ({"scheduler": "dh"}, "lb_algo", [f"{NAME}: data plane 'proxy' does not support scheduler 'dh'"]),
        ({"port": 0}, "virtual_server", ["[192.0.2.1]:tcp:0: data plane 'proxy' does not support wildcard ports"]),
        (
            {"forwarding": (Forwarding.TUN, Forwarding.DR, Forwarding.DR, Forwarding.NAT)},
            "lb_kind",
            [
                f"{NAME}: data plane 'proxy' does not support lb_kind DR",
                f"{NAME}: data plane 'proxy' does not support lb_kind TUN",
            ],
        ),
        ({"mark": 4}, "virtual_server", ["FWM 4: data plane 'proxy' does not support firewall marks"]),
        ({"one_packet": True}, "ops", [f"{NAME}: data plane 'proxy' keeps a session for every client: ops has no effect"]),
        (
            {"flood_protection": FloodProtectionSettings(syn_challenge=0)},
            "syn_challenge",
            [f"{NAME}: data plane 'proxy' does not support SYN flood protection: syn_challenge has no effect"],
        ),
        (
            {"flood_protection": FloodProtectionSettings(src_conn_cur=9)},
            "src_conn_cur",
            [f"{NAME}: data plane 'proxy' does not support per-source limits: src_conn_cur has no effect"],
        ),
        ({"daemon": SyncDaemon(interface="eth0")}, "lvs_sync_daemon", ["connection sync has no effect"]),
    ],
)
def test_each_unsupported_feature_is_reported_once_with_keyword_and_hint(changes, keyword, messages):
    found = unsupported_features(configuration(**changes), PLANE)
    assert [item.keyword for item in found] == [keyword] * len(messages)
    assert all(item.message.startswith(message) and item.hint for item, message in zip(found, messages, strict=True))


@pytest.mark.parametrize(("forwarding", "expected"), [(Forwarding.NAT, 1), (Forwarding.DR, 0), (Forwarding.FULLNAT, 1)])
def test_ops_with_nat_is_reported(forwarding, expected):
    configured = configuration(protocol=Protocol.UDP, one_packet=True, forwarding=(forwarding,))
    found = unsupported_features(configured, capabilities_of_ebpf())
    assert [each.keyword for each in found] == ["ops"] * expected


def test_unsupported_protocol_is_reported():
    capabilities = Capabilities(
        name="tiny",
        transports=frozenset({Protocol.TCP}),
        schedulers=frozenset({"wlc"}),
        forwarding=frozenset({Forwarding.NAT}),
        any_port=True,
        marks=True,
        one_packet=True,
        tunnels=frozenset(TunnelKind),
        connection_sync=True,
    )
    configured = configuration(protocol=Protocol.UDP, port=0, daemon=SyncDaemon(interface="eth0"))
    [found] = unsupported_features(configured, capabilities)
    assert found.keyword == "protocol"
    assert found.message == "[192.0.2.1]:udp:0: data plane 'tiny' does not support UDP: the virtual server is ignored"


@pytest.mark.parametrize(
    ("tunnel", "formatted"),
    [
        (Tunnel(), ""),
        (Tunnel(TunnelKind.GUE, 6080), ""),
        (Tunnel(TunnelKind.GUE, 6080, TunnelChecksum.REMOTE), "gue with remcsum"),
        (Tunnel(TunnelKind.GRE), "gre"),
    ],
)
def test_unsupported_tunnel_is_reported(tunnel, formatted):
    server = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.TUN, tunnel=tunnel)
    service = VirtualServer(endpoint=Endpoint("192.0.2.1", 80), protocol=Protocol.TCP, real_servers=(server,))
    expected = (
        [f"{NAME}: data plane 'ebpf' does not support tunnel type {formatted}: its servers are ignored"] if formatted else []
    )
    assert [
        each.message for each in unsupported_features(Configuration(virtual_servers=(service,)), capabilities_of_ebpf())
    ] == expected


def test_discovered_server_template_is_checked_before_discovery():
    routed = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.DR)
    wrapped = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.TUN, tunnel=Tunnel(TunnelKind.GRE))
    [feature] = unsupported_features(configuration(discovered=routed), PLANE)
    assert feature.message == f"{NAME}: data plane 'proxy' does not support lb_kind DR: it terminates connections"
    [feature] = unsupported_features(configuration(discovered=wrapped), capabilities_of_ebpf())
    assert "does not support tunnel type" in feature.message


def test_plane_selection_considers_discovered_servers():
    proxied = RealServer(endpoint=Endpoint("10.0.0.1", 80), proxy_protocol=1)
    translated = RealServer(endpoint=Endpoint("10.0.0.1", 80), forwarding=Forwarding.FULLNAT)
    assert selection._proxy_required_reason(configuration(discovered=proxied)) == "the PROXY protocol requires a proxy"
    assert (
        selection._ipvs_unsuitable_reason(configuration(discovered=translated)) == "ipvs is not the default for lb_kind FULLNAT"
    )


def test_access_lists_require_the_ebpf_plane():
    configured = Configuration(global_defs=GlobalDefs(deny_file="/denied"))
    assert unsupported_features(configured, capabilities_of_ebpf()) == []
    [feature] = unsupported_features(configured, PLANE)
    assert (feature.keyword, feature.message) == (
        "deny_file",
        "data plane 'proxy' does not support deny and allow lists: deny_file has no effect",
    )


def test_cross_version_loopback_server_selects_proxy_unless_another_service_needs_dr():
    front = VirtualServer(
        endpoint=Endpoint("2001:db8::1", 80),
        protocol=Protocol.TCP,
        real_servers=(RealServer(endpoint=Endpoint("127.0.0.1", 80), forwarding=Forwarding.FULLNAT),),
    )
    alone = Configuration(virtual_servers=(front,))
    assert (selection.choose(alone).name, unsupported_features(alone, PLANE)) == ("proxy", [])
    with_dr = Configuration(virtual_servers=(front, *configuration(forwarding=(Forwarding.DR,)).virtual_servers))
    assert selection._proxy_required_reason(with_dr) == ""
    (feature,) = unsupported_features(with_dr, capabilities_of_ebpf())
    assert feature.rejected
    assert "cannot reach a loopback address" in feature.message
    (feature,) = unsupported_features(with_dr, registry.capabilities("ipvs"))
    assert feature.message.startswith("[2001:db8::1]:tcp:80: data plane 'ipvs' does not translate between IPv4 and IPv6")


def test_ipvs_supports_fullnat():
    assert list(unsupported_features(configuration(forwarding=[Forwarding.FULLNAT]), registry.capabilities("ipvs"))) == []
