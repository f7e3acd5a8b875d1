"""Tests of ``differences``: equivalent files do not differ, changed fields are named, and secrets are masked."""

from __future__ import annotations

import pytest

from relevo.config import compile_text
from relevo.model.config_diff import differences
from relevo.model.config_json import SECRETS, without_secrets
from relevo.model.configuration import Configuration, GlobalDefs, Mail
from relevo.model.secret import WithSecrets

FILE = (
    """
global_defs { router_id A }
vrrp_instance V {
  interface eth0; virtual_router_id 1; authentication { auth_type PASS; auth_pass secret }
  virtual_ipaddress { 10.0.0.1; 10.0.0.2 }
}
virtual_server 10.0.0.1 80 {
  lb_algo rr; lb_kind NAT; protocol TCP; real_server 10.0.0.5 80 { TCP_CHECK { } }; real_server 10.0.0.6 80 { }
}
""".replace("; ", "\n")
    .replace("{ ", "{\n")
    .replace("}", "\n}")
)


def shown(previous: str, latter: str) -> list[str]:
    return [
        str(difference) for difference in differences(*(compile_text(text, "f").configuration for text in (previous, latter)))
    ]


def test_comments_order_and_aliases_are_ignored():
    other = FILE.replace("lb_algo rr", "lvs_sched rr # round robin").replace("router_id A", 'router_id "A"\n\n')
    blocks = other.partition("vrrp_instance")
    assert shown(FILE, other) == shown(FILE, blocks[1] + blocks[2] + blocks[0]) == []


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("router_id A", "router_id B", ["~ global_defs router_id: A → B"]),
        ("10.0.0.6 80 {", "10.0.0.6 80 {\nweight 3", ["~ virtual_servers 10.0.0.1:80 real_servers 10.0.0.6:80 weight: 1 → 3"]),
        ("10.0.0.6 80", "10.0.0.7 80", [
            "- virtual_servers 10.0.0.1:80 real_servers 10.0.0.6:80", "+ virtual_servers 10.0.0.1:80 real_servers 10.0.0.7:80",
        ]),
        ("TCP_CHECK", "PING_CHECK", [
            "~ virtual_servers 10.0.0.1:80 real_servers 10.0.0.5:80 checks #1 type: TCP_CHECK → PING_CHECK",
        ]),
        ("router_id A", "", ['~ global_defs router_id: A → ""']),
        ("router_id 1", "router_id 1\nadvert_int 2", ["~ vrrp_instances V advert_interval_s: 1 → 2"]),
        ("router_id A", "router_id A\nheartbeat_timeout 2", ["+ global_defs directors heartbeat_timeout_s 2"]),
        ("10.0.0.2", "", ["- vrrp_instances V addresses 10.0.0.2"]),
        ("10.0.0.1\n10.0.0.2", "10.0.0.2\n10.0.0.1", [
            "~ vrrp_instances V addresses: 10.0.0.1 10.0.0.2 → 10.0.0.2 10.0.0.1",
        ]),
        ("lb_algo rr", "lb_algo rr\nalpha", [
            "~ virtual_servers 10.0.0.1:80 alpha: off → on",
            "~ virtual_servers 10.0.0.1:80 real_servers 10.0.0.5:80 checks #1 timing alpha: off → on",
        ]),
    ],
)  # fmt: skip
def test_difference_names_changed_field(old, new, expected):
    assert old in FILE
    assert shown(FILE, FILE.replace(old, new)) == expected


def test_secrets_are_not_shown():
    changed = FILE.replace("auth_pass secret", "auth_pass hidden")
    without = FILE.replace("auth_type PASS", "").replace("auth_pass secret", "")
    lines = shown(FILE, changed) + shown(FILE, without) + shown(without, FILE)
    assert not any(secret in line for line in lines for secret in ("secret", "hidden"))
    assert lines[0] == "~ vrrp_instances V authentication password: *** → another ***"


def test_all_secret_fields_are_listed_in_secrets():
    """``WithSecrets`` covers messages and tracebacks; text and JSON output are masked by field name."""
    declared = [kind for kind in WithSecrets.__subclasses__() if kind.__module__.startswith("relevo.model.")]
    assert declared
    assert {name for kind in declared for name in kind.secrets} <= SECRETS


def test_dumped_configuration_masks_secrets():
    shown = str(without_secrets(compile_text(FILE, "f").configuration))
    assert "'password': '***'" in shown
    assert "secret'" not in shown


def test_newly_set_secret_is_shown_as_plain_mask() -> None:
    hooked = Configuration(global_defs=GlobalDefs(mail=Mail(webhook="https://chat.example/secret")))
    assert [str(difference) for difference in differences(Configuration(), hooked)] == ['~ global_defs mail webhook: "" → ***']
