"""The values of the columns that depend on several settings or states."""

import pytest

from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import VrrpSnapshot
from tests.unit.observe.snapshots import instance, node, server, service
from tests.unit.snmp.sample_node import FILE, SampleNode

TRUE, FALSE = 1, 2


def with_settings(lines):
    return SampleNode(FILE.replace("interface eth0", f"interface eth0\n{lines}")).columns(node())


@pytest.mark.parametrize(
    ("lines", "column", "value"),
    [
        ("version 2\naccept", "Accept", 0),
        ("version 3\naccept", "Accept", TRUE),
        ("version 3\nno_accept", "Accept", FALSE),
        ("", "Preempt", TRUE),
        ("nopreempt", "Preempt", FALSE),
        ("priority 77", "BasePriority", 77),
        ("version 3", "V3ChecksumAsV2", FALSE),
        ("version 3\nv3_checksum_as_v2", "V3ChecksumAsV2", TRUE),
    ],
)
def test_instance_column_shows_its_setting(lines, column, value):
    assert with_settings(lines)[f"vrrpInstance{column}"] == [value]


def test_next_hops_have_their_realms_and_encapsulation():
    hops = "nexthop encap mpls 7/8 dev eth0 realms 3/5 nexthop encap ip id 9 ttl 4 dev eth0"
    columns = with_settings(f"virtual_routes {{\n10.1.0.0/16 {hops}\nfd01::/64 from fd02::/48 encap ip6 tc 6 dev eth0\n}}")
    expected = {
        "NextHopRealmSrc": [3, None],
        "NextHopRealmDst": [5, None],
        "NextHopEncapType": [2, 3],
        "NextHopEncapMplsLabels": ["7/8", None],
        "NextHopEncapId": [None, 9],
        "NextHopEncapTTL": [None, 4],
        "EncapType": [None, 5],
        "EncapTOS": [None, 6],
        "FromAddress": [None, b"\xfd\x02" + bytes(14)],
        "FromAddressMask": [None, 48],
    }
    assert {name: columns[f"vrrpRoute{name}"] for name in expected} == expected


@pytest.mark.parametrize(
    ("fields", "in_plane", "plane_error", "status"),
    [
        ({}, True, "", TRUE),
        ({}, True, "no maps", FALSE),
        ({"awaiting_checks": True}, True, "", FALSE),
        ({"listen_error": "in use"}, True, "", FALSE),
        ({"listen_error": "in use"}, False, "", TRUE),
    ],
)
def test_service_is_alive_if_the_data_plane_has_it(fields, in_plane, plane_error, status):
    snapshot = node(
        service(server(1, in_plane=in_plane), server(2, in_plane=False), **fields), balancer={"plane_error": plane_error}
    )
    assert SampleNode().columns(snapshot)["virtualServerStatus"] == [status]


def test_group_member_has_the_takeover_reason_of_the_member_that_it_followed():
    second = "vrrp_instance VI_2 {\ninterface eth0\nvirtual_router_id 52\nvirtual_ipaddress {\n192.0.2.81\n}\n}\n"
    text = f"{FILE}{second}vrrp_sync_group G {{\ngroup {{\nVI_1\nVI_2\n}}\n}}\n".replace("eth0", "eth0\nversion 3")
    reasons = {"VI_1": Reason(ReasonKind.WITH_GROUP), "VI_2": Reason(ReasonKind.MASTER_LOWER, ("192.0.2.2", "50"))}
    members = tuple(instance(name=name, version=3, became_master=1, why=reason) for name, reason in reasons.items())
    preempted = 2
    assert (
        SampleNode(text).columns(node(vrrp=VrrpSnapshot(instances=members)))["vrrpv3StatisticsNewMasterReason"] == [preempted] * 2
    )
