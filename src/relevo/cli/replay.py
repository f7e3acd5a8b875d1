"""``relevo replay`` shows the decisions in a recording, and checks whether this release makes the same ones.

The file is untrusted. Whatever it contains, the command is limited to one minute and 2 GB, and reports why it stopped.
"""

from __future__ import annotations

import os
import resource
import signal
import sys
from collections.abc import Iterable
from types import FrameType
from typing import Final, NoReturn

import click
import msgspec

from relevo import __version__
from relevo.cli.events import format_event
from relevo.cli.options import PATH
from relevo.cli.output import echo, echo_error, json_of
from relevo.config import STATUS_UNREADABLE
from relevo.errors import RecordingError
from relevo.host.files.open_regular_file import NotRegularFile, open_regular
from relevo.model.reason import Reason
from relevo.model.reload import StepAction
from relevo.model.service_table import AddServer, AddService, DeleteServer, DeleteService, EditServer, EditService, Operation
from relevo.node.recorder.record_balancer import ServerEnded
from relevo.node.recorder.recording_file import MAX_SIZE, header, read
from relevo.node.recorder.records import Gap
from relevo.node.recorder.replay import Crashed, ReplayEvent, ReplayResult
from relevo.node.recorder.replay import replay as make_again
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged
from relevo.observe.describe_decision import describe_decision
from relevo.observe.event_history import Event, EventKind, EventState

STATUS_DIFFERENT: Final = 1
MAX_S: Final = 60
MAX_MEMORY: Final = 2 << 30
_EventFields = tuple[EventKind, str, str, str | Reason, str]
"""The kind, name, state, reason and server of an event. A replay has more states than ``EventState``."""


class ReplayReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """The JSON output of ``relevo replay``."""

    events: list[Event]
    """The events, oldest first."""
    compared: int
    """Number of recorded decisions that the replay reproduced."""
    recorded: list[Event] | None = None
    """The recorded decisions at the first difference; absent if there is no difference."""
    replayed: list[Event] | None = None
    """The replayed decisions at the first difference."""


@click.command()
@click.argument("file", type=PATH)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the result as JSON.")
def replay(file: str, as_json: bool) -> None:
    """Replay a recording and show the node's decisions.

    FILE is a recording from relevo record. The command prints each decision with its reason, and checks that this release makes
    the same decisions. It changes nothing on this host.

    If the node was running before the recording began, the first decisions are shown as recorded, because the replay needs 75 s
    of input to reach the node's state. If a system call was failing when the recording began, decisions are shown as recorded
    until the node's next restart. The last line gives the number of reproduced decisions.

    Exit 0 if all decisions match the recording, 1 if one differs, and 4 if FILE cannot be replayed.
    """
    _limit_resources()
    try:
        content = _read_recording(file)
        release = header(content).release
        outcome = make_again(read(content), ignore_wording=release != __version__)
    except RecordingError as error:
        _exit_unreadable(file, str(error), error.hint)
    except MemoryError:
        _exit_unreadable(file, f"the replay exceeded the memory limit of {MAX_MEMORY >> 30} GB", "")
    except TimeoutError:
        _exit_unreadable(file, f"the replay exceeded the time limit of {MAX_S} s", "")
    signal.alarm(0)  # a pager can block the output indefinitely
    _show(outcome, as_json)
    if outcome.difference is not None and release != __version__:
        echo(f"  hint: Relevo {release} wrote this recording, and Relevo {__version__} may decide differently", err=True)
    sys.exit(STATUS_DIFFERENT if outcome.difference is not None else 0)


def _limit_resources() -> None:
    """Limit the time and memory of this process: an edited file may contain a timer of 0 s, or span a thousand years."""

    def on_timeout(_: int, __: FrameType | None) -> NoReturn:
        raise TimeoutError

    signal.signal(signal.SIGALRM, on_timeout)
    signal.alarm(MAX_S)
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    if soft == resource.RLIM_INFINITY or soft > MAX_MEMORY:
        resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY, hard))


def _read_recording(path: str) -> bytes:
    try:
        with open_regular(path) as file:
            if os.fstat(file.fileno()).st_size > MAX_SIZE:
                raise RecordingError(f"the file exceeds the maximum size of a recording ({MAX_SIZE >> 20} MB)")
            return file.read()
    except NotRegularFile:
        raise RecordingError("not a regular file") from None
    except OSError as error:
        raise RecordingError(f"cannot read the file: {error.strerror}") from error


def _exit_unreadable(file: str, reason: str, hint: str) -> NoReturn:
    echo_error(RecordingError(f"{file}: {reason}", hint=hint))
    sys.exit(STATUS_UNREADABLE)


def _show(outcome: ReplayResult, as_json: bool) -> None:
    difference = outcome.difference
    recorded = None if difference is None else events_of(difference.recorded)
    replayed = None if difference is None else events_of(difference.replayed)
    events = events_of(outcome.events)
    if as_json:
        echo(json_of(ReplayReport(events, outcome.compared, recorded, replayed)))
        return
    for event in events:
        echo(format_event(event), styled=True)
    if recorded is None or replayed is None:
        echo(f"{len(events)} events; {outcome.compared} decisions replayed, all match the recording", err=True)
        return
    echo("relevo: first decision that differs from the recording:", err=True)
    for side, decided in (("recorded", recorded), ("replayed", replayed)):
        for line in [format_event(event) for event in decided] or ["nothing"]:
            echo(f"  {side}: {line}", err=True)


# -- conversion to events, so that ``relevo replay`` prints the same lines as ``relevo events``
def events_of(replay_events: Iterable[ReplayEvent]) -> list[Event]:
    return [_event(replay_event, number) for number, replay_event in enumerate(replay_events, 1)]


def _event(replay_event: ReplayEvent, number: int) -> Event:
    kind, name, state, reason, server = _describe_event(replay_event)
    event = Event(number=number, at=replay_event.clock, kind=kind, name=name, state=state, reason=str(reason), server=server)
    return msgspec.structs.replace(event, why=reason) if isinstance(reason, Reason) else event


def _describe_event(replay_event: ReplayEvent) -> _EventFields:
    match replay_event.what:
        case AddService() | EditService() | DeleteService() | AddServer() | EditServer() | DeleteServer() as operation:
            return _describe_operation(operation)
        case ServerEnded(key=key, server=server, reason=cause):
            return EventKind.SERVER, str(key), "reset connections", cause, str(server)
        case Gap() as gap:
            reason = f"{gap.inputs} inputs within {gap.until - gap.since:.3g} s: {gap.reason}" if gap.until else gap.reason
            return EventKind.WORKER, replay_event.process, "not recorded", reason, ""
        case Crashed(error=error):
            return EventKind.WORKER, replay_event.process, EventState.ENDED, error, ""
        case InstanceChanged(name=name, state=state, reason=cause) if state not in set(EventState):  # a state of a later release
            return EventKind.INSTANCE, name, state, cause, ""
        case GroupChanged(name=name, state=state) if state not in set(EventState):
            return EventKind.GROUP, name, state, "", ""
        case decision:
            return describe_decision(decision)


def _describe_operation(operation: Operation) -> _EventFields:
    """Describe an operation on the data plane table with the wording of ``relevo plan``."""
    match operation:
        case AddService(service=service):
            return EventKind.SERVICE, str(service.key), StepAction.ADD_SERVICE.value, service.scheduler, ""
        case EditService(service=service):
            return EventKind.SERVICE, str(service.key), StepAction.EDIT_SERVICE.value, service.scheduler, ""
        case DeleteService(key=key):
            return EventKind.SERVICE, str(key), StepAction.DELETE_SERVICE.value, "", ""
        case AddServer(key=key, server=server):
            return EventKind.SERVER, str(key), StepAction.ADD_SERVER.value, f"weight {server.weight}", str(server.endpoint)
        case EditServer(key=key, server=server):
            return EventKind.SERVER, str(key), StepAction.EDIT_SERVER.value, f"weight {server.weight}", str(server.endpoint)
        case DeleteServer(key=key, endpoint=endpoint):
            return EventKind.SERVER, str(key), StepAction.DELETE_SERVER.value, "", str(endpoint)
