"""Options that several commands have."""

from __future__ import annotations

import click

PATH = click.Path(readable=False)
"""Has a shell complete names of files, and checks nothing: each command has its own words for a file that it cannot use."""

config_id_option = click.option(
    "-i", "--config-id", metavar="ID", help="Lines that begin with @ID count [default: the host's name up to the first dot]."
)
run_dir_option = click.option(
    "--run-dir", type=PATH, help="Folder of the control socket [default: $RELEVO_RUN_DIR, else /run/relevo or the user's]."
)
