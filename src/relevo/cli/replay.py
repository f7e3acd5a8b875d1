"""``relevo replay`` shows what a node decided in a recording, and whether this program decides the same.

The file may come from anybody. Whatever it has in it, the command ends within a minute and two gigabytes, and says why.
"""

from __future__ import annotations

import os
import resource
import signal
import sys
from types import FrameType
from typing import Final, NoReturn

import click
import msgspec

from relevo import __version__
from relevo.cli.decisions import events_of
from relevo.cli.events import line_of
from relevo.cli.options import PATH
from relevo.cli.output import echo, json_of
from relevo.config import STATUS_UNREADABLE
from relevo.errors import RecordingError
from relevo.host.files.regular_file import NotRegular, open_regular
from relevo.node.recorder.file import MAX_SIZE, header, read
from relevo.node.recorder.replay import Outcome
from relevo.node.recorder.replay import replay as make_again
from relevo.observe.history import Event

STATUS_DIFFERENT: Final = 1
MAX_S: Final = 60
MAX_MEMORY: Final = 2 << 30


class Replayed(msgspec.Struct, frozen=True, omit_defaults=True):
    """A replay as JSON."""

    events: list[Event]
    """What happened, oldest first."""
    compared: int
    """How many decisions were made again as they were recorded."""
    recorded: list[Event] | None = None
    """What was decided where the replay is different for the first time; absent if it is the same."""
    replayed: list[Event] | None = None
    """What was decided there in the replay."""


@click.command()
@click.argument("file", type=PATH)
@click.option("-j", "--json", "as_json", is_flag=True, help="As JSON.")
def replay(file: str, as_json: bool) -> None:
    """Show what the node of a recording decided, with its reasons, and whether this program decides the same.

    FILE is one that relevo record has written. Nothing of it is done on this machine.

    Of a node that had run for longer than its recording, the first decisions are shown as they were recorded: a replay needs 75 s
    to be where the node was. If the recording begins while the system refuses something to the node, that holds until the node is
    started again. The last line says how many decisions it has made.

    Exit 0 when the decisions are those of the recording, 1 when one differs, 4 when FILE cannot be replayed.
    """
    _limit_resources()
    try:
        content = _content(file)
        release = header(content).release
        outcome = make_again(read(content), ignore_wording=release != __version__)
    except RecordingError as error:
        _refuse(file, str(error), error.hint)
    except MemoryError:
        _refuse(file, f"its replay takes more than {MAX_MEMORY >> 30} GB", "")
    except TimeoutError:
        _refuse(file, f"its replay takes more than {MAX_S} s", "")
    signal.alarm(0)  # a pager keeps the output waiting for as long as somebody reads
    _show(outcome, as_json)
    if outcome.difference is not None and release != __version__:
        echo(f"  hint: Relevo {release} wrote this recording, and Relevo {__version__} may decide differently", err=True)
    sys.exit(STATUS_DIFFERENT if outcome.difference is not None else 0)


def _limit_resources() -> None:
    """Limit the time and memory of this process: an edited file may have a timer of 0 s, or a thousand years to go through."""

    def end(_: int, __: FrameType | None) -> NoReturn:
        raise TimeoutError

    signal.signal(signal.SIGALRM, end)
    signal.alarm(MAX_S)
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    if soft == resource.RLIM_INFINITY or soft > MAX_MEMORY:
        resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY, hard))


def _content(path: str) -> bytes:
    try:
        with open_regular(path) as file:
            if os.fstat(file.fileno()).st_size > MAX_SIZE:
                raise RecordingError(f"it is larger than any recording, which has at most {MAX_SIZE >> 20} MB")
            return file.read()
    except NotRegular:
        raise RecordingError("it is not a file") from None
    except OSError as error:
        raise RecordingError(f"it cannot be read: {error.strerror}") from error


def _refuse(file: str, reason: str, hint: str) -> NoReturn:
    echo(f"relevo: {file}: {reason}", err=True)
    if hint:
        echo(f"  hint: {hint}", err=True)
    sys.exit(STATUS_UNREADABLE)


def _show(outcome: Outcome, as_json: bool) -> None:
    difference = outcome.difference
    recorded = None if difference is None else events_of(difference.recorded)
    replayed = None if difference is None else events_of(difference.replayed)
    events = events_of(outcome.moments)
    if as_json:
        echo(json_of(Replayed(events, outcome.compared, recorded, replayed)))
        return
    for event in events:
        echo(line_of(event), styled=True)
    if recorded is None or replayed is None:
        echo(f"{len(events)} events; {outcome.compared} decisions were made again, all as in the recording", err=True)
        return
    echo("relevo: the first decision that is not as in the recording:", err=True)
    for side, decided in (("recorded", recorded), ("replayed", replayed)):
        for line in [line_of(event) for event in decided] or ["nothing"]:
            echo(f"  {side}: {line}", err=True)
