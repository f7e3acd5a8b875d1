"""Tests for the process, FIFO and firewall keywords of ``global_defs``, and for top-level keywords."""

import pytest

from relevo.model import GlobalDefs, Script
from relevo.model.configuration import Firewall
from relevo.model.process import NotifyFifo, NotifyFifos, Processes, ProcessSettings
from tests.unit.config.compile_shortcuts import INSTANCE, compiled, messages, out_of_range, with_globals, with_instance


def declared(body: str, outside: str = "") -> GlobalDefs:
    result = compiled(f"{outside}\nglobal_defs {{\nenable_script_security\n{body}\n}}\n{INSTANCE}")
    assert messages(result) == []
    return result.configuration.global_defs


@pytest.mark.parametrize(
    ("line", "changes"),
    [
        ("vrrp_priority -20", {"nice": -20}),
        ("vrrp_rt_priority 99", {"realtime_priority": 99}),
        ("vrrp_rlimit_rttime 10000", {"realtime_limit_us": 10_000}),
        ("vrrp_no_swap", {"no_swap": True}),
        ("vrrp_cpu_affinity 3 0 3", {"cpus": (3, 0)}),
        ("vrrp_process_name vrrp", {"name": "vrrp"}),
    ],
)
def test_worker_keywords_set_process_settings(line, changes):
    assert declared(line).processes == Processes(vrrp=ProcessSettings(**changes))
    assert declared(line.replace("vrrp_", "checker_")).processes == Processes(balancer=ProcessSettings(**changes))


@pytest.mark.parametrize(
    ("body", "field", "value"),
    [
        ("process_name main", "name", "main"),
        ("umask 022", "umask", 0o22),
        ("umask 18", "umask", 18),
        ("umask 0x12", "umask", 0o22),
        ("umask IWGRP | IWOTH", "umask", 0o22),
        ("umask IWGRP|IRWXO", "umask", 0o27),
        ('startup_script "/a b"', "startup_script", Script(("/a", "b"))),
        ("startup_script /a root", "startup_script", Script(("/a",), "root")),
        ("startup_script_timeout 30", "startup_script_timeout_s", 30.0),
        ("shutdown_script /z", "shutdown_script", Script(("/z",))),
        ("shutdown_script_timeout 1", "shutdown_script_timeout_s", 1.0),
        ("set_supplementary_groups", "supplementary_groups", True),
        ("use_symlink_paths", "use_symlink_paths", True),
    ],
)
def test_daemon_keywords_set_process_fields(body, field, value):
    assert getattr(declared(body).processes, field) == value


@pytest.mark.parametrize(
    ("outside", "field", "value"),
    [("net_namespace blue", "net_namespace", "blue"), ("child_wait_time 0.5", "child_wait_time_s", 0.5)],
)
def test_top_level_keywords_set_process_fields(outside, field, value):
    assert getattr(declared("", outside).processes, field) == value


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("notify_fifo /a", NotifyFifos(everything=NotifyFifo(path="/a"))),
        ("vrrp_notify_fifo /a u g", NotifyFifos(vrrp=NotifyFifo(path="/a", user="u", group="g"))),
        (
            'lvs_notify_fifo /a\nlvs_notify_fifo_script "/r x" u',
            NotifyFifos(services=NotifyFifo(path="/a", script=Script(("/r", "x"), "u"))),
        ),
        ("fifo_write_vrrp_states_on_reload", NotifyFifos(states_on_reload=True)),
    ],
)
def test_notify_fifo_keywords_set_fifos(body, expected):
    assert declared(body).fifos == expected


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("", Firewall()),
        ("nftables", Firewall("keepalived")),
        ("nftables x\nnftables_priority 5\nnftables_counters", Firewall("x", 5, True)),
    ],
)
def test_nftables_keywords_set_firewall(body, expected):
    assert declared(body).firewall == expected


@pytest.mark.parametrize(
    "line", ["vrrp_priority 20", "vrrp_rlimit_rttime 0", "vrrp_cpu_affinity 9000", "umask 01000", "startup_script_timeout 0"]
)
def test_out_of_range_value_is_reported(line):
    assert out_of_range(with_globals(line))


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("umask IWALL", "error: invalid umask value 'IWALL'"),
        ("notify_fifo here", "error: 'here' is not an absolute path"),
        ("notify_fifo_script /r", "error: notify_fifo_script requires notify_fifo: ignored"),
        ("notify_fifo /a\nvrrp_notify_fifo /a", "error: FIFO /a is already used by another keyword: vrrp_notify_fifo is ignored"),
        ("process_name much-too-long-a-name", "warning: process name 'much-too-long-a-name' is truncated to 15 characters"),
        ("reload_file reading", "warning: 'reading' is not an absolute path: /reading is used, as in keepalived"),
    ],
)
def test_invalid_or_ineffective_line_is_reported(body, message):
    assert message in messages(with_globals(body))


def test_vrrp_process_gets_the_higher_priorities_of_its_own_and_the_bfd_settings():
    keywords = (
        "vrrp_priority -5\nbfd_priority -2\nvrrp_rt_priority 10\nbfd_rt_priority 20\nbfd_no_swap\n"
        "vrrp_cpu_affinity 1\nbfd_cpu_affinity 2\nbfd_process_name bfd"
    )
    without_sessions = with_globals(keywords).configuration.global_defs.processes.vrrp
    assert without_sessions == ProcessSettings(nice=-5, realtime_priority=10, cpus=(1,))
    model = with_instance("", f"global_defs {{\n{keywords}\n}}\nbfd_instance B {{\nneighbor_ip 192.0.2.9\n}}").configuration
    expected = ProcessSettings(name="bfd", nice=-5, realtime_priority=20, no_swap=True, cpus=(1, 2))
    assert model.global_defs.processes.vrrp == expected


def test_invalid_include_check_types_are_errors():
    result = with_globals("include_check read match +readable")
    assert messages(result) == [
        "error: 'match' is ignored: only the first type may have no sign",
        "error: unknown include_check type '+readable': ignored",
    ]
