"""The output of ``relevo status``."""

from __future__ import annotations

import sys
from typing import Any
from unittest.mock import patch

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from relevo.cli import status
from relevo.cli.status import status as command
from relevo.cli.status_summary import summary_lines
from relevo.model.active_problem import Problem
from relevo.model.plane_state import FloodProtectionState, Handshakes
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import (
    BgpRouteSnapshot,
    BgpSnapshot,
    ConnectionLogSnapshot,
    GroupSnapshot,
    MailSnapshot,
    Snapshot,
    SourceSnapshot,
    TrackerSnapshot,
    TrafficRates,
    Usage,
    VrrpSnapshot,
    WorkerSnapshot,
)
from tests.unit.observe.snapshots import AWAITED, LIMITED_SOURCE, NOW, PEER, STUCK, instance, node, router, server, service
from tests.unit.views import status_of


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
    assert (height >= 17) == ("10.0.0.1:80" in printed)  # the full output, if it fits
    with pytest.raises(SystemExit):
        status.status(["--all"], standalone_mode=False)
    assert (capsys.readouterr().out.count("\n"), "\\x1b" in printed) == (16, False)


def shown(*servers: Any, balancer: Any = None, of_node: Any = None, **changes: Any) -> Snapshot:
    return node(service(*servers or (server(1),), **changes), balancer=balancer, **of_node or {})


def with_node(**changes: Any) -> Snapshot:
    return shown(of_node=changes)


def with_instance(**changes: Any) -> Snapshot:
    return with_node(**router(**changes))


def tracked(priority: int = 150, **changes: Any) -> Snapshot:
    return with_instance(priority=priority, trackers=(TrackerSnapshot(**{"kind": "script", "name": "t", "weight": 0} | changes),))


def with_route(error: str = "", **changes: Any) -> Snapshot:
    route = BgpRouteSnapshot(prefix="P", since_at=NOW - 5, **changes)
    return with_node(bgp=BgpSnapshot(daemon="bird", error=error, routes=(route,)))


def details(snapshot: Snapshot) -> list[str]:
    return [" ".join(line.split()) for line in status_of(snapshot).partition("\n\n")[2].splitlines()]


def test_columns_are_aligned_and_unmeasured_values_are_not_zero() -> None:
    busy = server(1, rates=TrafficRates(connections=20, packets_in=100, bytes_in=4200), active=3, connections=70, share=0.31)
    assert status_of(
        shown(busy, server(2, override="maint", weight=0, checks=(AWAITED,)), rates=busy.rates), "192.0.2.80:80"
    ) == (
        "all is well as far as is known; servers not checked yet: 1\n\n"
        "TCP 192.0.2.80:80 wrr: UP for 30 s, 1/2 servers up (weight 1, quorum 1)\n"
        "  connections/s: 20.0 new, refusals not measured\n"
        "  in: 4.2k bytes/s, 100 packets/s; out: not measured\n"
        "  success rate: not measured: Relevo cannot observe whether these clients are served\n"
        "  server                   state  weight  active half-open     total   new/s share/exp  last check\n"
        "  10.0.0.1:80              UP          1       3         -        70    20.0     31%/-  none\n"
        "  10.0.0.2:80              MAINT       0       0         -         0       -       -/-  "
        "maint; configured weight 1; TCP_CHECK not run yet\n"
    )


@pytest.mark.parametrize(
    ("arguments", "code", "first", "count"),
    [
        ("", 4, "node-1  MASTER   this node", 33),
        ("-p", 4, "13 problems: 1 critical, 12 warning", 16),
        ("mails", 3, "1 problem: 1 warning", 3),
        ("lb2", 0, "no problems with lb2, but 13 elsewhere; see relevo status --problems", 3),
        ("--plugin -j", 3, "RELEVO UNKNOWN - --plugin cannot be combined with --json or --listing", 1),
        ("--plugin -L", 3, "RELEVO UNKNOWN - --plugin cannot be combined with --json or --listing", 1),
        ("--plugin VI_2", 3, "RELEVO UNKNOWN - no instance or server matches 'VI_2' (did you mean VI_1?)", 1),
        ("--plugin no such", 3, "RELEVO UNKNOWN - no instance or server matches 'no such'", 1),
    ],
)
def test_exit_status_and_lines_follow_the_selected_problems(arguments: str, code: int, first: str, count: int) -> None:
    raised = tuple(Problem.of(Level.WARNING, Kind.FIFO_FAILS, f"/{n}", f"error {n}") for n in range(11))
    state = shown(
        up=False,
        balancer={"directors": (PEER, replace(PEER, name="lb2", address="a"))},
        of_node={"mail": STUCK, "raised_problems": raised},
    )
    with patch.object(status, "request_daemon", return_value=state):
        done = CliRunner().invoke(command, arguments)
    lines = [line for line in done.stdout.splitlines() if not line.startswith("  #")]
    assert (done.exit_code, lines[0], len(lines)) == (code, first, count), done.stdout


@pytest.mark.parametrize(("count", "totals"), [(10, []), (11, ["11 instances: 11 MASTER"])])
def test_summary_lists_ten_instances_and_counts_more(count: int, totals: list[str]) -> None:
    lines = summary_lines(node(vrrp=VrrpSnapshot(instances=(instance(),) * count)))
    assert lines[10:] == [*totals, "for details, run relevo status --all or relevo status NAME"]


OTHERS = tuple(f"mark {number}" for number in range(7))
DETAILS = [  # a snapshot, and the lines that differ from those of ``shown()``
    (with_node(reload_error="line 3"), "last reload rejected: line 3"),
    (with_node(workers=(WorkerSnapshot(role="web", pid=7, restarts=1, since_at=NOW, answered=False),)),
     "web process (pid 7) is not responding"),
    (with_node(mail=MailSnapshot(last_error="full"), webhook=MailSnapshot(last_error="refused")),
     "0 emails queued: full | 0 webhook alerts queued: refused"),
    (with_node(vrrp=replace(node().vrrp, groups=(GroupSnapshot(name="G", state="FAULT", members=("a", "b")),))),
     "group G: FAULT (a b)"),
    (with_instance(state="BACKUP", interface="", addresses=()),
     "VI_1: BACKUP for 1 min 0 s (last transition: started) | - vrid 51 VRRPv2 priority 150 advert_int 1 s; no master known "
     "yet | VIPs -; adverts sent 0, received 0"),
    (with_instance(state="BACKUP", master_address="192.0.2.2", master_priority=200, waiting="data_plane"),
     "VI_1: BACKUP for 1 min 0 s (last transition: started) | eth0 vrid 51 VRRPv2 priority 150 advert_int 1 s; master is "
     "192.0.2.2 (priority 200) | not preempting: the data plane is not ready"),
    (with_instance(state="BACKUP", master_address="192.0.2.2", master_hardware_address="2:0:0:0:0:1"),
     "VI_1: BACKUP for 1 min 0 s (last transition: started) | eth0 vrid 51 VRRPv2 priority 150 advert_int 1 s; master is "
     "192.0.2.2 (priority 0, 2:0:0:0:0:1)"),
    (with_instance(took_over_at=NOW - 7, took_over=Reason(ReasonKind.STARTED)), "last takeover 7.0 s ago: started"),
    (with_instance(took_over_at=NOW - 7), ""),
    (tracked(140, weight=-9, value=0, contribution=-10),
     "eth0 vrid 51 VRRPv2 priority 140 advert_int 1 s; local address 192.0.2.1 | priority 140 = 150 -10 t | track_script t "
     "weight -9: down"),
    (tracked(1, reverse=True, value=1, fault=True),
     "eth0 vrid 51 VRRPv2 priority 1 advert_int 1 s; local address 192.0.2.1 | priority 1 instead of 150 because of a local "
     "failure | track_script t reverse: up: FAULT"),
    (tracked(kind="file", value=0), "track_file t: value 0"),
    (tracked(), "track_script t: unknown, ignored"),
    (with_route("refused", announced=True),
     "bgp via bird: 0 of 0 neighbours connected | refused | P: ANNOUNCED for 5.0 s: to no neighbour yet"),
    (with_route(announced=False, detail="no quorum"),
     "bgp via bird: 0 of 0 neighbours connected | P: WITHHELD for 5.0 s: no quorum"),
    (with_node(sources=(SourceSnapshot(service="web", source="dns", servers=2, changed_at=NOW - 5, problem="slow"),)),
     "web: 2 servers from dns, unchanged for 5.0 s; slow"),
    (with_node(sources=(SourceSnapshot(service="web", source="dns", servers=0, changed_at=None),)), "web: 0 servers from dns"),
    (shown(balancer={"check_lateness_s": 0.2, "allowed": 3}),
     "health checks start up to 0.2 s late: this host is overloaded | access: 0 prefixes denied, 3 always allowed"),
    (shown(balancer={"denied": 2, "plane_error": "gone", "plane_attachments": ("tc eth0",), "plane_lacks": ("SCTP",)}),
     "gone | tc eth0 | limitation: SCTP | access: 2 prefixes denied, 0 always allowed"),
    (shown(balancer={"other_services": OTHERS[:5], "packets": {"drop_filtered": 1}}),
     "drop_filtered: 1 packet (first packet of a connection blocked by the host firewall; see nft list ruleset) | mark 0, mark "
     "1, mark 2, mark 3, mark 4: in the data plane but not configured; see relevo ipvsadm -L -n"),
    (shown(balancer={"other_services": OTHERS}),
     "mark 0, mark 1, mark 2, mark 3, mark 4 and 2 more: in the data plane but not configured; see relevo ipvsadm -L -n"),
    (shown(balancer={"connection_log": ConnectionLogSnapshot("/log", 2, 3)}), "connection log: /log, 2 lines written, 3 lost"),
    (with_node(vrrp=VrrpSnapshot(instances=(instance(not_set=("route a",)),), static_not_set=("rule b",))),
     "not set in the kernel: route a | not set in the kernel: static rule b"),
    (shown(server(1), server(2, standby=True, weight=0), single_writer=True),
     "TCP 192.0.2.80:80 wrr: UP for 30 s, 1/2 servers up, 1 on standby (single writer) | 10.0.0.2:80 STANDBY 0 0 - 0 - -/- none"),
    (shown(group="web", awaiting_checks=True, listen_error="in use", usage=Usage(used=1, peak=1)),
     "TCP 192.0.2.80:80 [web] wrr: DOWN for an unknown time, 1/1 servers up (weight 1, quorum 1) | not accepting connections "
     "yet: waiting for the first health check results | not listening: in use"),
    (shown(flood_protection=FloodProtectionState(up=True, above=6, since_at=NOW - 5, unverified_syns_per_s=9,
           asked=40, proven=3)),
     "SYN challenge ACTIVE for 5.0 s: 9 SYNs/s from unverified clients; 40 challenged, 3 verified"),
    (shown(flood_protection=FloodProtectionState(up=False, above=6, refused=12, refused_at=NOW - 5)),
     "SYN challenge inactive (threshold 6 SYNs/s): 0 SYNs/s from unverified clients; 0 challenged, 0 verified | per-source "
     "limits: 12 connections refused, the last one 5.0 s ago"),
    (shown(flood_protection=FloodProtectionState(up=False, above=None, refused=12, refused_at=NOW - 5,
           limited_sources=(LIMITED_SOURCE,))),
     "per-source limits: 12 connections refused, the last one 5.0 s ago: 198.51.100.7 9"),
    (shown(server(1, override="drain", overridden_by="anna", overridden_at=NOW - 5, override_reason="disk swap",
           declared_weight=4)),
     "10.0.0.1:80 DRAIN 1 0 - 0 - -/- drained by anna, 5.0 s ago: disk swap; configured weight 4; none"),
    (shown(server(1, fail_open=True, grows=True, usage=Usage(used=1, peak=1), handshakes=Handshakes(5), state_changes=1)),
     "10.0.0.1:80 KEPT 1 0 - 0 - -/- slow start; failing, but kept in service because too many servers are failing; none; 0 "
     "failed checks, 1 state change"),
    (shown(server(1, unused=Reason(ReasonKind.NOT_IN_PLANE), handshakes=Handshakes(refused=2), failed_checks=1,
           checks=(AWAITED,))),
     "10.0.0.1:80 UP 1 0 - 0 - -/- it is not installed in the data plane; handshakes: 0 failed, 2 refused; TCP_CHECK not run "
     "yet; 1 failed check, 0 state changes"),
    (shown(server(1, handshakes=Handshakes(failed=2), checks=(replace(AWAITED, last_at=NOW, last_result="ok"),))),
     "10.0.0.1:80 UP 1 0 - 0 - -/- handshakes: 2 failed, 0 refused; TCP_CHECK ok, 0.0 s ago"),
    (shown(server(1, checks=(replace(AWAITED, why=Reason(ReasonKind.NOT_RUN, ("x",)),
           last_result="not run: x"),))),
     "10.0.0.1:80 UP 1 0 - 0 - -/- TCP_CHECK not run: x"),
]  # fmt: skip


@pytest.mark.parametrize(("snapshot", "expected"), DETAILS, ids=[expected[:40] for _, expected in DETAILS])
def test_optional_detail_is_shown_only_when_it_applies(snapshot: Snapshot, expected: str) -> None:
    usual = details(shown(balancer={"check_lateness_s": status.CHECK_DELAY_THRESHOLD_S}))
    assert (" | ".join(line for line in details(snapshot) if line not in usual), len(usual)) == (expected, 14)


def test_port_range_is_merged_except_for_a_differing_port() -> None:
    usage, rates = Usage(used=1, peak=1, limit=2), TrafficRates(connections=10)
    real = server(1, active=5, half_open=2, connections=7, handshakes=Handshakes(1, 6, 9), usage=usage, rates=rates)
    virtual = service(real, name="[g]:0", group="g", refused={"full": 11}, rates=TrafficRates(connections=40), usage=usage)
    ports = [replace(virtual, servers=(replace(real, port=n),), port=n, listen_error="x" * (n == 84)) for n in range(80, 88)]
    for index, attempts, rate in ((1, 6, 0.5), (2, 2, 1.0), (4, 0, None)):
        ports[index] = replace(ports[index], recent_attempts=attempts, success_rate=rate)
    lines = details(node(*ports))
    assert "success rate: no recent attempts" in lines
    assert [line.split()[1][11:] for line in lines if line.startswith("TCP")] == ["80-83", "84", "85", "86", "87"]
    assert details(node(*(replace(virtual, port=n) for n in range(80, 84))))[-1].split()[0] == "10.0.0.1:80"
    partly_measured = node(*ports[:3], replace(ports[3], servers=(server(1, port=83),)))
    assert details(partly_measured)[-1].split()[3:7] == ["9", "6", "21", "30.0"]
    assert lines[10:16] == [
        "connections/s: 160.0 new, refusals not measured",
        "in: not measured; out: not measured",
        "success rate: 62.5% (8 attempted)",
        "connections refused: 44 full",
        "server state weight active half-open total new/s share/exp last check",
        "10.0.0.1:0 UP 1 12 8 28 40.0 25%/- handshakes: 24 failed, 36 refused; none",
    ]
