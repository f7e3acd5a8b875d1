"""Tests for combinations of settings in the ``bgp`` block."""

import pytest

from tests.unit.config.compile_shortcuts import messages, with_service


@pytest.mark.parametrize(("key", "warns"), [("", True), ("key file:/etc/key", False)])
def test_directors_without_key_warns(key, warns):
    found = messages(with_service("lb_kind DR", f"bgp {{\nannounce 192.0.2.1\ndirectors 10.0.0.1 10.0.0.2\n{key}\n}}"))
    assert any(message.startswith("warning: 'directors' has no key") for message in found) is warns


@pytest.mark.parametrize(
    ("method", "option", "warns"), [("NAT", "", True), ("NAT", "symmetric", False), ("DR", "", False), ("FULLNAT", "", False)]
)
def test_nat_sorry_server_warns_but_prefix_is_announced(method, option, warns):
    body = f"lb_kind DR\nsorry_server 10.0.0.9 80\nsorry_server_lvs_method {method}"
    result = with_service(body, f"bgp {{\nannounce 192.0.2.1 {option}\n}}")
    assert any(message.startswith("warning: the sorry server of") for message in messages(result)) is warns
    assert result.configuration.bgp is not None
