"""Tests of reaction times and their formulas."""

from __future__ import annotations

import pytest

from relevo.config import compile_text
from relevo.observe.failover_timing import timers


def reactions(text: str) -> list[tuple[float, str]]:
    return [(timer.after_s, timer.sum) for part in timers(compile_text(text, "file").configuration) for timer in part.timers]


def instance(*lines: str) -> str:
    return "\n".join(("vrrp_instance V {", "interface eth0", "virtual_router_id 1", "priority 128", "advert_int 2", *lines, "}"))


@pytest.mark.parametrize(("version", "skew_s", "unit"), [(2, 0.5, 1), (3, 1.0, 2)])
def test_skew_time_scales_with_interval_only_in_version_3(version: int, skew_s: float, unit: int) -> None:
    skew = f"skew time (256 - 128) * {unit} / 256"
    assert reactions(instance(f"version {version}"))[:2] == [(6 + skew_s, f"3 * advert_int 2 + {skew}"), (skew_s, skew)]


@pytest.mark.parametrize(
    ("lines", "delays"),
    [
        (["preempt_delay 7"], [(7, "preempt_delay"), (5, "garp_master_delay")]),
        (["garp_master_delay 0"], []),
        (["preempt_delay 7", "nopreempt", "garp_master_delay 0"], []),
    ],
)
def test_delays_are_listed_only_if_they_apply(lines: list[str], delays: list[tuple[float, str]]) -> None:
    assert reactions(instance(*lines))[2:] == delays


@pytest.mark.parametrize(
    ("line", "first"),
    [
        ("heartbeat_timeout 2", (2, "heartbeat_timeout 2")),
        ("heartbeat_timeout 0.4", (0.44, "heartbeat_timeout 0.4 + margin 0.04")),
        *(
            (line, (6.5, "3 * advert_int 2 + skew time (256 - 128) * 1 / 256"))
            for line in ("heartbeat_timeout 6.5", "fence_script /f")
        ),
    ],
)
def test_heartbeats_are_listed_if_they_are_faster_than_vrrp(line: str, first: tuple[float, str]) -> None:
    assert reactions(f"global_defs {{\ndirectors 192.0.2.2\n{line}\n}}\n{instance()}")[0] == first


def test_service_reaction_times_use_slowest_check() -> None:
    check = "real_server 10.0.0.%d 80 {\nTCP_CHECK {\nconnect_timeout %d\nretry %d\ndelay_before_retry 2\n}\n}\n"
    service = "virtual_server 192.0.2.80 80 {\nprotocol TCP\ndelay_loop 10\n%s}\n"
    assert reactions(service % (check % (1, 30, 0) + check % (2, 1, 3))) == [
        (16, "delay_loop 10 + 3 * delay_before_retry 2"),
        (40, "delay_loop 10 + connect_timeout 30"),
        (10, "delay_loop 10"),
    ]
    assert reactions(service % (check % (2, 1, 3)))[1][1].endswith("1 + 3 * (delay_before_retry 2 + connect_timeout 1)")
    assert timers(compile_text(service % "real_server 10.0.0.1 80 {\n}\n", "file").configuration) == []
