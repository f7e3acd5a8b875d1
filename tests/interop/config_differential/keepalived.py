"""Parses files with the installed keepalived, in a sandbox that keeps their contents from affecting the host."""

from __future__ import annotations

import ctypes
import os
import re
import resource
import socket
import struct
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from relevo.host import libc
from tests.conftest import program
from tests.forked import in_child

Result = TypeVar("Result")

HOST: Final = "lb1"
INTERFACES: Final = ("eth0", "eth1", "eth2")
DIRECTORY: Final = Path("/run/judge")
"""The only writable directory. It holds the configuration file and its scripts."""
FILE: Final = DIRECTORY / "keepalived.conf"
MEMORY_LIMIT: Final = 1 << 30
"""Memory limit, for files whose macros expand without bound."""
MISSING_SCRIPTS: Final = DIRECTORY / "missing"
"""A script below this directory represents the missing script with the rest of its path."""
USERS: Final = {"root": 0, "daemon": 1, "keepalived_script": 990, "nobody": 65534}
"""Each user has a group with the same name and ID."""
EXTRA_ID: Final = 991
"""The ID of every other user and group, while it exists."""
PATH: Final = "/usr/bin:/bin"

_CLONE_NEWUTS: Final = 0x04000000
_END: Final = b"======< Status >======\n"
_FATAL_MESSAGES: Final = re.compile(
    "virtual router id must be set|Unknown interface|Non-existent interface|both use VRID|duplicate VRID"
    "|No VIP specified; at least one is required"
    "|Unicast instances must have|Non link-local address required"
)
"""Messages after which the daemon exits (vrrp_complete_init), although -t returns the same status as for other errors."""


class ParseResult(NamedTuple):
    """The result of parsing a file with keepalived. A negative ``status`` is the signal that killed it."""

    status: int
    messages: list[str]
    dump: str

    @property
    def runs(self) -> bool:
        """Whether a daemon would run with this file. If not, there is nothing to compare."""
        return self.status in (0, 5, 6) and bool(self.dump) and not any(map(_FATAL_MESSAGES.search, self.messages))


class Keepalived:
    """One keepalived process that parses files in sequence (``dump.c``)."""

    def __init__(self, library: Path) -> None:
        self._process = subprocess.Popen(
            [program("keepalived"), "-t", "-f", str(FILE)],
            env={"LD_PRELOAD": str(library), "PATH": PATH},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        resource.prlimit(self._process.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(self._process.pid, resource.RLIMIT_AS, (MEMORY_LIMIT, MEMORY_LIMIT))

    def read(self, text: str) -> ParseResult:
        requests, responses = self._process.stdin, self._process.stdout
        assert requests and responses
        FILE.write_bytes(text.encode("utf-8", "surrogateescape"))
        os.write(requests.fileno(), b"\n")
        output = bytearray()
        while (line := responses.readline()) != _END:
            assert line, f"keepalived has exited: {output.decode(errors='replace')}"
            output += line
        messages, mark, dump = output.decode("utf-8", "surrogateescape").partition("------< Global definitions")
        return ParseResult(int(responses.readline()), list(dict.fromkeys(messages.strip().splitlines())), mark + dump)

    def close(self) -> None:
        self._process.communicate()


def build_library(directory: Path) -> Path:
    """Compile ``dump.c``."""
    library = directory / "dump.so"
    source = Path(__file__).with_name("dump.c")
    compiler = [sys.executable, "-m", "ziglang", "cc", "-shared", "-fPIC", "-O2"]
    subprocess.run([*compiler, "-o", str(library), str(source)], check=True)
    return library


def run_in_sandbox(library: Path, work: Callable[[Keepalived], Result]) -> Result:
    """Run ``work`` in a sandboxed child process and return its result."""

    def sandboxed() -> Result:
        contents = library.read_bytes()  # read it first: it may be under /run
        _create_sandbox()
        (DIRECTORY / library.name).write_bytes(contents)
        keepalived = Keepalived(DIRECTORY / library.name)
        try:
            return work(keepalived)
        finally:
            keepalived.close()

    return in_child(sandboxed)


def add_interface(name: str) -> bool:
    """Add an isolated veth interface to the sandbox, unless one with that name exists. Return whether it was added."""
    present = [known for _, known in socket.if_nameindex()]
    if name not in present:
        number = len(present)
        commands = (
            f"link add name {name} up type veth peer name end{number}\n"
            f"link set end{number} up\naddress add 172.20.{number}.1/24 dev {name}\n"
        )
        subprocess.run([program("ip"), "-batch", "-"], input=commands, text=True, check=True)
    return name not in present


def remove_interface(name: str) -> None:
    subprocess.run([program("ip"), "link", "delete", "dev", name], check=True)


def set_extra_users(names: Iterable[str]) -> None:
    """Write the sandbox's user database: ``USERS``, and a user and a group for each further name."""
    users = {name: EXTRA_ID for name in names if ":" not in name} | USERS
    (DIRECTORY / "passwd").write_text("".join(f"{name}:x:{number}:{number}::/:/bin/sh\n" for name, number in users.items()))
    (DIRECTORY / "group").write_text("".join(f"{name}:x:{number}:\n" for name, number in users.items()))


def add_script(path: Path) -> None:
    """Add a script to the sandbox, because keepalived ignores missing scripts. It is never run."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("#!/bin/sh\n")
    path.chmod(0o755)


def _create_sandbox() -> None:
    """Isolate the network, hostname, user database and mounts. Host files stay readable; a new /run hides the host's sockets."""
    libc.unshare(libc.CLONE_NEWNET | libc.CLONE_NEWNS | _CLONE_NEWUTS)
    socket.sethostname(HOST)
    libc.make_mounts_private()
    _make_mounts_read_only()
    libc.mount("none", "/run", "tmpfs")
    os.umask(0o022)
    os.chmod("/run", 0o755)  # enable_script_security rejects scripts below directories that other users can write
    for name in ("check", "notify"):
        add_script(DIRECTORY / name)
    (DIRECTORY / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {HOST}\n")
    set_extra_users(())
    for name in ("hosts", "passwd", "group"):
        subprocess.run([program("mount"), "--bind", str(DIRECTORY / name), f"/etc/{name}"], check=True)
    for name in INTERFACES:
        add_interface(name)


def _make_mounts_read_only() -> None:
    """Call mount_setattr(2), which has the same system call number on all architectures."""
    number, current_directory, recursive, read_only = 442, -100, 0x8000, 1
    attributes = struct.pack("4Q", read_only, 0, 0, 0)
    call = ctypes.CDLL(None, use_errno=True).syscall
    if call(number, current_directory, b"/", recursive, attributes, ctypes.c_size_t(len(attributes))):
        raise OSError(ctypes.get_errno(), "cannot make the mounts read-only")
