"""``relevo fmt`` lays a configuration file out.

``formatted`` works on lines, and knows nothing of their meaning. So the command compiles both texts, and writes nothing if they
mean different things: a fault in the layout must not cost anybody a virtual server.
"""

from __future__ import annotations

import sys

import click
from msgspec.structs import replace

from relevo.cli.load_config import exit_unreadable
from relevo.cli.options import PATH, config_id_option
from relevo.cli.output import echo
from relevo.config import Surroundings, compile_text
from relevo.config.tools.formatting import formatted
from relevo.errors import ConfigurationError
from relevo.host.files.atomic_write import replace_configuration
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION, read_written_configuration
from relevo.host.files.host_facts import surroundings
from relevo.host.files.includes import read_included
from relevo.model import Configuration


@click.command()
@click.argument("file", type=PATH, default=DEFAULT_CONFIGURATION)
@click.option("-w", "--write", is_flag=True, help="Replace FILE instead of printing it.")
@click.option("--check", is_flag=True, help="Print nothing; exit 1 when FILE is laid out differently.")
@config_id_option
def fmt(file: str, write: bool, check: bool, config_id: str | None) -> None:
    """Print FILE with four blanks for each open block and one blank between words. Comments and the order of lines stay.

    Encoding and line ends stay too, and included files are not touched. Exit 4 when FILE cannot be read or written.
    """
    try:
        written = read_written_configuration(file)
        text, laid_out = written.text, formatted(written.text)
        around = surroundings(file, config_id)
        if _meaning(text, file, around) != _meaning(laid_out, file, around):
            raise ConfigurationError(f"{file}: the layout would change its meaning: nothing is written")
        if check:
            sys.exit(0 if laid_out == text else 1)
        if not write:
            echo(written.to_bytes(laid_out), nl=False)
        elif laid_out != text:
            replace_configuration(file, written.to_bytes(laid_out))
    except ConfigurationError as error:
        exit_unreadable(error)


def _meaning(text: str, file: str, around: Surroundings) -> Configuration:
    """Compile a text. Without ``random_seed`` the seed is 0: ``${_RANDOM}`` must draw the same numbers for both texts."""
    repeatable = replace(around, random=lambda seed: around.random(seed or 0))
    return compile_text(text, file, read_included, surroundings=repeatable).configuration
