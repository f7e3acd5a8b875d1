"""Uses the heartbeats between nodes (``fsm.heartbeat``) to improve on VRRP's decisions. ``decision`` has the rules.

``failover`` applies them. ``evidence`` derives their inputs from ``peer_instances`` and ``client_network``. ``fencing`` runs
``fence_script``, and ``quorum`` applies ``no_quorum_policy``.
"""
