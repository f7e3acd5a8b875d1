"""Detects processes and files that the host hides from the daemon, so that a tracker does not report them as absent."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from relevo.host.files.path_security import open_file

TEMPORARY_DIRECTORIES: Final = ("/tmp", "/var/tmp")  # noqa: S108 - no file is created
"""The directories that systemd replaces for a unit with ``PrivateTmp``."""


def proc_has_hidepid() -> bool:
    """Whether /proc is mounted with ``hidepid``, which hides the processes of other users (proc(5))."""
    return "hidepid" in _proc_options()


def processes_are_hidden() -> bool:
    """Whether this process cannot inspect those of other users. PID 1 always exists, so it serves as the test."""
    try:
        Path("/proc/1/stat").read_bytes()
    except (FileNotFoundError, PermissionError):
        return True
    except OSError:  # such as a shortage of file descriptors
        return False
    return False


def hidden_processes_reason() -> str:
    """Describe why processes are hidden, and how to make them visible."""
    options = _proc_options()
    if "hidepid" not in options:
        return "the daemon is not permitted to read the processes of other users in /proc"
    remedy = "restart the daemon as root with CAP_SYS_PTRACE"
    if "gid" in options and options["hidepid"] != "ptraceable":
        remedy += f", or with SupplementaryGroups={options['gid']} in its systemd unit"
    return f"/proc is mounted with hidepid={options['hidepid']}, which hides the processes of other users; {remedy}"


def is_access_denied(path: str) -> bool:
    """Whether the permissions of a file or of its directories prevent this process from reading it."""
    try:
        os.close(open_file(path, os.O_PATH))  # also fails for a link of another user that root does not follow
    except (OSError, ValueError) as error:
        return isinstance(error, PermissionError)
    return not os.access(path, os.R_OK, effective_ids=True)


def private_directory_of(path: str) -> str:
    """Return /tmp or /var/tmp if ``path`` is in it and other services see a different directory; otherwise an empty string."""
    for directory in TEMPORARY_DIRECTORIES:
        if Path(path).is_relative_to(directory) and is_in_private_tmp(Path(directory)):
            return directory
    return ""


def is_in_private_tmp(directory: Path) -> bool:
    """Whether a directory is in the /tmp or /var/tmp that ``PrivateTmp=yes`` mounts for this service alone (systemd.exec(5))."""
    resolved = Path(os.path.realpath(directory))
    # The first match is the visible mount: the unit may bind one of the host's directories below its /tmp.
    root = next((root for root, mount_point, _ in _mounts() if resolved.is_relative_to(mount_point)), "")
    return "/systemd-private-" in root


def _proc_options() -> dict[str, str]:
    options = next((options for _, mount_point, options in _mounts() if mount_point == "/proc"), "")
    return dict(option.partition("=")[::2] for option in options.split(","))


def _mounts() -> list[tuple[str, str, str]]:
    """Return the root, the mount point and the file system options of each mount, the last one first (proc_pid_mountinfo(5))."""
    try:
        lines = os.fsdecode(Path("/proc/self/mountinfo").read_bytes()).split("\n")
    except OSError:
        return []
    mounts = (line.split(" ") for line in reversed(lines) if line)
    return [(fields[3], fields[4], fields[-1]) for fields in mounts]
