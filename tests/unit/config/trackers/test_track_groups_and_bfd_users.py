"""The trackers that ``track_group`` adds, and those that ``vrrp`` and ``checker`` in a ``bfd_instance`` exclude."""

import pytest

from relevo.model import Tracked, TrackerKind
from tests.unit.config.compile_shortcuts import instance, messages, server, with_instance, with_server

GROUP = "track_group G {\ngroup {\nVI\n}\n}\n"


@pytest.mark.parametrize(
    ("block", "line", "interfaces"),
    [
        ("static_ipaddress", "10.1.0.1/24 dev eth1 track_group G", ["eth1"]),
        ("static_ipaddress", "10.1.0.1/24 track_group G", ["eth2"]),
        ("static_ipaddress", "10.1.0.1/24 dev eth1 track_group G no_track", []),
        ("static_ipaddress", "10.1.0.1/24 dev eth1", []),
        ("static_routes", "10.1.0.0/16 dev eth1 track_group G", ["eth1"]),
        ("static_rules", "iif eth1 lookup 7 priority 5 track_group G", ["eth1"]),
        ("static_rules", "oif eth1 lookup 7 priority 5 track_group G", []),
    ],
)
def test_members_track_the_interface_of_a_static_entry(block, line, interfaces):
    result = with_instance("", f"global_defs {{\ndefault_interface eth2\n}}\n{GROUP}{block} {{\n{line}\n}}")
    assert result.configuration.vrrp_instances[0].tracked == tuple(Tracked(TrackerKind.INTERFACE, name) for name in interfaces)
    assert messages(result) == []


def test_unknown_group_and_member_are_warnings():
    result = with_instance("", GROUP.replace("VI", "other") + GROUP + "static_ipaddress {\n10.1.0.1 dev eth1 track_group H\n}")
    assert messages(result) == [
        "warning: vrrp_instance 'other' of track_group 'G' does not exist: ignored",
        "warning: duplicate track_group 'G': ignored",
        "warning: track_group 'H' is not declared: ignored",
    ]


@pytest.mark.parametrize(
    ("keywords", "is_tracked", "is_checked"),
    [("", True, True), ("vrrp", True, False), ("checker", False, True), ("vrrp\nchecker", True, True)],
)
def test_bfd_session_reports_only_to_the_named_users(keywords, is_tracked, is_checked):
    session = f"bfd_instance B {{\nneighbor_ip 192.0.2.9\n{keywords}\n}}\n"
    tracker, check = "track_bfd {\nB\n}", "BFD_CHECK {\nname B\n}"
    assert (bool(instance(tracker, above=session).tracked), bool(server(check, outside=session).checks)) == (
        is_tracked,
        is_checked,
    )
    assert any("without 'vrrp'" in message for message in messages(with_instance(tracker, above=session))) is not is_tracked
    assert any("without 'checker'" in message for message in messages(with_server(check, outside=session))) is not is_checked
