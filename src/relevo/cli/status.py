"""``relevo status``: its options. ``quick.status`` does the work."""

from __future__ import annotations

from typing import Any

import click

from relevo.cli import completion
from relevo.cli.options import run_dir_option
from relevo.cli.quick.status import status as show


@click.command()
@click.option("-j", "--json", "as_json", is_flag=True, help="The whole snapshot as JSON.")
@click.option("-L", "--listing", is_flag=True, help="The table of services as ipvsadm -L -n prints it.")
@click.option("-p", "--problems", is_flag=True, help="Only what is wrong.")
@click.option("-a", "--all", "everything", is_flag=True, help="Everything, also where it does not fit the terminal.")
@click.option(
    "--plugin", is_flag=True, help="For Nagios, Icinga and their kin: a line with performance data, and their statuses."
)
@click.argument("name", nargs=-1, shell_complete=completion.everything)
@run_dir_option
def status(name: tuple[str, ...], **options: Any) -> None:
    """Say whether all is well, then show every VRRP instance with its state, and every service with its servers.

    NAME is that of an instance, a virtual server or a real server, or a part of it: only that is shown.

    Exit 0 if all is well, 3 with warnings, 4 when clients feel it, and 1 if the daemon does not answer, or has nothing of that
    name. With --json or --listing exit 0 whenever it answers.

    With --plugin exit 0 if all is well, 1 with warnings, 2 when clients feel it, and 3 whenever that is not known.
    """
    show(*name, **options)
