"""``relevo events``: prints a node's event log and, with ``--follow``, each new event.

``--follow`` uses long polling: a request contains the number of the last event, and the daemon replies when there is a later one.
Numbering restarts with each daemon, so the request also contains ``started_at``; a new daemon replies with all of its events.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click
import msgspec

from relevo.api.client import request_daemon, snapshot_for_names
from relevo.api.event_requests import EventList, Events
from relevo.cli import complete_names
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of, state_text
from relevo.errors import ControlError
from relevo.observe.event_history import Event, EventKind
from relevo.observe.parse_time import period
from relevo.observe.resolve_names import SubjectNames
from relevo.observe.snapshot_filter import event_filter, event_label

if TYPE_CHECKING:
    from relevo.api.schema import NodeEvents

DEFAULT_LINES: Final = 100
"""Default number of events to print if no time range is given."""
WAIT_S: Final = 25.0
"""Timeout in seconds of one long-poll request."""
RETRY_S: Final = 1.0
"""Seconds between attempts to reconnect after the daemon has exited."""


@click.command()
@click.argument("names", nargs=-1, metavar="[NAME]...", shell_complete=complete_names.any_name)
@click.option(
    "-n", "--lines", type=int, help="Show only this many recent events; 0 for all [default: 100, or all with --since or --until]."
)
@click.option("--since", default="", metavar="TIME", help="Show events from TIME on, including those before a daemon restart.")
@click.option(
    "--until", default="", metavar="TIME", help="Show events up to TIME, including the whole second, minute or day that it names."
)
@click.option(
    "-k",
    "--kind",
    "kinds",
    multiple=True,
    type=click.Choice([kind.value for kind in EventKind]),
    help="Show only events of this kind; may be repeated.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new events, even across daemon restarts.")
@click.option("--all-nodes", is_flag=True, help="Merge the events of all `directors`; exit 1 if a node does not respond.")
@click.option("-j", "--json", "as_json", is_flag=True, help="Print one JSON object per event.")
@run_dir_option
def events(
    names: tuple[str, ...],
    *,
    lines: int | None,
    since: str,
    until: str,
    kinds: Collection[str],
    follow: bool,
    all_nodes: bool,
    as_json: bool,
    run_dir: str | None,
) -> None:
    """Show or follow the event log.

    The log contains VRRP state transitions, health check and quorum changes, reloads and operator requests, each with its reason.
    NAME is all or part of the name of a VRRP instance, virtual server or real server. The daemon keeps the last 2,000 events,
    plus up to 10,000 real server events; older ones are in the journal.

    TIME is 3:12, yesterday, "yesterday 22:00", 2h, 2027-01-10 or 2027-01-10T03:12:00Z. Times are in the local time zone (TZ).
    """
    try:
        since_at, until_at = period(since, until, time.time())
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if follow and (until or all_nodes):
        raise click.UsageError(f"--follow cannot be combined with {'--until' if until else '--all-nodes'}")
    # Fetch all events of the period, because the names are filtered here.
    request = Events(limit=0, since_at=since_at if since else None, until_at=until_at if until else None)
    if lines is None:
        lines = 0 if since or until else DEFAULT_LINES
    snapshot = snapshot_for_names(run_dir) if names or not as_json else None
    matches, labels = event_filter(snapshot, names, kinds), SubjectNames(snapshot or ())
    if all_nodes:
        from relevo.api.schema import ClusterEvents

        limit = 0 if names or kinds else lines
        nodes = request_daemon(run_dir, ClusterEvents(limit, request.since_at, request.until_at)).nodes
        _print_merged(nodes, matches, lines, None if as_json else labels)
        sys.exit(int(any(each.node.error for each in nodes)))
    for batch in _events(run_dir, request, follow):
        matching = list(filter(matches, batch))
        for event in matching[-lines:]:  # [-0:] is all of them
            echo(json_of(event) if as_json else format_event(event, labels), styled=True)
        lines = 0  # the limit applies only to past events


def _print_merged(nodes: Sequence[NodeEvents], matches: Callable[[Event], bool], lines: int, labels: SubjectNames | None) -> None:
    """Print the last events of all nodes in time order, as JSON if there are no ``labels``. Then name the missing nodes."""
    names = [each.node.name for each in nodes]
    merged = [
        (event, each.node.name if names.count(each.node.name) == 1 else each.node.describe_node())
        for each in nodes
        for event in filter(matches, each.events)
    ]
    width = max((len(node) for _, node in merged), default=0)
    for event, node in sorted(merged, key=lambda row: row[0].at)[-lines:]:
        if labels is None:
            echo(json_of({"node": node, **msgspec.to_builtins(event)}))
        else:
            echo(format_event(event, labels, f"{node:<{width}}  "), styled=True)
    for each in nodes:
        if each.node.error:
            echo(f"relevo: the events of {each.node.describe_node()} are missing: {each.node.error}", err=True)


def _events(run_dir: str | None, request: Events, follow: bool) -> Iterator[Sequence[Event]]:
    """Yield the stored events and, with ``follow``, new events indefinitely."""
    reply = request_daemon(run_dir, request)
    last = 0  # the number of the last event received
    while True:
        yield reply.events
        last = reply.events[-1].number if reply.events else last
        if not follow:
            return
        reply = _request_with_retry(run_dir, Events(after=last, started_at=reply.started_at, wait_s=WAIT_S))


def _request_with_retry(run_dir: str | None, request: Events) -> EventList:
    """Send a request. If the daemon has exited, retry until a new one replies."""
    try:
        return request_daemon(run_dir, request)
    except ControlError as error:
        echo(f"relevo: {error}; waiting for the daemon", err=True)
    while True:
        time.sleep(RETRY_S)
        with suppress(ControlError):
            return request_daemon(run_dir, request)


def format_event(event: Event, names: SubjectNames | None = None, node_column: str = "") -> str:
    """Format an event: time, name, state and reason."""
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(event.at)) + f".{int(event.at * 1000) % 1000:03d}"
    name = event_label(event, names or SubjectNames())
    state = state_text(event.state)
    return f"{when}  {node_column}{event.kind:<8}  {name}  {state}" + (f"  {event.reason}" if event.reason else "")
