"""``relevo-ipvsadm``: parses a command line, runs it on a table, prints, and returns an exit status.

Scripts that were written for ipvsadm depend on its messages and exit statuses, so both are reproduced, quirks included.
The ``Table`` is the kernel's or that of a running daemon. Both fail with the kernel's error numbers.

``main`` connects a ``Program`` to the streams of the process. ``listing_of`` runs a ``Program`` for other commands of Relevo.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import cache
from io import StringIO, TextIOWrapper
from pathlib import Path
from typing import BinaryIO, Final, TextIO

import msgspec

from relevo.api import schema
from relevo.api.client import send_request
from relevo.compat.ipvsadm import listing, parse_command_line
from relevo.compat.ipvsadm.daemon_table import BATCH, Change, DaemonTable
from relevo.compat.ipvsadm.options import FAILED, REFUSED, USAGE, UsageError
from relevo.compat.ipvsadm.parse_command_line import Request, Resolvers
from relevo.compat.ipvsadm.table_backends import Table, active_table
from relevo.errors import ControlError, HostError, PlaneError
from relevo.host.files.run_dir import directory_of_daemon
from relevo.host.files.text_file import InvalidText, decode_text_file
from relevo.model import ServiceKey
from relevo.model.service_names import title
from relevo.model.snapshot import ServiceSnapshot
from relevo.planes.ipvs.convert import FULLNAT, key_of
from relevo.planes.registry import is_kernel_table
from relevo.wire.netlink.ipvs_netlink import Command, Service, ServiceId

VERSION = "ipvsadm v1.31 2019/12/24 (compiled with popt and IPVS v1.2.1)"
HELP = """\
relevo-ipvsadm: the commands, options and layouts of ipvsadm 1.31.

  ipvsadm -A|E SERVICE [-s SCHEDULER] [-p [SECONDS]] [-M MASK] [--pe ENGINE] [-b FLAGS] [-o]
  ipvsadm -D SERVICE
  ipvsadm -a|e SERVICE -r SERVER [-g|-i|-m] [-w WEIGHT] [-x UPPER] [-y LOWER] [--tun-type TYPE ...]
  ipvsadm -d SERVICE -r SERVER
  ipvsadm -L [SERVICE] [-n] [-c|--timeout|--daemon] [--stats|--rate|--thresholds|--persistent-conn|--tun-info] [-X] [--nosort]
  ipvsadm -C | -Z [SERVICE] | -S [-n] | -R
  ipvsadm --set TCP TCPFIN UDP
  ipvsadm --start-daemon master|backup [--mcast-interface IF] [--syncid N] [--sync-maxlen N] [--mcast-group G] [--mcast-port P]
          [--mcast-ttl N]
  ipvsadm --stop-daemon master|backup

  SERVICE is -t ADDRESS:PORT, -u ADDRESS:PORT, --sctp-service ADDRESS:PORT or -f MARK [-6]. With -j first, -L prints JSON.
"""
_WITHOUT_TABLE = ("-h", "--help", "-v", "--version")
"""The commands that also work without IPVS."""
_CHANGES = {
    "add-service": Command.NEW_SERVICE,
    "edit-service": Command.SET_SERVICE,
    "delete-service": Command.DEL_SERVICE,
    "add-server": Command.NEW_DEST,
    "edit-server": Command.SET_DEST,
    "delete-server": Command.DEL_DEST,
}
"""The commands that change a service or a server, each with the kernel's command."""


def main(words: list[str] | None = None) -> int:
    """Run ``relevo-ipvsadm``; return the exit status."""
    words = sys.argv[1:] if words is None else words
    as_json = words[:1] == ["-j"]
    program = Program(active_table, sys.stdin, sys.stdout, sys.stderr, as_json=as_json)
    try:
        status = program.run(words[1:] if as_json else words)
        if sys.stdout is not None:  # the caller may have closed it
            sys.stdout.flush()
        notice = revert_warning(program.changed, program.removed, flushed=program.flushed)
        if notice:
            sys.stderr.write(f"{notice}\n")
        return status
    except OSError as error:  # an output error: ``Program`` reports table errors itself
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Python flushes again at exit
        if isinstance(error, BrokenPipeError):  # the reader has closed the pipe, as with ``| head``
            return 0
        sys.stderr.write(f"{error.strerror}\n")
        return FAILED


def listing_of(run_dir: Path) -> str:
    """Return the output of ``ipvsadm -L -n`` for the daemon with this run directory."""
    out, err = StringIO(), StringIO()
    if Program(lambda: DaemonTable(run_dir), StringIO(), out, err).run(["-L", "-n"]):
        raise ControlError(err.getvalue().strip())
    return out.getvalue()


class Program:
    """One run of the command. ``table`` opens the service table; it is called once, on first use."""

    def __init__(self, table: Callable[[], Table], in_: TextIO, out: TextIO, err: TextIO, *, as_json: bool = False) -> None:
        self._open = cache(table)
        self._in, self._out, self._err = in_, out, err
        self._json = as_json
        self.changed: set[ServiceId] = set()
        """The services that this run has changed or removed."""
        self.removed: set[ServiceId] = set()
        self.flushed = False
        """Whether this run has removed all services."""

    def run(self, words: Sequence[str]) -> int:
        try:
            if not words or words[0] not in _WITHOUT_TABLE:
                self._open()  # like ipvsadm, before parsing the command line
            return self._execute_or_report(_parse(words))
        except UsageError as refused:
            self._report(str(refused))
            return refused.status
        except InvalidText as error:
            self._report(f"cannot read the saved table: {error}")
            return REFUSED
        except PlaneError as error:
            self._report(f"Can't initialize ipvs: {error}")
            self._report("Are you sure that IP Virtual Server is built in the kernel or as module?")
            return USAGE

    def _execute_or_report(self, request: Request) -> int:
        try:
            return self._execute(request)
        except BrokenPipeError:  # an output error, not a table error
            raise
        except OSError as error:
            self._report(error_message(request.command, error.errno or 0))
        except ControlError as error:
            self._report(str(error))
        return FAILED if request.command == "list" else REFUSED

    def _execute(self, request: Request) -> int:
        if request.command in ("help", "version"):
            self._out.write(HELP if request.command == "help" else f"{VERSION}\n")
            return 0
        table = self._open()
        match request.command:
            case "list":
                self._out.writelines(_as_json(table, request) if self._json else _as_text(table, request))
                if request.identity is None and not any(map(request.has, ("connection", "timeout", "daemon"))):
                    self._report_ranges(table)
            case "save":
                self._save(_with_each_port(_all_services(table), table), request)
            case "restore":
                return self._restore()
            case "flush":
                table.flush()
                self.flushed = True
            case "zero":
                table.zero(request.identity)
            case "set":
                assert request.timeouts is not None
                table.set_timeouts(request.timeouts)
            case "start-daemon":
                assert request.daemon is not None
                table.start_daemon(request.daemon)
            case "stop-daemon":
                assert request.daemon is not None
                table.stop_daemon(request.daemon)
            case _:
                return self._change([request])
        return 0

    def _change(self, requests: Sequence[Request]) -> int:
        """Apply changes to services and servers, and report the rejected ones; return the exit status of the last."""
        changes = []
        for request in requests:
            assert request.identity is not None
            service = request.service or Service(identity=request.identity)
            changes.append(Change(_CHANGES[request.command], service, request.destination))
        errors = self._open().change(changes)
        for request, change, error_number in zip(requests, changes, errors, strict=True):
            if error_number:
                self._report(error_message(request.command, error_number))
            else:
                self.changed.add(change.service.identity)
                if change.command is Command.DEL_SERVICE:
                    self.removed.add(change.service.identity)
        return REFUSED if errors[-1] else 0

    def _save(self, services: listing.Services, request: Request) -> None:
        self._out.write(listing.command_lines(services, request, _naming(request)))
        if any(server.method == FULLNAT for _, servers in services for server in servers):
            self._report(FULLNAT_SAVED)

    def _report_ranges(self, table: Table) -> None:
        for identity, ports in table.port_ranges().items():
            self._report(f"relevo: {key_of(identity)} represents the port range {ports[0]}-{ports[-1]}")

    def _restore(self) -> int:
        """Run every input line. A line that the kernel rejects is reported and skipped; a syntax error stops the run."""
        status = 0
        for batch in _batches(self._in):
            status = self._change(batch) if batch[0].command in _CHANGES else self._execute_or_report(batch[0])
        return status

    def _report(self, text: str) -> None:
        self._out.flush()  # keep the order of the lines if both streams go to one file
        self._err.write(f"{text}\n")


# -- reading commands -------------------------------------------------------------------------------------------------


def _parse(words: Sequence[str]) -> Request:
    return parse_command_line.parse(words, Resolvers(find_host, find_port))


def _batches(saved: TextIO) -> Iterator[list[Request]]:
    """Yield the commands of a saved table: consecutive changes together, and any other command, such as ``-C``, alone.

    A daemon serves 50 requests per second, so a request for each line would make a large table take minutes.
    """
    changes: list[Request] = []
    lines = _text_lines(saved.buffer) if isinstance(saved, TextIOWrapper) else saved
    try:
        for request in map(_parse_line, lines):
            is_standalone = request is not None and request.command not in _CHANGES
            if request is not None and not is_standalone:
                changes.append(request)
            if changes and (is_standalone or len(changes) == BATCH or _input_is_idle(saved)):
                yield changes
                changes = []
            if request is not None and is_standalone:
                yield [request]
    except UsageError:
        if changes:  # the lines before an invalid line take effect
            yield changes
        raise
    if changes:
        yield changes


def _text_lines(stream: BinaryIO) -> Iterator[str]:
    """Yield the lines of a stream as they arrive."""
    for line in stream:
        yield from decode_text_file(line).text.removesuffix("\n").split("\n")


def _parse_line(line: str) -> Request | None:
    """Parse a line of a saved table, which may begin with the name of the program; ``None`` if the line is empty."""
    words = line.split()
    if words[:1] == ["ipvsadm"]:
        del words[0]
    return _parse(words) if words else None


def _input_is_idle(stream: TextIO) -> bool:
    """Whether no further line is ready. A writer may keep its pipe open, and expects the lines so far to take effect."""
    try:
        readable, _, _ = select.select([stream], (), (), 0)
    except (OSError, ValueError):  # a stream in memory has no descriptor, and never pauses
        return False
    return not readable


# -- listing the table ------------------------------------------------------------------------------------------------


def _as_text(table: Table, request: Request) -> Iterator[str]:
    """Yield the output of ``-L``."""
    naming = _naming(request)
    if request.has("connection"):
        yield from listing.connections(table.connections(), engines=request.has("persistent-conn"), naming=naming)
    elif request.has("timeout"):
        yield listing.timeouts(table.timeouts())
    elif request.has("daemon"):
        yield listing.daemons(table.daemons())
    else:
        services = _listed_services(table, request)
        header = "" if request.identity else listing.header(table.info())
        yield header + listing.services(services, request, naming)


def _as_json(table: Table, request: Request) -> Iterator[str]:
    """Yield the output of ``-j -L``."""
    listed: object
    if request.has("connection"):
        listed = [connection._asdict() for connection in table.connections()]
    elif request.has("timeout"):
        listed = table.timeouts()
    elif request.has("daemon"):
        listed = table.daemons()
    else:
        services = listing.in_order(_listed_services(table, request), request)
        listed = [{"service": service, "servers": servers} for service, servers in services]
    yield msgspec.json.encode(listed).decode() + "\n"


def _listed_services(table: Table, request: Request) -> listing.Services:
    """Return the service that the command line names, or all of them."""
    if request.has("rate"):
        table.measure()
    if request.identity is None:
        return _all_services(table)
    return [(table.service(request.identity), table.destinations(request.identity))]


def _all_services(table: Table) -> listing.Services:
    return [(service, table.destinations(service.identity)) for service in table.services()]


def _with_each_port(services: listing.Services, table: Table) -> listing.Services:
    """Return the services with one for each port of a range, so that IPVS can restore them."""
    listed = {service.identity for service, _ in services}
    identities = (msgspec.structs.replace(first, port=port) for first, ports in table.port_ranges().items() for port in ports)
    return [
        *services,
        *((table.service(identity), table.destinations(identity)) for identity in identities if identity not in listed),
    ]


def _naming(request: Request) -> listing.NameFormatter:
    return listing.NameFormatter() if request.has("numeric") else listing.NameFormatter(host_name, port_name)


# ipvsadm's messages for the kernel's error numbers.
#
# The kernel uses few error numbers, so their meaning depends on the command, as in ipvs_strerror() of libipvs.


_SERVICE_ERRORS = {
    errno.EEXIST: "Service already exists",
    errno.ESRCH: "No such service",
    errno.ENOENT: "Scheduler or persistence engine not found",
}
_SERVER_ERRORS = {
    errno.EEXIST: "Destination already exists",
    errno.ESRCH: "Service not defined",
    errno.ENOENT: "No such destination",
}
_DAEMON_ERRORS = {errno.EEXIST: "Daemon has already run", errno.ESRCH: "No daemon is running"}
_ERRORS = {
    "add-server": _SERVER_ERRORS,
    "edit-server": _SERVER_ERRORS,
    "delete-server": _SERVER_ERRORS,
    "start-daemon": _DAEMON_ERRORS,
    "stop-daemon": _DAEMON_ERRORS,
}


def error_message(command: str, error_number: int) -> str:
    if error_number == errno.EPERM:
        return "Permission denied (you must be root)"
    if error_number == errno.EINVAL:
        return "Invalid operation.  Possibly wrong module version, address not unicast, ..."
    return _ERRORS.get(command, _SERVICE_ERRORS).get(error_number) or os.strerror(error_number)


# Relevo's own notices. They go to standard error after a successful command; stdout and the exit status are unaffected.


FULLNAT_SAVED: Final = "relevo: ipvsadm has no option for FULLNAT: such servers are saved with -m, and would be restored as NAT"


def revert_warning(changed: Collection[ServiceId], removed: Collection[ServiceId], *, flushed: bool) -> str:
    """Return a warning if the daemon will revert these changes to services in its configuration; else an empty string."""
    if not (changed or flushed):
        return ""
    try:
        balancer = send_request(directory_of_daemon(None), schema.Status()).balancer
    except (HostError, ControlError, msgspec.MsgspecError):  # no daemon is running, or it belongs to another user
        return ""
    services = balancer.services
    if is_kernel_table(balancer.plane):  # there the daemon only restores a missing service
        changed = removed
    names = {_name_of_key(key) for key in map(key_of, changed) if key is not None}
    in_ranges = names - {_name(virtual) for virtual in services}
    reverted = [title(virtual) for virtual in services if flushed or _name(virtual) in names or _has_port(virtual, in_ranges)]
    if not reverted:
        return ""
    what = f"{reverted[0]} is" if len(reverted) == 1 else f"{reverted[0]} and {len(reverted) - 1} more are"
    return (
        f"relevo: {what} in the daemon's configuration: the daemon will revert this change within 5 s\n  hint: for a "
        "lasting change, use 'relevo server SERVICE SERVER drain' (or 'weight N'), or edit the configuration and reload"
    )


def _name(virtual: ServiceSnapshot) -> tuple[str, str, int]:
    return ("", virtual.address, virtual.mark) if virtual.mark else (virtual.protocol, virtual.address, virtual.port)


def _has_port(virtual: ServiceSnapshot, names: Collection[tuple[str, str, int]]) -> bool:
    """Whether a service is a range that contains one of the named ports."""
    ports = (port for protocol, address, port in names if (protocol, address) == (virtual.protocol, virtual.address))
    return bool(virtual.last_port) and any(virtual.first_port <= port <= virtual.last_port for port in ports)


def _name_of_key(key: ServiceKey) -> tuple[str, str, int]:
    return ("", key.endpoint.address, key.mark) if key.mark else (key.protocol.value, key.endpoint.address, key.endpoint.port)


# Resolution of host and port names, for the command line and for listings without ``-n``.


def find_host(name: str) -> str | None:
    """Return the IPv4 address of a host name, or of an address in any form that ``inet_aton`` takes."""
    try:
        return socket.inet_ntoa(socket.inet_aton(name)) if " " not in name else None
    except OSError:
        pass
    try:
        return socket.gethostbyname(name)
    except (OSError, UnicodeError):
        return None


def find_port(name: str, protocol: str) -> int | None:
    try:
        return socket.getservbyname(name, protocol)
    except OSError:
        return None


@cache
def host_name(address: str) -> str:
    try:
        return socket.gethostbyaddr(address)[0]
    except (OSError, UnicodeError):
        return address


@cache
def port_name(port: int, protocol: str) -> str:
    try:
        return socket.getservbyport(port, protocol)
    except OSError:
        return str(port)
