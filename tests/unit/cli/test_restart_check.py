"""The check that decides whether a package upgrade restarts the service. ``tests/packages`` runs it in real upgrades."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import Mock, call

import pytest

from relevo.cli import restart_check
from relevo.cli.restart_check import restart_error

VALID = "vrrp_instance VI_1 {\n interface eth0\n virtual_router_id 51\n virtual_ipaddress {\n  192.0.2.9\n }\n}\n"
WARNING = VALID + "global_defs {\n lvs_id OLD\n}\n"
FATAL_ON_ONE_NODE = VALID + "@one includem /missing\n"


@pytest.mark.parametrize(
    ("options", "text", "reason"),
    [
        ("run", WARNING, ""),
        ("run --strict", WARNING, "(--strict)"),
        ("run", VALID.removesuffix("}\n"), "vrrp_instance"),
        ("run", VALID.replace("192.0.2.9", "192.0.2.9\n192.0.2.999"), "192.0.2.999"),
        ("run -i one", FATAL_ON_ONE_NODE, "/missing"),
        ("--dont-fork -i one", FATAL_ON_ONE_NODE, "/missing"),
        ("--dont-fork -i two", FATAL_ON_ONE_NODE, ""),
        ("--all-config", VALID + "include /missing\n", "/missing"),
        ("run --unknown", VALID, "cannot parse the command line"),
    ],
)
def test_file_is_validated_with_the_options_of_the_daemon(options: str, text: str, reason: str, tmp_path: Path) -> None:
    (file := tmp_path / "conf").write_text(text)
    error = restart_error(["python3", "script", *options.split(), "-f", str(file)])
    assert reason in error
    assert bool(error) == bool(reason), error


def test_file_is_read_with_the_user_groups_and_command_line_of_the_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = Mock(fsdecode=os.fsdecode)
    calls.restart_error.side_effect = ["", "line 3"]
    monkeypatch.setattr(restart_check, "os", calls)
    monkeypatch.setattr(restart_check, "restart_error", calls.restart_error)
    process = str(tmp_path)  # an absolute path replaces /proc
    with pytest.raises(SystemExit, match="cannot inspect the daemon"):
        restart_check.main(process)
    (tmp_path / "cmdline").write_text("python\0relevo\0run\0")
    (tmp_path / "status").write_text("Uid: 1 2\nGid: 3 4\nGroups: 5 6\n")
    restart_check.main(process)
    assert calls.mock_calls == [
        call.setgroups([5, 6]),
        call.setgid(3),
        call.setuid(1),
        call.restart_error(["python", "relevo", "run"]),
    ]
    with pytest.raises(SystemExit, match="relevo: line 3"):
        restart_check.main(process)
