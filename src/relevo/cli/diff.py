"""``relevo diff`` compares the settings of two configuration files."""

from __future__ import annotations

import sys

import click

from relevo.cli.keyword_names import difference_in_keywords
from relevo.cli.load_config import compile_or_exit
from relevo.cli.options import PATH, config_id_option
from relevo.cli.output import echo, json_of
from relevo.model.config_diff import differences

STATUS_DIFFERENT, STATUS_ERROR = 1, 2
"""The exit statuses of diff(1)."""


@click.command()
@click.argument("old_file", metavar="FORMER", type=PATH)
@click.argument("new_file", metavar="LATTER", type=PATH)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the differences as JSON.")
@config_id_option
def diff(old_file: str, new_file: str, as_json: bool, config_id: str | None) -> None:
    """Compare the settings of two configuration files.

    Print the changes from FORMER (the old file) to LATTER (the new file). Comments, the order of keywords and alternative
    spellings are ignored. A changed secret is reported without its value.

    Exit 0 if the files are equivalent, 1 if they differ, and 2 if a file cannot be read.
    """
    models = [compile_or_exit(file, config_id, status=STATUS_ERROR).configuration for file in (old_file, new_file)]
    different = differences(*models)
    if as_json:
        echo(json_of(different))
    else:
        for difference in different:
            echo(str(difference_in_keywords(difference)))
    sys.exit(STATUS_DIFFERENT if different else 0)
