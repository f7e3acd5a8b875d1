"""Health checks and ``passes_on`` in a ``vrrp_script``, and ``address_provider`` in an instance."""

import pytest

from relevo.model import Endpoint, Script, Tracked, TrackerKind
from relevo.model.tracker_kinds import PassesOn
from tests.unit.config.compile_shortcuts import SECURED, Like, compiled

TCP = "TCP_CHECK {\nconnect_port 80\n}"


def compile_script(script, instance="", vip="192.0.2.80", head=SECURED):
    lines = f"interface eth0\nvirtual_router_id 1\nvirtual_ipaddress {{\n{vip}\n}}\ntrack_script {{\nchk\n}}\n{instance}"
    return compiled(f"{head}vrrp_script chk {{\n{script}\n}}\nvrrp_instance V {{\n{lines}\n}}\n")


def tracker(script, **options):
    (only,) = compile_script(script, **options).configuration.trackers.scripts
    return only


def messages(script, **options):
    return [diagnostic.message for diagnostic in compile_script(script, **options).diagnostics]


def test_check_with_a_short_interval_compiles_without_a_diagnostic_and_has_tolerant_defaults():
    script = f"{TCP}\ninterval 0.1"
    assert messages(script, head="") == []
    built = tracker(script)
    assert (built.interval_s, built.check.connect_timeout_s, built.fall, built.checks_vips) == (0.1, 1.0, 3, True)


@pytest.mark.parametrize(
    ("check", "port"),
    [
        ("HTTP_GET {\nurl {\npath /\n}\n}", 80),
        ("SSL_GET {\nurl {\npath /\n}\n}", 443),
        ("REDIS_CHECK {\n}", 6379),
        ("DNS_CHECK {\n}", 53),
    ],
)
def test_default_target_is_the_standard_port_of_this_node(check, port):
    assert tracker(check).check.connect == Endpoint("127.0.0.1", port)
    assert tracker(check, vip="2001:db8::80").check.connect == Endpoint("::1", port)


def test_timeout_of_the_check_overrides_that_of_the_tracker():
    assert tracker(f"{TCP}\ntimeout 0.5").check.connect_timeout_s == 0.5
    assert tracker("TCP_CHECK {\nconnect_port 80\nconnect_timeout 4\n}\ntimeout 0.5").check.connect_timeout_s == 4


def test_ca_of_the_ssl_block_applies():
    assert tracker("SSL_GET {\nurl {\npath /\n}\n}", head="SSL {\nca /ca.pem\n}\n").check.verify


def test_misc_check_is_a_script():
    built = tracker('MISC_CHECK {\nmisc_path "/bin/chk -x"\nmisc_timeout 5\n}')
    assert (built.script, built.check, built.timeout_s) == (Script(("/bin/chk", "-x")), None, 5)


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (f"script /bin/chk\n{TCP}", "TCP_CHECK is ignored: 'chk' has a script"),
        (f"{TCP}\n{TCP}", "vrrp_script 'chk' has several checks: only the first is used"),
        (f"{TCP}\ninterval 0.01", "the minimum interval of a check is 0.1 s, which is used"),
        (f"{TCP}\nuser nobody", "'user' has no effect outside the check"),
        ("TCP_CHECK {\nconnect_port 80\nretry 3\n}", "'retry' has no effect in a vrrp_script"),
        ("TCP_CHECK {\n}", Like("TCP_CHECK has no port to connect …")),
        ("FILE_CHECK {\ntrack_file f\n}", "FILE_CHECK cannot be in a vrrp_script: ignored"),
        (f"{TCP}\npasses_on one_node\nweight 20", "the weight of 'chk' is ignored, because it has passes_on"),
    ],
)
def test_mistake_is_reported(script, message):
    assert message in messages(script)


def test_passes_on_replaces_the_weight():
    (instance,) = compile_script("script /bin/chk\nweight -20 reverse\npasses_on one_node").configuration.vrrp_instances
    assert instance.tracked == (Tracked(TrackerKind.SCRIPT, "chk", passes_on=PassesOn.ONE_NODE),)


def test_address_owner_enters_fault_when_its_service_fails():
    result = compile_script(f"{TCP}\npasses_on all_nodes", "priority 255")
    assert result.configuration.vrrp_instances[0].tracked == (Tracked(TrackerKind.SCRIPT, "chk"),)
    assert any("an address owner keeps priority 255" in diagnostic.message for diagnostic in result.diagnostics)


def test_provider_needs_both_commands():
    result = compile_script(TCP, "address_provider {\nattach_script /bin/attach\n}")
    assert result.configuration.vrrp_instances[0].address_provider is None
    assert [diagnostic.message for diagnostic in result.diagnostics] == ["address_provider has no check_script: ignored"]


def test_commands_of_a_provider_need_script_security():
    provider = "address_provider {\nattach_script /bin/attach\ncheck_script /bin/check\n}"
    assert any("enable_script_security" in message for message in messages(TCP, instance=provider, head=""))
