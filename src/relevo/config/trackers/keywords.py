"""``vrrp_script``, ``track_file`` and ``vrrp_track_process``: what can be tracked. The ``track_…`` lists say who tracks it.

::

    vrrp_script haproxy {
        script "/usr/bin/killall -0 haproxy"
        interval 2
        fall 3
        weight -20
    }
    track_file maintenance {
        file /run/maintenance
        weight 0                         # any number but 0 means FAULT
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

from relevo.config.language.arguments import Argument, flag, integer, script, seconds, text, user
from relevo.config.language.cursor import Cursor
from relevo.config.language.evaluate import in_braces, read_name
from relevo.config.language.registry import Again, Block, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model import ParameterMatch, TrackFile, TrackProcess, VrrpScript
from relevo.model.trackers import MAX_QUORUM

MAX_WEIGHT: Final = 253
"""Largest weight of a script, an interface or a BFD session either way: from priority 1 to 254, the last below an owner's."""
MAX_NUMBER_WEIGHT: Final = 254
"""The same of files and processes, as in keepalived: a file whose number is 1 can then mean FAULT."""


class Weight(msgspec.Struct, frozen=True):
    """``weight N [reverse]`` of a declaration."""

    value: int
    reverse: bool = False


def weight(low: int, high: int) -> Argument[Weight]:
    """``N [reverse]``."""

    def read(cursor: Cursor) -> Weight:
        value = cursor.integer(low, high, "a weight", words=True)
        option = cursor.word() if cursor.more() else None
        if option not in (None, "reverse"):  # the weight counts all the same, as in keepalived
            cursor.report(Severity.ERROR, f"'{option}' is not an option of a weight: ignored", "write reverse, or nothing")
        return Weight(value, option == "reverse")

    return Argument(
        read, "N [reverse]", "", f"{low}..{high}", written=lambda weight: f"{weight.value}{' reverse' * weight.reverse}"
    )


# -- vrrp_script -----------------------------------------------------------------------------------------------------

LONGEST_INTERVAL_S: Final = 4294.0
"""Longest interval of a script: 32 bits of microseconds."""
SHORTEST_INTERVAL_S: Final = 0.001


def _interval(what: str) -> Argument[float]:
    """A time that keepalived before 2.3 reads as whole seconds; 0 means 1."""

    def read(cursor: Cursor) -> float:
        if cursor.peek()[:1].isdecimal() and cursor.peek()[-1].isalpha():  # a unit: keepalived takes `10s` for 10
            value = float(cursor.integer(0, int(LONGEST_INTERVAL_S), what))
        else:
            value = cursor.seconds(0, LONGEST_INTERVAL_S, what)
        if value == 0:
            cursor.warn(f"{what} of 0: 1 s is used, as in keepalived", f"write {cursor.statement.keyword} 1")
            return 1.0
        if not value.is_integer():
            cursor.report(Severity.NOTE, f"keepalived before 2.3 takes {value:g} for {int(value) or 1} s")
        return max(SHORTEST_INTERVAL_S, value)

    return Argument(read, "N", "s", f"0..{LONGEST_INTERVAL_S:g}")


_COUNT: Final = integer(1, 2**31 - 1, "a count of results")
SCRIPT: Final = Keyword("script", script(identity=False), "the command; in quotes if it has arguments")
TIMEOUT: Final = Keyword("timeout", _interval("a time limit"), "time limit of a run", default_text="that of `interval`")
USER: Final = Keyword("user", user(), "user and group of the command", default_text="that of `script_user`")
VRRP_SCRIPT: Final = Block(
    "vrrp_script",
    (
        SCRIPT,
        Keyword("interval", _interval("an interval"), "seconds between the starts of two runs", target="interval_s"),
        TIMEOUT,
        Keyword(
            "weight",
            weight(-MAX_WEIGHT, MAX_WEIGHT),
            "added to the priority; 0: failing means FAULT",
            default=Weight(0),
            merge=lambda former, latter, _: Weight(latter.value, former.reverse or latter.reverse),  # as in keepalived
        ),
        Keyword("rise", _COUNT, "successes in a row that end a failure", resets=True),
        Keyword("fall", _COUNT, "failures in a row that count", resets=True),
        USER,
        Keyword("init_fail", flag(), "failed until the first success"),
    ),
    (VrrpScript,),
    header=read_name,
    syntax="NAME",
)
SCRIPTS: Final[Keyword[Any]] = Keyword("vrrp_script", in_braces(VRRP_SCRIPT), "a command that is tracked", again=Again.EACH)

# -- track_file ------------------------------------------------------------------------------------------------------


class InitFile(msgspec.Struct, frozen=True):
    """``init_file [N] [overwrite]``."""

    value: int = 0
    overwrite: bool = False


def _init_file(cursor: Cursor) -> InitFile:
    value, overwrite = 0, False
    while cursor.more():
        if cursor.takes("overwrite"):
            overwrite = True
            continue
        value = cursor.integer(-(2**31), 2**31 - 1, "a number or 'overwrite'", lenient=False)
        if abs(value) > MAX_NUMBER_WEIGHT:
            cursor.warn(f"{value} is outside of the sensible range", f"a priority changes by at most {MAX_NUMBER_WEIGHT}")
    return InitFile(value, overwrite)


FILE: Final = Keyword("file", text("a file"), "the file with the number", target="path", again=Again.FIRST)
FILE_WEIGHT: Final = Keyword(
    "weight",
    weight(-MAX_NUMBER_WEIGHT, MAX_NUMBER_WEIGHT),
    "what the number is multiplied by; 0: any number but 0 means FAULT",
    default=Weight(1),
    again=Again.FIRST,
)
INIT_FILE: Final = Keyword(
    "init_file", Argument(_init_file, "[N] [overwrite]"), "number to write at a start if the file is missing, or always"
)
TRACK_FILE: Final = Block("track_file", (FILE, FILE_WEIGHT, INIT_FILE), (TrackFile,), header=read_name, syntax="NAME")
TRACKED_FILES: Final[Keyword[Any]] = Keyword("track_file", in_braces(TRACK_FILE), "a file that is tracked", again=Again.EACH)
OLD_TRACKED_FILES: Final[Keyword[Any]] = Keyword(
    "vrrp_track_file",
    in_braces(TRACK_FILE),
    "old spelling of track_file",
    again=Again.EACH,
    alias_of="track_file",
    note="'vrrp_track_file' was renamed 'track_file' in keepalived 2.1.0",
)

# -- vrrp_track_process ----------------------------------------------------------------------------------------------


class Command(msgspec.Struct, frozen=True):
    """``process NAME [PARAMETER …]``."""

    name: str
    parameters: tuple[str, ...] = ()


def _command(cursor: Cursor) -> Command:
    name = cursor.word("the name of a process")
    return Command(name, tuple(map(str, cursor.rest())))


def _match(cursor: Cursor) -> ParameterMatch:
    if not cursor.more():
        return ParameterMatch.EXACT
    return ParameterMatch(cursor.choice(("initial", "partial"), "a kind of comparison"))


_DELAY: Final = seconds(0.000001, 3600, "a delay")
COMMAND: Final = Keyword(
    "process", Argument(_command, "NAME [PARAMETER …]"), "name of the processes, and parameters", again=Again.FIRST
)
MATCH: Final = Keyword(
    "param_match",
    Argument(_match, "[initial|partial]"),
    "how parameters are compared",
    default_text="all equal, if any are named",
)
QUORUM: Final = Keyword("quorum", integer(1, MAX_QUORUM, "a count of processes"), "processes that are needed")
QUORUM_MAX: Final = Keyword(
    "quorum_max",
    msgspec.structs.replace(
        integer(0, MAX_QUORUM, "a count of processes"), written=lambda most: "no limit" if most == MAX_QUORUM else str(most)
    ),
    "processes that are allowed; 0: none may run",
)
DELAY: Final = Keyword("delay", _DELAY, "both delays")
FORK_DELAY: Final = Keyword("fork_delay", _DELAY, "wait after a process began", target="fork_delay_s")
TERMINATE_DELAY: Final = Keyword("terminate_delay", _DELAY, "wait after a process ended", target="terminate_delay_s")
FULL_COMMAND: Final = Keyword("full_command", flag(), "compare with the first word of the command line, not with the short name")
TRACK_PROCESS: Final = Block(
    "vrrp_track_process",
    (
        COMMAND,
        MATCH,
        Keyword(
            "weight",
            weight(-MAX_NUMBER_WEIGHT, MAX_NUMBER_WEIGHT),
            "added to the priority; 0: no quorum means FAULT",
            default=Weight(0),
            again=Again.FIRST,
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
TRACKED_PROCESSES: Final[Keyword[Any]] = Keyword(
    "vrrp_track_process", in_braces(TRACK_PROCESS), "processes that are tracked", again=Again.EACH
)
