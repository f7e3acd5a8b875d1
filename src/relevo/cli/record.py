"""``relevo record`` saves the contents of the node's flight recorder to a file."""

from __future__ import annotations

import os

import click

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli.options import PATH, run_dir_option
from relevo.cli.output import echo
from relevo.errors import RecordingError
from relevo.host.files.path_security import open_file, remove_file


@click.command()
@click.argument("file", type=PATH)
@click.option("--force", is_flag=True, help="Overwrite FILE if it exists.")
@run_dir_option
def record(file: str, force: bool, run_dir: str | None) -> None:
    """Save the node's recent inputs and decisions to a file.

    The daemon's flight recorder holds up to 1 MB of recent inputs: VRRP adverts, health check results and network changes. Use
    relevo replay, on any host, to see the decisions that follow from them. FILE is a text file in which secrets are replaced by
    placeholders; "-" means standard output.
    """
    content = request_daemon(run_dir, schema.Record()).content.encode()
    if file == "-":
        echo(content, nl=False)
        return
    if os.path.islink(file) or (os.path.exists(file) and not os.path.isfile(file)):  # --force would remove /dev/stdout
        raise RecordingError(f"{file} is not a regular file", hint='use "-" to write to standard output')
    try:
        if force:
            remove_file(file)
        with open(file, "xb", opener=_open_private) as written:
            written.write(content)
    except FileExistsError as error:
        raise RecordingError(f"{file} already exists", hint="use --force to overwrite it") from error
    except OSError as error:
        raise RecordingError(f"cannot write {file}: {error.strerror}") from error


def _open_private(path: str, flags: int) -> int:
    """Open a file with owner-only permissions, because a recording contains names and addresses."""
    return open_file(path, flags | os.O_NOFOLLOW, 0o600)
