"""``relevo ipvsadm``: the command line of ipvsadm as a subcommand."""

from __future__ import annotations

import sys

import click

from relevo.compat.ipvsadm import program


# click parses no arguments: all of them, including -h and --help, go to the ipvsadm parser.
@click.command(context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False, "help_option_names": []})
@click.argument("words", nargs=-1, type=click.UNPROCESSED)
def ipvsadm(words: tuple[str, ...]) -> None:
    """List or edit the virtual server table with ipvsadm's options.

    Commands, output, messages and exit statuses are identical to those of ipvsadm 1.31. Use -j before -L to print JSON.
    """
    sys.exit(program.main([*words]))
