"""The ipvs data plane in a user-mode kernel, because few test hosts have IPVS."""

from __future__ import annotations

import sys

import pytest

from tests.scale import sized
from tests.support.kernel import PYTEST, CommandResult, recent_kernel

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("modprobe")]

RELEVO = (sys.executable, "-m", "relevo")
PLANE = ("tests/conformance/test_ipvs.py", "tests/conformance/test_ipvs_entries.py", "tests/netns/test_ipvs_notify_scripts.py")
FILES = ("examples/two-node-nat/master.conf", "examples/two-node-nat/backup.conf")


@pytest.mark.uml(
    *PYTEST,
    *sized(
        ("tests/interop/command_lines/test_ipvsadm.py",), ("tests/interop/command_lines", "tests/netns/test_faq_scenarios.py")
    ),
    *PLANE,
)
def test_ipvs_data_plane_passes_conformance_faq_and_ipvsadm_tests(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert " passed" in ran.output
    assert "does not support IPVS" not in ran.output, "nothing was tested"


@pytest.mark.full
@pytest.mark.uml("sh", "tests/uml/host_warnings.sh", sys.executable)
def test_ipvs_host_warnings_appear_in_check_doctor_status_and_log(ran: CommandResult) -> None:
    outputs = dict(part.split("\n", 1) for part in ran.output.split("== ")[1:])
    assert sorted(outputs) == ["check", "doctor", "log", "status"], ran.output[-6000:]
    assert all(word in output for word in ("ip_forward", "IPsec", "VRF red") for output in outputs.values()), ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_connection_survival.py")
def test_transfers_survive_failover_between_data_planes_and_keepalived(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert " passed" in ran.output
    assert "does not support IPVS" not in ran.output, "most tests were skipped"


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_maintenance.py", "-k", "ipvs")
def test_drain_waits_until_a_server_is_idle_and_rolling_maintenance_fails_no_request(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "4 passed" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_master_change.py", "-k", "ipvs and not partition")
def test_change_of_the_master_loses_no_connection(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "4 passed" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_ipvs_pair.py")
def test_preemption_needs_forwarding_and_a_master_ignores_sync_messages(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "1 passed" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_closed_udp_port.py", "-k", "ipvs", kernel=recent_kernel)
def test_udp_server_with_a_closed_port_leaves_service_despite_a_stream(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "2 passed" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_path_check.py", "-k", "ipvs")
def test_service_without_successful_clients_is_critical(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "2 passed" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_traffic_figures.py::test_dashboard_matches_the_load[ipvs]")
def test_dashboard_figures_match_the_load(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "1 passed" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*RELEVO, "lab", "drill", "--details", "--speed-up", "10", *FILES)
def test_the_drill_passes(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "data plane ipvs" in ran.output


@pytest.mark.uml(*PYTEST, "tests/ebpf/test_ipvs_reset_filter.py", "-k", "kernel_modules")
def test_reset_filter_loads_its_kernel_modules_in_advance(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "1 passed" in ran.output, ran.output[-6000:]
