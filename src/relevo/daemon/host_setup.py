"""Sets up the daemon on its host: its network namespace, umask and process name, its paths, IGMP reports and echo requests.

A failure of a component is reported, and the daemon keeps running. Only ``set_up_process``, which runs before any component
exists, can abort the start.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from relevo.daemon import balancer, checker, sandbox
from relevo.daemon.component import Component, Daemon
from relevo.daemon.host_checks import list_references
from relevo.errors import HostError
from relevo.fsm.reporting import ClearProblem, Incident, RaiseProblem, raise_or_clear
from relevo.host import libc
from relevo.host.files.path_security import insecure_reason
from relevo.host.network.ping_group_range import PingGroupRange
from relevo.host.network.sysctl import Sysctl
from relevo.host.processes.script_security import prepare_startable, use_scripts
from relevo.model import Configuration
from relevo.model.checks import PingCheck
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.process import NETWORK_NAMESPACES
from relevo.model.subject import SubjectKind, owners
from relevo.severity import Severity

IGMP_REPORTS: Final = Path("/proc/sys/net/ipv4/igmp_link_local_mcast_reports")


def set_up_process(configuration: Configuration, name: str) -> socket.socket | None:
    """Enter the network namespace, and set the umask and process name. Raise ``HostError`` if the namespace does not exist.

    ``name`` is the default process name. Return the process connector socket of the original namespace, or ``None`` if the daemon
    stays in that namespace.
    """
    processes = configuration.global_defs.processes
    connector = None
    if processes.net_namespace:
        from relevo.host.processes import track_processes  # imported lazily: few configurations have a namespace

        connector = track_processes.connector()  # open it first: the kernel reports processes only in the initial namespace
        path = os.path.join(NETWORK_NAMESPACES, processes.net_namespace)
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                libc.setns(descriptor, libc.CLONE_NEWNET)
            finally:
                os.close(descriptor)
        except OSError as error:
            message = f"cannot enter the network namespace {processes.net_namespace}: {error.strerror}"
            raise HostError(message, hint=f"ip netns add {processes.net_namespace}") from error
    if processes.umask is not None:
        os.umask(processes.umask)
    libc.set_process_name(processes.name or name)
    return connector


class Paths(Component):
    """Resolves the links of the scripts, reports those of a failover that cannot start, and warns of insecure directories."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._problems: dict[tuple[Kind, str], RaiseProblem] = {}

    async def open(self) -> None:
        self.configure(self.daemon.configuration)  # for ``startup_script``
        if os.geteuid() != 0 or os.stat("/").st_uid != 0:  # in the user namespace of the lab, the host's root is another user
            return
        for name, directory in (("run", self.daemon.options.runtime), ("state", self.daemon.options.state)):
            with contextlib.suppress(OSError):  # the components that use the directory report this
                if reason := insecure_reason(str(directory)):
                    text = f"other users can replace the {name} directory {directory} and take control of the daemon: {reason}"
                    self.report(Incident(text, kind=IncidentKind.CONTINUED))

    def configure(self, configuration: Configuration) -> None:
        use_scripts((script for script, _, _ in list_references.scripts(configuration)), configuration.global_defs)
        previous, self._problems = self._problems, {(each.kind, each.subject): each for each in _unusable_scripts(configuration)}
        for name in previous.keys() - self._problems.keys():
            self.report(ClearProblem(*name))
        for problem in self._problems.values():
            self.report(problem)


def _unusable_scripts(configuration: Configuration) -> Iterator[RaiseProblem]:
    """A script that runs only at a failover would otherwise be found missing during an outage."""
    for script, keyword, path in list_references.scripts(configuration):
        if path[0] not in ("vrrp_instance", "vrrp_sync_group") and keyword != "fence_script":
            continue
        try:
            prepare_startable(script, configuration.global_defs)
        except HostError as error:
            if keyword == "attach_script":
                owner = owners(SubjectKind.INSTANCE, path[1])
                yield RaiseProblem(Kind.CANNOT_SERVE, path[1], f"{keyword} cannot run: {error}", owners=owner)
            else:
                yield RaiseProblem(Kind.NOT_IN_EFFECT, f"{keyword} {script.argv[0]}", str(error))


class LocalIgmpReports(Component):
    """Switches off IGMP reports for 224.0.0.0/24 on request: switches flood these groups anyway (RFC 4541 §2.1.2)."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._setting = Sysctl(IGMP_REPORTS)

    def configure(self, configuration: Configuration) -> None:
        problem = ""
        try:
            if configuration.global_defs.disable_local_igmp:
                self._setting.change("0")
            else:
                self._setting.restore()
        except OSError as error:
            problem = f"cannot write {IGMP_REPORTS}: {error.strerror}"
        self.report(raise_or_clear(Kind.NOT_IN_EFFECT, "disable_local_igmp", problem))

    async def shutdown(self) -> None:
        self._setting.restore()


class EchoRequests(Component):
    """Allows the processes that run health checks to send ICMP echo requests while a PING_CHECK is configured."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._range = PingGroupRange()

    def configure(self, configuration: Configuration) -> None:
        problem = ""
        of_servers = (check for server in configuration.possible_servers() for check in server.checks)
        by_role = ((balancer.ROLES["proxy"], of_servers), (checker.ROLE, configuration.trackers.checks))  # any data plane
        roles = [role for role, checks in by_role if any(isinstance(check, PingCheck) for check in checks)]
        try:
            if not roles:
                self._range.restore()
            for role in roles:
                _user, group = sandbox.identity(role)
                if change := self._range.allow(group):
                    self.daemon.log(change, Severity.NOTICE)
        except HostError as error:
            problem = str(error)
        self.report(raise_or_clear(Kind.CHECK_NOT_RUN, "PING_CHECK", problem, owners=owners(SubjectKind.CHECK, "PING_CHECK")))

    async def shutdown(self) -> None:
        self._range.restore()
