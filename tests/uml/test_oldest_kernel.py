"""Run the eBPF data plane tests on the oldest available kernel: Linux 6.1 without a JIT compiler or BTF."""

from __future__ import annotations

import sys

import pytest

from tests.support.kernel import CommandResult

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("ebpf")]

PYTEST = (sys.executable, "-m", "pytest", "-q", "-rs", "--color=no", "-p", "no:cacheprovider")
TABLE_GROWTH = "tests/ebpf/test_table_growth.py"
"""These tests need a new kernel. Once its memory is fragmented, their pages exceed the host's ``vm.max_map_count``."""
TESTS = (
    "tests/ebpf",
    "tests/conformance/test_ebpf.py",
    "tests/conformance/test_ebpf_local_servers.py",
    f"--ignore={TABLE_GROWTH}",
)
PART_COUNT = 4
"""Each part must finish within the time limit of one kernel."""
PARTS = {str(part): (f"--part={part}/{PART_COUNT}", *TESTS) for part in range(1, PART_COUNT + 1)}
PARTS["table-growth"] = (TABLE_GROWTH,)


@pytest.mark.uml(sys.executable, "-m", "relevo", "doctor", "--load")
def test_the_verifier_accepts_the_programs(ran: CommandResult) -> None:
    (line,) = [line for line in ran.output.splitlines() if " plane ebpf " in line]
    assert line.startswith("ok"), ran.output
    assert "accepted by the verifier" in line


@pytest.mark.full
@pytest.mark.parametrize("part", [pytest.param(part, marks=pytest.mark.uml(*PYTEST, *tests)) for part, tests in PARTS.items()])
def test_ebpf_and_conformance_tests_pass(ran: CommandResult, part: str) -> None:
    """None of the tests may be skipped because the data plane is unavailable."""
    assert ran.status == 0, ran.output[-6000:]
    assert " passed" in ran.output
    assert "no eBPF data plane" not in ran.output, ran.output[-6000:]
    assert "no network namespaces" not in ran.output, ran.output[-6000:]
