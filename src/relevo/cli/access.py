"""``relevo access``: who is let in and who is not."""

from __future__ import annotations

from typing import Final

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of

ACTIONS: Final = ("deny", "allow", "forget")
SHOWN: Final = 20
"""Prefixes that are shown unless another number is wanted."""


@click.command()
@click.argument("action", type=click.Choice(ACTIONS), required=False)
@click.argument("prefix", nargs=-1)
@click.option("--limit", type=int, help="Maximum number of prefixes that are shown [default: 20, after a change none].")
@click.option("-j", "--json", "as_json", is_flag=True, help="As JSON.")
@run_dir_option
def access(action: str | None, prefix: tuple[str, ...], limit: int | None, as_json: bool, run_dir: str | None) -> None:
    """Deny addresses and prefixes, or let them in always; or show what is listed, and how many packets each has decided on.

    \b
    deny    drops what comes from there to a virtual server, and ends the connections
    allow   lets it in: it is no unknown client to syn_proof, and an exception from a shorter prefix that is denied
    forget  lists it no longer

    It stays so over restarts of the daemon, until relevo stop or the next start of the machine. Lists that are to stay are in the
    files of deny_file and allow_file, which relevo reload reads again.
    """
    if bool(action) is not bool(prefix):
        raise click.UsageError("write deny, allow or forget, and then the addresses or prefixes")
    if limit is None:
        limit = 0 if action else SHOWN
    prefixes = {name: list(prefix) if name == action else [] for name in ACTIONS}
    request = schema.Access(deny=prefixes["deny"], allow=prefixes["allow"], forget=prefixes["forget"], limit=limit)
    listings = ask_daemon(run_dir, request)
    if as_json:
        echo(json_of(listings))
        return
    echo(f"{listings.denied} denied, {listings.allowed} always allowed")
    for listed in listings.first:
        source = "from a file" if listed.from_file else ""
        echo(f"  {listed.access:<5}  {listed.prefix:<39}  {listed.packets:>12}  {source}".rstrip())
