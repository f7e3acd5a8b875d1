"""Tests for combinations of settings in the ``bgp`` block."""

import pytest

from tests.unit.config.compile_shortcuts import messages, with_service


@pytest.mark.parametrize(
    ("inside", "outside", "lacks_key"),
    [
        ("directors 10.0.0.1 10.0.0.2", "", True),
        ("directors 10.0.0.1 10.0.0.2\nkey file:/etc/key", "", False),
        ("", "directors 10.0.0.1 10.0.0.2", True),
        ("", "directors 10.0.0.1 10.0.0.2\ndirectors_key file:/etc/key", False),
        ("", "", False),
    ],
)
def test_peers_without_a_key_cannot_make_a_node_withdraw_its_routes(inside, outside, lacks_key):
    result = with_service("lb_kind DR", f"bgp {{\nannounce 192.0.2.1\n{inside}\n}}\nglobal_defs {{\n{outside}\n}}")
    assert any(message.startswith("warning: 'directors' has no key") for message in messages(result)) is lacks_key
    assert result.configuration.bgp.announce_differing is lacks_key


@pytest.mark.parametrize(
    ("method", "option", "warns"), [("NAT", "", True), ("NAT", "symmetric", False), ("DR", "", False), ("FULLNAT", "", False)]
)
def test_nat_sorry_server_warns_but_prefix_is_announced(method, option, warns):
    body = f"lb_kind DR\nsorry_server 10.0.0.9 80\nsorry_server_lvs_method {method}"
    result = with_service(body, f"bgp {{\nannounce 192.0.2.1 {option}\n}}")
    assert any(message.startswith("warning: the sorry server of") for message in messages(result)) is warns
    assert result.configuration.bgp is not None
