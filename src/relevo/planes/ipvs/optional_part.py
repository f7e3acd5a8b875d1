"""The interface of the features that the ``ipvs`` data plane adds to the kernel's table.

Invariant: no part can prevent a change of the table. ``IpvsPlane`` turns the error of a part into a problem and continues, and a
part that may have to wait, for example for the lock of iptables, does so in ``repair``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, NamedTuple

from relevo.model import ServiceKey
from relevo.model.ended_connections import EndedServers
from relevo.model.extensions import Extension
from relevo.model.service_table import Operation, RetainedServers, ServiceState
from relevo.planes.ipvs.kernel import KernelIpvs


class Change(NamedTuple):
    """The arguments of ``Plane.apply``."""

    operations: Sequence[Operation]
    retained: RetainedServers | None = None
    ended: EndedServers | None = None


class Context:
    """The facts from the configuration and from VRRP that all parts share. ``IpvsPlane`` replaces them between the calls."""

    def __init__(self) -> None:
        self.configured: frozenset[ServiceKey] = frozenset()
        """The services of the configuration. All others are foreign."""
        self.extensions: frozenset[Extension] = frozenset()
        self.floating: frozenset[str] = frozenset()
        """The addresses that VRRP moves."""
        self.elsewhere: frozenset[str] = frozenset()
        """Those of ``floating`` that this node does not have now."""
        self.has_sync = False

    def own(self, table: Sequence[ServiceState]) -> list[ServiceState]:
        return [state for state in table if state.service.key in self.configured]


class OptionalPart:
    """Each method runs in a thread. All but ``repair`` run with the lock of the table, and must be quick."""

    subject: ClassVar[str]
    """The name of the part in a problem."""

    def describe(self, table: list[ServiceState]) -> list[ServiceState]:
        """Return the kernel's table as the layers above see it. This changes nothing on the host."""
        return table

    def before_change(self, change: Change) -> None:
        """Prepare for operations on the table."""

    def after_change(self, accepted: Sequence[Operation]) -> None:
        """Follow the operations that the kernel has accepted. This is also called, without any, after a failure."""

    def follow(self, kernel: KernelIpvs, table: Sequence[ServiceState]) -> None:
        """Bring the part in line with the current table, as ``describe`` has returned it, and undo external changes."""

    def repair(self) -> None:
        """Do the work that ``follow`` has left, because it may take long. The table can change meanwhile."""
