"""The setup steps of each make target, and the error message if setup is not possible."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.conftest import program

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("targets", "steps"),
    [
        ("setup quick check format docs site fuzz coverage", ["python dev"]),
        ("test bench soak", ["system dev", "python dev"]),
        ("proof", ["system dev", "python dev", "system proof"]),
        ("demo", ["system lab", "python lab"]),
    ],
)
def test_target_sets_up_only_its_own_requirements(targets: str, steps: list[str], tmp_path: Path) -> None:
    for target in targets.split():
        command = [program("make"), "-n", f"VENV={tmp_path}", target]
        made = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
        assert re.findall(r'scripts/setup "\S+" (.+)', made.stdout) == steps, target


def test_missing_venv_module_error_names_the_debian_package(tmp_path: Path) -> None:
    python = tmp_path / "python3"
    python.write_text("#!/bin/sh\ncase $2 in *ensurepip*) exit 1 ;; esac\n")
    python.chmod(0o755)
    done = subprocess.run(
        ["scripts/setup", tmp_path / "venv", "python", "dev"],
        cwd=ROOT,
        env={**os.environ, "PYTHON": str(python)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert done.stderr == "setup: Python's module venv is missing (Debian: apt-get install python3-venv)\n"
    assert not (tmp_path / "venv").exists()
