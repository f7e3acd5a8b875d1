"""``relevo events``: what happened on a node."""

from __future__ import annotations

import time
from typing import Any

import click

from relevo.cli import completion
from relevo.cli.options import run_dir_option
from relevo.cli.quick.events import events as print_events
from relevo.observe.history import EventKind
from relevo.observe.times import period


@click.command()
@click.argument("names", nargs=-1, metavar="[NAME]...", shell_complete=completion.everything)
@click.option("-n", "--lines", type=int, help="The last so many events; 0 for all that are kept [default: 100; all of a period].")
@click.option("--since", default="", metavar="TIME", help="From this time on; with the events before a restart too.")
@click.option("--until", default="", metavar="TIME", help="Up to the end of this second, minute or day.")
@click.option(
    "-k",
    "--kind",
    "kinds",
    multiple=True,
    type=click.Choice([kind.value for kind in EventKind]),
    help="Only of this kind; may be repeated.",
)
@click.option("-f", "--follow", is_flag=True, help="Go on with what happens from now on, over restarts of the daemon too.")
@click.option("-j", "--json", "as_json", is_flag=True, help="As JSON, one object a line.")
@run_dir_option
def events(names: tuple[str, ...], **options: Any) -> None:
    """Show what happened: transitions, checks, quorums, reloads, requests, with the reason.

    NAME is an instance, a virtual server or a real server, or a part of its name. The daemon keeps the last 2 000 events, and as
    many as 10 000 of real servers; the journal has older ones.

    TIME is 3:12, yesterday, "yesterday 22:00", 2h, 2027-01-10 or 2027-01-10T03:12:00Z. All times are those of your zone (TZ).
    """
    try:
        period(options["since"], options["until"], time.time())
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if options["until"] and options["follow"]:
        raise click.UsageError("--follow has no end: leave out --until")
    print_events(*names, **options)
