"""Compare Relevo's health checks with keepalived's, which need IPVS, in a user-mode kernel."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.support.kernel import PYTEST, CommandResult, debian_13_kernel, recent_kernel

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("modprobe")]


@pytest.mark.uml(*PYTEST, "tests/interop/test_checks_vs_keepalived.py", "-k", "keepalived_results")
def test_misbehaving_servers_get_the_same_check_status_as_with_keepalived_except_as_documented(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-12_000:]
    assert "2 passed" in ran.output
    assert "skipped" not in ran.output, ran.output[-6000:]


@pytest.mark.uml("sh", "-c", 'modprobe -a ipv6 ip_vs && exec "$@"', "sh", *PYTEST, "tests/netns/test_ipvs_handshakes.py")
def test_ipvs_observes_handshakes_with_every_forwarding_method(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "does not support IPVS" not in ran.output, "nothing was tested"


@pytest.mark.full
@pytest.mark.uml(
    "sh",
    "-c",
    'modprobe -a ipv6 ip_vs && exec "$@"',
    "sh",
    *PYTEST,
    "tests/netns/test_ipvs_handshakes.py",
    kernel=debian_13_kernel,
)
def test_ipvs_observes_handshakes_with_tcx(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "does not support IPVS" not in ran.output, "nothing was tested"


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/ebpf/test_ipvs_handshake_attachments.py", "-k", "vlan", kernel=recent_kernel)
def test_ipvs_observes_handshakes_on_vlans_and_bonds(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "skipped" not in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(
    *PYTEST,
    "tests/interop/test_real_servers.py::test_check_results_match_keepalived",
    "tests/interop/test_regex_stack.py::test_keepalived_needs_regex_stack_for_that_regex",
    "tests/interop/test_dumps_vs_keepalived.py::test_checker_and_bfd_dumps_have_a_subset_of_keepalived_lines",
    "tests/interop/test_scripts_vs_keepalived.py::test_virtual_server_scripts_get_the_same_environment_as_in_keepalived",
)
def test_real_servers_and_scripts_behave_as_with_keepalived(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-12_000:]
    assert "4 passed" in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/interop/test_pools_vs_keepalived.py")
def test_ipvs_tables_match_keepalived_after_every_event_of_many_scenarios(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-12_000:]
    assert " passed" in ran.output
    assert "skipped" not in ran.output, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(
    "env", "PLANE=ipvs", f"PY={sys.executable}", f"RELEVO={Path(sys.executable).with_name('relevo')}",
    "bash", "tests/netns/cases/passive-checks.sh",
)  # fmt: skip
def test_passive_checks_and_their_problems_work_on_ipvs(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]


@pytest.mark.full
@pytest.mark.uml(*PYTEST, "tests/netns/test_server_roles.py", "-k", "ipvs")
def test_single_writer_and_backup_servers_work_on_ipvs(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "2 passed" in ran.output, ran.output[-6000:]
