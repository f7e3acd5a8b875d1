"""The program, the user, the symbolic links and the interpreter of a script, and its security checks."""

from __future__ import annotations

import asyncio
import os
import shlex
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.daemon.host_checks import list_references
from relevo.errors import HostError
from relevo.host.processes import script_security
from relevo.host.processes.run_command import run_for_output
from relevo.host.processes.script_security import (
    Command,
    Identity,
    InsecureDependency,
    executed_files,
    find_identity,
    missing_identity,
    operands,
    prepare,
    security_error,
    start_error,
    use_scripts,
)
from relevo.model import GlobalDefs, Script
from relevo.model.process import Processes
from tests.processes import ROOT_ONLY, write_script
from tests.unit.file_system import NOBODY, link
from tests.unit.in_process_daemon import FIRST, instance, service

RESOLVING = GlobalDefs(script_user="root", enable_script_security=True)
FOLLOWING = GlobalDefs(script_user="root", enable_script_security=True, processes=Processes(use_symlink_paths=True))


def writable(path: Path | str) -> str:
    return f"{path} is writable by users other than root"


@ROOT_ONLY
@pytest.mark.parametrize(("user", "group"), [("no-such-user", ""), ("nobody", "no-such-group")])
def test_unknown_user_or_group_is_an_error(user: str, group: str) -> None:
    with pytest.raises(KeyError, match="no-such"):
        find_identity(user, group)


@ROOT_ONLY
def test_default_script_user_is_used_if_it_exists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(script_security, "DEFAULT_USER", "no-such-user")
    assert find_identity("") is None
    monkeypatch.setattr(script_security, "DEFAULT_USER", "nobody")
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
    assert security_error([safe]) == writable(inner)
    inner.chmod(0o755)
    os.chown(safe, 65_534, -1)
    assert security_error([safe]) == writable(safe)
    link = tmp_path / "link"
    link.symlink_to(safe)
    assert security_error([str(link)]) == writable(safe)


@ROOT_ONLY
def test_script_in_sticky_root_directory_is_secure_as_in_keepalived(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    safe = write_script(shared / "safe", "exit 0")
    shared.chmod(0o1777)
    assert security_error([safe]) == ""
    Path(safe).chmod(0o1777)
    assert security_error([safe]) == writable(safe), "the sticky bit applies to directories only"


@ROOT_ONLY
def test_script_writable_by_non_root_group_is_insecure(tmp_path: Path) -> None:
    one = write_script(tmp_path / "one", "exit 0")
    Path(one).chmod(0o775)
    os.chown(one, 0, 65_534)
    assert security_error([one]) == writable(one)


@ROOT_ONLY
def test_system_binary_and_non_root_script_pass_security_check(tmp_path: Path) -> None:
    assert security_error(["/bin/sh"]) == ""
    one = write_script(tmp_path / "one", "exit 0")
    Path(one).chmod(0o777)
    assert prepare(Script((one,), "nobody"), GlobalDefs(enable_script_security=True)).argv == (one,)


@pytest.mark.parametrize(
    "before",
    [
        *("/bin/sh", "/bin/bash -x", "/usr/bin/env bash", "/usr/bin/env -i A=1 python3.11 -u", "busybox sh", "/usr/bin/env"),
        *("/bin/bash -euo pipefail", "/bin/sh --", "/bin/sh -c", "env -u HOME python3 -W ignore", "perl -I /opt -MData::Dumper"),
    ],
)
def test_file_run_by_an_interpreter_is_checked(tmp_path: Path, before: str) -> None:
    script = tmp_path / "script"  # it does not exist yet, but it may when the interpreter opens it
    assert list(executed_files([*before.split(), str(script), "/etc/passwd"]))[-1] == str(script)


@pytest.mark.parametrize(
    "line", ["/bin/sh -c true", "/bin/sh", "/usr/bin/logger SCRIPT", "/opt/python3 -m venv SCRIPT", "/opt/mysh SCRIPT"]
)
def test_arguments_are_not_checked_without_interpreter_and_file(tmp_path: Path, line: str) -> None:
    assert list(executed_files(line.replace("SCRIPT", "/etc/passwd").split())) == line.split()[:1]


@ROOT_ONLY
def test_world_writable_script_cannot_run_as_root_through_a_shell(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("#!/bin/sh\n")
    script.chmod(0o777)
    defaults = GlobalDefs(enable_script_security=True, script_user="root")
    with pytest.raises(InsecureDependency, match="is writable"):
        prepare(Script(("/bin/sh", str(script))), defaults)
    with pytest.raises(HostError) as direct:
        prepare(Script((str(script),)), defaults)
    assert direct.type is HostError  # keepalived rejects it too
    script.chmod(0o755)
    assert prepare(Script(("/bin/sh", str(script))), defaults).argv == ("/bin/sh", str(script))


def test_supplementary_group_grants_execute_permission(tmp_path: Path) -> None:
    program = tmp_path / "script"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o710)
    group, other_id = program.stat().st_gid, 65_533
    assert start_error(Command((str(program),), Identity(other_id, other_id, (group,)))) == ""
    assert "is not executable" in start_error(Command((str(program),), Identity(other_id, other_id)))


# -- links and directories of other users ----------------------------------------------------------------------------


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Create root's script ``root/script``, a directory ``user`` of another user, and root's sticky directory ``sticky``."""
    for name in ("root", "user", "sticky"):
        (tmp_path / name).mkdir(0o755)
    write_script(tmp_path / "root/script", "exit 0")
    os.chown(tmp_path / "user", NOBODY, NOBODY)
    (tmp_path / "sticky").chmod(0o1777)
    return tmp_path


@ROOT_ONLY
@pytest.mark.parametrize("interpreter", [(), ("/bin/sh",), ("/usr/bin/env", "-S", "sh -e")])
def test_every_link_on_the_way_to_a_script_is_checked(tree: Path, interpreter: tuple[str, ...]) -> None:
    paths = (
        link(tree / "user/file", tree / "root/script"),
        link(tree / "user/directory", tree / "root") + "/script",
        link(tree / "root/indirect", "../user/file"),
        link(tree / "root/to-user", tree / "user") + "/../root/script",
        str(tree / "user/missing"),
    )
    for path in paths:
        assert security_error([*interpreter, path]) == writable(tree / "user")


@ROOT_ONLY
def test_links_that_only_root_can_replace_are_secure(tree: Path) -> None:
    assert security_error([link(tree / "current", "root") + "/script"]) == ""
    assert security_error([link(tree / "sticky/link", "../current/./script")]) == ""
    assert security_error([link(tree / "root/unpacked", "script", NOBODY)]) == ""


@ROOT_ONLY
def test_link_of_another_user_and_missing_file_in_sticky_directory_are_insecure(tree: Path) -> None:
    theirs, missing = link(tree / "sticky/link", tree / "root/script", NOBODY), str(tree / "sticky/missing")
    assert security_error([theirs]) == f"{theirs} is a symbolic link that a user other than root can replace"
    assert security_error(["/bin/sh", missing]) == f"{missing} does not exist, and users other than root can create it"
    assert security_error(["/bin/sh", str(tree / "root/missing")]) == "", "only root can create it"


@ROOT_ONLY
def test_link_loop_and_nul_byte_are_reported(tree: Path) -> None:
    loop = link(tree / "root/loop", "loop")
    assert security_error([loop]) == f"{loop}: Too many levels of symbolic links"
    assert "null" in security_error(["/bin/\0"])


@ROOT_ONLY
def test_relative_path_is_checked_from_the_root_directory(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tree / "user")
    for argv in (["./script"], ["/bin/sh", "script"], ["../root/script"]):
        assert security_error(argv) == writable(tree / "user")
    assert security_error(["/bin/sh", "-c", "exit 0"]) == ""


@ROOT_ONLY
@pytest.mark.parametrize("line", ["#!USER/sh", "#! /usr/bin/env USER/sh", "#!/bin/sh USER/file"])
def test_interpreter_in_the_first_line_is_checked(tree: Path, line: str) -> None:
    script = tree / "root/script"
    script.write_text(line.replace("USER", str(tree / "user")))
    assert security_error([str(script)]) == writable(tree / "user")
    script.write_text(f"#!{script}")
    assert security_error([str(script)]) == "", "the check ends although the script is its own interpreter"


@ROOT_ONLY
def test_script_that_runs_with_the_group_root_is_checked_as_in_keepalived(tree: Path) -> None:
    with pytest.raises(HostError, match="is writable"):
        prepare(Script((str(tree / "user/script"),), "nobody", "root"), GlobalDefs(enable_script_security=True))


@ROOT_ONLY
def test_write_access_through_an_acl_is_insecure(tree: Path) -> None:
    directory, script = tree / "root", str(tree / "root/script")
    directory.chmod(0o775)
    assert security_error([script]) == ""
    entries = ((0x01, 7, -1), (0x02, 7, NOBODY), (0x04, 5, -1), (0x10, 7, -1), (0x20, 5, -1))  # setfacl -m u:nobody:rwx
    os.setxattr(directory, "system.posix_acl_access", struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *e) for e in entries))
    assert security_error([script]) == writable(directory)


@ROOT_ONLY
@pytest.mark.parametrize(
    ("names", "gid", "groups"),
    [("nobody", NOBODY, ()), ("nobody root", 0, ()), ("nobody :", NOBODY, (NOBODY, 77)), ("nobody :root", 0, (NOBODY, 77))],
)
@pytest.mark.parametrize(
    "text",
    [
        "global_defs {\nstartup_script /bin/true NAMES\n}",
        "global_defs {\nscript_user NAMES\nstartup_script /bin/true\n}",
        "vrrp_script S {\nscript /bin/true\nuser NAMES\n}\n" + instance(1, "track_script {\nS\n}"),
        service(80, FIRST, check="MISC_CHECK {\nmisc_path /bin/true\nuser NAMES\n}"),
    ],
    ids=["after the command", "script_user", "vrrp_script", "MISC_CHECK"],
)
def test_colon_before_the_group_selects_the_supplementary_groups(monkeypatch, text, names, gid, groups) -> None:
    monkeypatch.setattr(os, "getgrouplist", lambda user, gid: [gid, 77])
    configuration = compile_text(text.replace("NAMES", names), "keepalived.conf").configuration
    [(script, _, _)] = list_references.scripts(configuration)
    assert missing_identity(script.user, script.group) == ""
    assert prepare(script, configuration.global_defs).identity == Identity(NOBODY, gid, groups)


@pytest.fixture
def script(tmp_path: Path) -> Iterator[Script]:
    """Create two releases of a script that prints its release and its path. The link ``current`` leads to the first."""
    for release in ("old", "new"):
        (tmp_path / release).mkdir(0o755)
        write_script(tmp_path / release / "script", f"echo {release} $0")
    (tmp_path / "current").symlink_to("old")
    yield Script((f"{tmp_path}/current/script",))
    use_scripts((), RESOLVING)


def output(script: Script, defaults: GlobalDefs = RESOLVING) -> str:
    return asyncio.run(run_for_output(prepare(script, defaults), 30)).decode().strip()


def switch(link: Path, target: str) -> None:
    link.unlink()
    link.symlink_to(target)


def test_changed_link_takes_effect_at_the_next_reload(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    switch(tmp_path / "current", "new")
    assert output(script) == f"old {tmp_path}/old/script"
    use_scripts([script], RESOLVING)
    assert output(script) == f"new {tmp_path}/new/script"


def test_use_symlink_paths_follows_the_link_at_every_run(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    use_scripts([script], FOLLOWING)
    assert output(script, FOLLOWING) == f"old {tmp_path}/current/script"
    switch(tmp_path / "current", "new")
    assert output(script, FOLLOWING) == f"new {tmp_path}/current/script"


def test_link_is_followed_again_after_its_earlier_target_was_removed(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    switch(tmp_path / "current", "new")
    (tmp_path / "old/script").unlink()
    assert output(script) == f"new {tmp_path}/current/script"


@pytest.mark.usefixtures("script")
def test_script_keeps_the_name_of_a_link_in_its_own_directory(tmp_path: Path) -> None:
    (tmp_path / "old/master").symlink_to("script")
    (tmp_path / "backup").symlink_to("old/script")
    scripts = [Script((f"{tmp_path}/current/master",)), Script((f"{tmp_path}/backup",))]
    use_scripts(scripts, RESOLVING)
    assert list(map(output, scripts)) == [f"old {tmp_path}/old/master", f"old {tmp_path}/old/script"]


@pytest.mark.usefixtures("script")
def test_compiled_program_gets_its_configured_path_as_its_name(tmp_path: Path) -> None:
    (tmp_path / "shell").symlink_to("/bin/sh")
    program = Script((f"{tmp_path}/shell", "-c", "echo $0"))
    use_scripts([program], RESOLVING)
    switch(tmp_path / "shell", "/bin/false")
    assert output(program) == f"{tmp_path}/shell"


def test_script_without_shebang_runs_by_its_resolved_path(tmp_path: Path, script: Script) -> None:
    (tmp_path / "old/script").write_text("echo $0")
    use_scripts([script], RESOLVING)
    assert output(script) == f"{tmp_path}/old/script"


@ROOT_ONLY
def test_resolved_file_is_checked_at_every_run(tmp_path: Path, script: Script) -> None:
    use_scripts([script], RESOLVING)
    switch(tmp_path / "current", "new")
    os.chown(tmp_path / "old", 65_534, -1)
    with pytest.raises(HostError, match="/old is writable"):
        output(script)


@ROOT_ONLY
def test_target_that_another_user_could_choose_is_not_used_after_the_path_is_secured(tmp_path: Path, script: Script) -> None:
    tmp_path.chmod(0o777)
    use_scripts([script], RESOLVING)
    tmp_path.chmod(0o755)
    switch(tmp_path / "current", "new")
    assert output(script).startswith("new ")


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/bin/bash +x -o pipefail /a b", ["/a", "b"]),
        ("sh a=b c", ["a=b", "c"]),
        ("sh -c -e /a b", ["/a"]),
        ("sh -c '/a; /b'", []),
        ("sh -c", []),
        ("env -u A B=1 -S 'sh -e' '/a b'", ["sh", "-e", "/a b"]),
        ("python3.11 -S '/a b'", ["/a b"]),
        ("python -c /a", []),
        ("cat /a", []),
    ],
)
def test_options_and_inline_code_are_not_files(command, expected):
    assert list(operands(shlex.split(command))) == expected
