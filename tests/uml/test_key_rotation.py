"""Run the key rotation with ``ipvs`` in a user-mode kernel."""

from __future__ import annotations

import shlex

import pytest

from tests.support.kernel import PYTEST, CommandResult

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.usefixtures("modprobe")]

COMMAND = shlex.join([*PYTEST, "tests/netns/test_key_rotation.py", "-k", "ipvs"])


@pytest.mark.uml("sh", "-c", f"modprobe -a ipv6 ip_vs && {COMMAND}")
def test_key_rotation_with_ipvs(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "1 passed" in ran.output, ran.output[-6000:]
