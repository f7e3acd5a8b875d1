"""Script users, and the checks of ``enable_script_security``."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from relevo.errors import HostError
from relevo.host.processes import resolve_script
from relevo.host.processes.resolve_script import (
    Command,
    Identity,
    find_identity,
    interpreted_files,
    prepare,
    security_error,
    start_error,
)
from relevo.model import GlobalDefs, Script
from tests.processes import write_script
from tests.unit.host.processes.test_run_command import ROOT_ONLY


@ROOT_ONLY
@pytest.mark.parametrize(("user", "group"), [("no-such-user", ""), ("nobody", "no-such-group")])
def test_unknown_user_or_group_is_an_error(user: str, group: str) -> None:
    with pytest.raises(KeyError, match="no-such"):
        find_identity(user, group)


@ROOT_ONLY
def test_default_script_user_is_used_if_it_exists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolve_script, "DEFAULT_USER", "no-such-user")
    assert find_identity("") is None
    monkeypatch.setattr(resolve_script, "DEFAULT_USER", "nobody")
    assert find_identity("") == find_identity("nobody")


def test_identity_is_unchanged_without_root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert find_identity("no-such-user") is None


@ROOT_ONLY
def test_parent_directories_and_symlink_target_must_be_owned_by_root(tmp_path: Path) -> None:
    inner = tmp_path / "inner"
    inner.mkdir()
    inner.chmod(0o777)
    safe = write_script(inner / "safe", "exit 0")
    assert security_error(safe, None) == f"{inner} is writable by users other than root"
    inner.chmod(0o755)
    os.chown(safe, 65_534, -1)
    assert security_error(safe, None) == f"{safe} is writable by users other than root"
    link = tmp_path / "link"
    link.symlink_to(safe)
    assert security_error(str(link), None) == f"{safe} is writable by users other than root"
    assert security_error(str(tmp_path / "missing"), None) == f"{tmp_path}/missing: No such file or directory"


@ROOT_ONLY
def test_script_in_sticky_root_directory_is_secure_as_in_keepalived(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    safe = write_script(shared / "safe", "exit 0")
    shared.chmod(0o1777)
    assert security_error(safe, None) == ""
    Path(safe).chmod(0o1777)
    assert security_error(safe, None) == f"{safe} is writable by users other than root", (
        "the sticky bit applies to directories only"
    )


@ROOT_ONLY
def test_script_writable_by_non_root_group_is_insecure(tmp_path: Path) -> None:
    one = write_script(tmp_path / "one", "exit 0")
    Path(one).chmod(0o775)
    os.chown(one, 0, 65_534)
    assert security_error(one, None) == f"{one} is writable by users other than root"


@ROOT_ONLY
def test_system_binary_and_non_root_script_pass_security_check(tmp_path: Path) -> None:
    assert security_error("/bin/sh", None) == ""
    assert security_error("/bin/sh", Identity(0, 0)) == ""
    one = write_script(tmp_path / "one", "exit 0")
    Path(one).chmod(0o777)
    assert security_error(one, Identity(65_534, 65_534)) == ""


@pytest.mark.parametrize(
    "before",
    ["/bin/sh", "/bin/bash -x", "/usr/bin/env bash", "/usr/bin/env -i A=1 python3.11 -u", "busybox sh"],
)
def test_file_run_by_an_interpreter_is_checked(tmp_path: Path, before: str) -> None:
    script = tmp_path / "script"
    script.touch()
    assert interpreted_files([*before.split(), str(script), "/etc/passwd"]) == [str(script)]


@pytest.mark.parametrize("line", ["/bin/sh -c true", "/bin/sh", "/usr/bin/logger SCRIPT", "/bin/sh missing", "/opt/mysh SCRIPT"])
def test_arguments_are_not_checked_without_interpreter_and_file(tmp_path: Path, line: str) -> None:
    assert interpreted_files(line.replace("SCRIPT", "/etc/passwd").split()) == []


@ROOT_ONLY
def test_world_writable_script_cannot_run_as_root_through_a_shell(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("#!/bin/sh\n")
    script.chmod(0o777)
    defaults = GlobalDefs(enable_script_security=True, script_user="root")
    with pytest.raises(HostError, match="is writable by users other than root"):
        prepare(Script(("/bin/sh", str(script))), defaults)
    script.chmod(0o755)
    assert prepare(Script(("/bin/sh", str(script))), defaults).argv == ("/bin/sh", str(script))


def test_supplementary_group_grants_execute_permission(tmp_path: Path) -> None:
    program = tmp_path / "script"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o710)
    group, other_id = program.stat().st_gid, 65_533
    assert start_error(Command((str(program),), Identity(other_id, other_id, (group,)))) == ""
    assert "is not executable" in start_error(Command((str(program),), Identity(other_id, other_id)))
