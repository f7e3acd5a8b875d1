"""The tables that ipvsadm works on: the kernel's IPVS table, or that of a running daemon's data plane.

Both use the kernel's commands, records and error numbers, so the rest of the program treats them alike.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Protocol

import msgspec

from relevo.api import schema
from relevo.api.client import send_request
from relevo.api.request import RESPONSE_TIMEOUT_S
from relevo.compat.ipvsadm.daemon_table import Change, DaemonTable
from relevo.errors import ControlError, HostError, PlaneError
from relevo.host.files.run_dir import SOCKET_NAME, directory_of_daemon
from relevo.model import PlaneTimeouts
from relevo.planes.ipvs.kernel import PROC, KernelIpvs
from relevo.planes.registry import is_kernel_table
from relevo.wire.ipvs_proc import ConnectionLine, read_connections
from relevo.wire.netlink import ipvs_netlink as wire
from relevo.wire.netlink.ipvs_netlink import Command, Daemon, Destination, Info, Service, ServiceId


class Table(Protocol):
    """A table of virtual services. A method that fails raises ``OSError`` with the kernel's error number."""

    def info(self) -> Info:
        """Return version and table size."""

    def services(self) -> list[Service]:
        """Return every service."""

    def port_ranges(self) -> dict[ServiceId, range]:
        """Return the ports of each service that is a port range. Its identity has the first port."""

    def service(self, identity: ServiceId) -> Service:
        """Return a service; ``OSError`` ESRCH when there is none."""

    def destinations(self, identity: ServiceId) -> list[Destination]:
        """Return a service's servers, newest first."""

    def change(self, changes: Sequence[Change]) -> list[int]:
        """Apply changes in order; return the errno of each, 0 for success."""

    def connections(self) -> Iterable[ConnectionLine]:
        """Return connections and templates."""

    def timeouts(self) -> PlaneTimeouts:
        """Return the three timeouts."""

    def set_timeouts(self, timeouts: PlaneTimeouts) -> None:
        """Change the timeouts; 0 leaves a timeout unchanged."""

    def daemons(self) -> list[Daemon]:
        """Return the running sync daemons."""

    def start_daemon(self, daemon: Daemon) -> None:
        """Start a sync daemon."""

    def stop_daemon(self, daemon: Daemon) -> None:
        """Stop the sync daemon of the same role."""

    def zero(self, identity: ServiceId | None) -> None:
        """Zero the counters of a service, or of all."""

    def flush(self) -> None:
        """Remove every service."""

    def measure(self) -> None:
        """Make the counters returned from now on include rates."""


class KernelTable:
    """The kernel's IPVS table in this network namespace."""

    def __init__(self, kernel: KernelIpvs) -> None:
        self._kernel = kernel
        # Methods with the same signature are delegated directly.
        self.info, self.services, self.service = kernel.info, kernel.services, kernel.service
        self.destinations, self.timeouts, self.daemons = kernel.destinations, kernel.timeouts, kernel.daemons
        self.set_timeouts, self.start_daemon = kernel.set_timeouts, kernel.start_daemon
        self.zero, self.flush = kernel.zero, kernel.flush

    def port_ranges(self) -> dict[ServiceId, range]:
        return {}

    def change(self, changes: Sequence[Change]) -> list[int]:
        return [self._change(*change) for change in changes]

    def _change(self, command: Command, service: Service, destination: Destination | None) -> int:
        if destination is None:
            body = wire.encode_service_key(service.identity) if command == Command.DEL_SERVICE else wire.encode_service(service)
        elif command == Command.DEL_DEST:
            body = wire.encode_destination_key(service.identity, destination.address, destination.port)
        else:
            body = wire.encode_destination(service.identity, destination)
        try:
            self._kernel.netlink.request(command, body)
        except OSError as error:
            return error.errno or errno.EINVAL
        return 0

    def connections(self) -> Iterable[ConnectionLine]:
        with open(PROC / "ip_vs_conn", encoding="ascii", errors="replace") as file:
            yield from read_connections(file)

    def stop_daemon(self, daemon: Daemon) -> None:
        self._kernel.stop_daemon(daemon.state)

    def measure(self) -> None:
        """Do nothing: the kernel always has rates."""


def active_table() -> Table:
    """Return the table in use on this host: that of a running daemon's data plane, or the kernel's.

    Raise ``PlaneError`` if a daemon is running but does not report its data plane, so that the wrong table is never changed.
    """
    try:
        run_dir = directory_of_daemon(None)
    except (HostError, ControlError):
        return KernelTable(KernelIpvs())  # no daemon is running, or it belongs to another user
    if not is_listening(run_dir / SOCKET_NAME):  # a killed daemon leaves its run directory behind
        return KernelTable(KernelIpvs())
    try:
        name = send_request(run_dir, schema.Plane()).plane
    except (ControlError, msgspec.MsgspecError) as error:
        raise PlaneError(f"cannot determine the data plane of the daemon at {run_dir}: {error}") from error
    return KernelTable(KernelIpvs()) if is_kernel_table(name) else DaemonTable(run_dir)


def is_listening(control: Path) -> bool:
    """Whether a daemon may be listening on a control socket. Only ENOENT and ECONNREFUSED rule it out."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(RESPONSE_TIMEOUT_S)
        return probe.connect_ex(str(control)) not in (errno.ENOENT, errno.ECONNREFUSED)
