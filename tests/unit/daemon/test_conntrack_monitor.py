"""A full connection tracking table is reported with its cause on every data plane."""

import pytest

from relevo.config import compile_text
from relevo.daemon.conntrack_monitor import ConntrackMonitor
from relevo.firewall import service_connections
from relevo.host.network import conntrack
from relevo.model import Configuration
from relevo.model.problem_kinds import Level
from relevo.planes import registry
from tests.unit.daemon.fake_daemon import FakeDaemon


@pytest.fixture
def daemon(tmp_path, monkeypatch):
    monkeypatch.setattr(conntrack, "SYSCTLS", tmp_path)
    monkeypatch.setattr(service_connections, "CONNTRACK_SYSCTL", tmp_path / "conntrack")
    return FakeDaemon(tmp_path)


def monitor_of(daemon, plane, kind):
    text = f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\nlb_kind {kind}\nreal_server 10.0.0.1 80 {{\n}}\n}}\n"
    daemon.plane, daemon.configuration = registry.Choice(plane, ""), compile_text(text, "file").configuration
    return ConntrackMonitor(daemon)


async def level_at(monitor, count, limit=1000):
    (conntrack.SYSCTLS / "nf_conntrack_count").write_text(str(count))
    (conntrack.SYSCTLS / "nf_conntrack_max").write_text(str(limit))
    await monitor.snapshot()
    problems = list(monitor.daemon.problems.active())
    assert all("nf_conntrack_max" in str(problem.reason) for problem in problems)
    return problems[0].level if problems else None


async def test_filling_table_is_a_warning_and_then_critical_for_fullnat_on_ipvs(daemon):
    monitor = monitor_of(daemon, "ipvs", "FULLNAT")
    levels = [await level_at(monitor, count) for count in (899, 900, 989, 990, 945, 935, 855, 845)]
    assert levels == [None, Level.WARNING, Level.WARNING, Level.CRITICAL, Level.CRITICAL, Level.WARNING, Level.WARNING, None]
    assert await level_at(monitor, 990, limit=0) is None


@pytest.mark.parametrize(("plane", "kind"), [("ipvs", "NAT"), ("ipvs", "DR"), ("ebpf", "FULLNAT"), ("proxy", "NAT")])
async def test_table_that_only_the_host_needs_is_a_warning_while_there_are_services(daemon, plane, kind):
    monitor = monitor_of(daemon, plane, kind)
    assert await level_at(monitor, 1000) is Level.WARNING
    daemon.configuration = Configuration()
    assert await level_at(monitor, 1000) is None


async def test_missing_module_is_no_problem_but_an_unreadable_count_is(daemon, tmp_path):
    monitor = monitor_of(daemon, "ebpf", "NAT")
    await monitor.snapshot()
    assert not list(daemon.problems.active())
    (tmp_path / "nf_conntrack_count").mkdir()
    await monitor.snapshot()
    assert ["cannot read" in str(problem.reason) for problem in daemon.problems.active()] == [True]
