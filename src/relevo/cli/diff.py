"""``relevo diff`` shows what two files mean differently."""

from __future__ import annotations

import sys

import click

from relevo.cli.load_config import compiled_or_exit
from relevo.cli.options import PATH, config_id_option
from relevo.cli.output import echo, json_of
from relevo.observe.config_diff import differences

STATUS_DIFFERENT, STATUS_TROUBLE = 1, 2
"""As those of diff(1)."""


@click.command()
@click.argument("former", type=PATH)
@click.argument("latter", type=PATH)
@click.option("-j", "--json", "as_json", is_flag=True, help="Differences as JSON.")
@config_id_option
def diff(former: str, latter: str, as_json: bool, config_id: str | None) -> None:
    """Show what LATTER means differently from FORMER: comments, order and spelling do not count.

    Exit 0 when both mean the same, 1 when they differ, 2 when a file cannot be read. Of secrets it shows only that they differ.
    """
    models = [compiled_or_exit(file, config_id, status=STATUS_TROUBLE).configuration for file in (former, latter)]
    different = differences(*models)
    if as_json:
        echo(json_of(different))
    else:
        for difference in different:
            echo(str(difference))
    sys.exit(STATUS_DIFFERENT if different else 0)
