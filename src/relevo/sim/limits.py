"""How long a cluster may have two masters, no master, or unrest after an event, before ``judge`` calls that a violation.

The limits are worked out from the files by RFC 9568 §6.1. They do not use the timers of the machines, which are being judged.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.node.director.director import startup_hold_s
from relevo.sim.cluster import Cluster
from relevo.sim.lan import LATENCY_S

_ON_THE_WAY_S: Final = 0.1 + 3 * LATENCY_S
"""An advert and its answer, with the longest delay that the generator draws."""
_ASKING_S: Final = 2.0
"""Until directors know that a neighbour has ceased to answer, or answers again, and have told each other."""
_LATE_MASTER_S: Final = 0.3
"""What a backup waits for a master that has been late before, however short the interval is."""


class Limits(msgspec.Struct, frozen=True):
    """Seconds after the last event for which there may be two masters, no master, and changes."""

    two_s: float
    none_s: float
    unrest_s: float


def limits_of(cluster: Cluster) -> Limits:
    """Return the limits for all routers of a cluster: those of its slowest instance."""
    files = [node.configuration for node in cluster.nodes.values()]
    instances = cluster.instances()
    interval_s = max(instance.advert_interval_s for instance in instances)
    # The master-down time, with the longest skew time: a second in version 2, an interval in version 3.
    down_s = max(
        instance.down_timer_adverts * interval_s + (1.0 if instance.version == 2 else interval_s) for instance in instances
    )
    held_s = max(startup_hold_s(file, 0.0) for file in files)
    held_s += max((delay.up_s + delay.down_s for file in files for delay in file.link_delays), default=0.0)

    none_s = max(down_s, _LATE_MASTER_S + interval_s) + held_s + _ON_THE_WAY_S
    two_s = interval_s + _ON_THE_WAY_S  # the next advert of the better master ends it
    if any(file.directors.addresses for file in files):
        two_s = max(two_s, _ASKING_S)
        none_s += _ASKING_S
    waits_s = max(instance.preempt_delay_s + instance.garp.delay_s + instance.garp.lower_prio_delay_s for instance in instances)
    return Limits(two_s, none_s, unrest_s=len(files) * (none_s + waits_s))  # at worst the nodes take over one after the other
