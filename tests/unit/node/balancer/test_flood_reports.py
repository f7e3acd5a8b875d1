"""Events and log lines of SYN flood protection."""

from __future__ import annotations

from relevo.fsm.events import Log
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.plane_state import FloodProtectionState, LimitedSource
from relevo.model.service_table import ServiceEntry, ServiceState
from relevo.node.balancer.flood_reports import LOG_INTERVAL_S, MAX_NAMED, FloodProtectionChanged, FloodProtectionMonitor

FAST = LimitedSource(source="198.51.100.7", refused=9)


def table(*up: bool, above: int = 1000, limited_sources: tuple[LimitedSource, ...] = ()) -> list[ServiceState]:
    return [
        ServiceState(
            service=ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80 + number))),
            flood_protection=FloodProtectionState(
                up=each, above=above, unverified_syns_per_s=5000, limited_sources=limited_sources
            ),
        )
        for number, each in enumerate(up)
    ]


def rendered(effects: list[FloodProtectionChanged | Log]) -> list[str]:
    return [each.text if isinstance(each, Log) else f"{each.service} {each.state} {each.reason}".strip() for each in effects]


def test_syn_challenge_changes_are_reported_once() -> None:
    monitor = FloodProtectionMonitor()
    assert monitor.update(table(False), 0.0) == []
    assert rendered(monitor.update(table(True), 5.0)) == [
        "TCP 192.0.2.1:80 UP 5000 SYNs per second from unverified clients",
        "SYN flood protection: SYN challenge enabled for TCP 192.0.2.1:80",
    ]
    assert monitor.update(table(True), 10.0) == []
    assert rendered(monitor.update(table(False), 100.0)) == [
        "TCP 192.0.2.1:80 DOWN",
        "SYN flood protection: SYN challenge disabled for TCP 192.0.2.1:80",
    ]


def test_sources_above_their_limits_are_named() -> None:
    monitor = FloodProtectionMonitor()
    assert rendered(monitor.update(table(False, limited_sources=(FAST,)), 0.0)) == [
        "TCP 192.0.2.1:80 LIMITS 198.51.100.7",
        "SYN flood protection: rejecting sources that exceed the limits of TCP 192.0.2.1:80",
    ]
    assert rendered(monitor.update(table(False), 1.0)) == ["TCP 192.0.2.1:80 LIMITS ENDED"]
    assert rendered(monitor.update(table(False), 61.0)) == [
        "SYN flood protection: no longer rejecting sources for TCP 192.0.2.1:80"
    ]


def test_log_is_limited_to_one_line_per_minute_and_a_few_names() -> None:
    monitor = FloodProtectionMonitor()
    lines = []
    for second in range(0, int(2 * LOG_INTERVAL_S), 5):
        up = [number <= second // 5 for number in range(30)]
        lines += [each.text for each in monitor.update(table(*up), float(second)) if isinstance(each, Log)]
    assert len(lines) == 2
    assert lines[1].count("192.0.2.1:") == MAX_NAMED
    assert "and 9 others" in lines[1]


def test_syn_challenge_always_on_emits_no_event() -> None:
    assert FloodProtectionMonitor().update(table(True, above=0), 0.0) == []


def test_removed_service_emits_a_down_event() -> None:
    monitor = FloodProtectionMonitor()
    monitor.update(table(True), 0.0)
    assert rendered(monitor.update([], 100.0))[0] == "TCP 192.0.2.1:80 DOWN"
