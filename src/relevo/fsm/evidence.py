"""Decides by the kind of evidence when a failure moves the VIPs.

A move ends every session that connection sync does not preserve, and hosts pause far more often than they crash. A node
therefore acts at once only on proof. On suspicion, it first tolerates what keepalived always tolerates with its default timers
and the usual check (every 2 s, with a timeout of 2 s and ``fall 2``).

    evidence                  examples                                   action
    proof                     the port refuses, the role has changed,    move at once
                              a command fails, the daemon is gone
    suspicion                 silence, lost carrier                      tolerate ``tolerated_silence_s`` (2.6 s), then move
                              timeouts                                   tolerate 4 s, then move to a peer that has worked as long
                              error replies                              the same for 2 s
    suspicion after a move    overload, a shared backend                 stay for ``BACK_OFF_S``, and report the flapping

``fsm.track_script`` applies the table to checks, ``node.vrrp.heartbeat`` to silence, and ``node.vrrp.local_services`` to the
choice of the peer and to the back-off. An explicit ``fall`` or ``heartbeat_timeout`` replaces the tolerated time.
"""

from __future__ import annotations

import enum
import math
from typing import Final

from relevo.fsm.heartbeat import HEARTBEAT_INTERVAL_S
from relevo.fsm.vrrp import timers
from relevo.model import VrrpInstance
from relevo.model.configuration import HEARTBEAT_TIMEOUT_S, Directors
from relevo.model.server_states import Failure


class Evidence(enum.Enum):
    """The meaning of a failed run of a ``vrrp_script``."""

    PROOF = enum.auto()
    TIMEOUT = enum.auto()
    ERROR = enum.auto()


TOLERATED_S: Final = {Evidence.PROOF: 0.0, Evidence.TIMEOUT: 4.0, Evidence.ERROR: 2.0}
SLOW_RESPONSE_S: Final = 2.0
"""A response within this time shows a slow service, and not a failed one."""
BACK_OFF_S: Final = (30.0, 120.0, 480.0)
"""How long the VIPs stay after the first, the second, and each further move on suspicion."""
BACK_OFF_RESET_S: Final = 300.0
"""The moves are counted from zero again this long after a back-off has ended. Any five minutes so have at most three moves."""
_SAMPLING_S: Final = 2 * HEARTBEAT_INTERVAL_S
"""Heartbeats may show an outage one interval too early, and its end one interval too late."""

_USUAL_PRIORITY: Final = 100
_PROOFS: Final = (Failure.CONNECTION_REFUSED, Failure.WRONG_ROLE, Failure.RESTARTED)


def evidence_of(failure: Failure) -> Evidence:
    if failure in _PROOFS:
        return Evidence.PROOF
    return Evidence.TIMEOUT if failure is Failure.TIMEOUT else Evidence.ERROR


def tolerated_silence_s(instance: VrrpInstance) -> float:
    """Return the outage that VRRP tolerates even if it begins just before an advert is due. All nodes must agree on it."""
    interval_s = instance.advert_interval_s
    return timers.master_down_s(instance.version, _USUAL_PRIORITY, interval_s, instance.down_timer_adverts) - interval_s


def detection_s(instance: VrrpInstance, directors: Directors, *, is_proven: bool = False) -> float:
    """Return the time without heartbeats after which a backup may take over early; infinite if it never does."""
    if directors.heartbeat_timeout_s is not None:
        return directors.heartbeat_timeout_s or math.inf
    shortest_s = HEARTBEAT_TIMEOUT_S * max(1.0, instance.advert_interval_s)
    if is_proven or not instance.tolerates_silence:
        return shortest_s
    return max(shortest_s, tolerated_silence_s(instance) + _SAMPLING_S)


def tolerated_carrier_loss_s(instance: VrrpInstance, directors: Directors) -> float:
    """Return how long an instance keeps its state without a carrier. It enters FAULT before a backup takes over."""
    silence_s = detection_s(instance, directors)
    if silence_s <= HEARTBEAT_TIMEOUT_S * max(1.0, instance.advert_interval_s):
        return 0.0
    return min(silence_s - _SAMPLING_S, tolerated_silence_s(instance))
