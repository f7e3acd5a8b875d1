"""Where a daemon that is started as keepalived has its PID files, its sockets and its state.

Several keepaliveds can share a machine, if each has its own PID file, ``instance`` or network namespace. The same options must
keep several Relevos apart. So the PID files are where keepalived has them, and such a daemon also gets its own folders.
"""

from __future__ import annotations

import hashlib
import os
import re
from pathlib import Path
from typing import Final

from relevo.compat.keepalived.options import Arguments
from relevo.host.files import state_mark
from relevo.host.files.folders import private_directory, runtime_directory
from relevo.host.files.state_folder import state_directory
from relevo.model.process import Processes

PID_FOLDER: Final = "/run"
MAX_NAME: Final = 40
"""Characters of a PID file's name that go into a folder's name: the path of a socket may have 107 bytes (unix(7))."""
DAEMONS: Final = frozenset((b"keepalived", b"relevo", b"relevo-keepalived"))
"""The names of programs by which a process is recognised as a daemon."""


def pid_files_of(arguments: Arguments, processes: Processes) -> dict[str, Path]:
    """Return the PID file of each process: as the options name it, else where keepalived has it."""
    folder = Path(PID_FOLDER)
    namespace = _namespace(arguments, processes)
    if processes.use_pid_dir or processes.instance or namespace:
        # keepalived mounts the namespace's folder over the one above, for itself alone (core/namespaces.c, set_run_mount).
        folder = folder / "keepalived" / os.path.basename(namespace)
    suffix = f"_{processes.instance}" if processes.instance else ""
    return {  # the names that keepalived writes; its manual page has other names
        "main": Path(arguments.value("pid") or folder / f"keepalived{suffix}.pid"),
        "director": Path(arguments.value("vrrp_pid") or folder / f"vrrp{suffix}.pid"),
        "balancer": Path(arguments.value("checkers_pid") or folder / f"checkers{suffix}.pid"),
    }


def running_daemon(pid_file: Path) -> int | None:
    """Return the PID in a PID file, if that process is another daemon.

    The file may be stale, above all in a container: its PID may belong to another program by now, or to this one.
    """
    try:
        pid = int(pid_file.read_text())
        command = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except (OSError, ValueError):
        return None
    if pid in (os.getpid(), os.getppid()):  # the parent is the process that becomes the daemon
        return None
    # The name is one of the first three words: a script has its interpreter before it, and a module has ``python -m``.
    return pid if any(os.path.basename(word) in DAEMONS for word in command[:3]) else None


def daemon_name(arguments: Arguments, processes: Processes, pid_file: Path) -> str:
    """Return the name that tells a daemon apart from others: from its PID file, else its namespace. The usual daemon has none."""
    path = os.path.realpath(pid_file)
    if not arguments.has("pid") or path == os.path.realpath(f"{PID_FOLDER}/keepalived.pid"):
        return _namespace(arguments, processes)
    # The stem is for people. The digest tells apart PID files that have the same name in different folders.
    stem = re.sub("[^A-Za-z0-9.]+", "-", pid_file.stem)[:MAX_NAME]
    digest = hashlib.sha256(os.fsencode(path)).hexdigest()[:8]
    return f"{stem}-{digest}"


def make_folders(processes: Processes, name: str) -> tuple[Path, Path]:
    """Return the folders of a daemon's sockets and of its state. ``name`` is from ``daemon_name``.

    A named daemon gets folders of its own, because an unnamed daemon may start later and need the usual folders. There are two
    exceptions: a folder was chosen explicitly, or the usual state folder already belongs to the named daemon.
    """
    run_dir, state_dir = run_folder(processes), os.environ.get("RELEVO_STATE_DIR")
    runtime = runtime_directory(run_dir)
    state = state_directory(state_dir, runtime)
    is_chosen = run_dir is not None or state_dir is not None
    if name and not is_chosen and not state_mark.is_of(state, name):
        runtime = private_directory(runtime.with_name(f"{runtime.name}-{name}"))
        state = private_directory(state / name)
    return runtime, state


def run_folder(processes: Processes) -> str | None:
    """Return the folder of sockets that the environment names, or that an ``instance`` has to itself; ``None``: the usual one."""
    folder = os.environ.get("RELEVO_RUN_DIR")
    if folder is None and processes.instance and os.geteuid() == 0:
        return f"/run/relevo-{processes.instance}"
    return folder


def _namespace(arguments: Arguments, processes: Processes) -> str:
    return arguments.value("namespace") or processes.net_namespace
