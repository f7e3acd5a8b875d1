"""The diagnostics of ``single_writer`` and of backup servers."""

import pytest

from relevo.config.tools.lint import weakened_single_writers
from tests.unit.config.compile_shortcuts import INSTANCE, messages, with_server

CHECK = "TCP_CHECK {\n}"


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("single_writer\nsorry_server 10.0.0.9 80", "warning: sorry_server is ignored with single_writer"),
        ("single_writer\ninhibit_on_failure", "warning: inhibit_on_failure is ignored with single_writer"),
        ("single_writer\nreal_server 10.0.0.2 80 {\n}", "error: real server 10.0.0.2:80 has no health check"),
        (f"single_writer\nbackup_real_server 10.0.0.2 80 {{\n{CHECK}\n}}", "warning: with single_writer, a backup_real_server"),
        ("single_writer\nreset_connections off", "warning: reset_connections is ignored with single_writer"),
        ("reset_connections\ninhibit_on_failure", "warning: reset_connections has no effect on a failed server"),
        ("reset_connections\nprotocol UDP", "warning: reset_connections applies only to TCP"),
        ("failover_threshold 50", "warning: failover_threshold has no effect without backup servers"),
        ("quorum 2\nbackup_real_server 10.0.0.2 80 {\n}", "warning: quorum 2 exceeds the total weight 1"),
        ("backup_real_server * {\n}", "error: "),
    ],
)
def test_ineffective_setting_is_reported(settings, expected):
    (message,) = messages(with_server(CHECK, settings))
    assert message.startswith(expected)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("directors 10.1.0.1 10.1.0.2\nlvs_sync_daemon eth0 VI\nlvs_sysctls {\nexpire_nodest_conn 0\n}", []),
        ("directors 10.1.0.1 10.1.0.2\nlvs_sysctls {\nexpire_quiescent_template 0\n}", ["with expire_quiescent_template 0"]),
    ],
)
def test_global_setting_that_weakens_single_writer_is_reported(settings, expected):
    declared = with_server(CHECK, "single_writer", f"global_defs {{\n{settings}\n}}\n{INSTANCE}").configuration
    assert [each.message.partition(",")[0] for each in weakened_single_writers(declared)] == expected


def test_single_writer_with_vrrp_needs_directors():
    (message,) = messages(with_server(CHECK, "single_writer", INSTANCE))
    assert message.startswith("error: without directors")
