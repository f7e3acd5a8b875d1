"""Explanations for ``relevo explain`` and the dashboard: why an instance, route, virtual server or real server is in its state.

    VI_1
      MASTER for 1 min 0 s: preempted 192.0.2.2 (lower priority 100).
      Its priority is 150 = 100 +50 (eth1).
      It stays master until it fails or receives an advert with a higher priority.

``explain`` looks up the subject in a snapshot; ``instance``, ``route``, ``service`` and ``server`` yield the sentences. Any
sentence may be reworded, together with its translation in ``web.spanish``: programs read the snapshot, not these texts.
"""

from relevo.observe.explain.routers import WAITING, dropped_lately, instance, route
from relevo.observe.explain.sentence import Sentence, span
from relevo.observe.explain.servers import ordered, remarks, server, state_of_server, worst_check
from relevo.observe.explain.services import (
    MAX_NAMED,
    elsewhere,
    firewall,
    is_filtering,
    moved_elsewhere,
    service,
    state_of_service,
)
from relevo.observe.explain.subjects import explain

__all__ = [
    "MAX_NAMED", "WAITING", "Sentence", "dropped_lately", "elsewhere", "explain", "firewall", "instance", "is_filtering",
    "moved_elsewhere", "ordered", "remarks", "route", "server", "service", "span", "state_of_server", "state_of_service",
    "worst_check",
]  # fmt: skip
