"""Decides which of two nodes is master of an instance when VRRP adverts are blocked between them, but heartbeats still pass.

Each heartbeat carries its sender's ``InstanceStatus``: its priority, which hosts it reaches on the client network (``reach``),
and whether the peer replies to its ARP requests (``counterpart_reachable``). Both nodes have both statuses, so each computes the
same result independently. The first row that applies decides:

    the peer receives no heartbeats     the peer: nothing can make it step down
    one replies to the other's ARP      by priority: they share a network, and a filter drops the adverts
    one has the better reach            that node: the witness ranks above a neighbour, and a neighbour above no host
    both have the same reach            by priority
    neither reaches any host            both, as in plain VRRP: the clients may be on either side
"""

from __future__ import annotations

import enum

from msgspec.structs import replace

from relevo.wire.heartbeat import InstanceStatus, Reachability
from relevo.wire.vrrp import address_rank


class Precedence(enum.Enum):
    """Which node is master. If one node computes ``OURS``, the other must compute ``THEIRS``; a new rule must preserve that."""

    OURS = enum.auto()
    THEIRS = enum.auto()
    BY_PRIORITY = enum.auto()
    """As if adverts passed, including ``nopreempt`` and similar settings."""
    BOTH = enum.auto()
    PENDING = enum.auto()
    """Probe results are pending, and nothing changes meanwhile."""


def precedence(ours: InstanceStatus, theirs: InstanceStatus, *, peer_receives_us: bool) -> Precedence:
    """Return which node is master; ``peer_receives_us`` is whether the peer receives this node's heartbeats."""
    ours, theirs = _relative_to(ours, theirs), _relative_to(theirs, ours)
    if not peer_receives_us:
        return _one_way_precedence(ours, theirs)
    if ours.counterpart_reachable or theirs.counterpart_reachable:  # one reply proves connectivity in both directions
        return Precedence.BY_PRIORITY
    if ours.reach is None or theirs.reach is None or ours.counterpart_reachable is None or theirs.counterpart_reachable is None:
        return Precedence.PENDING
    if max(ours.reach, theirs.reach) < Reachability.NEIGHBOUR:  # choosing by priority could lose clients that plain VRRP serves
        return Precedence.BOTH
    if ours.reach is theirs.reach:
        return Precedence.BY_PRIORITY
    return Precedence.OURS if ours.reach > theirs.reach else Precedence.THEIRS


def _relative_to(status: InstanceStatus, other: InstanceStatus) -> InstanceStatus:
    """Clear ``counterpart_reachable`` if it refers to a third node: a reply from that node proves nothing about these two."""
    return status if status.counterpart in ("", other.source) else replace(status, counterpart_reachable=False)


def _one_way_precedence(ours: InstanceStatus, theirs: InstanceStatus) -> Precedence:
    """Leave the VIPs to a master that receives no heartbeats, unless it seems to receive no client traffic either."""
    if theirs.counterpart_reachable:  # its link works, so its firewall is dropping all incoming packets
        return Precedence.BOTH
    if ours.reach is None or theirs.reach is None:
        return Precedence.PENDING
    return Precedence.BOTH if theirs.reach is Reachability.NONE and ours.reach >= Reachability.NEIGHBOUR else Precedence.THEIRS


def outranks(one: InstanceStatus, other: InstanceStatus) -> bool:
    """Whether ``one`` wins by VRRP's rule (RFC 9568 §6.4.3). Adverts may still pass in one direction, so the rules must agree."""
    if one.priority != other.priority:
        return one.priority > other.priority
    return address_rank(one.source) > address_rank(other.source)
