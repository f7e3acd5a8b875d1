"""Run the changes of the data plane that involve ``ipvs`` in a user-mode kernel, whose eBPF programs are tc filters."""

from __future__ import annotations

import shlex

import pytest

from tests.support.kernel import PYTEST, CommandResult

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("modprobe")]


def running(selection: str) -> pytest.MarkDecorator:
    command = shlex.join([*PYTEST, "tests/netns/test_plane_changes.py", "-k", selection])
    return pytest.mark.uml("sh", "-c", f"modprobe -a ipv6 ip_vs && {command}")


def assert_passed(ran: CommandResult) -> None:
    assert ran.status == 0, ran.output[-6000:]
    assert "skipped" not in ran.output, ran.output[-6000:]


@running("ipvs and not all_six")
def test_single_changes_with_ipvs(ran: CommandResult) -> None:
    assert_passed(ran)


@pytest.mark.full
@running("all_six")
def test_all_six_changes_after_each_kind_of_stop(ran: CommandResult) -> None:
    assert_passed(ran)
