"""The keywords for the daemon itself: its processes, startup and shutdown scripts, notify FIFOs, and scheduled reloads.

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

The keywords have keepalived's names: ``vrrp_`` configures the VRRP process, and ``checker_`` the balancer process.
BFD runs in the VRRP process, so ``bfd_`` configures that process too.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import (
    MAX_UINT,
    Argument,
    boolean,
    flag,
    integer,
    script,
    seconds,
    text,
    whole_seconds,
)
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import report_missing
from relevo.config.language.no_effect_keywords import not_implemented
from relevo.config.language.registry import Keyword, old_spelling
from relevo.config.text.diagnostics import Severity
from relevo.config.text.includes import FAILURES, INCLUDE_CHECK
from relevo.config.trackers.bfd import BFD_INSTANCES
from relevo.model.process import (
    DEFAULT_REALTIME_PRIORITY,
    MIN_REALTIME_LIMIT_US,
    NotifyFifo,
    NotifyFifos,
    Processes,
    ProcessSettings,
)

MAX_CPUS: Final = 8192
"""Maximum number of CPUs in a kernel (NR_CPUS)."""
MAX_SCRIPT_TIMEOUT_S: Final = 1000
DEFAULT_RELOAD_FILE: Final = "/run/keepalived.reload"
"""The path of ``reload_file`` when none is given, as in keepalived."""
MAX_PROCESS_NAME: Final = 15
"""Maximum length of a process name (prctl(2), PR_SET_NAME)."""
_PERMISSIONS: Final = {
    "IRUSR": 0o400, "IWUSR": 0o200, "IXUSR": 0o100, "IRWXU": 0o700,
    "IRGRP": 0o040, "IWGRP": 0o020, "IXGRP": 0o010, "IRWXG": 0o070,
    "IROTH": 0o004, "IWOTH": 0o002, "IXOTH": 0o001, "IRWXO": 0o007,
}  # fmt: skip
"""The names that ``umask`` accepts: those of inode(7), without ``S_``."""

# -- argument parsers ------------------------------------------------------------------------------------------------


def _cpus(cursor: Cursor) -> tuple[int, ...]:
    cpus = [cursor.integer(0, MAX_CPUS - 1, "a CPU number", lenient=False)]
    while cursor.has_more():
        cpus.append(cursor.integer(0, MAX_CPUS - 1, "a CPU number", lenient=False))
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
            raise cursor.reject(f"invalid umask value '{word}'", "write 022, or IWGRP | IWOTH")
        is_octal = word.startswith("0") and word.isdecimal()
        mask |= int(word, 8 if is_octal else 0)
    if mask > 0o777:
        raise cursor.reject(f"{mask:#o} is out of range", "the maximum umask is 0777")
    return mask


def _process_name(cursor: Cursor) -> str:
    word = cursor.word("a name")
    if len(word.encode()) > MAX_PROCESS_NAME:
        cursor.warn(f"process name '{word}' is truncated to {MAX_PROCESS_NAME} characters", "write a shorter name")
    return word.encode()[:MAX_PROCESS_NAME].decode("utf-8", "ignore")


def _auto_priority(cursor: Cursor) -> int:
    return cursor.integer(-1, 99, "a real-time priority") if cursor.has_more() else 99


def _instance(cursor: Cursor) -> str:
    word = cursor.word("a name")
    if not re.fullmatch(r"[^./][^/]{0,63}", word) or not word.isprintable():
        raise cursor.reject(f"invalid instance name '{word}': it must be usable in a file name", "use letters, digits, - and _")
    return word


def _file(cursor: Cursor) -> str:
    path = cursor.word("a file")
    if not path.startswith("/"):
        cursor.warn(f"'{path}' is not an absolute path: /{path} is used, as in keepalived", "use an absolute path")
    return path if path.startswith("/") else f"/{path}"


def _include_check(cursor: Cursor) -> None:
    """Report invalid arguments. The preprocessor has already applied the valid ones."""
    while cursor.has_more():
        is_first, word = cursor.position == 0, cursor.word()
        has_sign = word.startswith(("+", "-"))
        if word[has_sign:] not in FAILURES:
            cursor.report(Severity.ERROR, f"unknown include_check type '{word}': ignored", f"use one of: {' '.join(FAILURES)}")
        elif not (has_sign or is_first):
            cursor.report(Severity.ERROR, f"'{word}' is ignored: only the first type may have no sign", f"write +{word}")


def _fifo(cursor: Cursor) -> NotifyFifo:
    path = cursor.word("a FIFO")
    if not path.startswith("/"):
        raise cursor.reject(f"'{path}' is not an absolute path", "use the absolute path of the FIFO")
    user = cursor.word() if cursor.has_more() else ""
    return NotifyFifo(path=path, user=user, group=cursor.word().removeprefix(":") if cursor.has_more() else "")


# -- inside global_defs ----------------------------------------------------------------------------------------------


def _worker_keywords(prefix: str, worker: str, role: str) -> tuple[Keyword[Any], ...]:
    """Return the keywords that both workers have. ``worker`` is the name in descriptions, ``role`` the one in the process name."""
    return (
        Keyword(f"{prefix}_priority", integer(-20, 19, "a nice value"), f"nice value of the {worker} process"),
        Keyword(f"{prefix}_rlimit_rttime", integer(1, MAX_UINT, "a time", "µs"), f"CPU time that the {worker} process may use without blocking while it has real-time priority (RLIMIT_RTTIME); at least {MIN_REALTIME_LIMIT_US} applies"),
        Keyword(
            f"{prefix}_rlimit_rtime", integer(1, MAX_UINT, "a time", "µs"), f"old spelling of {prefix}_rlimit_rttime", alias_of=f"{prefix}_rlimit_rttime",
            note=f"'{prefix}_rlimit_rtime' is the old spelling",
        ),
        Keyword(f"{prefix}_no_swap", flag(), f"lock the memory of the {worker} process so that it is never swapped out", default=ProcessSettings().no_swap),
        Keyword(f"{prefix}_cpu_affinity", Argument(_cpus, "N …", "", f"0..{MAX_CPUS - 1}"), f"CPUs on which the {worker} process may run"),
        Keyword(f"{prefix}_process_name", Argument(_process_name, "NAME"), f"name of the {worker} process in ps and top", default_text=f"relevo-{role}"),
    )  # fmt: skip


_REALTIME: Final = integer(-(2**31), 2**31 - 1, "a real-time priority", clamp_min=1, clamp_max=99)
_FIXED_PRIORITY: Final = "priorities are fixed; set vrrp_rt_priority or checker_rt_priority if other real-time processes compete"
MAX_AUTO_PRIORITY: Final = not_implemented(
    "max_auto_priority", Argument(_auto_priority, "[N]", "", "-1..99"),
    "highest real-time priority to which keepalived raises itself when its timers run late", _FIXED_PRIORITY, conditional=True,
)  # fmt: skip
AUTO_PRIORITY_DELAY: Final = not_implemented(
    "min_auto_priority_delay", integer(0, 10_000_000, "a delay", "µs"),
    "timer delay above which keepalived raises its real-time priority", _FIXED_PRIORITY, conditional=True,
)  # fmt: skip
_KEEPALIVED_NAMES: Final = {"vrrp": "keepalived_vrrp", "checker": "keepalived_lvs"}
PROCESS_NAMES: Final = Keyword(
    "process_names",
    flag(),
    f"name the VRRP and balancer processes {' and '.join(_KEEPALIVED_NAMES.values())}, unless they have names",
)
_WITH_BFD: Final = "the VRRP process, if it runs BFD sessions"

FIFO_KEYWORDS: Final = {
    field: (
        Keyword(f"{prefix}notify_fifo", Argument(_fifo, "PATH [USER [GROUP]]"), meaning),
        Keyword(
            f"{prefix}notify_fifo_script",
            script(),
            f"script that reads events from {prefix}notify_fifo; it receives the path of the FIFO as an argument",
        ),
    )
    for field, prefix, meaning in (
        ("everything", "", "FIFO that receives one line for each VRRP, virtual server and real server event"),
        ("vrrp", "vrrp_", "FIFO that receives one line for each VRRP event"),
        ("services", "lvs_", "FIFO that receives one line for each virtual server and real server event"),
    )
}
"""The keywords of each FIFO and of its reader script, keyed by the field of ``NotifyFifos``."""

KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("process_name", Argument(_process_name, "NAME"), "name of the supervisor process in ps and top", target="name", default_text="relevo"),
    Keyword("vrrp_rt_priority", _REALTIME, "real-time priority of the VRRP process", default_text=f"{DEFAULT_REALTIME_PRIORITY} where the kernel allows it"),
    PROCESS_NAMES,
    *_worker_keywords("vrrp", "VRRP", "vrrp"),
    *_worker_keywords("checker", "balancer", "balancer"),
    Keyword("checker_rt_priority", _REALTIME, "real-time priority of the balancer process"),
    old_spelling("lvs_process_name", Argument(_process_name, "NAME"), of="checker_process_name"),
    Keyword("bfd_priority", integer(-20, 19, "a nice value"), f"nice value of {_WITH_BFD}; the lower of this and `vrrp_priority` applies"),
    Keyword("bfd_rt_priority", _REALTIME, f"real-time priority of {_WITH_BFD}; the higher of this and `vrrp_rt_priority` applies"),
    Keyword("bfd_no_swap", flag(), f"lock the memory of {_WITH_BFD}"),
    Keyword("bfd_cpu_affinity", Argument(_cpus, "N …", "", f"0..{MAX_CPUS - 1}"), f"CPUs for {_WITH_BFD}, in addition to those of `vrrp_cpu_affinity`"),
    Keyword("bfd_process_name", Argument(_process_name, "NAME"), f"name of {_WITH_BFD} and has no other configured name"),
    MAX_AUTO_PRIORITY,
    AUTO_PRIORITY_DELAY,
    Keyword("umask", Argument(_umask, "N | NAME …", "", "0..0777"), "permission bits that are cleared on the files that the daemon creates", default_text="inherited from the parent process"),
    Keyword("startup_script", script(), "script to run at startup, before anything else"),
    Keyword("startup_script_timeout", whole_seconds(1, MAX_SCRIPT_TIMEOUT_S, "a timeout"), "timeout of startup_script", target="startup_script_timeout_s"),
    Keyword("shutdown_script", script(), "script to run at shutdown, after everything else"),
    Keyword("shutdown_script_timeout", whole_seconds(1, MAX_SCRIPT_TIMEOUT_S, "a timeout"), "timeout of shutdown_script", target="shutdown_script_timeout_s"),
    Keyword("set_supplementary_groups", boolean(), "run scripts with the supplementary groups of their user", target="supplementary_groups"),
    Keyword("use_symlink_paths", boolean(), "follow the symbolic links in the path of a script at every run, instead of resolving them at startup and at each reload"),
    Keyword("random_seed", integer(0, MAX_UINT, "a number"), "seed that makes the values of ${_RANDOM} repeatable"),
    *(keyword_def for pair in FIFO_KEYWORDS.values() for keyword_def in pair),
    Keyword("fifo_write_vrrp_states_on_reload", flag(), "write the state of each VRRP instance to the notify FIFOs again after a reload", target="states_on_reload"),
    Keyword("vrrp_notify_priority_changes", boolean(), "write changes of an instance's effective priority to the notify FIFOs"),
    Keyword("rs_init_notifies", boolean(), "at startup, run notify_up and write to the notify FIFOs for each real server that is up"),
    Keyword("checker_log_all_failures", boolean(), "log every failed health check, not only the first and the last of consecutive failures"),
    Keyword("disable_local_igmp", flag(), "send no IGMP membership reports for groups in 224.0.0.0/24"),
    Keyword("reload_time_file", Argument(_file, "PATH"), "file that contains the time of a scheduled reload: [[YY]YY-MM-DD ]HH:MM:SS[Z]", target="time_file", default_text="none"),
    Keyword("reload_repeat", flag(), "repeat the reload daily if the time in `reload_time_file` has no date; without this keyword the file is removed", target="repeat"),
    Keyword(
        "reload_file", Argument(lambda cursor: _file(cursor) if cursor.has_more() else DEFAULT_RELOAD_FILE, "[PATH]"),
        f"marker file that exists while the configuration is being read; {DEFAULT_RELOAD_FILE} if no path is given", target="marker", default_text="none",
    ),
    Keyword(
        "reload_check_config", Argument(lambda cursor: _file(cursor) if cursor.has_more() else "/dev/null", "[PATH]"),
        "reject a reload if the new configuration has an error, a security risk, or a warning that the running one does not have; PATH receives the diagnostics", target="check_log", default_text="off",
    ),
    Keyword(
        INCLUDE_CHECK, Argument(_include_check, "[[+|-]TYPE …]", "", " ".join(FAILURES)),
        "make a later `include` fatal if a file is unreadable (`read`), or if nothing matches a name (`match`), a wildcard (`wildcard_match`) or an alternative in braces (`brace_match`); "
        "`+` adds a type, `-` removes one, and no argument selects all", default_text="none",
    ),
    Keyword("config_save_dir", Argument(_file, "DIRECTORY"), "directory that receives the expanded configuration at startup and at each reload, as keepalived.conf.PID.N", target="save_directory", default_text="none"),
    *(
        Keyword(f"{name}_dump_file", text("a file"), f"file to which the {name} dump is written on {signal}, in keepalived's format", target=name, default_text="none with relevo run")
        for name, signal in (("state", "SIGUSR1"), ("stats", "SIGUSR2"), ("json", "SIGRTMIN+2"))
    ),
    Keyword("json_version", integer(1, 2, "a version"), "format of keepalived.json: 1 is an array of instances; 2 is an object with the keys vrrp and track_process"),
    Keyword("data_use_instance", boolean(), "add the values of `net_namespace` and `instance` to the names of the state dumps, as in keepalived.NAME.data", target="use_instance"),
)  # fmt: skip

# -- outside any block -----------------------------------------------------------------------------------------------

ROOT_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("net_namespace", text("a network namespace"), "network namespace in which the daemon runs"),
    Keyword("child_wait_time", seconds(0, 4294, "a time"), "time that the supervisor waits for its child processes at shutdown", target="child_wait_time_s"),
    Keyword("instance", Argument(_instance, "NAME"), "name that distinguishes several daemons on one host; it becomes part of the PID file names"),
    Keyword("use_pid_dir", flag(), "put the PID files of relevo-keepalived in /run/keepalived"),
)  # fmt: skip

# -- the models ------------------------------------------------------------------------------------------------------

_WORKER_FIELDS: Final = {
    "process_name": "name",
    "priority": "nice",
    "rt_priority": "realtime_priority",
    "rlimit_rttime": "realtime_limit_us",
    "no_swap": "no_swap",
    "cpu_affinity": "cpus",
}
"""The field of ``ProcessSettings`` for each keyword of a worker, without its prefix."""


def processes(root: Fields, defaults: Fields) -> Processes:
    _check_auto_priority(defaults)
    vrrp = _worker(defaults, "vrrp")
    if BFD_INSTANCES.key in root:
        vrrp = _with_bfd(vrrp, _worker(defaults, "bfd"))
    return defaults.into(Processes, **root.values_for(Processes), vrrp=vrrp, balancer=_worker(defaults, "checker"))


def _check_auto_priority(defaults: Fields) -> None:
    """Warn if keepalived would raise its priority. It does not with ``max_auto_priority`` 0, which is the default, or -1."""
    if defaults.get(MAX_AUTO_PRIORITY.key, 0) > 0:
        for keyword in (MAX_AUTO_PRIORITY, AUTO_PRIORITY_DELAY):
            if keyword.key in defaults:
                report_missing(keyword, Cursor(defaults.origin[keyword.key], defaults.diagnostics))


def _worker(defaults: Fields, prefix: str) -> ProcessSettings:
    settings = {field: defaults.effective(defaults.block.table[f"{prefix}_{word}"]) for word, field in _WORKER_FIELDS.items()}
    if defaults.effective(PROCESS_NAMES):
        settings["name"] = settings["name"] or _KEEPALIVED_NAMES.get(prefix)
    return ProcessSettings(**{field: value for field, value in settings.items() if value is not None})


def _with_bfd(vrrp: ProcessSettings, bfd: ProcessSettings) -> ProcessSettings:
    """Return the settings of one process that runs both protocols. Neither gets a lower priority than it is configured with."""
    return msgspec.structs.replace(
        vrrp,
        name=vrrp.name or bfd.name,
        nice=min((nice for nice in (vrrp.nice, bfd.nice) if nice is not None), default=None),
        realtime_priority=max(filter(None, (vrrp.realtime_priority, bfd.realtime_priority)), default=None),
        no_swap=vrrp.no_swap or bfd.no_swap,
        cpus=tuple(dict.fromkeys((*vrrp.cpus, *bfd.cpus))),
    )


def fifos(defaults: Fields) -> NotifyFifos:
    """Return the notify FIFOs. A duplicate path is rejected, because its reader would receive each event twice."""
    pipes: dict[str, NotifyFifo] = {}
    for field, (fifo, reader) in FIFO_KEYWORDS.items():
        pipe, script = defaults.given(fifo), defaults.given(reader)
        if pipe is None:
            if script is not None:
                message = f"{reader.name} requires {fifo.name}: ignored"
                defaults.report(Severity.ERROR, reader.key, message, f"write {fifo.name} PATH")
        elif any(pipe.path == other.path for other in pipes.values()):
            message = f"FIFO {pipe.path} is already used by another keyword: {fifo.name} is ignored"
            defaults.report(Severity.ERROR, fifo.key, message, "use a different path")
        else:
            pipes[field] = msgspec.structs.replace(pipe, script=script)
    return defaults.into(NotifyFifos, **pipes)
