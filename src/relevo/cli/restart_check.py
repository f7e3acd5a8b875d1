"""Checks whether this release can replace a running daemon. The packages run it before they restart the service.

``python -m relevo.cli.restart_check PID`` loads the configuration with the options and the user of that daemon. It exits with 1
if the daemon would not start, or would start with only a part of the file. ``relevo check`` is not suitable, because it fails
on warnings, and ``relevo plan`` would use the compiler of the previous release.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from relevo.cli.run import run
from relevo.compat.keepalived.options import BadOption, parse_arguments
from relevo.daemon.config.load_protocol import LoadResult
from relevo.daemon.config.reader_process import load_in_child
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION


def restart_error(command: list[str]) -> str:
    """Return why the daemon with this command line must not be restarted, or an empty string."""
    try:
        loaded = _load(command[2:])  # after the interpreter and the script
    except (BadOption, click.UsageError) as error:
        return f"cannot parse the command line of the daemon: {error}"
    return loaded.error or loaded.blocking or loaded.truncated or loaded.ignored_errors


def _load(words: list[str]) -> LoadResult:
    if words[:1] == ["run"]:
        options = run.make_context("run", words[1:]).params
        return load_in_child(options["file"], options["config_id"], strict=options["strict"])
    arguments = parse_arguments(words)
    file, config_id = arguments.value("use-file", DEFAULT_CONFIGURATION), arguments.given.get("config-id")
    return load_in_child(file, config_id, strict=False, snmp=arguments.has("snmp"), includes_required=arguments.has("all-config"))


def _become_user_of(process: Path) -> None:
    """Take the user and the groups of a process, because the service may be unable to read a file that root can read."""
    status = {name: values for name, *values in map(bytes.split, (process / "status").read_bytes().splitlines())}
    os.setgroups(list(map(int, status[b"Groups:"])))
    os.setgid(int(status[b"Gid:"][0]))
    os.setuid(int(status[b"Uid:"][0]))


def main(pid: str) -> None:
    process = Path("/proc", pid)
    try:
        command = os.fsdecode((process / "cmdline").read_bytes()).split("\0")[:-1]
        _become_user_of(process)
    except OSError as error:
        sys.exit(f"relevo: cannot inspect the daemon with PID {pid}: {error.strerror}")
    if reason := restart_error(command):
        sys.exit(f"relevo: {reason}")


if __name__ == "__main__":
    main(sys.argv[1])
