"""The login on a peer, with substitutes for ``ssh`` and ``sudo``. ``tests/system`` uses the real programs."""

import getpass
import os
import pwd
from pathlib import Path

import pytest

from relevo.cli.reload.distribution import shell
from relevo.cli.reload.distribution.shell import Operator, ShellError

SUDO = """
for attempt in 1 2 3; do
    printf %s "$3" >&2
    read -r password
    if [ "$password" = right ]; then shift 4; BY_SUDO=yes exec "$@"; fi
    echo "Sorry, try again." >&2
done
exit 1
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return a function that replaces a program with a script. The account on the peer is not root."""

    def install_script(name, script):
        Path(tmp_path, name).write_text(f"#!/bin/sh\n{script}\n")
        Path(tmp_path, name).chmod(0o755)

    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.delenv("SUDO_USER", raising=False)
    install_script("ssh", "echo banner >&2; exec sh")
    install_script("id", "echo 1000")
    install_script("sudo", SUDO)
    return install_script


def uses_sudo(operator, directory="/absent"):
    opened = operator.connect("192.0.2.2", directory)
    try:
        return opened.run('printf %s "${BY_SUDO:-}"') == b"yes"
    finally:
        opened.close()


@pytest.mark.usefixtures("install")
def test_password_is_typed_until_it_is_right_and_then_serves_all_peers(monkeypatch, tmp_path):
    typed = ["right", "wrong"]
    monkeypatch.setattr(getpass, "getpass", lambda _: typed.pop())
    operator = Operator(has_terminal=True)
    assert not uses_sudo(operator, str(tmp_path))
    assert [uses_sudo(operator), uses_sudo(operator)] == [True, True]


@pytest.mark.usefixtures("install")
@pytest.mark.parametrize(("has_terminal", "cause"), [(True, "Sorry, try again"), (False, "sudo needs a password")])
def test_wrong_or_missing_password_is_reported_without_the_password(monkeypatch, has_terminal, cause):
    monkeypatch.setattr(getpass, "getpass", lambda _: "secret")
    with pytest.raises(ShellError, match=cause) as failure:
        uses_sudo(Operator(has_terminal=has_terminal))
    assert "secret" not in str(failure.value)


@pytest.mark.parametrize(
    ("script", "cause"),
    [(r"printf 'Please log in as debian.\r\n'; exit 142", r"^Please log in as debian\.$"), ("exec cat", "^no response within")],
)
def test_forced_command_is_reported(install, monkeypatch, script, cause):
    monkeypatch.setattr(shell, "LOGIN_TIMEOUT_S", 0.5 if "cat" in script else 60)
    install("ssh", script)
    with pytest.raises(ShellError, match=cause):
        uses_sudo(Operator(has_terminal=False))


@pytest.mark.skipif(os.geteuid() != 0, reason="not root: the command cannot change its account")
def test_invoking_user_is_tried_before_root_and_prompts_come_last(monkeypatch):
    logins = []

    def refuse(argv, user=0, **_):
        logins.append((user, "BatchMode=yes" in argv))
        raise ShellError("Permission denied")

    monkeypatch.setenv("SUDO_USER", "nobody")
    monkeypatch.setattr(shell, "Shell", refuse)
    with pytest.raises(ShellError, match=r"^as nobody: Permission denied; as root: Permission denied$"):
        Operator(has_terminal=True).connect("192.0.2.2", "/")
    nobody = pwd.getpwnam("nobody").pw_uid
    assert logins == [(nobody, True), (0, True), (nobody, False)]
