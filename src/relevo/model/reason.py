"""Structured reasons for states and events: a kind and its values.

    Reason(ReasonKind.HANDED_OVER, ("192.0.2.2",))                      planned failover to 192.0.2.2
    Reason(ReasonKind.OF, ("TCP_CHECK", Reason("connection refused")))  TCP_CHECK: connection refused

Programs read the kind and the values. The text is rendered at display time, in the reader's language.

Status and events contain both the structured form (``why``) and the English text (``reason``),
for clients that read only the text. The structured form may be missing, so display code uses ``why or reason``.

A new reason needs a member here and a translation in ``web/locale``. Tests detect a missing one.
"""

import enum
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from relevo.model.problem_kinds import Kind


class ReasonKind(enum.StrEnum):
    """Kinds of reasons. Each has a stable name for programs and a message template with ``{}`` for the values."""

    sentence: str

    def __new__(cls, name: str, sentence: str) -> "ReasonKind":
        """Create a member whose value is ``name``, in the same way as ``http.HTTPStatus``."""
        member = str.__new__(cls, name)
        member._value_ = name
        member.sentence = sentence
        return member

    # -- VRRP state changes
    NOT_STARTED = "not_started", "not started"
    STARTED = "started", "started"
    STOPPED = "stopped", "stopped"
    RESUMED = "resumed", "resumed after a restart of the VRRP process"
    OWNER = "owner", "address owner (priority 255)"
    RECOVERED = "recovered", "recovered"
    WITH_GROUP = "with_group", "followed its sync group"
    NO_ADVERT = "no_advert", "elected after {} without an advert from another master"
    PEERS_GAVE_UP = "peers_gave_up", "elected at once, because no peer can serve the VIPs"
    FAILOVER_UNDONE = "failover_undone", "took the VIPs back, because the provider did not move them"
    MASTER_TIMED_OUT = "master_timed_out", "master {} timed out after {}: {}"
    MASTER_STEPPED_DOWN = "master_stepped_down", "master {} stepped down: {}"
    """The last value of MASTER_TIMED_OUT and MASTER_STEPPED_DOWN is the best known cause (``node.vrrp.failover_cause``)."""
    MASTER_LOWER = "master_lower", "preempted {} (lower priority {})"
    MASTER_HIGHER = "master_higher", "preempted by {} (priority {})"
    RELEASED_TO = "released_to", "released the VIPs to {}: {}"
    LOST_ELECTION = "lost_election", "stepped down after a split brain, in favour of {} (priority {})"
    STALLED = "stalled", "the VRRP process stalled for {} and another node took over"
    HANDED_OVER = "handed_over", "planned failover to {}"
    HANDED_OVER_TO_BY = "handed_over_to_by", "planned failover to {} requested by {}"
    RECONFIGURED = "reconfigured", "{} changed"
    AWAITS_PROVIDER = "awaits_provider", "waiting for the provider to attach the VIPs"
    AWAITS_TRACKER = "awaits_tracker", "waiting for the first result of {}"
    # -- why a master releases its VIPs; the first four are rows of the table in ``fsm.evidence``
    PROOF = "proof", "{} (proof of a failure)"
    TOLERATED_SILENCE = "tolerated_silence", "{} of silence (suspicion)"
    SUSPICION = "suspicion", "{} (suspicion, tolerated for {})"
    BACKING_OFF = (
        "backing_off",
        "{} fails again after a move for such a failure (moves: {}), so the next one waits for {} if any client is served",
    )
    SERVES_NOBODY = "serves_nobody", "{}, and the service serves none of its clients"
    IN_MAINTENANCE = "in_maintenance", "the node is in maintenance"
    PLANE_HAS_FAILED = "plane_has_failed", "the data plane has failed"
    RESULTS_EXPIRED = "results_expired", "its main process does not respond, so the results of its checks have expired"
    SERVICE_NOT_CONFIRMED = "service_not_confirmed", "no current check result showed that the local service works"
    # -- what a tracker has found
    RUN_SUCCEEDED = "run_succeeded", "the last run of {} succeeded"
    RUN_FAILED = "run_failed", "the last run of {} failed ({})"
    NO_ADVERT_HEARD = "no_advert_heard", "{}, and no other node advertises the VIPs"
    ROLE_ALSO_ON = "role_also_on", "vrrp_script {} passes on this node and on {}"
    SERVICE_DOWN_ON_MASTER = "service_down_on_master", "{}, and no other node has taken the VIPs"
    CHECK_PASSED = "check_passed", "{} to {} passed"
    CHECK_FAILED = "check_failed", "{} to {} failed ({})"
    ONLY_OWN_ADDRESS = "only_own_address", "{} passes at {}, but fails at {} ({})"
    FILE_READ = "file_read", "read from {}"
    FILE_MISSING = "file_missing", "{} does not exist"
    PROCESSES_FOUND = "processes_found", "processes named {}: {} running, {} required"
    # -- why the previous master was lost, as observed by this node
    STEP_DOWN_CAUSE_UNKNOWN = "step_down_cause_unknown", "planned failover, FAULT state, or its daemon stopped or crashed"
    TIMEOUT_CAUSE_UNKNOWN = "timeout_cause_unknown", "crash or network partition"
    HOST_DOWN = "host_down", "its host is also unreachable (host down or network partition)"
    HOST_UP = "host_up", "its host is reachable (daemon crashed or adverts filtered)"
    DAEMON_DOWN = "daemon_down", "its host reports that no VRRP daemon is running"
    DAEMON_UP = "daemon_up", "its daemon kept running, but its adverts did not arrive"
    WAS_PARTITIONED = "was_partitioned", "it is reachable again and did not restart (network partition or host pause)"
    # -- why the previous master was lost, as reported by that node
    HANDED_OVER_BY = "handed_over_by", "planned failover requested by {}"
    STOPPED_BY = "stopped_by", "stopped by {}"
    SIGNAL = "signal", "signal {}"
    FAULTED = "faulted", "it entered FAULT state: {}"
    DAEMON_DIED = "daemon_died", "its daemon crashed or was killed"
    HOST_CRASHED = "host_crashed", "its host went down without a clean shutdown"
    # -- why adverts do not reach a unicast peer
    NO_VRRP_DAEMON = "no_vrrp_daemon", "no VRRP daemon is running on the peer"
    PROHIBITED = "prohibited", "a firewall rejects the adverts, so the peer may also be master"
    HOST_UNREACHABLE = "host_unreachable", "host unreachable"
    # -- loss of adverts or heartbeats between nodes
    ADVERTS_MISSING = "adverts_missing", "no adverts received from master {}"
    ADVERTS_NOT_DELIVERED = "adverts_not_delivered", "{} receives no adverts from this node"
    BOTH_SERVE = "both_serve", "{} is also master because the nodes do not reach each other on the client network"
    HEARTBEATS_MISSING = "heartbeats_missing", "no heartbeats received from the peer"
    HEARTBEATS_NOT_DELIVERED = "heartbeats_not_delivered", "the peer receives no heartbeats from this node"
    HEARTBEATS_LATE = "heartbeats_late", "the round-trip time exceeds {}, or heartbeats from this node are lost"
    # -- why a takeover is not possible, or has to wait
    NO_ARP_REPLY = "no_arp_reply", "no ARP or neighbour discovery reply on {}"
    NO_WITNESS_REPLY = "no_witness_reply", "witness {} does not reply, so this node may be the isolated one"
    ADVERTS_ON_OTHER_LINK = "adverts_on_other_link", "its adverts still arrive on another network"
    FENCING_TURN = "fencing_turn", "the peer may be fencing this node; waiting for one fence_timeout"
    FENCE_SCRIPT_RUNNING = "fence_script_running", "fence_script is still running"
    PEER_NOT_READY = "peer_not_ready", "peer {} is in FAULT state, starting or stopping"
    PEER_SERVICE_FAILS = "peer_service_fails", "the local service of peer {} has failed"
    FAILS_ONLY_ON_PEER = "fails_only_on_peer", "{} passes here, but fails on peer {}"
    PEER_LACKS_PROVIDER = "peer_lacks_provider", "peer {} cannot query the provider"
    PEER_ABSENT = "peer_absent", "peer {} is down: {}"
    PEER_CANNOT_SERVE_THESE = "peer_cannot_serve_these", "peer {} could not serve {}"
    PEER_NEEDS_SCRIPT = (
        "peer_needs_script",
        "peer {} could not serve {}, unless a notify script changes its firewall, routes or sysctls",
    )
    PEER_HAS_CRITICAL = "peer_has_critical", "peer {} has a critical problem: {}"
    PEER_IN_MAINTENANCE = "peer_in_maintenance", "peer {} is in maintenance"
    WAS_OPEN = "was_open", "{}, whereas the port was open earlier; if no client needs it, a reload accepts that"
    OPEN_ON_PEER = "open_on_peer", "{}, whereas the port is open on peer {}"
    ADMITS_FEW = "admits_few", "{}, for which its firewall admits only some addresses"
    MORE_SERVICES = "more_services", "{} virtual servers"
    NO_DEFAULT_ROUTE = "no_default_route", "this node has no default route for {}, but peer {} has one"
    PEER_CUT_OFF = "peer_cut_off", "peer {} is unreachable on {}"
    # -- impact of a configuration change (``reload.impact``)
    IMPACT_UNKNOWN = "impact_unknown", "the client impact cannot be predicted"
    NO_IMPACT = "no_impact", "clients are not affected"
    WEB_RESTARTS = "web_restarts", "only dashboard, API and metrics clients may be affected"
    SCRIPT_NOT_RUN = "script_not_run", "scripts are not executed in a dry run"
    CHANGES_ACCESS = "changes_access", "this setting determines which clients are blocked"
    MUST_AGREE = "must_agree", "{} must match on all nodes; a mismatch can cause split brain"
    ADDRESSES_MUST_AGREE = "addresses_must_agree", "the VIPs must match on all nodes and must not be in use on any other host"
    SYNC_MUST_AGREE = "sync_must_agree", "this setting must match on all nodes; with a mismatch, a failover may drop connections"
    KEYS_MUST_AGREE = "keys_must_agree", "the nodes must have a key in common, or they lose contact with each other"
    DIRECTORS_MUST_AGREE = (
        "directors_must_agree",
        "this setting must match on all nodes; with a mismatch, they may lose contact with each other",
    )
    NEW_ROUTER = "new_router", "the new instance takes its VIPs unless a master with the same settings is advertising"
    INSTANCE_REMOVED = "instance_removed", "its VIPs stay reachable only if another node runs this instance"
    TRACKER_DECIDES = "tracker_decides", "the tracker's result may cause a failover; {}"
    FAILURE_UNNOTICED = "failure_unnoticed", "it may no longer cause a failover"
    VIPS_REMOVED = "vips_removed", "the clients of this VIP are no longer served"
    MAY_MOVE = "may_move", "no master is known, so the VIPs may move; {}"
    STAYS_MASTER = "stays_master", "this change does not move the VIPs away from this node"
    STAYS_BACKUP = "stays_backup", "the VIPs stay on {} (priority {})"
    FALLS_BELOW = "falls_below", "the VIPs move to {} (last known priority {}) if it preempts; {}"
    MAY_FALL_BELOW = "may_fall_below", "the VIPs move if a backup has a priority above {} (backups do not advertise theirs); {}"
    RISES_ABOVE = "rises_above", "this node takes over the VIPs from {} (priority {}); {}"
    MAY_RISE_ABOVE = "may_rise_above", "this node may take over the VIPs from {} (priority {}); {}"
    CONNECTIONS_END = "connections_end", "a failover drops established connections"
    SYNCED_SURVIVE = "synced_survive", "synchronised connections survive a failover; with FULLNAT, the source must be a VIP"
    CONNECTIONS_STAY = "connections_stay", "no connections are dropped or refused"
    ANOTHER_SERVER = "another_server", "a client's next connection may go to a different server"
    SERVER_LEAVES = "server_leaves", "the server receives no new connections, and established connections may be dropped"
    METHOD_BREAKS = (
        "method_breaks",
        "the ebpf data plane applies the new lb_kind to established connections, which breaks them; drain the server first",
    )
    QUORUM_RETURNS = "quorum_returns", "quorum is regained, and clients are sent to the real servers again"
    SERVICE_ENDS = "service_ends", "this node stops serving the virtual server, and established connections may be dropped"
    SERVERS_NEED = "servers_need", "lb_kind {} requires each real server to {}; health checks do not verify this"
    NEEDS_ROUTE = "needs_route", "route its replies to clients through the master"
    NEEDS_ADDRESS = "needs_address", "have the VIP without answering ARP for it, on the same network as the nodes"
    NEEDS_TUNNEL = "needs_tunnel", "have the VIP and a tunnel endpoint"
    NEEDS_SHARED_SOURCE = "needs_shared_source", "accept connections that all come from the node's address"
    CHECK_PASSES = "check_passes", "trial check passed"
    CHECK_PASSES_AGAIN = "check_passes_again", "trial check passed: the server is currently down and may return to service"
    CHECK_FAILS = "check_fails", "trial check failed ({}): the server will be out of service until the check passes"
    TRIAL_OTHER_ROLE = "trial_other_role", "trial check failed ({}): the server has another role"
    TRIAL_DESYNCED = "trial_desynced", "trial check failed ({}): the server is used only if no other can serve"
    NOT_A_WRITER = "not_a_writer", "trial check failed ({}): the server is not the writer"
    SEVERAL_PASS = "several_pass", "more than one real server passes the trial checks, and at most one will receive connections"
    WRITER_RULE = "writer_rule", "if several servers pass, single_writer decides whether they all receive connections"
    ALL_FAIL = "all_fail", "all of its real servers fail a health check"
    AGENT_ANSWERED = "agent_answered", "trial check ran ({}): the agent may change the weight"
    TRACKER_TRIAL_FAILS = "tracker_trial_fails", "trial check failed ({}), but it must pass on this node"
    TRACKER_TRIAL_PASSES = "tracker_trial_passes", "trial check passed, but it must fail on this node"
    TRACKER_MAY_FAIL = "tracker_may_fail", "trial check failed ({}), which is acceptable on this node"
    TRIAL_IMPOSSIBLE = "trial_impossible", "the check cannot run before the reload ({})"
    TRIAL_TIMED_OUT = "trial_timed_out", "trial check did not finish before the plan timed out"
    TRIAL_SKIPPED = "trial_skipped", "check not run: if it fails, the server is taken out of service"
    PATH_TRIAL_PASSES = "path_trial_passes", "path check passed"
    PATH_TRIAL_FAILS = "path_trial_fails", "path check failed: {}"
    UNCHECKED = "unchecked", "the server will receive traffic even if this check would fail"
    # -- real server state
    ADDED = "added", "added to the configuration"
    REMOVED = "removed", "removed from the configuration"
    CHECK_REMOVED = "check_removed", "its failed check was removed"
    SERVICE_REMOVED = "service_removed", "its virtual server was removed"
    IS_BACKUP = "is_backup", "backup server"
    NO_ANSWER = "no_answer", "no response within {}"
    NOT_CHECKED = "not_checked", "not checked yet"
    NOT_RUN = "not_run", "not run: {}"
    """The value is the local error that prevented the check."""
    CHECK_RISING = "check_rising", "recovering, {} of {} checks passed"
    AGENT_STALE = "agent_stale", "{}; no update since: {}"
    """The values are the last response of an agent, and the reason why there is no newer one."""
    # -- why a server that is up receives no new connections
    OVERRIDDEN = "overridden", "administrative override: {}"
    DRAINED_BY = "drained_by", "drained by {}, {} ago"
    DISABLED_BY = "disabled_by", "taken out of service by {}, {} ago"
    SET_BY = "set_by", "set to {} by {}, {} ago"
    DECLARED_WITHOUT_WEIGHT = "declared_without_weight", "its configured weight is 0"
    CHECKED_WITHOUT_WEIGHT = "checked_without_weight", "{} has set its weight to 0"
    AWAITS_CHECKS = "awaits_checks", "waiting for the first health check results"
    SORRY_INSTEAD = "sorry_instead", "no quorum (weight {}, minimum {}), so the sorry server receives the traffic"
    NOT_IN_PLANE = "not_in_plane", "it is not installed in the data plane"
    WITHOUT_WEIGHT_IN_PLANE = "without_weight_in_plane", "another program has set its weight to 0"
    OVERLOADED = "overloaded", "its connections (active + inactive) have reached uthreshold {}"
    OUTWEIGHED = "outweighed", "lb_algo {} prefers {}, which has a higher weight"
    STANDS_BY = "stands_by", "it is the sorry server, and the virtual server has quorum"
    BACKUP_STANDS_BY = "backup_stands_by", "it is a backup server, and the primary servers are in use"
    BACKUPS_INSTEAD = "backups_instead", "the backup servers receive the traffic"
    OTHER_WRITER = "other_writer", "the writer is {}"
    # -- why the connections of a server are reset
    CHECKS_DOWN = "checks_down", "it fails {}"
    RETENTION_ENDED = "retention_ended", "its connections were retained until now"
    VIP_TAKEN_OVER = "vip_taken_over", "this node has taken over the VIP"
    ONLY_LOCAL_CLIENTS = "only_local_clients", "this node is a backup, and resets only its own clients"
    # -- the writer of a ``single_writer`` service
    IS_WRITER = "is_writer", "writer"
    NO_WRITER = "no_writer", "no writer"
    WRITER_KEPT = "writer_kept", "{} pass their checks; only {} receives connections"
    NONE_CHOSEN = "none_chosen", "{} pass their checks; none of them receives connections"
    PEER_WRITER_FAILS = "peer_writer_fails", "the writer of a peer does not pass the checks of this node"
    OUTDATED_PRIMARY = "outdated_primary", "{} may have outdated data; to use it anyway, set it to ready with relevo server"
    WRITER_SUSPENDED = "writer_suspended", "the writer {} keeps its sessions, but receives no new connections"
    WRITER_UNCONFIRMED = "writer_unconfirmed", "a server has no current check result"
    # -- clock steps
    SET_FORWARD = "set_forward", "forward by {}; earlier events keep their original timestamps"
    SET_BACK = "set_back", "back by {}; earlier events keep their original timestamps"
    # -- details of problems
    SERVERS_FAIL = "servers_fail", "{} of {} servers down"
    SERVERS_OTHER_ROLE = "servers_other_role", "{} with another role"
    IS_STANDBY = "is_standby", "it works, and has another role"
    SERVERS_DISABLED = "servers_disabled", "{} set to drain or maint"
    NO_SERVERS = "no_servers", "no real servers"
    SERVERS_MISSING = "servers_missing", "its working servers are missing from the data plane, or have weight 0 there"
    TOO_LITTLE_WEIGHT = "too_little_weight", "the total server weight is below the quorum"
    ALL_OVERLOADED = "all_overloaded", "all of its servers have reached their uthreshold"
    HASHED_TO_UNAVAILABLE = "hashed_to_unavailable", "lb_algo {} maps them to a server that is overloaded or has weight 0"
    NO_CAPACITY = "no_capacity", "at times, every server is overloaded or has weight 0"
    CONNECTS_FAIL = "connects_fail", "the connection attempts to its servers fail"
    # -- how far the connections of a service get (``Reason.observed``)
    NOT_FORWARDED = "not_forwarded", "SYNs arrive, but are neither forwarded nor answered"
    NOT_ACCEPTED = "not_accepted", "SYNs are forwarded, but no SYN-ACK is seen"
    FORWARDED_ONLY = "forwarded_only", "SYNs are forwarded, but the clients do not continue"
    """With DR and TUN, the replies bypass the node."""
    REPLIES_NOT_SENT = "replies_not_sent", "the servers reply, but the replies do not leave this node"
    ANSWERED_ONLY = "answered_only", "the servers reply, but the clients do not continue"
    """It is not known whether the replies leave the node."""
    REPLIES_SENT = "replies_sent", "the replies leave this node, but the clients do not continue"
    # -- what stops them, as far as the evidence shows
    CAUSE_UNKNOWN = "cause_unknown", "the cause is unknown"
    NO_VIP_ON_SERVER = "no_vip_on_server", "the server responds on its own address, but not on the VIP (DR)"
    NO_TUNNEL_ON_SERVER = "no_tunnel_on_server", "the server responds on its own address, but not through the tunnel (TUN)"
    NO_RETURN_ROUTE = (
        "no_return_route",
        "the server responds in its own subnet, but no reply to another network returns through this node (NAT)",
    )
    SERVICE_PORT_FILTERED = (
        "service_port_filtered",
        "the server responds to this node's own address, but not to the source address of the service",
    )
    SERVICE_PORT_CLOSED = "service_port_closed", "the server refuses them"
    PORT_REFUSED = "port_refused", "the server refuses connections to the service's address and port"
    SERVER_UNREACHABLE = "server_unreachable", "the server does not respond on the service's port, even to this node"
    NO_ROUTE_TO_SERVER = "no_route_to_server", "this node has no route to the server"
    NO_ROUTE_TO_CLIENTS = "no_route_to_clients", "this node has no route to the clients"
    NEXT_HOP_SILENT = "next_hop_silent", "no ARP or neighbour discovery reply is received from the next hop to the clients"
    NO_VIP_ON_NODE = "no_vip_on_node", "the VIP is not assigned to this node"
    REVERSE_PATH_FILTER = "reverse_path_filter", "rp_filter drops the clients, because the route to them uses another interface"
    REPLIES_DROPPED = "replies_dropped", "the firewall of this node drops the replies that it should forward"
    REPLIES_NOT_ACCEPTED = (
        "replies_not_accepted",
        "the DR server routes its replies through this node, which drops them because their source is its own VIP; set the "
        "sysctl accept_local on the server's interface of this node, or give the server another gateway",
    )
    FORWARDING_OFF = "forwarding_off", "IP forwarding is off on this node ({})"
    FIREWALL_DROPS = "firewall_drops", "the firewall of this node drops the clients ({})"
    CLIENTS_IN_SERVER_SUBNET = (
        "clients_in_server_subnet",
        "the clients are in the servers' subnet, so the replies bypass this node (NAT)",
    )
    SERVERS_IGNORE_CLIENTS = (
        "servers_ignore_clients",
        "the servers respond to this node but not to the clients, or their replies are lost",
    )
    REPLIES_LOST = "replies_lost", "the replies do not reach the clients"
    CLIENTS_UNANSWERED = "clients_unanswered", "they stop on this node"
    ACL_OR_RETURN_ROUTE = "acl_or_return_route", "the servers respond neither to these clients nor to the path check"
    NOT_DIAGNOSED = (
        "not_diagnosed",
        "most connection attempts fail; the cause is unknown, because extensions off disables the automatic path check",
    )
    NO_UDP_REPLIES = "no_udp_replies", "most UDP requests get no reply"
    SERVER_DOES_NOT_REPLY = "server_does_not_reply", "{} replies to no UDP request; check its return route and its port"
    ENDS_WITHOUT_DATA = (
        "ends_without_data",
        "{} ends nearly all connections without sending data; it may expect a PROXY header, or reject the clients",
    )
    # -- the command that decides between the remaining causes (``Reason.next_step``)
    SHOW_FIREWALL = "show_firewall", "relevo doctor shows how the firewall treats the service"
    SHOW_RULE = "show_rule", "nft list ruleset or iptables-save shows {}, which Relevo cannot evaluate"
    SHOW_REPLY_ROUTE = "show_reply_route", "ip route get {} from {} shows the route of the replies"
    SHOW_RETURN_ROUTE = (
        "show_return_route",
        "on the server, ip route get {} shows whether its return route or its firewall is the cause",
    )
    SHOW_VIP = "show_vip", "on the server, ip address show to {} shows whether a missing VIP or its firewall is the cause"
    SHOW_LISTENERS = "show_listeners", "on the server, ss -ltn shows where it listens"
    CAPTURE_ON_SERVER = "capture_on_server", "on the server, tcpdump -ni any shows whether the SYNs arrive and are answered"
    CAPTURE_UDP = "capture_udp", "tcpdump -ni any udp shows whether they are forwarded and answered"
    # -- why a path check cannot run
    NEEDS_NET_RAW = "needs_net_raw", "the daemon does not have CAP_NET_RAW"
    NOT_TCP = "not_tcp", "only TCP services can be checked"
    NO_FIXED_PORT = "no_fixed_port", "the service has no fixed address and port"
    SERVER_IS_LOCAL = "server_is_local", "the server is on this node"
    NAT_ON_BACKUP = "nat_on_backup", "NAT replies return to the master; run the command there"
    SOURCE_NOT_LOCAL = "source_not_local", "this backup does not have the source address, so replies may go to the master"
    NO_PROBE_SOURCE = "no_probe_source", "this node has no source address other than a VIP"
    PROBE_NOT_SENT = "probe_not_sent", "this node cannot send the SYN; its firewall may reject it"
    PROBE_TRANSLATED = "probe_translated", "a source NAT rule changes the address of the SYN"
    ONLY_CLIENTS_TRANSLATED = (
        "only_clients_translated",
        "no reply returns, but a source NAT rule may apply to the clients and not to the path check",
    )
    SOURCE_NAT_IGNORED = (
        "source_nat_ignored",
        "a source NAT rule applies to the path check, but not to balanced connections; if the servers need it, use {}",
    )
    TOO_MANY_PATHS = "too_many_paths", "one request checks at most 256 servers; run relevo explain for a single service"
    ADVERTS_DROPPED = "adverts_dropped", "adverts from {} are dropped"
    MASTER_TOO = "master_too", "{} is also master, and adverts are not getting through"
    ALERTS_WAIT = "alerts_wait", "{} queued"
    CONNECTIONS_MISSING = "connections_missing", "connections from {} have not been received"
    NO_MASTER_DETECTED = "no_master_detected", "no master detected"
    CERTIFICATE_EXPIRED = "certificate_expired", "expired on {}"
    CERTIFICATE_EXPIRES = "certificate_expires", "expires on {}"
    CERTIFICATE_EARLY = "certificate_early", "not valid before {}"
    ALL_DENIED = "all_denied", "every {} client is denied"
    HOSTS_FAIL = "hosts_fail", "the servers at {} are down"
    COMPETING_ADVERTS = "competing_adverts", "{} also advertises as master and does not receive this node's adverts"
    ADDRESS_IN_USE = "address_in_use", "{} is also using {}"
    CHANGES_OFTEN = "changes_often", "at least {} state changes within {}"
    DIES_OFTEN = "dies_often", "at least {} crashes within {}"
    PREVIOUS_RESTORED = "previous_restored", "rolled back to the previous configuration"
    IN_ALL = "in_all", "{} ({} affected in total)"
    PRESENTED_BY = "presented_by", "{}; presented by {}"
    # -- events
    WEIGHT_OF_QUORUM = "weight_of_quorum", "total weight {}, quorum {}"
    RELOADED = "reloaded", "changes: {}, operations: {}; {}"
    VERSION = "version", "version {}, {}"
    # -- combinators
    TEXT = "text", "{}"
    """Free text from an external source, such as the operating system, a server or an administrator. It is not translated."""
    SUBJECT = "subject", "{} {}"
    """A subject followed by a statement about it."""
    OF = "of", "{}: {}"
    """A summary followed by its details."""
    AND = "and", "{} and {}"
    EACH = "each", "; "
    """Any number of values, joined by this separator."""


SENTENCES: Final[dict[str, str]] = {
    **{reason: reason.sentence for reason in ReasonKind},
    **{kind: kind.sentence for kind in Kind},
    # The remaining kinds are enumerations in higher-level packages, so they can only be listed here by value.
    # VRRP instance faults (``fsm.fault_kinds.FaultKind``):
    "interface_down": "interface {} is down",
    "interface_up": "interface {} is up",
    "interface_missing": "interface {} does not exist",
    "script_failed": "vrrp_script {} failed",
    "script_succeeded": "vrrp_script {} succeeded",
    "role_missing": "vrrp_script {} does not find the role on this node",
    "role_unknown": "vrrp_script {} cannot determine the role of this node",
    "outdated_role": "vrrp_script {} finds a primary that may have outdated data, because it was not a replica of the master",
    "process_missing": "vrrp_track_process {} has no quorum",
    "process_running": "vrrp_track_process {} has quorum",
    "bfd_down": "bfd_instance {} is down",
    "bfd_up": "bfd_instance {} is up",
    "virtual_server_down": "virtual server {} has no quorum",
    "virtual_server_up": "virtual server {} has quorum",
    "file": "the value in track_file {} forces FAULT state",
    "no_source_address": "{}",
    "no_peer": "unicast_fault_no_peer is set and no unicast_peer is configured",
    "no_key": "cannot read auth_hmac key {} from its file",
    "virtual_link": "{}",
    "virtual_address": "{}",
    "socket": "{}",
    "sending": "cannot send adverts: {}",
    "no_quorum": "no cluster quorum: neither a majority of the nodes nor a witness is reachable",
    "isolated": "isolated on {}: no reply from the gateway or witness, and a peer has better connectivity",
    "sync_group": "another member of the sync group is in FAULT state",
    # Check failures (``server_states.Failure``) are not listed: their values are also their messages.
}
SHORTER_SENTENCES: Final[dict[tuple[str, int], str]] = {
    (ReasonKind.MASTER_TIMED_OUT, 1): "master {} stopped sending adverts",
    ("script_failed", 2): "vrrp_script {} failed: {}",
    ("role_missing", 2): "vrrp_script {} does not find the role on this node: {}",
    (ReasonKind.RELOADED, 2): "changes: {}, operations: {}",
    (ReasonKind.FIREWALL_DROPS, 0): "the firewall of this node drops the clients",
}
"""Templates by kind and value count, for reasons whose last values are optional."""


class Reason(msgspec.Struct, frozen=True, omit_defaults=True):
    """A machine-readable reason: a kind and its values. A value may itself be a reason."""

    kind: str
    """Stable name of the kind of reason."""
    values: "tuple[str | Reason, ...]" = ()
    """Values for the message, in order: names, addresses, times or nested reasons."""
    observed: "Reason | None" = None
    """How far the connections get, if the reason explains why they fail."""
    next_step: "Reason | None" = None
    """The command that finds the cause, if the evidence leaves several."""

    def __str__(self) -> str:
        return self.render(lambda text: text)

    def render(self, translate: Callable[[str], str]) -> str:
        """Render the message. ``translate`` maps each template to the reader's language."""
        text = self._sentence(translate)
        if self.observed is not None:
            text = f"{self.observed.render(translate)}: {text}"
        if self.next_step is not None:
            text = f"{text}; {self.next_step.render(translate)}"
        return text

    def _sentence(self, translate: Callable[[str], str]) -> str:
        values = [value if isinstance(value, str) else value.render(translate) for value in self.values]
        if self.kind == ReasonKind.EACH:
            return ReasonKind.EACH.sentence.join(values)
        sentence = SHORTER_SENTENCES.get((self.kind, len(values))) or SENTENCES.get(self.kind)
        # Nodes exchange reasons, and a peer on another release may send an unknown kind or too few values.
        if sentence is None or sentence.count("{}") > len(values):
            return ": ".join([translate(self.kind), *values])
        return translate(sentence).format(*values)


def text_reason(words: str) -> Reason:
    """Wrap free text as a reason."""
    return Reason(ReasonKind.TEXT, (words,))


def join_reasons(reasons: Iterable[Reason]) -> Reason:
    listed = tuple(reasons)
    return listed[0] if len(listed) == 1 else Reason(ReasonKind.EACH, listed)
