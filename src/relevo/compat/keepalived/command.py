"""``relevo-keepalived``: Relevo under keepalived's name, options, exit statuses and PID files.

Unit files, scripts, and roles of Ansible and Puppet that call ``keepalived`` work when this program is linked in its place. So
texts and statuses that such a caller may look at are keepalived's, to the letter. ``tests/compat`` runs both programs with the
same options; ``docs/reference/differences.md`` lists where they differ on purpose.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import sys
from pathlib import Path
from typing import Final, NoReturn, TextIO

import msgspec

from relevo import __version__
from relevo.alerts.journal import FACILITIES
from relevo.compat.keepalived.options import OPTIONS, SIGNALS, Arguments, BadOption, read
from relevo.daemon.files.reader import read_apart
from relevo.daemon.files.reading import Reading
from relevo.daemon.launch import Start, hand_over, split
from relevo.daemon.options import Options, Scope
from relevo.errors import ConfigurationError, RelevoError
from relevo.host.files import state_mark
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.files.folders import private_directory, runtime_directory
from relevo.host.files.state_folder import passed_over, state_directory
from relevo.model.process import PlaneAtStop, Processes
from relevo.observe.configuration import without_secrets

KEEPALIVED_VERSION: Final = "2.4.3"
"""Release of keepalived whose language this is; scripts look for it in the first line of ``--version``."""
EXIT_FATAL: Final = 1
EXIT_CONFIG: Final = 2
EXIT_NO_CONFIG: Final = 6
"""keepalived's exit statuses (lib/scheduler.h)."""
ENDING: Final = ("version", "help", "signum", "genhash", "config-test")
"""Options that answer something and start no daemon."""
PID_FOLDER: Final = "/run"
PID_FILES: Final = {
    "pid": ("main", "keepalived"),
    "vrrp_pid": ("director", "vrrp"),
    "checkers_pid": ("balancer", "checkers"),
}
"""Option → process, and the name of its PID file; keepalived(8) names other ones than its program writes."""
DAEMONS: Final = frozenset((b"keepalived", b"relevo", b"relevo-keepalived"))
"""What the command line of a daemon contains."""
MAX_NAME: Final = 40
"""Characters of a PID file's name that go into a folder's: the path of a socket in there may have 107 bytes (unix(7))."""
_UNNEEDED: Final = sorted(
    f"-{option.letter}" if option.letter else f"--{name}" for name, option in OPTIONS.items() if option.unneeded
)
HELP: Final = f"""Usage: keepalived [OPTION...]     (Relevo {__version__} in place of keepalived)
  -f, --use-file=FILE          Use the specified configuration file (default {DEFAULT_CONFIGURATION})
  -P, --vrrp                   Only run VRRP
  -C, --check                  Only run health checks and the data plane
  -l, --log-console            Log messages to local console
  -D, --log-detail             Detailed log messages (always on)
  -S, --log-facility=FACILITY  Set syslog facility to local0..7, user or daemon (default)
  -g, --log-file[=FILE]        Also log to FILE (default /tmp/keepalived.log)
  -G, --no-syslog              Don't log via syslog
  -u, --umask=MASK             umask for file creation
  -I, --dont-release-ipvs      Leave the data plane running on daemon stop
  -R, --dont-respawn           Stop when a child process dies
  -n, --dont-fork              Don't fork the daemon process
  -d, --dump-conf              Dump the configuration as JSON
  -p, --pid=FILE               PID file of the parent process
  -r, --vrrp_pid=FILE          PID file of the VRRP process
  -c, --checkers_pid=FILE      PID file of the checkers process
  -s, --namespace=NAME         Run in network namespace NAME (overrides config)
  -m, --core-dump              Produce core dump if terminate abnormally
  -i, --config-id=ID           Skip lines beginning '@' that don't match ID
      --signum=SIGFUNC         Return signal number for {", ".join(SIGNALS)}
  -t, --config-test[=LOG_FILE] Check the configuration
  -v, --version                Display the version number
  -h, --help                   Display this help message
Accepted without effect: {" ".join(_UNNEEDED)}
"""


def main() -> None:
    """Run keepalived's command line. If the options start a daemon, fork first (see ``relevo.daemon.launch``)."""
    try:
        arguments = read(sys.argv[1:])
    except BadOption as error:
        _fail(str(error))
    if not any(map(arguments.has, ENDING)):
        split("keepalived")  # returns in the child; the parent waits for ``hand_over``, and then becomes the daemon
    try:
        sys.exit(run(arguments))
    except RelevoError as error:
        hint = f" ({error.hint})" if error.hint else ""
        _fail(f"keepalived: {error}{hint}")


def run(arguments: Arguments) -> int:
    """Do what the options say. Return the exit status, unless the options start a daemon."""
    if arguments.has("log-facility") and (facility := arguments.value("log-facility")) not in FACILITIES:
        sys.stderr.write(f"Invalid log facility '{facility}'\n")  # and it goes on with daemon, as keepalived does
    if arguments.has("version"):
        sys.stderr.write(f"Keepalived v{KEEPALIVED_VERSION} (Relevo {__version__} in its place)\n")
        return 0
    if arguments.has("help"):
        sys.stderr.write(HELP)
        return 0
    if arguments.has("signum"):
        number = SIGNALS.get(arguments.value("signum"))
        if number is None:
            _fail(f"Unknown sigfunc {arguments.value('signum')}")
        sys.stdout.write(f"{int(number)}\n")
        return 0
    if arguments.has("genhash"):
        _fail("genhash is not part of Relevo: curl -s URL | md5sum prints the same digest")
    if arguments.rest:
        sys.stdout.write(f"Unexpected argument(s): {' '.join(arguments.rest)} \n")  # and it goes on, as keepalived does
    for name, reason in arguments.without_effect():
        sys.stderr.write(f"keepalived: option '{name}' has no effect here: {reason}\n")
    file = arguments.value("use-file", DEFAULT_CONFIGURATION)
    config_id = arguments.given.get("config-id")
    if arguments.has("config-test"):
        with _test_log(arguments.value("config-test")) as log:
            return _test(file, config_id, log)
    start = _prepare_start(arguments, file, config_id)
    return hand_over(start)  # never returns: this child exits, and its parent runs the daemon


def _test(file: str, config_id: str | None, out: TextIO) -> int:
    """Check a file as ``keepalived -t`` does: write the findings to ``out``, and return the status of the gravest."""
    # Imported here because the daemon has this module in memory, and never the compiler: `read_apart` runs that elsewhere.
    from relevo.config import STATUS_UNREADABLE, Places, Severity, exit_status, render
    from relevo.config.text.includes import INCLUDES
    from relevo.daemon.files.configuration import compile_file
    from relevo.daemon.files.preflight import Preflight

    places = Places()
    try:
        compiled = compile_file(file, config_id, places)
    except ConfigurationError as error:
        out.write(f"{error}\n")
        return STATUS_UNREADABLE
    Preflight(compiled, places, file).look()
    for finding in compiled.findings.in_order():
        out.write(render(finding, compiled.sources) + "\n")
    # keepalived does not count a file that is not there to be included: it may be written later.
    return exit_status(f for f in compiled.findings if f.severity is not Severity.WARNING or f.keyword not in INCLUDES)


def _test_log(path: str) -> contextlib.AbstractContextManager[TextIO]:
    """Open the file of ``--config-test=FILE``; standard error without one."""
    if not path:
        return contextlib.nullcontext(sys.stderr)
    try:
        # Root writes into a folder that may be everybody's, such as /tmp: a link there could lead to any file.
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o644)
    except OSError as error:
        _fail(f"Unable to open config-test log file {path} {error.errno} - {error.strerror}")
    return os.fdopen(descriptor, "a", encoding="utf-8", errors="backslashreplace")


def _prepare_start(arguments: Arguments, file: str, config_id: str | None) -> Start:
    """Return all that the daemon needs to start; exit with keepalived's status if the daemon must not start."""
    reading = _read_or_exit(file, config_id)
    pid_files = pid_files_of(arguments, reading.configuration.global_defs.processes)
    with contextlib.suppress(OSError):  # a daemon runs without its PID file too; the log says that it cannot be written
        pid_files["main"].parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    if running := _running(pid_files["main"]):
        _fail(f"daemon is already running with PID {running}", EXIT_FATAL)
    if arguments.has("dump-conf"):
        sys.stderr.write(msgspec.json.format(msgspec.json.encode(without_secrets(reading.configuration))).decode() + "\n")
    return Start(
        _options(arguments, file, config_id, reading, pid_files),
        reading.configuration,
        background=not arguments.has("dont-fork"),
        core_dumps=arguments.has("core-dump") or arguments.has("core-dump-pattern"),
        texts=reading.texts,
    )


def _read_or_exit(file: str, config_id: str | None) -> Reading:
    """Read the configuration and print its findings; exit if no daemon can start with it."""
    reading = read_apart(file, config_id, strict=False)
    if reading.error:
        _fail(f"keepalived: {reading.error}", EXIT_NO_CONFIG)
    for finding in reading.rendered:
        sys.stderr.write(finding + "\n")
    if reading.blocking:
        _fail(f"keepalived: {reading.blocking}", EXIT_CONFIG)
    return reading


def _options(arguments: Arguments, file: str, config_id: str | None, reading: Reading, pid_files: dict[str, Path]) -> Options:
    """Translate keepalived's options into the daemon's, and make the daemon's folders."""
    umask = _mask(arguments.value("umask")) if arguments.has("umask") else None
    if umask is not None:
        os.umask(umask)  # for the folders below; the daemon is another process, and sets its own
    processes = reading.configuration.global_defs.processes
    name = _own_name(arguments, processes, pid_files["main"])
    runtime, state = _folders(processes, name)
    scopes = [scope for option, scope in (("vrrp", Scope.VRRP), ("check", Scope.SERVICES)) if arguments.has(option)]
    return Options(
        os.path.abspath(file),
        runtime,
        state,
        console=arguments.has("no-syslog"),
        echo=arguments.has("log-console"),
        left_out=reading.left_out,
        config_id=config_id,
        scope=scopes[0] if scopes else Scope.ALL,
        pid_files=pid_files,
        at_stop=PlaneAtStop.KEEP if arguments.has("dont-release-ipvs") else PlaneAtStop.KEEP_CONNECTIONS,
        respawn=not arguments.has("dont-respawn"),
        net_namespace=arguments.value("namespace"),
        umask=umask,
        facility=arguments.value("log-facility"),
        in_place_of_keepalived=True,
        apart=name,
        log_file=_log_file(arguments.value("log-file")) if arguments.has("log-file") else "",
        notes=passed_over(None),
    )


def _log_file(name: str) -> str:
    """Return the file of ``-g``. As in keepalived, a name that is no full path is in the folder of temporary files."""
    return os.path.abspath(os.path.join(os.environ.get("TMPDIR") or "/tmp", name or "keepalived.log"))  # noqa: S108


def pid_files_of(arguments: Arguments, processes: Processes) -> dict[str, Path]:
    """Return the PID files of the processes: as the options name them, else where keepalived has them."""
    folder, suffix = Path(PID_FOLDER), f"_{processes.instance}" if processes.instance else ""
    namespace = arguments.value("namespace") or processes.net_namespace
    if processes.use_pid_dir or processes.instance or namespace:
        # keepalived mounts the namespace's folder over the one above, for itself alone (core/namespaces.c, set_run_mount).
        folder = folder / "keepalived" / os.path.basename(namespace)
    return {
        process: Path(arguments.value(option) or folder / f"{name}{suffix}.pid") for option, (process, name) in PID_FILES.items()
    }


def run_folder(processes: Processes) -> str | None:
    """Return the folder of sockets that the environment names, or that an ``instance`` has to itself; ``None``: the usual one."""
    folder = os.environ.get("RELEVO_RUN_DIR")
    if folder is None and processes.instance and os.geteuid() == 0:
        return f"/run/relevo-{processes.instance}"
    return folder


def _folders(processes: Processes, name: str) -> tuple[Path, Path]:
    """Return the folders of a daemon's sockets and of its state. ``name`` is from ``_own_name``.

    A named daemon gets folders of its own, because an unnamed daemon may start later and need the usual folders. There are two
    exceptions: a folder was chosen explicitly, or the usual state folder already belongs to the named daemon.
    """
    run_dir, state_dir = run_folder(processes), os.environ.get("RELEVO_STATE_DIR")
    runtime = runtime_directory(run_dir)
    state = state_directory(state_dir, runtime)
    is_chosen = run_dir is not None or state_dir is not None
    if name and not is_chosen and not state_mark.is_of(state, name):
        runtime = private_directory(runtime.with_name(f"{runtime.name}-{name}"))
        state = private_directory(state / name)
    return runtime, state


def _own_name(arguments: Arguments, processes: Processes, pid_file: Path) -> str:
    """Return the name by which a daemon is told apart from others of this machine, empty if it is the only one.

    keepalived tells them apart by their PID files, or by their network namespace.
    """
    path = os.path.realpath(pid_file)
    if not arguments.has("pid") or path == os.path.realpath(f"{PID_FOLDER}/{PID_FILES['pid'][1]}.pid"):
        return arguments.value("namespace") or processes.net_namespace
    # The file's own name is for people, and may be that of another one in another folder. The digest tells them apart.
    name = re.sub("[^A-Za-z0-9.]+", "-", pid_file.stem)[:MAX_NAME]
    return f"{name}-{hashlib.sha256(os.fsencode(path)).hexdigest()[:8]}"


def _running(file: Path) -> int:
    """Return the PID in a PID file if that is a running daemon, else 0.

    The file may be stale, above all in a container: its PID is another process's now, or our own.
    """
    try:
        pid = int(file.read_text())
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
    except (OSError, ValueError):
        return 0
    # The parent is the process that becomes the daemon, and its command line is a daemon's already.
    # The program may be a script, whose interpreter comes before it, or a module (``python -m relevo``).
    names = set(map(os.path.basename, command.split(b"\0")[:3]))
    return pid if names & DAEMONS and pid not in (os.getpid(), os.getppid()) else 0


def _mask(text: str) -> int:
    """Read a number as strtol(3) does with base 0: ``0x1b``, ``033`` and ``27`` are the same."""
    base = 8 if text.startswith("0") else 10
    try:
        return int(text, 16 if text.lower().startswith("0x") else base) & 0o777
    except ValueError:
        _fail(f"Invalid umask '{text}'")


def _fail(text: str, status: int = EXIT_FATAL) -> NoReturn:
    print(text, file=sys.stderr)  # noqa: T201 - the messages of a command
    sys.exit(status)
