"""The keywords for how the daemon runs: its processes, the scripts at its start and stop, notify FIFOs, and scheduled reloads.

::

    child_wait_time 10
    global_defs {
        vrrp_rt_priority 50
        checker_cpu_affinity 2 3
        startup_script /usr/local/sbin/before-relevo
        notify_fifo /run/relevo/events
        notify_fifo_script "/usr/local/bin/forward-events --json"
        reload_time_file /etc/relevo/reload-at
    }

The keywords have keepalived's names: ``vrrp_`` configures the director worker, and ``checker_`` the balancer worker.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from relevo.config.language.arguments import MAX_UINT, Argument, boolean, flag, integer, script, seconds, text, whole_seconds
from relevo.config.language.cursor import Cursor
from relevo.config.language.fields import Fields
from relevo.config.language.no_effect_keywords import unneeded
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model.process import DEFAULT_REALTIME_PRIORITY, NotifyFifo, NotifyFifos, Processes, ProcessSettings

MAX_CPUS: Final = 8192
"""Processors that a kernel can have (NR_CPUS)."""
LONGEST_SCRIPT_S: Final = 1000
"""Longest time limit of the scripts at the start and the stop."""
MARKER: Final = "/run/keepalived.reload"
"""The file of ``reload_file`` without a name, as in keepalived."""
MAX_TITLE: Final = 15
"""Characters of a process's name (prctl(2), PR_SET_NAME)."""
_PERMISSIONS: Final = {
    "IRUSR": 0o400, "IWUSR": 0o200, "IXUSR": 0o100, "IRWXU": 0o700,
    "IRGRP": 0o040, "IWGRP": 0o020, "IXGRP": 0o010, "IRWXG": 0o070,
    "IROTH": 0o004, "IWOTH": 0o002, "IXOTH": 0o001, "IRWXO": 0o007,
}  # fmt: skip
"""The names that ``umask`` accepts: those of inode(7), without ``S_``."""

# -- parsers of arguments --------------------------------------------------------------------------------------------


def _cpus(cursor: Cursor) -> tuple[int, ...]:
    cpus = [cursor.integer(0, MAX_CPUS - 1, "a processor", lenient=False)]
    while cursor.more():
        cpus.append(cursor.integer(0, MAX_CPUS - 1, "a processor", lenient=False))
    return tuple(dict.fromkeys(cpus))


def _umask(cursor: Cursor) -> int:
    """Read a number as in C, where a leading 0 means octal, or names such as ``IRGRP | IWOTH``."""
    cursor.expect_more("a mask")
    words = [word for word in re.split(r"[|\s]+", " ".join(map(str, cursor.rest()))) if word]
    mask = 0
    for word in words:
        if word in _PERMISSIONS:
            mask |= _PERMISSIONS[word]
            continue
        if not re.fullmatch(r"0[xX][0-9a-fA-F]{1,4}|0[0-7]{0,6}|[1-9][0-9]{0,4}", word):
            raise cursor.reject(f"'{word}' is no part of a mask", "write 022, or IWGRP | IWOTH")
        is_octal = word.startswith("0") and word.isdecimal()
        mask |= int(word, 8 if is_octal else 0)
    if mask > 0o777:
        raise cursor.reject(f"{mask:#o} is out of range", "a mask is at most 0777")
    return mask


def _title(cursor: Cursor) -> str:
    word = cursor.word("a name")
    if len(word.encode()) > MAX_TITLE:
        cursor.warn(f"'{word}' is cut to {MAX_TITLE} characters", "write a shorter name")
    return word.encode()[:MAX_TITLE].decode("utf-8", "ignore")


def _auto_priority(cursor: Cursor) -> int:
    return cursor.integer(-1, 99, "a real-time priority") if cursor.more() else 99


def _instance(cursor: Cursor) -> str:
    word = cursor.word("a name")
    if not re.fullmatch(r"[\w.:@+-]{1,64}", word) or word.startswith("."):
        raise cursor.reject(f"'{word}' cannot be part of a file's name", "write letters, digits, - and _")
    return word


def _file(cursor: Cursor) -> str:
    path = cursor.word("a file")
    if not path.startswith("/"):
        cursor.warn(f"'{path}' is not a full path: /{path} is used, as in keepalived", "write the full path of the file")
    return path if path.startswith("/") else f"/{path}"


def _fifo(cursor: Cursor) -> NotifyFifo:
    path = cursor.word("a pipe")
    if not path.startswith("/"):
        raise cursor.reject(f"'{path}' is not a full path", "write the full path of the pipe")
    user = cursor.word() if cursor.more() else ""
    return NotifyFifo(path=path, user=user, group=cursor.word().removeprefix(":") if cursor.more() else "")


# -- inside global_defs ----------------------------------------------------------------------------------------------


def _worker_rows(prefix: str, worker: str) -> tuple[Keyword[Any], ...]:
    """Return the keywords that both workers have, for the worker named ``worker``."""
    return (
        Keyword(f"{prefix}_priority", integer(-20, 19, "a nice value"), f"nice value of the {worker} worker"),
        Keyword(f"{prefix}_rlimit_rttime", integer(1, MAX_UINT, "a time", "µs"), f"CPU time of the {worker} worker between two waits, with real-time priority"),
        Keyword(
            f"{prefix}_rlimit_rtime", integer(1, MAX_UINT, "a time", "µs"), f"old spelling of {prefix}_rlimit_rttime", alias_of=f"{prefix}_rlimit_rttime",
            note=f"'{prefix}_rlimit_rtime' is the old spelling",
        ),
        Keyword(f"{prefix}_no_swap", flag(), f"lock the memory of the {worker} worker", default=ProcessSettings().no_swap),
        Keyword(f"{prefix}_cpu_affinity", Argument(_cpus, "N …", "", f"0..{MAX_CPUS - 1}"), f"processors that the {worker} worker runs on"),
        Keyword(f"{prefix}_process_name", Argument(_title, "NAME"), f"name of the {worker} worker in ps and top", default_text=f"relevo-{worker}"),
    )  # fmt: skip


_REALTIME: Final = integer(-(2**31), 2**31 - 1, "a real-time priority", least=1, most=99)
_ALWAYS_REALTIME: Final = "the director has real-time priority from its start (vrrp_rt_priority)"
_ALWAYS_NAMED: Final = "the processes have names of their own"

PIPES: Final = {
    field: (
        Keyword(f"{prefix}notify_fifo", Argument(_fifo, "PATH [USER [GROUP]]"), meaning),
        Keyword(f"{prefix}notify_fifo_script", script(), f"script that reads {prefix}notify_fifo; gets its path"),
    )
    for field, prefix, meaning in (
        ("everything", "", "pipe that gets a line for every event"),
        ("vrrp", "vrrp_", "the same for VRRP alone"),
        ("services", "lvs_", "the same for virtual and real servers alone"),
    )
}
"""The keywords of each FIFO and of its reading script, by the field of ``NotifyFifos``."""

KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("process_name", Argument(_title, "NAME"), "name of the supervisor in ps and top", target="name", default_text="relevo"),
    Keyword("vrrp_rt_priority", _REALTIME, "real-time priority of the director worker", default_text=f"{DEFAULT_REALTIME_PRIORITY} where the kernel allows it"),
    unneeded("process_names", flag(), "give processes names", _ALWAYS_NAMED),
    *_worker_rows("vrrp", "director"),
    *_worker_rows("checker", "balancer"),
    Keyword("checker_rt_priority", _REALTIME, "real-time priority of the balancer worker"),
    Keyword(
        "lvs_process_name", Argument(_title, "NAME"), "old spelling of checker_process_name", alias_of="checker_process_name",
        note="'lvs_process_name' is the old spelling of 'checker_process_name'",
    ),
    unneeded("max_auto_priority", Argument(_auto_priority, "[N]", "", "-1..99"), "real-time priority when timers are late", _ALWAYS_REALTIME),
    unneeded("min_auto_priority_delay", integer(0, 10_000_000, "a delay", "µs"), "lateness that counts", _ALWAYS_REALTIME),
    Keyword("umask", Argument(_umask, "N | NAME …", "", "0..0777"), "permissions that new files lack", default_text="what the daemon is started with"),
    Keyword("startup_script", script(), "script run before everything else"),
    Keyword("startup_script_timeout", whole_seconds(1, LONGEST_SCRIPT_S, "a time limit"), "time limit of startup_script", target="startup_script_timeout_s"),
    Keyword("shutdown_script", script(), "script run after everything else"),
    Keyword("shutdown_script_timeout", whole_seconds(1, LONGEST_SCRIPT_S, "a time limit"), "time limit of shutdown_script", target="shutdown_script_timeout_s"),
    Keyword("set_supplementary_groups", flag(), "scripts get the other groups of their user", target="supplementary_groups"),
    Keyword("random_seed", integer(0, MAX_UINT, "a number"), "makes ${_RANDOM} repeatable"),
    *(row for pair in PIPES.values() for row in pair),
    Keyword("fifo_write_vrrp_states_on_reload", flag(), "repeat the states in the pipe after a reload", target="states_on_reload"),
    Keyword("vrrp_notify_priority_changes", boolean(), "changes of the effective priority go to the pipe"),
    Keyword("rs_init_notifies", boolean(), "run notify_up of the servers that are up at the start, and tell the pipes"),
    Keyword("checker_log_all_failures", boolean(), "log each failed check, not only the first of a row and the last"),
    Keyword("disable_local_igmp", flag(), "no membership reports for 224.0.0.0/24"),
    Keyword("reload_time_file", Argument(_file, "PATH"), "file with the time of a reload: [[YY]YY-MM-DD ]HH:MM:SS[Z]", target="time_file", default_text="none"),
    Keyword("reload_repeat", flag(), "a time without a date counts every day; else the file is removed", target="repeat"),
    Keyword(
        "reload_file", Argument(lambda cursor: _file(cursor) if cursor.more() else MARKER, "[PATH]"),
        f"file that exists while the configuration is read; {MARKER} if it has no name", target="marker", default_text="none",
    ),
    *(
        Keyword(f"{name}_dump_file", text("a file"), f"where keepalived's dump of {signal} goes", target=name, default_text="none with relevo run")
        for name, signal in (("state", "SIGUSR1"), ("stats", "SIGUSR2"), ("json", "SIGRTMIN+2"))
    ),
)  # fmt: skip

# -- outside any block -----------------------------------------------------------------------------------------------

ROOT_ROWS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("net_namespace", text("a network namespace"), "network namespace to run in"),
    Keyword("child_wait_time", seconds(0, 4294, "a time"), "how long a stop waits for workers", target="child_wait_time_s"),
    Keyword("instance", Argument(_instance, "NAME"), "name of this daemon, if there are several: in the names of the PID files"),
    Keyword("use_pid_dir", flag(), "the PID files of relevo-keepalived are in /run/keepalived"),
)  # fmt: skip

# -- the models ------------------------------------------------------------------------------------------------------

_WORKER: Final = {
    "process_name": "name",
    "priority": "nice",
    "rt_priority": "realtime_priority",
    "rlimit_rttime": "realtime_limit_us",
    "no_swap": "no_swap",
    "cpu_affinity": "cpus",
}
"""The field of ``ProcessSettings`` for each keyword of a worker, without its prefix."""


def processes(root: Fields, defaults: Fields) -> Processes:
    """Return the settings of the supervisor and its workers."""
    workers = {"director": _worker(defaults, "vrrp"), "balancer": _worker(defaults, "checker")}
    return defaults.into(Processes, **root.values_for(Processes), **workers)


def _worker(defaults: Fields, prefix: str) -> ProcessSettings:
    settings = {field: defaults.effective(defaults.block.table[f"{prefix}_{word}"]) for word, field in _WORKER.items()}
    return ProcessSettings(**{field: value for field, value in settings.items() if value is not None})


def fifos(defaults: Fields) -> NotifyFifos:
    """Return the notify FIFOs. A path that is named twice is refused: its reader would get each event twice."""
    pipes: dict[str, NotifyFifo] = {}
    for field, (fifo, reader) in PIPES.items():
        pipe, script = defaults.given(fifo), defaults.given(reader)
        if pipe is None:
            if script is not None:
                message = f"{reader.name} without {fifo.name}: ignored"
                defaults.report(Severity.ERROR, reader.key, message, f"write {fifo.name} PATH")
        elif any(pipe.path == other.path for other in pipes.values()):
            message = f"pipe {pipe.path} is named twice: {fifo.name} is ignored"
            defaults.report(Severity.ERROR, fifo.key, message, "name another one")
        else:
            pipes[field] = msgspec.structs.replace(pipe, script=script)
    return defaults.into(NotifyFifos, **pipes)
