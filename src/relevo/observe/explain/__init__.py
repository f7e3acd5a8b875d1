"""Explanations for ``relevo explain`` and the dashboard: why an instance, route, virtual server or real server is in its state.

    VI_1
      MASTER for 1 min 0 s: preempted 192.0.2.2 (lower priority 100).
      Its priority is 150 = 100 +50 (eth1).
      It stays master until it fails or receives an advert with a higher priority.

``explain`` looks up the subject in a snapshot; ``instance``, ``route``, ``service`` and ``server`` yield the sentences. Any
sentence may be reworded, together with its translation in ``web/locale``: programs read the snapshot, not these texts.
"""

from relevo.observe.explain.routers import instance, route
from relevo.observe.explain.sentence import Sentence
from relevo.observe.explain.servers import server
from relevo.observe.explain.services import firewall, inactive_instance, is_filtering, not_master_here, service
from relevo.observe.explain.subjects import explain
from relevo.observe.server_remarks import remarks
