"""The output of ``relevo status``."""

from __future__ import annotations

import sys
from typing import Any
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from relevo.cli import status
from relevo.cli.status import status as command
from relevo.model.service_table import ShieldState
from relevo.observe.snapshot import (
    BgpRouteSnapshot,
    BgpSnapshot,
    CheckSnapshot,
    MailSnapshot,
    Snapshot,
    SourceSnapshot,
    TrackerSnapshot,
    TrafficRates,
    Usage,
    VrrpSnapshot,
    WorkerSnapshot,
)
from tests.unit.observe.test_health import NOW, OFFENDER, instance, node, server, service


def status_of(snapshot: Snapshot, *arguments: str) -> str:
    with patch.object(status, "request_daemon", return_value=snapshot):
        return CliRunner().invoke(command, arguments, catch_exceptions=False).stdout


def test_server_line_shows_the_drain_user_and_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    drained = server(1, order="drain", ordered_by="anna", ordered_at=NOW - 5, order_reason="disk swap", weight=0)
    monkeypatch.setattr(status, "request_daemon", lambda *_: node(service(drained, server(2))))
    shown = CliRunner().invoke(command, ["10.0.0.1"]).stdout
    assert shown.endswith("  drained by anna, 5.0 s ago: disk swap; configured weight 1; none\n")


def test_syn_challenge_state_and_counters_are_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    up = ShieldState(up=True, above=5, since_at=NOW - 5, strangers_per_s=9, asked=40, proven=3)
    monkeypatch.setattr(status, "request_daemon", lambda *_: node(service(server(1), shield=up)))
    done = CliRunner().invoke(command, ["192.0.2.80:80"])
    assert "  SYN challenge ACTIVE for 5.0 s: 9 SYNs/s from unverified clients; 40 challenged, 3 verified\n" in done.stdout
    assert (done.exit_code, "is under a SYN flood" in done.stdout) == (3, True)


def test_sources_above_their_limits_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = ShieldState(up=False, above=None, refused=12, refused_at=NOW - 5, offenders=(OFFENDER,))
    monkeypatch.setattr(status, "request_daemon", lambda *_: node(service(server(1), shield=limits)))
    shown = CliRunner().invoke(command, ["192.0.2.80:80"]).stdout
    assert "  per-source limits: 12 connections refused, the last one 5.0 s ago: 198.51.100.7 9\n" in shown


@pytest.mark.parametrize("height", range(10, 20))
def test_health_lines_do_not_scroll_out_of_the_terminal(
    height: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(status, "request_daemon", lambda *_: node(service(server(1))))
    monkeypatch.setenv("LINES", str(height))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    with pytest.raises(SystemExit):
        status.status([], standalone_mode=False)
    printed = capsys.readouterr().out
    assert printed.count("\n") < height  # the shell prompt needs a line too
    assert (height >= 16) == ("10.0.0.1:80" in printed)  # the full output, if it fits


def tracked(**changes: Any) -> dict[str, Any]:
    return {"trackers": (TrackerSnapshot(**{"kind": "script", "name": "well", "weight": 0, **changes}),)}


def with_instance(**changes: Any) -> Snapshot:
    return node(director=VrrpSnapshot(instances=(instance(**changes),)))


def with_route(**changes: Any) -> Snapshot:
    route = BgpRouteSnapshot(prefix="192.0.2.80/32", since_at=NOW - 5, **changes)
    return node(bgp=BgpSnapshot(daemon="bird", neighbours={"a": True, "b": False}, routes=(route,)))


def with_plane(**changes: Any) -> Snapshot:
    return node(service(server(1)), balancer=changes)


@pytest.mark.parametrize(
    ("snapshot", "text"),
    [
        (node(reload_error="line 3"), "last reload rejected: line 3"),
        (node(workers=(WorkerSnapshot(role="web", pid=7, restarts=2, since_at=NOW - 5),)), "restarted 2 times, last 5.0 s ago"),
        (
            node(workers=(WorkerSnapshot(role="web", pid=7, restarts=0, since_at=NOW, answered=False),)),
            "web process (pid 7) is not responding",
        ),
        (node(mail=MailSnapshot(waiting=2)), "2 emails queued"),
        (node(webhook=MailSnapshot(last_error="refused")), "0 webhook alerts queued: refused"),
        (with_instance(state="BACKUP", master_address=""), "; no master known yet"),
        (with_instance(state="BACKUP", master_address="192.0.2.2", master_priority=200), "; master is 192.0.2.2 (priority 200)"),
        (with_instance(state="BACKUP", waiting="data_plane"), "not preempting: the data plane is not ready"),
        (with_instance(refused={"ttl": 3}), "adverts dropped: 3 ttl"),
        (
            with_instance(priority=140, **tracked(weight=-10, value=0, contribution=-10)),
            "140 = 150 -10 well\n  track_script well weight -10: down",
        ),
        (with_instance(**tracked(reverse=True, value=1, fault=True)), "track_script well reverse: up: FAULT"),
        (with_instance(**tracked(kind="file", value=0)), "track_file well: value 0"),
        (with_instance(**tracked()), "track_script well: unknown, ignored"),
        (
            with_route(announced=True, neighbours=("a",)),
            "1 of 2 neighbours connected\n  192.0.2.80/32: ANNOUNCED for 5.0 s: to a",
        ),
        (with_route(announced=False, detail="no quorum"), "WITHHELD for 5.0 s: no quorum"),
        (
            node(sources=(SourceSnapshot(service="web", source="dns", servers=2, changed_at=NOW - 5, problem="slow"),)),
            "from dns, unchanged for 5.0 s; slow",
        ),
        (with_plane(check_lateness_s=0.2), "health checks start up to 0.2 s late"),
        (with_plane(allowed=3), "access: 0 prefixes denied, 3 always allowed"),
        (with_plane(packets={"pass_other": 9, "drop_new": 4}), "yet\n  drop_new: 4 packets\n\n"),
        (node(service(server(1), group="web", persistence_timeout_s=50)), "[web] wrr persistent 50 s: UP"),
        (node(service(server(1), up=False, uses_sorry_server=True)), "wrr: SORRY SERVER for"),
        (node(service(server(1), waits=True)), "\n  not accepting connections yet"),
        (node(service(server(1), listening="in use")), "not listening: in use"),
        (
            node(service(server(1, kept=True, grows=True))),
            "slow start; failing, but kept in service because too many servers are failing; none",
        ),
        (
            node(service(server(1, checks=(CheckSnapshot(kind="TCP_CHECK", target="", up=True, state=""),)))),
            "TCP_CHECK not run yet",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_optional_detail_is_shown_only_when_it_applies(monkeypatch: pytest.MonkeyPatch, snapshot: Snapshot, text: str) -> None:
    def shown(of: Snapshot) -> str:
        monkeypatch.setattr(status, "request_daemon", lambda *_: of)
        return CliRunner().invoke(command, [], catch_exceptions=False).stdout

    assert text in shown(snapshot)
    usual = shown(with_plane(check_lateness_s=status.CHECK_DELAY_THRESHOLD_S))
    assert (text in usual, len(usual.splitlines())) == (False, 15), usual


def test_port_range_is_merged_except_for_a_differing_port(monkeypatch: pytest.MonkeyPatch) -> None:
    ports = [
        service(server(1, port=port, active=2), name="[g]:0", group="g", port=port, listening="taken" * (port == 8005))
        for port in range(8000, 8007)
    ]
    monkeypatch.setattr(status, "request_daemon", lambda *_: node(*ports))
    lines = [line.split() for line in CliRunner().invoke(command, []).stdout.splitlines()]
    assert [words[1] for words in lines if words[:1] == ["TCP"]] == ["192.0.2.80:8000-8004", "192.0.2.80:8005", "192.0.2.80:8006"]
    assert ["10.0.0.1:0", "UP", "1", "10", "-", "0", "-", "-/-", "none"] in lines


def test_rates_shares_and_limits_are_shown_and_unmeasured_values_are_not_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    rates, usage = TrafficRates(connections=20, packets_in=100, bytes_in=4200), Usage(used=6, peak=8, limit=8)
    busy = server(1, rates=rates, usage=usage, share=0.31, expected_share=0.25)
    monkeypatch.setattr(status, "request_daemon", lambda *_: node(service(busy, rates=rates, usage=usage)))
    assert [" ".join(line.split()) for line in CliRunner().invoke(command, []).stdout.splitlines()][-5:] == [
        "connections/s: 20.0 new, refusals not measured",
        "in: 4.2k bytes/s, 100 packets/s; out: not measured",
        "connection limit: 6 of 8 (75%), peak 8",
        "server state weight active half-open total new/s share/exp last check",
        "10.0.0.1:80 UP 1 0 - 0 20.0 31%/25% connection limit: 6 of 8 (75%), peak 8; none",
    ]
