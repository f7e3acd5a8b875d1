"""The heartbeat decision, for one instance and one peer. The first row that applies decides.

    the peer's heartbeats   further conditions                                       action
    arrive on time          this node is isolated, and the peer reaches the gateway  STEP_DOWN
    arrive on time          the peer is master and its adverts are missing, but the  FOLLOW
                            nodes reach each other on the client network
    have stopped            the peer was master, and ``fence_script`` is set         FENCE
    have stopped            the peer was master, and the detection time has not      WAIT
                            passed, or a third node still receives its heartbeats
    have stopped            the peer was master, and every path has been silent      TAKE_OVER
                            for the detection time
    anything else                                                                    VRRP

The table follows from three rules. Heartbeats delay a takeover only on fresh, positive evidence that the master serves the client
network, or for the silence that VRRP tolerates too. They speed it up only when every path is silent. Everything
that is unknown, late or cannot be probed is left to VRRP.

With ``no_quorum_policy yield``, the operator prefers an outage to two masters. The first row then applies to the node with the
worse reachability, and the second also to nodes that do not reach each other.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from relevo.wire.heartbeat import Reachability

NONE, WITNESS = Reachability.NONE, Reachability.WITNESS


class Action(enum.Enum):
    STEP_DOWN = enum.auto()
    """Enter FAULT, as if the link were down."""
    FOLLOW = enum.auto()
    """Treat the peer's heartbeats as its adverts. Priorities, ``nopreempt`` and sync groups then work as usual."""
    FENCE = enum.auto()
    """Take over only after the script has succeeded."""
    WAIT = enum.auto()
    """Do not take over yet, even if the master-down timer fires."""
    TAKE_OVER = enum.auto()
    VRRP = enum.auto()


class Evidence(NamedTuple):
    """The inputs of the table. An unknown value is false."""

    on_time: bool = False
    """Heartbeats pass in both directions without delay."""
    isolated: bool = False
    """``has_worse_reach`` has held for some time, the peer can serve, and VRRP is about to make both nodes master."""
    master_without_adverts: bool = False
    """The peer is master as far as this node knows, but its adverts do not arrive."""
    connected: bool = False
    """The nodes reach each other on the client network."""
    yields_to_peer: bool = False
    """The policy is ``yield``, and the peer's reachability is known to be no worse than this node's."""
    must_fence: bool = False
    """``fence_script`` is set, and no heartbeat shows that the peer is alive."""
    is_tolerated: bool = False
    """The peer's heartbeats have stopped, but it may be serving, or may return before a takeover is worth its cost."""
    all_paths_lost: bool = False


def decide(evidence: Evidence) -> Action:
    if evidence.on_time and evidence.isolated:
        return Action.STEP_DOWN
    if not evidence.master_without_adverts:
        return Action.VRRP
    if evidence.on_time and (evidence.connected or evidence.yields_to_peer):
        return Action.FOLLOW
    if evidence.must_fence:
        return Action.FENCE
    if evidence.is_tolerated:
        return Action.WAIT
    return Action.TAKE_OVER if evidence.all_paths_lost else Action.VRRP


def has_worse_reach(ours: list[Reachability], theirs: list[Reachability], *, yields: bool) -> bool:
    """Compare two nodes on the partitioned networks of a sync group. The result is never true for both nodes."""
    if yields:
        return sorted(ours, reverse=True) < sorted(theirs, reverse=True)
    return (NONE, WITNESS) in zip(ours, theirs, strict=True) and NONE not in theirs
