"""Runs the tests that need process events in QEMU, because a kernel sends these events only to its initial namespaces."""

import os

import pytest

from tests.conftest import program
from tests.support.kernel import PYTEST, emulated_kernel, run_with_ipvs

pytestmark = [pytest.mark.full, pytest.mark.slow]

FILES = ("tests/interop/test_track_process_vs_keepalived.py", "tests/interop/test_unnecessary_keywords.py")


def test_process_tracking_with_the_kernels_events():
    if os.geteuid() != 0:
        pytest.skip("not root: no system can be booted")
    for name in ("mmdebstrap", "qemu-system-x86_64", "cpio", "keepalived"):
        program(name)
    result = run_with_ipvs([*PYTEST, *FILES, "-k", "track_process or tracked_process"], emulated_kernel)
    assert result.status == 0, result.output
    assert "skipped" not in result.output
