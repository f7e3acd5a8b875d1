"""``relevo fmt`` formats a configuration file.

``formatted`` works on lines without parsing them. The command therefore compiles the text before and after formatting, and writes
nothing if the models differ: a formatter bug must never remove a virtual server.
"""

from __future__ import annotations

import sys

import click
from msgspec.structs import replace

from relevo.cli.load_config import exit_unreadable
from relevo.cli.options import PATH, config_id_option
from relevo.cli.output import echo
from relevo.config import HostEnvironment, compile_text
from relevo.config.tools.formatting import formatted
from relevo.errors import ConfigurationError
from relevo.host.files.atomic_write import replace_configuration
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION, read_decoded_configuration
from relevo.host.files.host_facts import collect_host_facts
from relevo.host.files.read_includes import read_included
from relevo.model import Configuration


@click.command()
@click.argument("file", type=PATH, default=DEFAULT_CONFIGURATION)
@click.option("-w", "--write", is_flag=True, help="Rewrite FILE in place instead of printing it.")
@click.option("--check", is_flag=True, help="Print nothing; exit 1 if FILE is not formatted.")
@config_id_option
def fmt(file: str, write: bool, check: bool, config_id: str | None) -> None:
    """Format a configuration file.

    Print FILE with four spaces of indentation per block and one space between words. Comments, line order, encoding and line
    endings are preserved, and included files are not changed. Exit 4 if FILE cannot be read or written.
    """
    try:
        written = read_decoded_configuration(file)
        text, new_text = written.text, formatted(written.text)
        environment = collect_host_facts(file, config_id)
        if _compile(text, file, environment) != _compile(new_text, file, environment):
            raise ConfigurationError(f"cannot format {file}: formatting would change its meaning; nothing was written")
        if check:
            sys.exit(0 if new_text == text else 1)
        if not write:
            echo(written.to_bytes(new_text), nl=False)
        elif new_text != text:
            replace_configuration(file, written.to_bytes(new_text))
    except ConfigurationError as error:
        exit_unreadable(error)


def _compile(text: str, file: str, environment: HostEnvironment) -> Configuration:
    """Compile a text. The seed defaults to 0, so that ``${_RANDOM}`` yields the same numbers for both texts."""
    repeatable = replace(environment, random=lambda seed: environment.random(seed or 0))
    return compile_text(text, file, read_included, environment=repeatable).configuration
