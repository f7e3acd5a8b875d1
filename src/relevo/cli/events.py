"""``relevo events``: prints a node's history, and with ``--follow`` each new event.

Following is long polling: a request names the number of the last event, and the daemon answers when there is a later one. Numbers
restart with each daemon, so the request has ``started_at`` too: a new daemon then answers with all of its events.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final

import click

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli import completion
from relevo.cli.colours import state_text
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.errors import ControlError
from relevo.observe.event_history import Event, EventKind, concerns
from relevo.observe.parse_time import period
from relevo.observe.service_names import spelled

LINES: Final = 100
"""Events that are printed unless a number or a period is given."""
WAIT_S: Final = 25.0
"""Seconds that one question of ``--follow`` waits."""
RETRY_S: Final = 1.0
"""Seconds between two attempts to reach a daemon that has ended."""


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
def events(
    names: tuple[str, ...],
    *,
    lines: int | None,
    since: str,
    until: str,
    kinds: Collection[str],
    follow: bool,
    as_json: bool,
    run_dir: str | None,
) -> None:
    """Show what happened: transitions, checks, quorums, reloads, requests, with the reason.

    NAME is an instance, a virtual server or a real server, or a part of its name. The daemon keeps the last 2 000 events, and as
    many as 10 000 of real servers; the journal has older ones.

    TIME is 3:12, yesterday, "yesterday 22:00", 2h, 2027-01-10 or 2027-01-10T03:12:00Z. All times are those of your zone (TZ).
    """
    try:
        period(since, until, time.time())
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if until and follow:
        raise click.UsageError("--follow has no end: leave out --until")
    request = _of_period(since, until) if since or until else schema.Events(limit=0)  # all, because they are chosen by name here
    if lines is None:
        lines = 0 if since or until else LINES
    subjects = (*names, *_other_names(names, run_dir))
    for batch in _events(run_dir, request, follow):
        concerned = [event for event in batch if concerns(event, subjects, kinds)]
        for event in concerned[-lines:]:  # [-0:] is all of them
            echo(json_of(event) if as_json else line_of(event), styled=True)
        lines = 0  # the limit is for what the daemon has kept, not for what comes


def _of_period(since: str, until: str) -> schema.Events:
    since_at, until_at = period(since, until, time.time())
    return schema.Events(limit=0, since_at=since_at if since else None, until_at=until_at if until else None)


def _other_names(names: Collection[str], run_dir: str | None) -> list[str]:
    """Return what events call the things that have these names now: a member of a group goes by its group."""
    if not names:
        return []
    from relevo.observe.snapshot_filter import names_in_events  # most calls name nothing, and need not load it

    try:
        snapshot = ask_daemon(run_dir, schema.Status())
    except ControlError:  # a worker hangs, and the events may say why
        return []
    return [alias for name in names for alias in names_in_events(snapshot, name)]


def _events(run_dir: str | None, request: schema.Events, follow: bool) -> Iterator[Sequence[Event]]:
    """Yield the events that the daemon has kept; with ``follow`` also those that come, for ever."""
    answer = ask_daemon(run_dir, request)
    since_at = -math.inf if request.since_at is None else request.since_at
    until_at = math.inf if request.until_at is None else request.until_at
    last = 0  # the number of the last event that was seen
    while True:
        # A daemon of a former release knows no periods.
        yield [event for event in answer.events if since_at <= event.at <= until_at]
        last = answer.events[-1].number if answer.events else last
        if last:  # what follows is new, whatever the clock says by then
            since_at = -math.inf
        if not follow:
            return
        answer = _next(run_dir, schema.Events(after=last, started_at=answer.started_at, wait_s=WAIT_S))


def _next(run_dir: str | None, request: schema.Events) -> schema.EventList:
    """Return the answer to a request, from the next daemon if the present one has ended."""
    try:
        return ask_daemon(run_dir, request)
    except ControlError as error:
        echo(f"relevo: {error}: waiting for it", err=True)
    while True:
        time.sleep(RETRY_S)
        with suppress(ControlError):
            return ask_daemon(run_dir, request)


def line_of(event: Event) -> str:
    """Format an event: time, name, state and reason."""
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(event.at)) + f".{int(event.at * 1000) % 1000:03d}"
    name = spelled(event.name)
    if event.server:
        name = f"{spelled(event.server, server=True)} of {name}"
    return f"{when}  {event.kind:<8}  {name}  {state_text(event.state)}" + (f"  {event.reason}" if event.reason else "")
