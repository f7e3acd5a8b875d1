"""Keeps busy TCP connections while a node without connection sync restarts.

The entries of deleted services stay in the kernel, but IPVS unregisters its hooks with the last service of an IP version. A NAT
server's segments then reach the client untranslated, and the client resets the server. A placeholder service keeps the hooks:
IPVS continues to translate the servers' segments, and drops those of the clients until their servers return.

Invariant: the placeholder receives no packets, and the entries of closed connections expire at the stop. It therefore affects
only connections that were open. In a table that is too large to list, closed entries remain until their timeout.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Collection, Iterable
from typing import Final

from relevo.host.network.original_settings import OriginalSettings
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddService, DeleteService, Operation, ServiceEntry, ServiceState
from relevo.planes.ipvs.commands import command_of
from relevo.planes.ipvs.kernel import KernelIpvs

PLACEHOLDERS: Final = frozenset(ServiceKey(Protocol.TCP, Endpoint(address, 9)) for address in ("198.19.255.253", "2001:2::fffd"))
"""No host has these addresses (RFC 2544, RFC 5180)."""
_RECORDED: Final = "restart placeholder"
"""With this entry in the record, ``relevo stop`` and the start of another data plane remove the placeholders."""


class Placeholders:
    """All calls need the lock of the table, and raise ``OSError`` on failure."""

    def __init__(self) -> None:
        self.is_added = False  # by this daemon
        self._record = OriginalSettings()

    @property
    def is_recorded(self) -> bool:
        return self._record.get(_RECORDED) is not None

    def add(self, kernel: KernelIpvs, services: Iterable[ServiceState]) -> None:
        """Add a placeholder for each IP version in which the services have established connections."""
        versions = {state.service.key.is_ipv6 for state in services if any(server.active for server in state.servers)}
        if not versions:
            return
        self.is_added = True
        self._record.set(_RECORDED, "added")
        _change(kernel, (AddService(ServiceEntry(key=key, scheduler="none")) for key in PLACEHOLDERS if key.is_ipv6 in versions))

    def remove_replaced(self, kernel: KernelIpvs, present: Collection[ServiceKey]) -> None:
        """Remove the placeholders of a previous daemon. Call this when the configured services are ``present``."""
        if self.is_added:
            return
        if self.is_recorded or not PLACEHOLDERS.isdisjoint(present):
            self.remove(kernel)

    def remove(self, kernel: KernelIpvs) -> None:
        _change(kernel, map(DeleteService, PLACEHOLDERS))
        self._record.set(_RECORDED, None)


def _change(kernel: KernelIpvs, operations: Iterable[Operation]) -> None:
    for error in kernel.change([command_of(operation) for operation in operations]):
        if error not in (0, errno.EEXIST, errno.ESRCH, errno.EAFNOSUPPORT):
            raise OSError(error, os.strerror(error))
