"""The options of keepalived(8), parsed as keepalived's getopt_long parses them.

Python's parsers treat optional values differently: ``-tlog`` is ``-t`` with a value, while ``-t log`` is ``-t`` without a value
followed by a positional argument.
"""

from __future__ import annotations

import enum
import signal
from typing import Final, NamedTuple

import msgspec

from relevo import __version__
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION


class Value(enum.Enum):
    """Whether an option takes a value. An optional value must be attached: ``-tlog``, ``--config-test=log``."""

    NONE = enum.auto()
    REQUIRED = enum.auto()
    OPTIONAL = enum.auto()


class Option(NamedTuple):
    """The syntax of an option. If it has no effect in Relevo, ``no_effect_reason`` gives the reason."""

    letter: str = ""
    value: Value = Value.NONE
    no_effect_reason: str = ""


OPTIONS: Final = {
    "use-file": Option("f", Value.REQUIRED),
    "vrrp": Option("P"),
    "check": Option("C"),
    "log-console": Option("l"),
    "log-detail": Option("D"),
    "log-facility": Option("S", Value.REQUIRED),
    "log-file": Option("g", Value.OPTIONAL),
    "no-syslog": Option("G"),
    "umask": Option("u", Value.REQUIRED),
    "dont-release-ipvs": Option("I"),
    "dont-respawn": Option("R"),
    "dont-fork": Option("n"),
    "dump-conf": Option("d"),
    "pid": Option("p", Value.REQUIRED),
    "vrrp_pid": Option("r", Value.REQUIRED),
    "checkers_pid": Option("c", Value.REQUIRED),
    "snmp": Option("x"),
    "snmp-agent-socket": Option("A", Value.REQUIRED),
    "namespace": Option("s", Value.REQUIRED),
    "core-dump": Option("m"),
    "config-id": Option("i", Value.REQUIRED),
    "all-config": Option("e"),
    "ignore-sigint": Option(),
    "signum": Option(value=Value.REQUIRED),
    "config-test": Option("t", Value.OPTIONAL),
    "genhash": Option("T"),
    "version": Option("v"),
    "help": Option("h"),
    "no_bfd": Option("B", no_effect_reason="there is no BFD process"),
    "bfd_pid": Option("b", Value.REQUIRED, no_effect_reason="there is no BFD process"),
    "all": Option(no_effect_reason="processes are started as the configuration requires"),
    "release-vips": Option("X", no_effect_reason="the VIPs of an instance that is not master are always removed"),
    "dont-release-vrrp": Option("V"),
    "core-dump-pattern": Option("M", Value.OPTIONAL, no_effect_reason="the system's core dump pattern is always used"),
    "flush-log-file": Option(no_effect_reason="every log line is written immediately"),
    "no-mem-check": Option(no_effect_reason="there is no memory checker"),
    "mem-check-log": Option("L", no_effect_reason="there is no memory checker"),
    "openssl-mem-check": Option("O", no_effect_reason="there is no memory checker"),
    "config-fd": Option(value=Value.REQUIRED, no_effect_reason="the configuration is not passed between processes"),
    "perf": Option(value=Value.OPTIONAL, no_effect_reason="there is no built-in profiling"),
    "debug": Option(value=Value.OPTIONAL, no_effect_reason="there are no debugging options"),
    "address-monitoring": Option("a", no_effect_reason="address changes are always logged"),
}
_LONG_NAMES: Final = {option.letter: name for name, option in OPTIONS.items() if option.letter}
SIGNALS: Final = {
    "STOP": signal.SIGTERM,
    "RELOAD": signal.SIGHUP,
    "DATA": signal.SIGUSR1,
    "STATS": signal.SIGUSR2,
    "STATS_CLEAR": signal.SIGRTMAX - 1,
    "JSON": signal.SIGRTMIN + 2,
}
"""The signals for ``--signum``. Scripts query the numbers because they differ between builds."""
_NO_EFFECT: Final = sorted(
    f"-{option.letter}" if option.letter else f"--{name}" for name, option in OPTIONS.items() if option.no_effect_reason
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
  -V, --dont-release-vrrp      Leave VIPs and virtual routes in place on daemon stop
  -I, --dont-release-ipvs      Leave the data plane running on daemon stop
  -R, --dont-respawn           Stop when a child process dies
  -n, --dont-fork              Don't fork the daemon process
  -d, --dump-conf              Dump the configuration as JSON
  -p, --pid=FILE               PID file of the parent process
  -r, --vrrp_pid=FILE          PID file of the VRRP process
  -c, --checkers_pid=FILE      PID file of the checkers process
  -x, --snmp                   Serve all SNMP MIBs through snmpd
  -A, --snmp-agent-socket=ADDR AgentX address of snmpd (overrides config)
  -s, --namespace=NAME         Run in network namespace NAME (overrides config)
  -m, --core-dump              Produce core dump if terminate abnormally
  -i, --config-id=ID           Skip lines beginning '@' that don't match ID
  -e, --all-config             Treat every missing or unreadable include file as fatal
      --ignore-sigint          Do not stop on SIGINT
      --signum=SIGFUNC         Return signal number for {", ".join(SIGNALS)}
  -t, --config-test[=LOG_FILE] Check the configuration
  -v, --version                Display the version number
  -h, --help                   Display this help message
Accepted without effect: {" ".join(_NO_EFFECT)}
"""


class BadOption(Exception):
    """An invalid option, with keepalived's error message."""


class Arguments(msgspec.Struct):
    """A parsed command line. ``given`` maps long option names to their last value; ``rest`` has the positional arguments."""

    given: dict[str, str] = {}
    rest: list[str] = []

    def has(self, name: str) -> bool:
        return name in self.given

    def value(self, name: str, default: str = "") -> str:
        return self.given.get(name, default)

    def without_effect(self) -> list[tuple[str, str]]:
        """Return the given options that have no effect in Relevo, each as its shortest name and the reason."""
        return sorted(
            (OPTIONS[name].letter or name, OPTIONS[name].no_effect_reason)
            for name in self.given
            if OPTIONS[name].no_effect_reason
        )


def parse_arguments(words: list[str]) -> Arguments:
    """Parse a command line; raise ``BadOption`` with keepalived's message if it is invalid."""
    arguments = Arguments()
    remaining = list(words)
    while remaining:
        word = remaining.pop(0)
        if word == "--":
            arguments.rest += remaining
            break
        if word.startswith("--"):
            _long(word[2:], remaining, arguments)
        elif word.startswith("-") and len(word) > 1:
            _short(word[1:], remaining, arguments)
        else:
            arguments.rest.append(word)
    return arguments


def _long(text: str, remaining: list[str], arguments: Arguments) -> None:
    """Parse a long option or an unambiguous prefix of one. Its value may be the next word in ``remaining``."""
    prefix, equals, value = text.partition("=")
    names = [prefix] if prefix in OPTIONS else [name for name in OPTIONS if name.startswith(prefix)]
    if len(names) != 1:
        raise BadOption(f"Unknown option --{text}")
    [name] = names
    if OPTIONS[name].value is Value.REQUIRED:
        if not equals and remaining:
            value = remaining.pop(0)
        if not value:
            raise BadOption(f"Missing parameter for option --{name}")
    arguments.given[name] = "" if OPTIONS[name].value is Value.NONE else value


def _short(letters: str, remaining: list[str], arguments: Arguments) -> None:
    """Parse combined short options. An option with a value takes the rest of the word: ``-nffile`` is ``-n -f file``."""
    while letters:
        letter, letters = letters[0], letters[1:]
        if letter not in _LONG_NAMES:
            raise BadOption(f"Unknown option -{letter}")
        name = _LONG_NAMES[letter]
        if OPTIONS[name].value is Value.NONE:
            arguments.given[name] = ""
            continue
        if OPTIONS[name].value is Value.REQUIRED and not letters:
            if not remaining:
                raise BadOption(f"Missing parameter for option -{letter}")
            letters = remaining.pop(0)
        arguments.given[name] = letters
        return
