"""The effect of IPVS sysctls and timeouts on the eBPF data plane."""

from __future__ import annotations

import asyncio

import pytest

from relevo.model import PlaneTimeouts, Sysctl
from relevo.model.service_table import PlaneSettings
from relevo.planes.ebpf.layout import SettingFlag, TcpState
from tests.ebpf.packets import PASS, REDIRECT, Director, syn


def set_sysctl(director: Director, name: str, *values: int) -> list[str]:
    return asyncio.run(director.plane.set_sysctls([Sysctl(name, values)]))


def test_sloppy_tcp_opens_mid_stream_and_can_be_turned_off(director: Director) -> None:
    director.serve()
    for value, verdict in ((1, REDIRECT), (0, PASS)):
        assert set_sysctl(director, "sloppy_tcp", value) == []
        assert director.run(syn(flags="A"))[0] == verdict
        director.delete_all()


def test_expire_nodest_conn_0_keeps_orphans_as_in_ipvs(director: Director) -> None:
    default = director.settings.flags
    assert set_sysctl(director, "expire_nodest_conn", 0) == []
    assert director.settings.flags != default
    assert set_sysctl(director, "expire_nodest_conn", 1) == []
    assert director.settings.flags == default


def test_sync_threshold_sets_threshold_and_period(director: Director) -> None:
    assert set_sysctl(director, "sync_threshold", 2, 100) == []
    assert (director.settings.sync_threshold, director.settings.sync_period) == (2, 100)


def test_sync_refresh_period_is_in_seconds(director: Director) -> None:
    wanted = [Sysctl("sync_refresh_period", (8,)), Sysctl("sync_retries", (2,)), Sysctl("sync_persist_mode", (1,))]
    assert asyncio.run(director.plane.set_sysctls(wanted)) == []
    assert (director.settings.sync_refresh, director.settings.sync_retries) == (8 * director.settings.hz, 2)
    assert director.settings.flags & SettingFlag.SYNC_TEMPLATES_ONLY
    assert 0.1 < (1 << director.settings.tick_shift) / director.settings.hz < 0.4


@pytest.mark.parametrize("value", [1, 2])
def test_secure_tcp_by_memory_pressure_is_rejected_with_a_hint(director: Director, value: int) -> None:
    (reason,) = set_sysctl(director, "secure_tcp", value)
    assert "use 0 or 3" in reason


def test_timeouts_change_individually_and_apply_from_the_next_packet(director: Director) -> None:
    director.serve()
    director.run_segments("S", "A")
    asyncio.run(director.plane.set_timeouts(PlaneTimeouts(tcp_s=7200)))
    director.run(syn(flags="A"))
    assert director.expires_in(director.connection()) == 7200
    buckets = director.instance.maps["buckets"].max_entries
    assert asyncio.run(director.plane.settings()) == PlaneSettings(buckets, PlaneTimeouts(7200, 120, 300))
    assert director.settings.timeout[TcpState.FIN_WAIT] == 120 * director.settings.hz


def test_longest_timeout_fits_the_clock_range(director: Director) -> None:
    director.serve()
    director.settings.hz, default = 1000, director.settings.hz
    asyncio.run(director.plane.set_timeouts(PlaneTimeouts(tcp_s=2_678_400)))
    director.settings.hz = default
    director.run_segments("S", "A", "A")
    assert director.connection().state == TcpState.ESTABLISHED
    assert director.expires_in(director.connection()) > 86_400


def test_a_sysctl_that_is_no_longer_configured_is_reset(director: Director) -> None:
    wanted = [
        Sysctl("sloppy_tcp", (1,)),
        Sysctl("expire_nodest_conn", (0,)),
        Sysctl("sync_threshold", (9, 99)),
        Sysctl("sync_refresh_period", (5,)),
    ]
    assert asyncio.run(director.plane.set_sysctls(wanted)) == []
    assert bytes(director.settings) != director._default_settings
    assert asyncio.run(director.plane.set_sysctls([])) == []
    assert bytes(director.settings) == director._default_settings


def test_timeouts_of_a_previous_daemon_are_reset(director: Director) -> None:
    asyncio.run(director.plane.set_timeouts(PlaneTimeouts(7, 7, 7)))
    director.instance.reset_timeouts()
    assert bytes(director.settings) == director._default_settings
