"""Turns a configured script into a command that can be run: finds its program and its user, and applies the security checks.

    command = prepare(script, global_defs)  # HostError if it cannot or must not run
    await run_command(command.argv, timeout_s=…, identity=command.identity)

With ``enable_script_security``, a script that would run as root is rejected if any other user could change it.
"""

from __future__ import annotations

import grp
import itertools
import os
import pwd
import re
import stat
from collections.abc import Sequence
from typing import Final

import msgspec

from relevo.errors import HostError
from relevo.host.files.watched_files import read_head
from relevo.model import GlobalDefs, Script
from relevo.model.checks import MiscCheck
from relevo.model.script import DEFAULT_USER
from relevo.non_utf8 import decode_lossless, encode_lossless

DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""Search path for programs if PATH is not set."""
INTERPRETERS: Final = r"env|(ba|da|k|z)?sh|busybox|(python|perl|ruby|php|lua|node|tclsh)[0-9.]*"
"""The programs that run the file in their first argument, which the security check must therefore cover too."""
FILE_REDIRECTION: Final = "<"
"""Prefix of a script that is a file name: it succeeds if the file can be opened (keepalived.conf(5), "script")."""
SOCKET_REDIRECTION: Final = r"[<>]\s*/dev/(tcp|udp)/([^/]+)/([^/]+)"
"""A script that succeeds if a host and port can be connected to (bash(1), "REDIRECTION"), as in keepalived's samples."""
MAX_SHEBANG_BYTES: Final = 256
"""Bytes of a script in which the kernel looks for its interpreter (execve(2))."""


class Identity(msgspec.Struct, frozen=True):
    uid: int
    gid: int
    groups: tuple[int, ...] = ()


class Command(msgspec.Struct, frozen=True):
    """A script that can run: its arguments, with the full path of the program first, and its user."""

    argv: tuple[str, ...]
    identity: Identity | None


def prepare(script: Script, defaults: GlobalDefs) -> Command:
    """Find the program and the user of a script; ``HostError`` if it cannot or must not run."""
    identity = identity_of(script.user, script.group, defaults)
    program = script.argv[0]
    if program in ("<", ">"):  # a space may follow the operator
        program = "".join(script.argv[:2])
    if is_redirection(program):
        return Command((program,), identity)
    if "/" not in program:
        from shutil import which  # imported late: shutil loads three compression libraries

        path = which(program, path=os.environ.get("PATH", DEFAULT_PATH))
        if path is None:
            raise HostError(f"{program} is not in PATH")
        program = path
    if defaults.enable_script_security:
        for path in (program, *interpreted_files(script.argv)):
            if violation := security_error(path, identity):
                raise HostError(violation)
    return Command((program, *script.argv[1:]), identity)


def script_of(check: MiscCheck) -> Script:
    """Return the script of a check, without the words after ``misc_path COMMAND`` if they name no user on this host."""
    script = check.script
    return Script(script.argv) if check.user_optional and missing_identity(script.user, script.group) else script


def identity_of(user: str, group: str, defaults: GlobalDefs) -> Identity | None:
    """Return the user and group of a script or FIFO, or raise ``HostError``. Its own user overrides all of ``script_user``."""
    if not user:
        user, group = defaults.script_user, group or defaults.script_group
    try:
        return find_identity(user, group, supplementary=defaults.processes.supplementary_groups)
    except KeyError as error:
        raise HostError(f"no such user or group: {error}") from None


def missing_identity(user: str, group: str) -> str:
    """Return the user or group that does not exist on this host, or an empty string if both exist or no user is given."""
    if not user:
        return ""
    try:
        pwd.getpwnam(user)
    except KeyError:
        return f"user '{user}'"
    try:
        if group:
            grp.getgrnam(group)
    except KeyError:
        return f"group '{group}'"
    return ""


def is_redirection(program: str) -> bool:
    """Whether a script is a redirection (``<FILE`` or ``</dev/tcp/HOST/PORT``) instead of a program."""
    return program.startswith(FILE_REDIRECTION) or re.fullmatch(SOCKET_REDIRECTION, program) is not None


def start_error(command: Command) -> str:
    """Return why a prepared command could not be started now; empty if it could."""
    program = command.argv[0]
    if is_redirection(program):
        return ""
    try:
        file = os.stat(encode_lossless(program))
    except OSError as error:
        return f"{program}: {error.strerror}"
    if not stat.S_ISREG(file.st_mode):
        return f"{program} is not a regular file"
    identity = command.identity or Identity(os.geteuid(), os.getegid(), tuple(os.getgroups()))
    # As in the kernel, the user's first matching class decides; for root any execute bit will do (path_resolution(7)).
    mask = stat.S_IXOTH
    if identity.uid == 0:
        mask = stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH
    elif identity.uid == file.st_uid:
        mask = stat.S_IXUSR
    elif file.st_gid in (identity.gid, *identity.groups):
        mask = stat.S_IXGRP
    return _shebang_error(program) if file.st_mode & mask else f"{program} is not executable by the script's user"


def _shebang_error(program: str) -> str:
    line = _first_line(program) or b""
    interpreter = line[2:].replace(b"\t", b" ").strip(b" ").partition(b" ")[0] if line.startswith(b"#!") else b""
    # The kernel treats the CR as part of the interpreter's name, and the shell as part of each line's last word.
    if (interpreter or line).endswith(b"\r"):
        return f"{program} has Windows (CRLF) line endings"
    is_missing = interpreter and not os.path.exists(interpreter)
    return f"its interpreter {decode_lossless(interpreter)} does not exist" if is_missing else ""


def needs_shell(program: str) -> bool:
    """Whether a file is text without a shebang line. keepalived runs such a file with the shell, as execvp(3) does."""
    line = _first_line(program)
    return line is not None and not (line.startswith(b"#!") and line[2:].strip())


def _first_line(program: str) -> bytes | None:
    """Return the first line of a text file; ``None`` if the file is binary or unreadable."""
    beginning = read_head(os.fsdecode(encode_lossless(program)), MAX_SHEBANG_BYTES)
    if beginning is None:
        return None
    line = beginning.partition(b"\n")[0]
    return None if b"\0" in line else line


def find_identity(user: str, group: str = "", *, supplementary: bool = False) -> Identity | None:
    """Look up ``user``, by default ``DEFAULT_USER``, with ``group`` or else the user's own; ``KeyError`` if one is unknown.

    ``None`` means keeping this process's identity: it is not root, or no user is named and the default one does not exist.
    """
    if os.geteuid() != 0:
        return None
    if not user:
        try:
            pwd.getpwnam(DEFAULT_USER)
        except KeyError:
            return None
        user = DEFAULT_USER
    entry = pwd.getpwnam(user)
    gid = grp.getgrnam(group).gr_gid if group else entry.pw_gid
    return Identity(entry.pw_uid, gid, tuple(os.getgrouplist(user, gid)) if supplementary else ())


def interpreted_files(argv: Sequence[str]) -> list[str]:
    """Return the script file that an interpreter at the start of a command line runs, if there is one."""
    words = list(argv)
    while words and re.fullmatch(INTERPRETERS, os.path.basename(words[0])):  # they may be chained: env PATH=/bin sh FILE
        words = list(itertools.dropwhile(lambda word: word.startswith("-") or "=" in word, words[1:]))
        if words and os.path.isfile(encode_lossless(words[0])) and "/" in words[0]:
            return words[:1]
    return []


def security_error(path: str, identity: Identity | None) -> str:
    """Return an error if a program would run as root and another user could modify it; otherwise an empty string."""
    if os.geteuid() != 0 or (identity is not None and identity.uid != 0):
        return ""
    part = os.path.realpath(encode_lossless(path))
    while True:  # the file, then each parent directory: write access to a directory allows replacing its entries
        try:
            status = os.stat(part)
        except OSError as error:
            return f"{decode_lossless(part)}: {error.strerror}"
        writable = status.st_mode & stat.S_IWOTH or (status.st_mode & stat.S_IWGRP and status.st_gid != 0)
        # In root's sticky directories, such as /tmp, other users cannot replace root's files.
        sticky = stat.S_ISDIR(status.st_mode) and status.st_mode & stat.S_ISVTX
        if status.st_uid != 0 or (writable and not sticky):
            return f"{decode_lossless(part)} is writable by users other than root"
        if part == b"/":
            return ""
        part = os.path.dirname(part)
