"""The names that releases up to 0.4.0 have written, each with the current one.

Invariant: no old name is a current name in the same place, so current data passes through ``rename`` unchanged.
"""

from __future__ import annotations

from typing import Final

TAGS: Final = {
    "DirectorChanged": "PeerChanged",
    "DirectorStart": "VrrpStart",
    "HandOverRequested": "FailoverRequested",
    "Heard": "PeerLiveness",
    "HelloHeard": "HelloReceived",
    "Leave": "DrainRoutes",
    "Masters": "MasterInstances",
    "OperationFailed": "AddressOperationFailed",
    "Orders": "UseOverrides",
    "OthersKnown": "PeersConfigured",
    "Parting": "StepDownReasons",
    "PeersMissed": "PeersUnreachable",
    "PortFailed": "SocketFailed",
    "PortOpened": "SocketOpened",
    "Recalled": "RestoredState",
    "RoutesPresent": "RoutesInstalled",
    "ShieldChanged": "FloodProtectionChanged",
    "Standing": "HealthSummary",
    "StoodStill": "Stalled",
    "TableMatched": "TableReconciled",
}
"""The inputs and decisions in a recording."""

FIELDS: Final = {
    "BalancerSnapshot": {"everybody_denied": "all_clients_denied", "silent_directors": "unreachable_directors"},
    "BalancerStart": {"orders": "overrides", "silent": "unreachable"},
    "BalancerState": {"orders": "overrides"},
    "Directors": {"yields_without_proof": "yields_without_quorum"},
    "FloodProtectionSettings": {"syn_proof": "syn_challenge"},
    "FloodProtectionState": {"offenders": "limited_sources", "strangers_per_s": "unverified_syns_per_s"},
    "PeerLiveness": {
        "hearing": "liveness",
        "hears_us": "receives_us",
        "silent_since": "unreachable_since",
        "stances": "statuses",
    },
    "Problem": {"ask": "suggested_command"},
    "Processes": {"director": "vrrp"},
    "RestoredState": {"may_be_kept": "may_fail_open"},
    "RouteChanged": {"why": "reason"},
    "RouteState": {"why": "reason"},
    "ServerSnapshot": {
        "kept": "fail_open",
        "order": "override",
        "order_reason": "override_reason",
        "ordered_at": "overridden_at",
        "ordered_by": "overridden_by",
    },
    "ServiceEntry": {"shield": "flood_protection"},
    "ServiceSnapshot": {"listening": "listen_error", "shield": "flood_protection", "waits": "awaiting_checks"},
    "ServiceState": {"listening": "listen_error", "shield": "flood_protection"},
    "Snapshot": {"conditions": "raised_problems", "director": "vrrp"},
    "UseOverrides": {"orders": "overrides"},
    "VirtualServer": {"shield": "flood_protection"},
    "VrrpStart": {"silent": "unreachable"},
}
"""The keys of each struct."""

PROBLEM_KINDS: Final = {
    "address_taken": "address_conflict",
    "adverts_cut": "adverts_blocked",
    "beats_cut": "heartbeats_blocked",
    "certificate_ends": "certificate_expiry",
    "director_silent": "peer_unreachable",
    "everybody_denied": "all_clients_denied",
    "file_faulty": "config_errors",
    "former_in_use": "rolled_back",
    "kernel_refuses": "kernel_rejected",
    "list_faulty": "access_list_errors",
    "not_in_force": "not_in_effect",
    "orders_lost": "overrides_lost",
    "pipe_fails": "fifo_fails",
    "process_silent": "process_unresponsive",
    "reload_refused": "reload_rejected",
    "route_unheard": "route_not_announced",
    "state_not_kept": "state_not_saved",
}
REASON_KINDS: Final = {
    "adverts_not_taken": "adverts_not_delivered",
    "beats_late": "heartbeats_late",
    "beats_missing": "heartbeats_missing",
    "beats_not_taken": "heartbeats_not_delivered",
    "cannot_ask": "trial_impossible",
    "daemon_gone": "daemon_down",
    "daemon_there": "daemon_up",
    "ended_on": "certificate_expired",
    "ends_on": "certificate_expires",
    "gave_up_untold": "step_down_cause_unknown",
    "hindered": "not_run",
    "host_gone": "host_down",
    "host_silent": "host_unreachable",
    "host_there": "host_up",
    "keeps_out": "changes_access",
    "left_to_others": "instance_removed",
    "machine_died": "host_crashed",
    "master_gave_up": "master_stepped_down",
    "master_silent": "master_timed_out",
    "needs_trust": "needs_shared_source",
    "no_master_heard": "no_master_detected",
    "no_program": "no_vrrp_daemon",
    "no_proof": "no_quorum",
    "not_asked": "trial_skipped",
    "not_foreseen": "impact_unknown",
    "not_valid_before": "certificate_early",
    "ordered": "overridden",
    "rising": "check_rising",
    "rival_adverts": "competing_adverts",
    "servers_ordered_out": "servers_disabled",
    "shown_by": "presented_by",
    "silent": "agent_stale",
    "silent_untold": "timeout_cause_unknown",
    "still_waits": "trial_timed_out",
    "synced_go_on": "synced_survive",
    "unnoticed": "no_impact",
    "uses_too": "address_in_use",
    "was_cut_off": "was_partitioned",
    "went_back": "previous_restored",
    "who": "subject",
    "witness_silent": "no_witness_reply",
}
REMOVED_REASONS: Final = {
    "deaf_master": "{} is master but receives nothing from this node (one-way connectivity)",
    "few_clients_fail": "the attempts of one or two client addresses fail",
    "no_side_known": "{} is unreachable on the VRRP link and may have lost the client network",
    "reaches_less": "{} is unreachable on the VRRP link and has worse connectivity to the client network",
    "reaches_more": "{} has better connectivity to the client network",
}
"""These reasons become free text."""
EVENT_STATES: Final = {
    "CONTESTED": "DUPLICATE VIP",
    "EXPLAINED": "CAUSE FOUND",
    "HEARD": "REACHABLE",
    "LIMITS NOBODY": "LIMITS ENDED",
    "OVER": "RESOLVED",
    "PAST": "NOTICE",
    "SILENT": "UNREACHABLE",
    "had died": "had crashed",
}
WORKERS: Final = {"director": "vrrp"}
SUBJECTS: Final = {
    "more than can be kept": "further problems of this kind",
    "process director": "VRRP process",
    "state folder": "state directory",
    "synchronisation": "connection sync",
    "the second way": "heartbeat channel",
    "the socket of BFD": "BFD socket",
    "the watch for peers": "unicast peer monitoring",
    "the watch for rivals": "address conflict detection",
    "the way back": "configuration rollback",
}

VALUES: Final = {
    "Event.state": EVENT_STATES,
    "EventKind": {"shield": "flood_protection"},
    "FaultKind": REASON_KINDS,
    "Kind": PROBLEM_KINDS,
    "Liveness": {"heard": "on_time"},
    "Problem.subject": SUBJECTS,
    "Reason.kind": REASON_KINDS | PROBLEM_KINDS,
    "ReasonKind": REASON_KINDS,
    "WorkerSnapshot.role": WORKERS,
}
"""The values of each enum, and of each field that holds a name as a string."""
EVENT_NAMES: Final = {"problem": SUBJECTS, "worker": WORKERS}
"""The values of ``Event.name``, by the kind of the event. The other kinds have names that the user has chosen."""
