"""Run the changes of the data plane that involve ``ipvs`` in a user-mode kernel, whose eBPF programs are tc filters."""

from __future__ import annotations

import shlex

import pytest

from tests.support.kernel import PYTEST, CommandResult


@pytest.mark.slow
@pytest.mark.usefixtures("modprobe")
@pytest.mark.uml("sh", "-c", f"modprobe -a ipv6 ip_vs && {shlex.join(PYTEST)} tests/netns/test_plane_changes.py -k ipvs")
def test_changes_from_and_to_ipvs(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "skipped" not in ran.output, ran.output[-6000:]
