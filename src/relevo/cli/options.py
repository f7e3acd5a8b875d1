"""Options shared by several commands."""

from __future__ import annotations

import click

PATH = click.Path(readable=False)
"""A path with shell completion but no validation: each command reports file errors itself."""


config_id_option = click.option(
    "-i", "--config-id", metavar="ID", help="Configuration ID that selects @ID lines [default: the short host name]."
)
run_dir_option = click.option(
    "--run-dir",
    type=PATH,
    help="Run directory with the control socket [default: $RELEVO_RUN_DIR, else /run/relevo or a per-user directory].",
)
