"""Run the shell cases in ``tests/netns/cases``: public bug reports, reproduced with real daemons in network namespaces."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import PATH

CASES = sorted(path for path in (Path(__file__).parent / "cases").glob("*.sh") if path.name != "lib.sh")
LONG_CASES = (
    "check-edited-while-down",
    "dual-stack",
    "failing-master",
    "passive-checks",
    "passive-checks-flood",
    "single-node-restart",
    "two-masters",
)
MARKS = {"excluded-device-garp": pytest.mark.alone, **dict.fromkeys(LONG_CASES, pytest.mark.full)}
LIMIT_S = 180.0
PRIVATE_NETNS_DIRECTORY = (
    "unshare",
    "--mount",
    "sh",
    "-c",
    'mkdir -p /run/netns && mount -t tmpfs none /run/netns && exec bash "$0"',
)
"""Use a private /run/netns: ``ip`` prints errors if another test's namespace disappears while it reads the directory."""


@pytest.mark.slow
@pytest.mark.parametrize("case", [pytest.param(case, id=case.stem, marks=MARKS.get(case.stem, ())) for case in CASES])
def test_shell_case_prints_only_ok(case: Path, namespaces: None, ebpf: None) -> None:
    environment = {**os.environ, "RELEVO": str(Path(sys.executable).with_name("relevo")), "PY": sys.executable, "PATH": PATH}
    done = subprocess.run(
        [*PRIVATE_NETNS_DIRECTORY, str(case)], capture_output=True, text=True, env=environment, timeout=LIMIT_S, check=False
    )
    lines = (done.stdout + done.stderr).splitlines()
    assert lines
    assert [line for line in lines if not line.startswith("ok ")] == []
