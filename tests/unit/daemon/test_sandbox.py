"""Tests the privilege table with a simulated intruder in each role, as root and as an ordinary user."""

from __future__ import annotations

import importlib.util
import os
import re
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo import config
from relevo.daemon import mail, sandbox
from relevo.daemon.components import ROLES, SUPERVISOR_CAPABILITIES
from relevo.daemon.config.compiler_process import COMPILER
from relevo.daemon.sandbox import Role, confine, identity
from relevo.host import libc
from relevo.host.processes import landlock, privileges, seccomp
from relevo.host.processes.landlock import READ
from tests.forked import in_child
from tests.sandbox_escape_attempts import attempts, files_in

USER = 65533
"""An ordinary user for tests that run as root."""

pytestmark = pytest.mark.skipif(
    landlock.version() < landlock.SCOPES_SINCE or not seccomp.available(), reason="needs Landlock with scopes, and libseccomp"
)


@pytest.fixture
def files() -> Iterator[dict[str, Path]]:
    with tempfile.TemporaryDirectory() as directory:  # pytest's directory is private to its user
        Path(directory).chmod(0o755)
        (Path(directory) / "inside").mkdir()
        yield files_in(Path(directory) / "inside")


@pytest.fixture
def victim() -> Iterator[int]:
    with subprocess.Popen(["sleep", "60"]) as process:
        yield process.pid
        assert process.poll() is None, "the intruder has killed it"
        process.kill()


def inside(role: Role, files: dict[str, Path], victim: int, *, as_user: bool = False) -> list[str]:
    """Return what an intruder achieves in a process with this role."""
    for module in (*sandbox.CODECS, *role.modules):  # the user may not be able to read them
        importlib.import_module(module)

    def confined() -> list[str]:
        if as_user:
            os.setgroups([])
            os.setresgid(USER, USER, USER)
            os.setresuid(USER, USER, USER)
        done = [f"refused: {each}" for each in confine(role)]
        wanted = identity(role)
        done += [f"user {ids}" for ids in ((os.geteuid(), os.getegid()),) if ids != wanted]
        return [*done, *attempts(role, files, victim)]

    return in_child(confined)


@pytest.mark.parametrize("role", ROLES, ids=lambda role: f"{role.name}-{len(role.capabilities)}")
@pytest.mark.parametrize("as_user", [False, True], ids=["root", "user"])
def test_sandbox_blocks_every_attempt(role: Role, as_user: bool, files: dict[str, Path], victim: int) -> None:
    if os.geteuid() != 0 and not as_user:
        pytest.skip("this test is for root")
    assert inside(role, files, victim, as_user=as_user and os.geteuid() == 0) == []
    assert files["open"].read_text() == "#!/bin/sh\n"


def test_attempts_succeed_without_the_sandbox(files: dict[str, Path], victim: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Shows that the previous test can fail."""
    monkeypatch.setattr(landlock, "restrict", os.close)
    assert {"read a file", "write to a file", "make a file"} <= set(inside(mail.ROLE, files, victim))
    monkeypatch.undo()
    monkeypatch.setattr(seccomp, "prepare", lambda *arguments, **named: None)
    found = inside(COMPILER, files, victim)
    assert {"fork", "socket of AF_INET", "socket of AF_UNIX"} <= set(found)


def test_every_role_has_a_user_of_its_own() -> None:
    names = {role.name: role.user for role in ROLES}
    numbers = {role.name: role.fallback_uid for role in ROLES}
    assert len(set(names.values())) == len(set(numbers.values())) == len(names)


def test_allowed_interface_ioctls_are_read_only() -> None:
    """Only SIOCG… (netdevice(7)). SIOCETHTOOL queries too, but with CAP_NET_ADMIN it can reconfigure a NIC."""
    of_interfaces = {name for name in sandbox.IOCTLS if name.startswith("SIOC")}
    assert {name for name in of_interfaces if not name.startswith("SIOCG")} == set()


def test_descriptors_opened_before_the_sandbox_stay_usable(tmp_path: Path) -> None:
    ours, theirs = socket.socketpair()
    (tmp_path / "file").write_text("content")
    with open(tmp_path / "file") as file:
        if os.fork() == 0:
            confine(COMPILER)
            theirs.sendall(file.read().encode())
            os._exit(0)
    theirs.close()
    assert ours.recv(100) == b"content"
    os.wait()


def test_files_granted_to_a_role_are_readable(tmp_path: Path) -> None:
    def confined() -> bytes:
        os.chdir(tmp_path)
        role = Role("test", "", os.geteuid(), "", calls=sandbox.BASE_CALLS | sandbox.IO_CALLS | sandbox.OPEN_CALLS)
        confine(role, ((tmp_path / "file", READ),))
        return Path("file").read_bytes()

    (tmp_path / "file").write_text("content")
    assert in_child(confined) == b"content"


def test_every_used_codec_is_preloaded() -> None:
    """Otherwise ``encoding="ascii"`` fails with "Permission denied" in a non-root daemon, when Python imports the codec."""
    sources = Path(config.__file__).parents[1].rglob("*.py")
    named = {each for path in sources for each in re.findall(r'(?:encoding=|coding\(|code\()"([a-z0-9_-]+)"', path.read_text())}
    assert {"ascii", "utf-8"} <= named
    script = (
        "import codecs, sys\nfrom relevo.daemon.config.compiler_process import COMPILER, sandbox\nsandbox.confine(COMPILER)\n"
        "sys.path_importer_cache.clear()\n[codecs.lookup(name) for name in sys.argv[1:]]\n"
    )
    done = subprocess.run([sys.executable, "-c", script, *sorted(named)], capture_output=True, text=True, check=False)
    assert done.stderr == ""


@pytest.mark.skipif(os.geteuid() != 0, reason="not root: workers keep this user")
def test_without_cap_kill_workers_keep_the_user_and_own_their_files(tmp_path: Path) -> None:
    def without_cap_kill() -> tuple[int, list[str]]:
        libc.keep_capabilities(SUPERVISOR_CAPABILITIES - {privileges.CAP_KILL})
        sandbox._missing_capabilities.cache_clear()
        sandbox.chown_to_role(mail.ROLE, tmp_path)
        return identity(mail.ROLE)[0], sandbox.unavailable_features(ROLES)[:1]

    os.chown(tmp_path, USER, USER)
    assert in_child(without_cap_kill) == (0, ["worker processes run as the daemon's user: missing capabilities CAP_KILL"])
    assert tmp_path.stat().st_uid == 0
