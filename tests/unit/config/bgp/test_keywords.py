"""Lines of ``bgp`` that go together."""

import pytest

from tests.unit.config.compile_shortcuts import messages, with_service


@pytest.mark.parametrize(("key", "said"), [("", True), ("key file:/etc/key", False)])
def test_directors_without_a_key_are_warned_of(key, said):
    found = messages(with_service("lb_kind DR", f"bgp {{\nannounce 192.0.2.1\ndirectors 10.0.0.1 10.0.0.2\n{key}\n}}"))
    assert any(message.startswith("warning: 'directors' without a key") for message in found) is said


@pytest.mark.parametrize(
    ("method", "option", "said"), [("NAT", "", True), ("NAT", "symmetric", False), ("DR", "", False), ("FULLNAT", "", False)]
)
def test_a_sorry_server_behind_nat_is_warned_of_and_costs_no_route(method, option, said):
    body = f"lb_kind DR\nsorry_server 10.0.0.9 80\nsorry_server_lvs_method {method}"
    result = with_service(body, f"bgp {{\nannounce 192.0.2.1 {option}\n}}")
    assert any(message.startswith("warning: the sorry server of") for message in messages(result)) is said
    assert result.configuration.bgp is not None
