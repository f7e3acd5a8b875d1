"""The manual: every command, option, metric and path of the API has its place, and man(1) has nothing to complain about."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from relevo.web.api_routes import BASE, OPERATIONS
from tests.conftest import program

ROOT = Path(__file__).parents[1]
sys.path.insert(0, str(ROOT / "scripts"))

import man_pages  # noqa: E402 - the scripts are no package

MANUALS = man_pages.manuals()


@pytest.mark.parametrize("name", MANUALS)
def test_a_page_of_the_manual_has_no_fault(name: str) -> None:
    command = [program("man"), "--warnings", "-l", "-"]
    done = subprocess.run(command, check=False, capture_output=True, text=True, input=MANUALS[name], env={"LC_ALL": "C.UTF-8"})
    assert (done.returncode, done.stderr) == (0, "")
    assert "NAME" in done.stdout


def test_every_command_and_every_option_says_what_it_does() -> None:
    silent = [
        f"{name} {option}"
        for name, command in man_pages.commands()
        for option, says in man_pages.options(name, command)
        if not says
    ]
    assert silent == []
    assert [name for name, command in man_pages.commands() if not command.help] == []


def test_every_path_of_the_api_is_on_its_page() -> None:
    page = (ROOT / "docs" / "reference" / "api.md").read_text(encoding="utf-8")
    assert [each.path for each in OPERATIONS if f"`{BASE}{each.path}`" not in page] == []
