"""The owner of the sysctls of IPVS (``net.ipv4.vs``), which apply to the services of all programs, and of the reserved ports.

If each feature saved, wrote and restored a value, one would save another's value as the original. Features therefore state their
purposes, and this module writes the value that wins. In rising order of precedence:

    the kernel's default
    an optional purpose     only while the host has the kernel's default, and ``lvs_sysctls`` has none of its sysctls
    the host's value
    ``lvs_sysctls``
    a mandatory purpose     its feature cannot work with another value

Invariant: a sysctl is written only when the winning value changes, so a value that the administrator sets later stays. The only
exception is ``enforce``.
"""

from __future__ import annotations

import enum
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from relevo.host.network.original_settings import OriginalSettings
from relevo.host.network.sysctl import Sysctl as SysctlFile
from relevo.model import Sysctl
from relevo.model.extensions import Extension
from relevo.model.service_table import ServiceState
from relevo.model.sysctls import EXPIRE_NODEST_CONN, EXPIRE_QUIESCENT
from relevo.planes.ephemeral_ports import EphemeralPorts
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.optional_part import Change, Context, OptionalPart


class Purpose(enum.Enum):
    PORT_REUSE = enum.auto()
    """With DR and TUN, a closed connection stays in FIN_WAIT. A SYN with its ports must be scheduled again."""
    SYNC = enum.auto()
    """The peers receive a connection when its handshake ends, so that it need not wait for a listing in a handover."""
    SLOW_TRANSFER = enum.auto()
    """The kernel sends every connection that has traffic, because the listing may omit it."""
    PERSISTENT_DRAIN = enum.auto()
    """The template of a persistent client no longer selects a server with weight 0."""
    DRAINED_PORT_REUSE = enum.auto()
    """A SYN that matches an entry of a server with weight 0 is scheduled again, even with persistence."""
    SOURCE_NAT = enum.auto()
    """The firewall translates only tracked connections."""
    KEEP_ENTRIES = enum.auto()
    """The entries of removed servers exist until they have been listed."""
    DELETE_ENTRIES = enum.auto()
    """The removal of any server deletes the entries of all removed servers, and so does a packet for such an entry."""


_OPTIONAL: Final = {
    Purpose.PORT_REUSE: {"conn_reuse_mode": "2"},
    Purpose.SYNC: {"sync_threshold": "2 50"},
    Purpose.SLOW_TRANSFER: {"sync_refresh_period": "5", "sync_threshold": "0 1"},
    Purpose.PERSISTENT_DRAIN: {EXPIRE_QUIESCENT.name: "1"},
    Purpose.DRAINED_PORT_REUSE: {EXPIRE_NODEST_CONN.name: "1"},
}
"""The values of one purpose work only together. A later purpose overrides an earlier one."""
_MANDATORY: Final = {
    Purpose.SOURCE_NAT: {"conntrack": "1"},
    Purpose.KEEP_ENTRIES: {EXPIRE_NODEST_CONN.name: "0"},
    Purpose.DELETE_ENTRIES: {EXPIRE_NODEST_CONN.name: "1"},
}
_KERNEL_DEFAULTS: Final = {
    "conn_reuse_mode": "1",
    "sync_refresh_period": "0",
    "sync_threshold": "3 50",
    EXPIRE_QUIESCENT.name: "0",
    EXPIRE_NODEST_CONN.name: "0",
}
_NODEST_PURPOSES: Final = frozenset((Purpose.DRAINED_PORT_REUSE, Purpose.KEEP_ENTRIES, Purpose.DELETE_ENTRIES))
_BY_EXTENSION: Final = {Purpose.PORT_REUSE: Extension.PORT_REUSE, Purpose.PERSISTENT_DRAIN: Extension.PERSISTENT_DRAIN}


class IpvsSysctls(OptionalPart):
    """The methods may be called from any thread."""

    subject = "sysctls"

    def __init__(self, directory: Path, context: Context, report: Callable[[PlaneEvent], None]) -> None:
        self._directory = directory
        self._context = context
        self._report = report
        self._originals = OriginalSettings()
        self._lock = threading.RLock()
        self._configured: dict[str, str] = {}
        self._purposes: set[Purpose] = set()
        self._winners: dict[str, str] = {}  # as last written
        self._errors: dict[str, str] = {}  # why the kernel has rejected a winner

    # -- requests ----------------------------------------------------------------------------------------------

    def configure(self, sysctls: Sequence[Sysctl]) -> list[str]:
        """Make ``sysctls`` those of ``lvs_sysctls``; return a message for each failure."""
        with self._lock:
            self._configured = {sysctl.name: " ".join(map(str, sysctl.values)) for sysctl in sysctls}
            self._update()
            return [self._errors[name] for name in self._configured if name in self._errors]

    def require(self, purpose: Purpose, *, is_required: bool) -> None:
        with self._lock:
            if is_required == (purpose in self._purposes):
                return
            self._purposes ^= {purpose}
            self._update()

    def select_nodest(self, purpose: Purpose | None) -> bool:
        """Replace the purpose of ``expire_nodest_conn``. Return False if the kernel rejects the value."""
        with self._lock:
            purposes = self._purposes - _NODEST_PURPOSES
            if purpose is not None:
                purposes.add(purpose)
            if purposes != self._purposes:
                self._purposes = purposes
                self._update()
            return EXPIRE_NODEST_CONN.name not in self._errors

    def enforce(self, purpose: Purpose) -> bool:
        """Require a mandatory purpose; return whether another program had undone it. Raise ``OSError`` on failure."""
        with self._lock:
            was_undone = False
            for name, value in _MANDATORY[purpose].items():
                file = self._file(name)
                was_undone |= purpose in self._purposes and file.read() != value
                file.change(value)
            self.require(purpose, is_required=True)
            return was_undone

    def abandon(self, purpose: Purpose) -> None:
        """End a mandatory purpose, but leave its values, because another program relies on them."""
        with self._lock:
            for name in _MANDATORY[purpose]:
                self._file(name).keep()
            self.require(purpose, is_required=False)

    def restore(self) -> None:
        """Restore every sysctl that is still Relevo's, also those of a previous daemon."""
        with self._lock:
            self._configured = {}
            self._purposes = set()
            self._update()
            self._restore_unwanted()

    # -- queries -----------------------------------------------------------------------------------------------

    def is_configured(self, sysctl: Sysctl) -> bool:
        return self._configured.get(sysctl.name) == " ".join(map(str, sysctl.values))

    @property
    def drains_persistent_clients(self) -> bool:
        """Whether a keyword or a command has requested that persistent clients leave a server with weight 0."""
        if EXPIRE_QUIESCENT.name in self._configured:
            return self.is_configured(EXPIRE_QUIESCENT)
        return Extension.PERSISTENT_DRAIN in self._context.extensions

    @property
    def always_deletes_entries(self) -> bool:
        """Whether the administrator has set ``expire_nodest_conn``, on the host or in ``lvs_sysctls``."""
        if EXPIRE_NODEST_CONN.name in self._configured:
            return self.is_configured(EXPIRE_NODEST_CONN)
        with self._lock:
            return self._host_value(EXPIRE_NODEST_CONN.name) not in (None, "0")

    # -- the steps of a part -----------------------------------------------------------------------------------

    def before_change(self, change: Change) -> None:
        """A drain must be complete as soon as the weight is 0."""
        self._follow_extensions()

    def repair(self) -> None:
        """This part is the last, so that the others have stated which values of a previous daemon they still need."""
        with self._lock:
            self._follow_extensions()
            self._update()  # the host has the default again if another daemon had set a value, and has stopped
            self._restore_unwanted()
            error = self._errors.get(EXPIRE_QUIESCENT.name)
            if error and EXPIRE_QUIESCENT.name not in self._configured:
                self._report(PlaneEvent(f"persistent clients stay with a drained server: {error}", subject=self.subject))

    def _follow_extensions(self) -> None:
        for purpose, extension in _BY_EXTENSION.items():
            self.require(purpose, is_required=extension in self._context.extensions)

    # -- the kernel --------------------------------------------------------------------------------------------

    def _update(self) -> None:
        previous, self._winners = self._winners, self._select_winners()
        for name in previous.keys() - self._winners.keys():
            self._errors.pop(name, None)
            self._file(name).restore()
        for name, value in self._winners.items():
            if value != previous.get(name):
                self._write(name, value)

    def _select_winners(self) -> dict[str, str]:
        winners: dict[str, str] = {}
        for purpose, values in _OPTIONAL.items():
            if purpose in self._purposes and all(map(self._has_default, values)):
                winners |= values
        winners |= self._configured
        for purpose, values in _MANDATORY.items():
            if purpose in self._purposes:
                winners |= values
        return winners

    def _has_default(self, name: str) -> bool:
        return name not in self._configured and self._host_value(name) == _KERNEL_DEFAULTS[name]

    def _host_value(self, name: str) -> str | None:
        try:
            return " ".join(self._file(name).read_host_value().split())
        except OSError:  # this kernel does not have the sysctl
            return None

    def _write(self, name: str, value: str) -> None:
        try:
            self._file(name).change(value)
        except FileNotFoundError:
            error = f"net.ipv4.vs.{name} does not exist in this kernel"
        except OSError as failure:  # a container's sysctls are read-only
            error = f"cannot set net.ipv4.vs.{name} {value}: {failure.strerror}"
        else:
            self._errors.pop(name, None)
            return
        if name not in self._configured and name not in self._errors:  # ``configure`` returns the others
            self._report(PlaneEvent(f"ipvs: {error}"))
        self._errors[name] = error

    def _restore_unwanted(self) -> None:
        for path in map(Path, self._originals.names(f"{self._directory}/")):
            if path.parent == self._directory and path.name not in self._winners:
                self._file(path.name).restore()

    def _file(self, name: str) -> SysctlFile:
        return SysctlFile(self._directory / name, self._originals)


class ReservedPorts(OptionalPart):
    """Adds the served ports of the configured services to ``ip_local_reserved_ports`` (``planes.ephemeral_ports``)."""

    subject = "reserved ports"

    def __init__(self, context: Context, report: Callable[[PlaneEvent], None]) -> None:
        self._context = context
        self._report = report
        self._ports = EphemeralPorts()
        self._services: Sequence[ServiceState] = ()

    def follow(self, kernel: KernelIpvs, table: Sequence[ServiceState]) -> None:
        self._services = self._context.own(table) if Extension.RESERVED_PORTS in self._context.extensions else ()

    def repair(self) -> None:
        """This may look up a route for every server."""
        keys = (state.service.key for state in self._services)
        servers = (each.server.endpoint.address for state in self._services for each in state.servers)
        for event in self._ports.exclude_services(keys, servers):
            self._report(event)

    def restore(self) -> None:
        self._ports.restore()
