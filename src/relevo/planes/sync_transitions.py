"""Tracks changes of the master for connection sync, in the same way on every data plane.

A node that stops being master sends the connections that its peers may be missing. Their packets can reach the new master first,
so that node does not reset an unknown connection during a grace period. ``Phase`` determines the length of that period.
"""

from __future__ import annotations

import enum
import math
from typing import Final

from relevo.model.plane_state import SyncRole
from relevo.model.service_table import SyncTask

HANDOVER_S: Final = 3.0
"""How long a handover lasts after the table was sent. The VIPs move within this time, and a peer can request lost messages."""
TAKEOVER_S: Final = 3.0
"""How long a new master expects the table of the previous master, which may be overloaded. After a crash, none arrives."""
QUIET_S: Final = 2.0
"""A transfer has ended when the other master sends nothing for this long. IPVS buffers entries for as long."""
MAX_TRANSFER_S: Final = 20.0
"""The limit for entries that never stop, as from a second master. A million connections take 16 s."""


class Phase(enum.Enum):
    STEADY = enum.auto()
    """This node is master, and expects no connections from a peer."""
    STANDBY = enum.auto()
    """Connections of another master can arrive without notice: this node is a backup, or has lost contact with its peers."""
    TRANSFER = enum.auto()
    """This node has just taken over, or is receiving the connections of another master."""


class Transitions:
    """Follows the successive tasks of one data plane. ``now`` is in seconds of the monotonic clock."""

    def __init__(self) -> None:
        self._task: SyncTask | None = None
        self._quiet_at = self._limit_at = -math.inf  # the transfer ends at the earlier of these

    @property
    def is_master(self) -> bool:
        """Whether this node may have connections of its own."""
        return self._task is not None and (SyncRole.MASTER in self._task.roles or bool(self._task.masters))

    @property
    def is_sole_master(self) -> bool:
        """Whether a node that sends entries is a previous or a second master. With both roles, peers send all the time."""
        return self._task is not None and self._task.roles == {SyncRole.MASTER}

    def is_takeover(self, task: SyncTask) -> bool:
        """Whether ``task`` makes this node master of another instance.

        A later handover must then send the whole table again, because the peer may have restarted since the previous one.
        """
        return self._task is not None and bool(task.masters - self._task.masters)

    def update(self, task: SyncTask, now: float) -> bool:
        """Record the current task. Return whether this node has stopped being master of an instance."""
        if self.is_takeover(task):
            self._quiet_at, self._limit_at = now + TAKEOVER_S, now + MAX_TRANSFER_S
        previous, self._task = self._task, task
        return previous is not None and bool(previous.masters - task.masters)

    def record_peer(self, now: float) -> None:
        """Record that entries, or the hello of a master, have arrived from a peer."""
        if self.is_sole_master:
            if now >= self._quiet_at:
                self._limit_at = now + MAX_TRANSFER_S
            self._quiet_at = max(self._quiet_at, now + QUIET_S)

    @property
    def transfer_ends_at(self) -> float:
        return min(self._quiet_at, self._limit_at)

    def phase(self, now: float, *, peers_settled: bool = True) -> Phase:
        """Return the phase. ``peers_settled`` is false if a peer is known to be unreachable, or to have other connections."""
        if now < self.transfer_ends_at:
            return Phase.TRANSFER
        is_backup = self._task is None or (self._task.uses_vrrp and not self._task.masters)
        return Phase.STANDBY if is_backup or not peers_settled else Phase.STEADY
