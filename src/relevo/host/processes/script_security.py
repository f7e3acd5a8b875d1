"""Turns a configured script into a command that can be run: finds its program and its user, and applies the security checks.

    command = prepare(script, global_defs)  # HostError if it cannot or must not run
    await run_command(command, timeout_s=…)

With ``enable_script_security``, a script that would run as root is rejected if any other user could change it, its interpreter,
or a directory or symbolic link on the way to them. Call ``prepare`` before every run, because permissions and links change.
"""

from __future__ import annotations

import contextlib
import grp
import os
import pwd
import re
import stat
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from relevo.errors import HostError
from relevo.host.files.path_security import insecure_reason
from relevo.host.files.watched_files import read_head
from relevo.model import GlobalDefs, Script
from relevo.model.checks import MiscCheck
from relevo.model.script import DEFAULT_USER
from relevo.non_utf8 import decode_lossless, encode_lossless

DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""Search path for programs if PATH is not set."""
FILE_REDIRECTION: Final = "<"
"""Prefix of a script that is a file name: it succeeds if the file can be opened (keepalived.conf(5), "script")."""
SOCKET_REDIRECTION: Final = r"[<>]\s*/dev/(tcp|udp)/([^/]+)/([^/]+)"
"""A script that succeeds if a host and port can be connected to (bash(1), "REDIRECTION"), as in keepalived's samples."""
MAX_SHEBANG_BYTES: Final = 256
"""Bytes of a script in which the kernel looks for its interpreter (execve(2))."""
MAX_INTERPRETERS: Final = 8
"""Number of nested ``#!`` lines that are checked. The kernel follows five, and a script may name itself as its interpreter."""


class InsecureDependency(HostError):
    """The program is secure, but its interpreter or the file that it runs is not. keepalived would run it."""


class Identity(msgspec.Struct, frozen=True):
    uid: int
    gid: int
    groups: tuple[int, ...] = ()


class Command(msgspec.Struct, frozen=True):
    """A script that can run: its arguments, with the full path of the program first, and its user."""

    argv: tuple[str, ...]
    identity: Identity | None
    file: str = ""
    """The file to execute, if it differs from ``argv[0]`` because its symbolic links have been resolved."""

    def with_arguments(self, *arguments: str) -> Command:
        return Command((*self.argv, *arguments), self.identity, self.file)


def prepare(script: Script, defaults: GlobalDefs) -> Command:
    """Find the program and the user of a script; ``HostError`` if it cannot or must not run."""
    return prepare_as(identity_of(script.user, script.group, defaults), script, defaults)


def prepare_startable(script: Script, defaults: GlobalDefs) -> Command:
    """Like ``prepare``, but also raise ``HostError`` if the command could not be started now."""
    command = prepare(script, defaults)
    if problem := start_error(command):
        raise HostError(problem)
    return command


def prepare_as(identity: Identity | None, script: Script, defaults: GlobalDefs) -> Command:
    """Like ``prepare``, for a script whose user has already been looked up."""
    program = script.argv[0]
    if program in ("<", ">"):  # a space may follow the operator
        program = "".join(script.argv[:2])
    if is_redirection(program):
        return Command((program,), identity)
    if (path := _find_program(program)) is None:
        raise HostError(f"{program} is not in PATH")
    secure = defaults.enable_script_security and _runs_as_root(identity)
    file, arguments = target_of(path, secure=secure), script.argv[1:]
    for checked in dict.fromkeys((path, file)) if secure else ():
        if violation := _file_error(checked):
            raise HostError(violation)
        if violation := security_error((checked, *arguments)):
            raise InsecureDependency(violation)
    return Command((path, *arguments), identity, "" if file == path else file)


def use_scripts(scripts: Iterable[Script], defaults: GlobalDefs) -> None:
    """Resolve the links of these scripts for all runs until the next call, unless ``use_symlink_paths`` is set."""
    programs = () if defaults.processes.use_symlink_paths else {script.argv[0] for script in scripts}
    resolve_links(filter(None, map(_find_program, programs)))


def program_file(program: str) -> str | None:
    """Return the file that runs for the first word of a script, without any check; ``None`` if it is not in PATH."""
    path = _find_program(program)
    return None if path is None else target_of(path, secure=False)


def _runs_as_root(identity: Identity | None) -> bool:
    """Whether a script runs as the user root or the group root."""
    return os.geteuid() == 0 and (identity is None or 0 in (identity.uid, identity.gid))


def _find_program(program: str) -> str | None:
    if "/" in program:
        return program
    from shutil import which  # imported late: shutil loads three compression libraries

    return which(program, path=os.environ.get("PATH", DEFAULT_PATH))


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
        if group := group.removeprefix(":"):
            grp.getgrnam(group)
    except KeyError:
        return f"group '{group}'"
    return ""


def is_redirection(program: str) -> bool:
    """Whether a script is a redirection (``<FILE`` or ``</dev/tcp/HOST/PORT``) instead of a program."""
    return program.startswith(FILE_REDIRECTION) or re.fullmatch(SOCKET_REDIRECTION, program) is not None


def start_error(command: Command) -> str:
    """Return why a prepared command could not be started now; empty if it could."""
    program = command.file or command.argv[0]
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
    supplementary, group = supplementary or group.startswith(":"), group.removeprefix(":")
    gid = grp.getgrnam(group).gr_gid if group else entry.pw_gid
    return Identity(entry.pw_uid, gid, tuple(os.getgrouplist(user, entry.pw_gid)) if supplementary else ())


def security_error(argv: Sequence[str]) -> str:
    """Return an error if a user other than root could change the code that a command runs; otherwise an empty string."""
    for path in executed_files(argv):
        if error := _file_error(path):
            return error
    return ""


def _file_error(path: str) -> str:
    try:
        return insecure_reason(os.fsdecode(encode_lossless(path)))
    except (OSError, ValueError) as error:  # ValueError: the path has a NUL byte
        return f"{path}: {getattr(error, 'strerror', None) or error}"


def executed_files(argv: Sequence[str], depth: int = 0) -> Iterator[str]:
    """Yield the program of a command, the interpreter in its ``#!`` line, and the file that it runs if it is an interpreter.

    A file is read only after it has been yielded, so the caller can first check that no other user can change it.
    """
    yield argv[0]
    line = _first_line(argv[0]) or b""
    if line.startswith(b"#!") and (interpreter := line[2:].split()) and depth < MAX_INTERPRETERS:
        yield from executed_files([decode_lossless(word) for word in interpreter], depth + 1)
    if not (words := operands(argv)):
        return
    if os.path.basename(argv[0]) in LAUNCHERS:  # a name that is not in PATH may be an applet of busybox
        yield from executed_files((_find_program(words[0]) or f"/bin/{words[0]}", *words[1:]), depth)
    else:
        yield words[0]


# -- symbolic links in the paths of scripts ----------------------------------------------------------------------------


class _Target(NamedTuple):
    file: str
    is_secure: bool  # no other user could have chosen the file


_targets: dict[str, _Target] = {}
"""The targets of the scripts of the running configuration, by their configured path."""


def resolve_links(paths: Iterable[str]) -> None:
    """Resolve these paths for ``target_of``, and forget all earlier ones.

    This happens when a configuration comes into use, as in keepalived. A script then sees its resolved path in ``$0``, and a
    changed link takes effect at the next reload. With ``use_symlink_paths``, nothing is resolved in advance.
    """
    _targets.clear()
    for path in paths:
        with contextlib.suppress(OSError, ValueError):  # each run reports the error
            encoded = encode_lossless(path)
            is_secure = not insecure_reason(os.fsdecode(encoded))  # first: a secure path does not change afterwards
            _targets[path] = _Target(decode_lossless(_resolve(encoded)), is_secure)


def _resolve(path: bytes) -> bytes:
    """Return the real path of a file. It keeps the configured name if its directory has that too: scripts act on their name."""
    real = os.path.realpath(path, strict=True)
    named = os.path.join(os.path.dirname(real), os.path.basename(path))
    return named if os.path.realpath(named) == real else real


def target_of(path: str, *, secure: bool) -> str:
    """Return the file to execute for a path. If ``secure``, a target that another user could have chosen is not used.

    The result is the path itself if the target has been removed, as after the deployment of a new release.
    """
    target = _targets.get(path)
    if target is None or (secure and not target.is_secure) or not os.path.exists(encode_lossless(target.file)):
        return path
    return target.file


# -- the file that an interpreter runs, as in "/usr/bin/env bash -o pipefail FILE" -------------------------------------

LAUNCHERS: Final = ("env", "busybox")
"""The programs whose operand is another command line."""
_SHELLS: Final = r"(a|ba|da|k|z)?sh"


class _Options(NamedTuple):
    """Regular expressions for the options of an interpreter that change which word is its file."""

    with_value: str = ""  # the next word is the value of the option
    with_code: str = ""  # the code is on the command line or in a module, so there is no file


_INTERPRETERS: Final = {
    "env": _Options(r"-[iv]*[uC]|--unset|--chdir"),
    "busybox|tclsh": _Options(),
    _SHELLS: _Options(r"[-+][a-zA-Z]*[oO]|--rcfile|--init-file", r"-[a-zA-Z]*c[a-zA-Z]*"),
    "python": _Options(r"-[bBEIOqsSu]*[WX]", r"-[bBEIOqsSu]*[cm].*"),
    "perl|ruby": _Options(r"-[Ir]", r"-[alnptTw]*[eE].*"),
    "php": _Options(r"-[cd]", r"-r"),
    "lua|node": _Options(r"-[lr]|--require", r"-[ep]+|--(eval|print).*"),
}
"""The options by the name of the program, without its version number."""


def operands(argv: Sequence[str]) -> Sequence[str]:
    """Return the file that the interpreter in ``argv[0]`` runs, followed by its arguments; nothing if there is no such file."""
    name = os.path.basename(argv[0]).rstrip("0123456789.")
    options = next((options for pattern, options in _INTERPRETERS.items() if re.fullmatch(pattern, name)), None)
    if options is None:
        return ()
    words, has_code = list(argv[1:]), False
    while words and (words[0].startswith(("-", "+")) or (name == "env" and "=" in words[0])):
        option = words.pop(0)
        has_code = has_code or re.fullmatch(options.with_code, option) is not None
        if re.fullmatch(options.with_value, option):
            del words[:1]
        elif (name, option) == ("env", "-S"):
            words[:1] = " ".join(words[:1]).split()
    if has_code:  # shell code is not parsed, unless it is only the path of a program
        return words[:1] if words and re.fullmatch(_SHELLS, name) and re.fullmatch(r"/[\w./+-]+", words[0]) else ()
    return words
