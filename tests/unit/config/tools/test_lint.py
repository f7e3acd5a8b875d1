"""The lint diagnostics of ``relevo check``, also with ``--offline``, for valid files with likely mistakes."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli.check import check
from relevo.config import compile_text
from tests.unit.daemon.config.check_command import INSTANCE, SERVICE, run_check, words_and_messages

STRICT = "global_defs {\nvrrp_strict\n%s\n}\n"
DROPPED = "drops every packet for 192.0.2.1 of 'A': local services on the master are unreachable at these VIPs"
SERVED = SERVICE % (80, "NAT", 80, "")


def instance(more: str = "") -> str:
    return INSTANCE % ("A", "eth0", 1, "192.0.2.1", more)


def on_plane(tmp_path: Path, plane: str, text: str) -> list[dict]:
    return run_check(tmp_path, f"global_defs {{\ndata_plane {plane}\n}}\n{text}\n", "--offline")


def lint_messages(tmp_path: Path, text: str) -> list[tuple[str, str]]:
    assert not compile_text(text, "f").diagnostics, "keepalived -t and relevo run --strict pass the file"
    return words_and_messages(run_check(tmp_path, text, "--offline"), text)


@pytest.mark.parametrize(
    ("text", "word"),
    [
        (STRICT % "" + instance(), "vrrp_strict"),
        (instance("strict_mode"), "strict_mode"),
        (STRICT % "data_plane proxy" + instance() + SERVED, ""),
        (STRICT % "lvs_sync_daemon eth0 A" + instance() + SERVED, ""),
        (STRICT % "" + instance("no_accept"), ""),
        (STRICT % "" + instance("version 3\naccept"), ""),
        (STRICT % "" + instance("state MASTER\npriority 255"), ""),
        (STRICT % "" + instance("strict_mode off"), ""),
    ],
)
def test_vip_blocked_by_strict_mode_is_reported(tmp_path: Path, text: str, word: str) -> None:
    assert lint_messages(tmp_path, text) == [(word, f"{word} {DROPPED}")] * bool(word)


@pytest.mark.parametrize(
    ("plane", "timeout", "warning"),
    [
        ("ipvs", "persistence_timeout", ""),
        ("ebpf", "persistence_timeout", "data plane 'ebpf' does not support persistence_engine"),
        ("proxy", "persistence_timeout", "data plane 'proxy' does not support persistence_engine"),
        ("ipvs", "", "persistence_engine requires persistence"),
    ],
)
def test_ineffective_persistence_engine_is_a_warning(tmp_path: Path, plane: str, timeout: str, warning: str) -> None:
    service = (
        f"virtual_server 192.0.2.1 5060 {{\nprotocol UDP\n{timeout}\npersistence_engine sip\nreal_server 10.0.0.1 {{\n}}\n}}"
    )
    diagnostics = on_plane(tmp_path, plane, service)
    found = [(each["severity"], each["line"], warning in each["message"]) for each in diagnostics if "engine" in each["keyword"]]
    assert found == [("warning", 7, True)] * bool(warning)


@pytest.mark.parametrize(
    ("more", "weight", "count"),
    [
        ("nopreempt", 2, 1),
        ("nopreempt", 0, 0),
        ("", 2, 0),
        ("nopreempt\npreempt_failing_master", 2, 0),
        ("nopreempt\npreempt_failing_master\npriority 1", -2, 1),
    ],
)
def test_weight_with_nopreempt_is_reported(tmp_path: Path, more: str, weight: int, count: int) -> None:
    text = instance(f"{more}\ntrack_interface {{\neth1 weight {weight}\n}}")
    message = "the weight of 'eth1' causes no failover with nopreempt: the master of 'A' keeps the VIPs when this tracker fails"
    assert lint_messages(tmp_path, text) == [("eth1", message)] * count


@pytest.mark.parametrize(
    ("plane", "port", "kind", "server", "count"),
    [
        ("ebpf", 25, "FULLNAT", "", 1),
        ("proxy", 25, "NAT", "", 1),
        ("proxy", 25, "NAT", "proxy_protocol v2", 0),
        ("ebpf", 25, "NAT", "", 0),
        ("ebpf", 80, "FULLNAT", "", 0),
    ],
)
def test_mail_server_behind_source_nat_gets_a_note(
    tmp_path: Path, plane: str, port: int, kind: str, server: str, count: int
) -> None:
    notes = on_plane(tmp_path, plane, SERVICE % (port, kind, port, server))
    assert [(note["severity"], "open relay" in note["message"]) for note in notes] == [("note", True)] * count


@pytest.mark.parametrize(("version", "notes"), [("v2", 1), ("off", 0)])
def test_sorry_server_with_proxy_protocol_gets_only_a_note(tmp_path: Path, version: str, notes: int) -> None:
    lines = f"protocol TCP\nproxy_protocol {version}\nsorry_server 10.0.0.9 80\nreal_server 10.0.0.1 80 {{\n}}\n"
    (file := tmp_path / "file").write_text(f"virtual_server 192.0.2.1 80 {{\nlb_algo rr\nlb_kind NAT\n{lines}}}\n")
    checked = CliRunner().invoke(check, ["--offline", "--strict", str(file)])
    assert (checked.exit_code, checked.stderr.count("the sorry server gets no PROXY header")) == (0, notes)


def test_database_behind_source_nat_gets_a_note_on_any_virtual_port(tmp_path: Path) -> None:
    (note,) = on_plane(tmp_path, "proxy", SERVICE % (6446, "NAT", 3306, ""))
    assert (note["severity"], "max_connect_errors blocks all clients" in note["message"]) == ("note", True)


@pytest.mark.parametrize(("server_port", "notes"), [("12345", 0), ("", 1)])
def test_database_port_in_a_range_gets_a_note_only_if_it_reaches_the_server(tmp_path: Path, server_port: str, notes: int) -> None:
    text = "virtual_server_group G {\n192.0.2.80 3000-5000\n}\nvirtual_server group G {\nprotocol TCP\nlb_kind FULLNAT\n"
    diagnostics = run_check(tmp_path, f"{text}real_server 10.0.0.1 {server_port} {{\n}}\n}}\n", "--offline")
    assert [note["message"].split()[0] for note in diagnostics if "max_connect_errors" in note["message"]] == [
        "[G]:tcp:3000-5000:"
    ] * notes


@pytest.mark.parametrize("plane", ["ipvs", "proxy", "ebpf"])
@pytest.mark.parametrize(("last", "severity"), [(16_384, "note"), (16_385, "warning")])
def test_data_planes_without_ranges_state_their_limit(tmp_path: Path, plane: str, last: int, severity: str) -> None:
    text = f"virtual_server_group G {{\n192.0.2.80 1-{last}\n}}\n"
    text += "virtual_server group G {\nprotocol TCP\nreal_server 10.0.0.1 80 {\n}\n}\n"
    diagnostics = on_plane(tmp_path, plane, text)
    stated = [(diagnostic["severity"], "at most 16384" in diagnostic["message"]) for diagnostic in diagnostics]
    assert stated == ([] if plane == "ebpf" else [(severity, True)])


@pytest.mark.parametrize(
    ("lines", "word", "remedy"),
    [
        ("enable_snmp_rfc", "", ""),
        ("enable_dbus\ndbus_service_name org.example.Vrrp", "dbus_service_name", "bus policy"),
        ("enable_dbus", "", ""),
        ("startup_script /bin/true\nscript_user nobody", "startup_script", "move script_user"),
        ("notify_fifo /run/fifo\nscript_user nobody", "notify_fifo", "move script_user"),
        ("startup_script /bin/true root\nscript_user nobody", "", ""),
        ("script_user nobody\nstartup_script /bin/true", "", ""),
    ],
)
def test_global_setting_that_differs_from_keepalived_gets_a_note(tmp_path: Path, lines: str, word: str, remedy: str) -> None:
    notes = run_check(tmp_path, f"global_defs {{\nenable_script_security\n{lines}\n}}\n{instance()}", "--offline")
    assert [(note["severity"], note["keyword"], remedy in note["hint"]) for note in notes] == [("note", word, True)] * bool(word)


@pytest.mark.parametrize(("scheduler", "is_noted"), [("rr", True), ("lc", True), ("ovf", True), ("wrr", False), ("wlc", False)])
def test_slow_start_gets_a_note_if_the_scheduler_ignores_it(tmp_path: Path, scheduler: str, is_noted: bool) -> None:
    server = "real_server 10.0.1.1 80 {\nweight 100\nslow_start 30\n}"
    notes = run_check(tmp_path, f"virtual_server 10.0.0.9 80 {{\nlb_algo {scheduler}\nprotocol TCP\n{server}\n}}\n", "--offline")
    assert [note["severity"] for note in notes if "slow_start" in note["message"]] == ["note"] * is_noted


@pytest.mark.parametrize(
    ("vip", "setting", "method", "check", "is_reported"),
    [
        ("fd02::100/64", "no_accept", "NAT", "", True),  # the servers' gateway, at which no_accept blocks their replies
        ("fd02::100/64", "accept", "NAT", "", False),
        ("fd02::100/64 preferred_lft 0", "no_accept", "NAT", "", False),
        ("fd02::100/64", "no_accept", "NAT", "bindto fd02::1", False),
        ("fd03::100/64", "no_accept", "NAT", "", False),
        ("fd01::80/64", "", "DR", "", True),  # the service's address, which the servers have too
        ("fd01::80/64", "", "TUN", "", True),
        ("fd01::80/64", "", "NAT", "", False),
        ("fd01::80/128", "", "DR", "", False),
        ("fd01::80/64 preferred_lft 0", "", "DR", "", False),
        ("fd01::80/64", "", "DR", "bindto fd01::1", False),
    ],
)
def test_ipv6_vip_that_breaks_checks_as_their_source_is_reported(tmp_path, vip, setting, method, check, is_reported):
    text = INSTANCE % ("A", "eth0", 1, vip, setting)
    server = f"real_server {'fd02::11' if setting else 'fd01::11'} 80 {{\nTCP_CHECK {{\n{check}\n}}\n}}"
    text += f"virtual_server fd01::80 80 {{\nprotocol TCP\nlb_kind {method}\n{server}\n}}\n"
    hints = [each["hint"] for each in run_check(tmp_path, text, "--offline") if "health checks fail" in each["message"]]
    assert hints == ["add preferred_lft 0 to that address"] * is_reported
