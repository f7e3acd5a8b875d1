"""Switches with an optional value, and keywords whose function is missing."""

import pytest

from relevo.config import compile_text
from tests.unit.config.compile_shortcuts import INSTANCE, instance, messages, with_globals, with_instance

VALUES = [("", True), ("on", True), ("true", True), ("yes", True), ("off", False), ("false", False), ("no", False), ("1", False)]


@pytest.mark.parametrize(("word", "is_on"), VALUES)
def test_vrrp_strict_reads_its_value(word, is_on):
    result = with_instance("authentication {\nauth_type PASS\nauth_pass secret\n}", f"global_defs {{\nvrrp_strict {word}\n}}")
    (found,) = result.configuration.vrrp_instances
    assert (found.accept, found.authentication is not None) == (not is_on, not is_on)


@pytest.mark.parametrize(("word", "is_on"), VALUES)
def test_no_checker_emails_and_set_supplementary_groups_read_their_values(word, is_on):
    result = with_globals(f"no_checker_emails {word}\nset_supplementary_groups {word}")
    settings = result.configuration.global_defs
    assert (settings.no_checker_emails, settings.processes.supplementary_groups) == (is_on, is_on)
    assert len(result.diagnostics) == 2 * (word == "1")


def test_off_is_reported_where_keepalived_reads_it_as_on():
    outside = "global_defs {\nv3_checksum_as_v2 off\n}"
    found, result = instance("check_unicast_src off", outside), with_instance("check_unicast_src off", outside)
    assert (found.check_unicast_src, found.checksum_with_pseudo_header) == (False, True)
    assert messages(result) == [
        f"warning: '{keyword} off' means off in Relevo, but on in keepalived"
        for keyword in ("check_unicast_src", "v3_checksum_as_v2")
    ]


def test_net_namespace_ipvs_prevents_a_strict_start():
    assert compile_text(f"net_namespace_ipvs other\n{INSTANCE}", "f").diagnostics.strict_failure() is not None


def test_vrrp_iptables_is_a_warning_only_if_packets_are_dropped():
    outside = "global_defs {\nvrrp_iptables KEEPALIVED\n}"
    assert messages(with_instance("", outside)) == []
    result = with_instance("no_accept", outside)
    (warning,) = result.diagnostics
    assert (warning.severity, warning.keyword) == ("warning", "vrrp_iptables")
