"""``track_file`` and ``vrrp_track_process``, and the ``weight`` of all tracker declarations.

::

    track_file maintenance {
        file /run/maintenance
        weight 0                         # any non-zero number causes FAULT
        init_file 0
    }
    vrrp_track_process web {
        process nginx
        quorum 2
    }
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, flag, integer, seconds, text
from relevo.config.language.evaluate import in_braces, read_name, repeated_block
from relevo.config.language.registry import Block, Keyword, Repeat, old_spelling
from relevo.config.text.diagnostics import Severity
from relevo.model import ParameterMatch, TrackFile, TrackProcess
from relevo.model.trackers import MAX_QUORUM

MAX_WEIGHT: Final = 253
"""Maximum absolute weight of a script, interface or BFD session: the span from priority 1 to 254, just below an owner's."""
MAX_FILE_OR_PROCESS_WEIGHT: Final = 254
"""Maximum absolute weight of a file or process, as in keepalived. It lets a file that contains 1 cause FAULT."""


class Weight(msgspec.Struct, frozen=True):
    """``weight N [reverse]`` of a declaration."""

    value: int
    reverse: bool = False


def weight_help(good: str, bad: str) -> str:
    """Describe the values of a tracker's ``weight``, given the conditions for success and failure."""
    return (
        f"positive: added to the priority while {good}; negative: lowers the priority while {bad}; 0: FAULT while {bad}; "
        "`reverse` inverts the effect"
    )


def weight(low: int, high: int, *, enforced: bool = True) -> Argument[Weight]:
    """``N [reverse]``. Unless the range is ``enforced``, a weight outside it is reported and used."""

    def read(cursor: Cursor) -> Weight:
        value = cursor.integer(*((low, high) if enforced else (-(2**31), 2**31 - 1)), "a weight", non_numeric_as_zero=True)
        if not low <= value <= high:  # without its weight, a failed script would cause FAULT
            message = f"weight {value} is outside {low}..{high}, but is used, as in keepalived"
            cursor.report(Severity.ERROR, message, f"write weight {max(low, min(high, value))}")
        option = cursor.word() if cursor.has_more() else None
        if option not in (None, "reverse"):  # the weight still applies, as in keepalived
            cursor.report(Severity.ERROR, f"unknown weight option '{option}': ignored", "the only option is reverse")
        return Weight(value, option == "reverse")

    return Argument(
        read, "N [reverse]", "", f"{low}..{high}", format=lambda weight: f"{weight.value}{' reverse' * weight.reverse}"
    )


# -- track_file ------------------------------------------------------------------------------------------------------


class InitFile(msgspec.Struct, frozen=True):
    """``init_file [N] [overwrite]``."""

    value: int = 0
    overwrite: bool = False


def _init_file(cursor: Cursor) -> InitFile:
    value, overwrite = 0, False
    while cursor.has_more():
        if cursor.accept("overwrite"):
            overwrite = True
            continue
        value = cursor.integer(-(2**31), 2**31 - 1, "a number or 'overwrite'", lenient=False)
        if abs(value) > MAX_FILE_OR_PROCESS_WEIGHT:
            message = f"init_file value {value} is outside the useful range"
            cursor.warn(message, f"a priority changes by at most {MAX_FILE_OR_PROCESS_WEIGHT}")
    return InitFile(value, overwrite)


FILE: Final = Keyword(
    "file", text("a file"), "path of the tracked file, which contains one number", target="path", repeat=Repeat.FIRST
)
FILE_WEIGHT: Final = Keyword(
    "weight",
    weight(-MAX_FILE_OR_PROCESS_WEIGHT, MAX_FILE_OR_PROCESS_WEIGHT),
    "multiplier for the number in the file; the product is added to the priority; 0: any non-zero number causes FAULT; "
    "`reverse` inverts the effect",
    default=Weight(1),
    repeat=Repeat.FIRST,
)
INIT_FILE: Final = Keyword(
    "init_file",
    Argument(_init_file, "[N] [overwrite]"),
    "number to write to the tracked file at startup if the file is missing; `overwrite`: also if it exists",
)
TRACK_FILE: Final = Block("track_file", (FILE, FILE_WEIGHT, INIT_FILE), (TrackFile,), header=read_name, syntax="NAME")
TRACKED_FILES: Final = repeated_block(
    TRACK_FILE, "file with a number that changes a VRRP priority (`track_file`) or a real server's weight (FILE_CHECK)"
)
OLD_TRACKED_FILES: Final[Keyword[Any]] = old_spelling(
    "vrrp_track_file", in_braces(TRACK_FILE), of="track_file", renamed_in="2.1.0", repeat=Repeat.EACH
)

# -- vrrp_track_process ----------------------------------------------------------------------------------------------


class Command(msgspec.Struct, frozen=True):
    """``process NAME [PARAMETER …]``."""

    name: str
    parameters: tuple[str, ...] = ()


def _command(cursor: Cursor) -> Command:
    name = cursor.word("a process name")
    return Command(name, tuple(map(str, cursor.rest())))


def _match(cursor: Cursor) -> ParameterMatch:
    if not cursor.has_more():
        return ParameterMatch.EXACT
    return ParameterMatch(cursor.choice(("initial", "partial"), "a match mode"))


_DELAY: Final = seconds(0.000001, 3600, "a delay")
COMMAND: Final = Keyword(
    "process",
    Argument(_command, "NAME [PARAMETER …]"),
    "name of the tracked processes, and optionally their parameters",
    repeat=Repeat.FIRST,
)
MATCH: Final = Keyword(
    "param_match",
    Argument(_match, "[initial|partial]"),
    "comparison of a process's parameters; `partial`: they start with the given ones; `initial`: as `partial`, but the "
    "last given one may be a prefix; no value: exact match",
    default_text="exact match, if parameters are given",
)
QUORUM: Final = Keyword(
    "quorum", integer(1, MAX_QUORUM, "a number of processes"), "minimum number of matching processes that must be running"
)
QUORUM_MAX: Final = Keyword(
    "quorum_max",
    msgspec.structs.replace(
        integer(0, MAX_QUORUM, "a number of processes"), format=lambda most: "no limit" if most == MAX_QUORUM else str(most)
    ),
    "maximum number of matching processes that may be running; 0: none may run",
)
DELAY: Final = Keyword("delay", _DELAY, "default for both `fork_delay` and `terminate_delay`")
FORK_DELAY: Final = Keyword(
    "fork_delay", _DELAY, "delay before the start of a tracked process takes effect", target="fork_delay_s"
)
TERMINATE_DELAY: Final = Keyword(
    "terminate_delay", _DELAY, "delay before the exit of a tracked process takes effect", target="terminate_delay_s"
)
FULL_COMMAND: Final = Keyword(
    "full_command", flag(), "match the process name against the first word of the command line instead of the short name (comm)"
)
TRACK_PROCESS: Final = Block(
    "vrrp_track_process",
    (
        COMMAND,
        MATCH,
        Keyword(
            "weight",
            weight(-MAX_FILE_OR_PROCESS_WEIGHT, MAX_FILE_OR_PROCESS_WEIGHT),
            f"effect on a tracking instance; {weight_help('the processes have quorum', 'they have none')}",
            default=Weight(0),
            repeat=Repeat.FIRST,
        ),
        QUORUM,
        QUORUM_MAX,
        DELAY,
        FORK_DELAY,
        TERMINATE_DELAY,
        FULL_COMMAND,
    ),
    (TrackProcess,),
    header=read_name,
    syntax="NAME",
)
TRACKED_PROCESSES: Final = repeated_block(TRACK_PROCESS, "processes whose presence instances track with `track_process`")
