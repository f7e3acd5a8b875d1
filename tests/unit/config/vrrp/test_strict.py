"""Tests for ``vrrp_strict`` and ``accept``. As in keepalived, a setting that violates the RFC is reported and ignored."""

import pytest

from tests.unit.config.compile_shortcuts import compiled, messages

STRICT = "global_defs {\nvrrp_strict\n}\n"


def result(body, head=STRICT, addresses="virtual_ipaddress {\n192.0.2.1\n}\n"):
    return compiled(f"{head}vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\n{addresses}{body}\n}}\n")


def instance(body, head=STRICT):
    (found,) = result(body, head).configuration.vrrp_instances
    return found


@pytest.mark.parametrize(
    ("body", "message", "field", "value"),
    [
        (
            "state MASTER\npriority 150",
            "in strict mode, state MASTER and priority 255 must be used together",
            "starts_as_master",
            False,
        ),
        (
            "authentication {\nauth_type PASS\nauth_pass x\n}",
            "strict mode does not allow authentication: adverts are not authenticated",
            "authentication",
            None,
        ),
        ("preempt_delay 5", "strict mode does not allow preempt_delay: ignored", "preempt_delay_s", 0.0),
        ("down_timer_adverts 5", "strict mode requires down_timer_adverts 3: ignored", "down_timer_adverts", 3),
        ("lower_prio_no_advert off", "strict mode requires lower_prio_no_advert on: ignored", "lower_prio_no_advert", True),
        (
            "higher_prio_send_advert",
            "strict mode does not allow higher_prio_send_advert: ignored",
            "higher_prio_send_advert",
            False,
        ),
        ("accept", "VRRPv2 has no accept mode: in strict mode, packets to the VIPs are dropped", "accept", False),
    ],
)
def test_non_rfc_setting_is_overridden_with_warning(body, message, field, value):
    found = result(body)
    assert messages(found) == [f"warning: {message}"]
    assert getattr(found.configuration.vrrp_instances[0], field) == value


def test_lower_priority_garp_bursts_are_disabled():
    garp = instance("").garp
    assert (garp.lower_prio_repeat, garp.lower_prio_delay_s, garp.repeat) == (0, 0.0, 5)
    found = result("garp_lower_prio_repeat 3\ngarp_lower_prio_delay 2")
    assert len(found.diagnostics) == 2
    assert found.configuration.vrrp_instances[0].garp == garp


@pytest.mark.parametrize(
    ("body", "accepts"),
    [
        ("", False),
        ("priority 255", True),
        ("version 3", False),
        ("version 3\naccept", True),
        ("no_accept", False),
        ("priority 255\nno_accept", True),
    ],
)
def test_accept_mode_in_strict_mode(body, accepts):
    assert instance(body).accept is accepts


@pytest.mark.parametrize(
    ("body", "accepts"), [("", True), ("no_accept", False), ("accept", True), ("no_accept\npriority 255", True)]
)
def test_accept_mode_without_strict_mode(body, accepts):
    assert instance(body, "").accept is accepts


def test_strict_mode_of_instance_overrides_global():
    assert instance("strict_mode off\npreempt_delay 3").preempt_delay_s == 3.0
    assert instance("strict_mode\nstate MASTER\npriority 5", "").starts_as_master is False


def test_unicast_peers_are_used_with_a_warning():
    peers = "unicast_peer {\n192.0.2.7\n}"
    assert instance(peers).unicast_peers == ("192.0.2.7",)
    assert any(message.startswith("warning: the RFC does not allow unicast peers") for message in messages(result(peers)))


def test_instance_without_address_is_rejected():
    assert result("no_virtual_ipaddress", addresses="").configuration.vrrp_instances == ()
