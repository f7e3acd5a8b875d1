"""Options shared by several commands."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

PATH = click.Path(readable=False)
"""A path with shell completion but no validation: each command reports file errors itself."""


class RenamedOption(click.Option):
    """An option whose ``deprecated_flag`` still works but is not shown in the help."""

    def __init__(self, declarations: Sequence[str], *, deprecated_flag: str, **attributes: Any) -> None:
        super().__init__([*declarations, deprecated_flag], **attributes)
        self._deprecated_flag = deprecated_flag

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        record = super().get_help_record(ctx)
        if record is None:
            return None
        flags, text = record
        return flags.replace(f", {self._deprecated_flag}", ""), text


config_id_option = click.option(
    "-i", "--config-id", metavar="ID", help="Configuration ID that selects @ID lines [default: the short host name]."
)
run_dir_option = click.option(
    "--run-dir",
    type=PATH,
    help="Run directory with the control socket [default: $RELEVO_RUN_DIR, else /run/relevo or a per-user directory].",
)
