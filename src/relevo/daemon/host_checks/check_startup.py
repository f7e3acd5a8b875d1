"""Predicts what the daemon would be unable to set up on this host: its namespace, FIFOs, files, CPUs, ports and firewall rules.

``keepalived -t`` accepts these mistakes, so only ``relevo check`` reports them. No check changes the host.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator
from typing import Final

from relevo.config import Severity
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.daemon.host_checks.check_referenced_files import OFFLINE_HINT, check_programs_of_unit, check_server_lists
from relevo.daemon.host_checks.script_users import check_script_users
from relevo.errors import HostError
from relevo.host.files.systemd_unit import UNIT, UNIT_USER, uses_unprivileged_unit
from relevo.host.files.watched_files import read_head
from relevo.host.processes.script_security import missing_identity
from relevo.model import Configuration, Endpoint, Protocol, Script
from relevo.model.plane_name import PlaneName
from relevo.model.port_ranges import expand_ranges
from relevo.model.process import NETWORK_NAMESPACES

OWN_PROGRAMS: Final = ("relevo", "keepalived")
"""A listener is the running daemon if it has such a name, or is an interpreter that runs such a program or module."""
MAX_SCRIPT_BYTES: Final = 1 << 16
SIGNAL_TEST: Final = re.compile(r"^(?:(?!\bsudo\b)[^#\n])*?\b((?:killall|pkill|kill) +-(?:s +)?0)\b", re.MULTILINE)
"""A command that tests for a process with signal 0, outside a comment and without ``sudo``."""
UNIT_COMMAND: Final = re.compile(
    r"^(?:(?!\bsudo\b)[^#\n])*?\b(systemctl +(?:re)?start|systemctl +stop|service +\S+ +(?:(?:re)?start|stop))\b", re.MULTILINE
)
"""The same for a command that starts or stops a service."""


def check_startup(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    yield from _check_processes(configuration)
    yield from _check_fifos(configuration)
    yield from _check_track_files(configuration)
    yield from _check_script_privileges(configuration)
    if uses_unprivileged_unit():
        yield from check_script_users(configuration, UNIT_USER)
    yield from check_programs_of_unit(configuration)
    if (log := configuration.global_defs.connection_log) and (directory := _missing_directory(configuration, log.file)):
        message = f"cannot write the connection log: the directory {directory} does not exist"
        yield _warning(message, "create it", "global_defs", "connection_log")
    yield from _check_snmp_socket(configuration)
    yield from _check_firewall(configuration)
    if any(service.discovery for service in configuration.virtual_servers):
        from relevo.planes import registry

        yield from check_server_lists(configuration, registry.capabilities(plane).max_servers)
    if not configuration.global_defs.processes.net_namespace:
        yield from _check_ports(configuration, plane)


def _warning(message: str, remedy: str, *path: str, keyword: str = "") -> ModelDiagnostic:
    return ModelDiagnostic(Severity.WARNING, message, f"{remedy}; {OFFLINE_HINT}", path, keyword)


def _check_processes(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    processes = configuration.global_defs.processes
    if (name := processes.net_namespace) and not os.path.exists(os.path.join(NETWORK_NAMESPACES, name)):
        message = f"network namespace {name} does not exist: the daemon does not start"
        yield _warning(message, f"ip netns add {name}", "net_namespace")
    count = os.sysconf("SC_NPROCESSORS_CONF")
    for keyword, settings in ("vrrp_cpu_affinity", processes.vrrp), ("checker_cpu_affinity", processes.balancer):
        if settings.cpus and min(settings.cpus) >= count:
            message = f"{keyword} lists no CPU of this host: it has no effect"
            yield _warning(message, f"use CPUs from 0 to {count - 1}", "global_defs", keyword)


def _missing_directory(configuration: Configuration, file: str) -> str:
    """Return the directory of a file if it does not exist, and nothing is likely to create it before the daemon needs it."""
    directory = os.path.dirname(file)
    # A service manager creates directories in /run when it starts the service.
    if configuration.global_defs.processes.startup_script or os.path.realpath(directory).startswith("/run/"):
        return ""
    try:
        os.stat(os.path.join(directory, "."))
    except (FileNotFoundError, NotADirectoryError):
        return directory
    except (OSError, ValueError):
        pass  # the daemon may have the permission that this user lacks
    return ""


def _check_fifos(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    fifos = configuration.global_defs.fifos
    keywords = {"notify_fifo": fifos.everything, "vrrp_notify_fifo": fifos.vrrp, "lvs_notify_fifo": fifos.services}
    for keyword, fifo in keywords.items():
        if not fifo.path:
            continue
        problem, remedy = "", "use another path"
        if directory := _missing_directory(configuration, fifo.path):
            problem, remedy = f"the directory {directory} does not exist", "create it"
        elif os.path.lexists(fifo.path) and not stat.S_ISFIFO(os.lstat(fifo.path).st_mode):
            problem = "the file exists and is not a FIFO"
        elif missing := missing_identity(fifo.user, fifo.group):
            problem, remedy = f"{missing} does not exist on this host", "create it, or specify another one"
        if problem:
            yield _warning(f"cannot open the FIFO {fifo.path}: {problem}", remedy, "global_defs", keyword)


def _check_track_files(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    for file in configuration.trackers.files:
        if file.init_value is not None and (directory := _missing_directory(configuration, file.path)):
            message = f"cannot write the initial value of track_file '{file.name}': the directory {directory} does not exist"
            yield _warning(message, "create it", "track_file", file.name, "file", file.path, keyword="file")


def _text_of(script: Script) -> str:
    """Return a command line, followed by the lines of the script that it runs, without comments."""
    head = read_head(script.argv[0], MAX_SCRIPT_BYTES) or b""
    lines = head.decode(errors="replace").splitlines() if head.startswith(b"#!") else []
    return "\n".join([" ".join(script.argv), *(line for line in lines if not line.lstrip().startswith("#"))])


def _check_script_privileges(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Only root and the owner of a process may signal it, and only root may start or stop a unit."""
    for tracker in configuration.trackers.scripts if uses_unprivileged_unit() else ():
        text = "" if tracker.script is None else _text_of(tracker.script)
        if found := SIGNAL_TEST.search(text):
            message = (
                f"vrrp_script '{tracker.name}' uses '{found[1]}', which fails under {UNIT}: the user {UNIT_USER} may not signal "
                "the processes of other users"
            )
            remedy = "use a health check such as TCP_CHECK, vrrp_track_process or pgrep, or run relevo-keepalived.service"
            yield _warning(message, remedy, "vrrp_script", tracker.name, "script")
        elif found := UNIT_COMMAND.search(text):
            message = (
                f"vrrp_script '{tracker.name}' uses '{found[1]}', which fails under {UNIT}: the user {UNIT_USER} may not do that"
            )
            remedy = "let systemd restart the service (Restart=always), or run relevo-keepalived.service"
            yield _warning(message, remedy, "vrrp_script", tracker.name, "script")


def _check_firewall(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    instance = next((instance for instance in configuration.vrrp_instances if not instance.accept), None)
    if instance is not None:
        from relevo.firewall.no_accept_rules import nft_program  # imports asyncio, which is slow

        try:
            nft_program(configuration.global_defs.firewall)
        except HostError as error:
            yield _warning(str(error), error.hint, "vrrp_instance", instance.name, "accept")


def _check_snmp_socket(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Only the notation is checked, because snmpd may start after the daemon."""
    if configuration.snmp is None:
        return
    from relevo.host.sockets.agentx_socket import parse_address  # imports asyncio, which is slow

    try:
        parse_address(configuration.snmp.socket)
    except HostError as error:
        yield _warning(str(error), "use the address of agentXSocket in snmpd.conf", "global_defs", "snmp_socket")


def _check_ports(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    """Report the TCP ports that another program listens on. The other data planes take packets before any socket gets them."""
    wanted: dict[int, list[tuple[Endpoint, tuple[str, ...]]]] = {}
    for endpoint in configuration.web.listen if configuration.web is not None else ():
        wanted.setdefault(endpoint.port, []).append((endpoint, ("web", "listen", endpoint.address)))
    for service in expand_ranges(configuration).virtual_servers if plane == PlaneName.PROXY else ():
        for key in service.keys if service.protocol is Protocol.TCP else ():
            wanted.setdefault(key.endpoint.port, []).append((key.endpoint, ("virtual_server", service.name)))
    if not wanted:
        return
    from relevo.host.network.listening_ports import listeners

    for listener in listeners(wanted):
        if any(os.path.basename(word).startswith(OWN_PROGRAMS) for word in (listener.name, *listener.arguments[:3])):
            continue
        for endpoint, path in wanted[listener.endpoint.port]:
            if _overlap(endpoint.address, listener.endpoint.address):
                message = f"cannot listen on {endpoint}: {listener.name} (PID {listener.pid}) listens on {listener.endpoint}"
                yield _warning(message, "stop that program, or change an address or port", *path, keyword=path[0])


def _overlap(one: str, other: str) -> bool:
    """Whether two sockets with these addresses cannot listen on the same port."""
    wildcard = "::" if ":" in one else "0.0.0.0"  # noqa: S104 - compared, not bound
    return (":" in one) == (":" in other) and (one == other or wildcard in (one, other))
