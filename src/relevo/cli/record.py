"""``relevo record`` writes a recording of the node to a file."""

from __future__ import annotations

import os
from pathlib import Path

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli.options import PATH, run_dir_option
from relevo.cli.output import echo
from relevo.errors import RecordingError


@click.command()
@click.argument("file", type=PATH)
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@run_dir_option
def record(file: str, force: bool, run_dir: str | None) -> None:
    """Write to FILE what the node has heard lately, and what it has made of it; "-" is standard output.

    The daemon keeps its last inputs, within a megabyte: adverts, results of checks, changes of the network. relevo replay shows
    what a node decides with them, on any machine. FILE is text and has no secrets: stand-ins take their place.
    """
    content = ask_daemon(run_dir, schema.Record()).content.encode()
    if file == "-":
        echo(content, nl=False)
        return
    if os.path.islink(file) or (os.path.exists(file) and not os.path.isfile(file)):  # --force would remove /dev/stdout
        raise RecordingError(f"{file} is not a regular file", hint='"-" is standard output')
    try:
        if force:
            Path(file).unlink(missing_ok=True)
        with open(file, "xb", opener=_private) as written:
            written.write(content)
    except FileExistsError as error:
        raise RecordingError(f"{file} exists", hint="--force replaces it") from error
    except OSError as error:
        raise RecordingError(f"cannot write {file}: {error.strerror}") from error


def _private(path: str, flags: int) -> int:
    """Open a file for its owner alone: it has names and addresses."""
    return os.open(path, flags, 0o600)
