"""Why something is as it is, as a value: what kind of reason it is, and what it is about.

    Reason(Why.HANDED_OVER, ("192.0.2.2",))                      handed over to 192.0.2.2
    Reason(Why.OF, ("TCP_CHECK", Reason("connection refused")))  TCP_CHECK: connection refused

Programs read the kind and the values. The sentence is made where people see it, in their language.

In status and events the value (``why``) stands beside the English text (``reason``), for programs that know that alone. A ``why``
that nobody has is left out, so whoever shows a reason takes ``why or reason``.

A new reason needs a name and a sentence here, and its Spanish in ``web.spanish``. Tests find what is missing.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from relevo.model.problems import Kind


class Why(enum.StrEnum):
    """Kinds of reasons: a name, which programs know and which does not change, and a sentence with braces for the values."""

    sentence: str

    def __new__(cls, name: str, sentence: str) -> Why:
        """Make a member that equals its name, as those of ``http.HTTPStatus`` equal their numbers."""
        member = str.__new__(cls, name)
        member._value_ = name
        member.sentence = sentence
        return member

    # -- of a virtual router
    NOT_STARTED = "not_started", "not started"
    STARTED = "started", "started"
    STOPPED = "stopped", "stopped"
    RESUMED = "resumed", "resumed after a restart of the worker"
    OWNER = "owner", "owner of the address"
    RECOVERED = "recovered", "recovered"
    WITH_GROUP = "with_group", "with its sync group"
    NO_ADVERT = "no_advert", "no advert received for {}"
    MASTER_SILENT = "master_silent", "master {} was silent for {}: {}"
    MASTER_GAVE_UP = "master_gave_up", "master {} gave it up: {}"
    """The last value of these two is the cause, as far as it is known (``observe.failover_cause``)."""
    MASTER_LOWER = "master_lower", "{} has only priority {}"
    MASTER_HIGHER = "master_higher", "{} has priority {}"
    REACHES_MORE = "reaches_more", "{} reaches more of the clients' side"
    REACHES_LESS = "reaches_less", "{} is not heard on the link, and reaches less of the clients' side"
    NO_SIDE_KNOWN = "no_side_known", "{} is not heard on the link, and may not reach the clients"
    DEAF_MASTER = "deaf_master", "{} is master, and hears nothing of this node"
    STALLED = "stalled", "this process was stalled for {}: another has taken over"
    HANDED_OVER = "handed_over", "handed over to {}"
    HANDED_OVER_TO_BY = "handed_over_to_by", "handed over to {} by {}"
    RECONFIGURED = "reconfigured", "{} changed"
    AWAITS_TRACKER = "awaits_tracker", "waits for the first result of {}"
    # -- of how a master went: what this node can know
    GAVE_UP_UNTOLD = "gave_up_untold", "it was handed over or is in FAULT, or its daemon has stopped or died"
    SILENT_UNTOLD = "silent_untold", "it died, or is cut off"
    HOST_GONE = "host_gone", "its host does not answer either: it is down, or cut off"
    HOST_THERE = "host_there", "its host answers: its daemon died, or its adverts are filtered"
    DAEMON_GONE = "daemon_gone", "its host answers that no program there takes adverts"
    DAEMON_THERE = "daemon_there", "its daemon kept running, but its adverts did not arrive"
    WAS_CUT_OFF = "was_cut_off", "it is back, and its daemon never ended: it was cut off, or stood still"
    # -- and what it says itself
    HANDED_OVER_BY = "handed_over_by", "handed over by {}"
    STOPPED_BY = "stopped_by", "stopped by {}"
    SIGNAL = "signal", "the signal {}"
    FAULTED = "faulted", "it went into FAULT: {}"
    DAEMON_DIED = "daemon_died", "its daemon was killed, or crashed"
    MACHINE_DIED = "machine_died", "its machine went down without a stop"
    # -- of a unicast peer that adverts do not reach
    NO_PROGRAM = "no_program", "no program there speaks VRRP"
    PROHIBITED = "prohibited", "a firewall refuses the adverts, and it may be master too"
    HOST_SILENT = "host_silent", "the host does not answer"
    # -- of a way between directors that is cut
    ADVERTS_MISSING = "adverts_missing", "none come from {}, which is master"
    ADVERTS_NOT_TAKEN = "adverts_not_taken", "{} gets none from this node"
    BOTH_SERVE = "both_serve", "{} serves too, as neither reaches a witness or a neighbour"
    BEATS_MISSING = "beats_missing", "none arrive here"
    BEATS_NOT_TAKEN = "beats_not_taken", "it gets none from this node"
    BEATS_LATE = "beats_late", "they take more than {} there and back, or those of this node do not arrive"
    # -- of a change of the file (``observe.reload_impact``)
    NOT_FORESEEN = "not_foreseen", "whether clients notice it is not known"
    UNNOTICED = "unnoticed", "clients notice nothing of it"
    WEB_RESTARTS = "web_restarts", "only clients of the dashboard, the API and the metrics may notice it"
    SCRIPT_NOT_RUN = "script_not_run", "a plan runs no script"
    KEEPS_OUT = "keeps_out", "it decides which clients are kept out"
    MUST_AGREE = "must_agree", "all nodes must agree on {}: until they do, two may be master"
    ADDRESSES_MUST_AGREE = "addresses_must_agree", "all nodes need the same addresses, and no other host may have one"
    SYNC_MUST_AGREE = "sync_must_agree", "all nodes must agree on it: until they do, a takeover may end connections"
    DIRECTORS_MUST_AGREE = "directors_must_agree", "all directors must agree on it: until they do, they may not hear each other"
    NEW_ROUTER = "new_router", "it takes its addresses unless it hears a master with the same settings"
    LEFT_TO_OTHERS = "left_to_others", "its addresses are served only if another node has it"
    TRACKER_DECIDES = "tracker_decides", "its result may move the addresses; {}"
    MAY_MOVE = "may_move", "no master is heard, and the addresses may move; {}"
    STAYS_MASTER = "stays_master", "the addresses do not leave this node for it"
    STAYS_BACKUP = "stays_backup", "this node leaves the addresses to {}, which has priority {}"
    FALLS_BELOW = "falls_below", "the addresses move to {}, last heard with priority {}, if it preempts; {}"
    MAY_FALL_BELOW = "may_fall_below", "the addresses move if a backup has more than {}, and backups are not heard; {}"
    RISES_ABOVE = "rises_above", "this node takes the addresses from {}, which has priority {}; {}"
    MAY_RISE_ABOVE = "may_rise_above", "this node may take the addresses from {}, which has priority {}; {}"
    CONNECTIONS_END = "connections_end", "open connections end then"
    SYNCED_GO_ON = "synced_go_on", "open connections go on if they are synchronised, but for those of FULLNAT"
    CONNECTIONS_STAY = "connections_stay", "it ends no connection, and refuses none"
    ANOTHER_SERVER = "another_server", "a client's next connection may get another server"
    SERVER_LEAVES = "server_leaves", "no more clients go there, and open connections may end"
    METHOD_BREAKS = "method_breaks", "on the ebpf plane open connections get the new lb_kind, and break: drain the server first"
    QUORUM_RETURNS = "quorum_returns", "the quorum is there again, and clients get the real servers"
    SERVICE_ENDS = "service_ends", "nobody serves it here any more, and its open connections may end"
    SERVERS_NEED = "servers_need", "with lb_kind {} a server needs {}, which no check shows"
    NEEDS_ROUTE = "needs_route", "its route to the clients through the master"
    NEEDS_ADDRESS = "needs_address", "the virtual address without ARP, on one network with the directors"
    NEEDS_TUNNEL = "needs_tunnel", "the virtual address, and the end of a tunnel"
    NEEDS_TRUST = "needs_trust", "to serve clients that all have the director's address"
    CHECK_PASSES = "check_passes", "asked once, and passed"
    CHECK_PASSES_AGAIN = "check_passes_again", "asked once, and passed: the server is out of service now, and may come back"
    CHECK_FAILS = "check_fails", "asked once, and failed ({}): the server is out of service while that lasts"
    ALL_FAIL = "all_fail", "every one of its servers fails a check"
    AGENT_ANSWERED = "agent_answered", "asked once ({}): an agent may change the weight"
    CANNOT_ASK = "cannot_ask", "cannot be asked before the reload ({})"
    STILL_WAITS = "still_waits", "asked once, and had no result when the plan stopped waiting"
    NOT_ASKED = "not_asked", "not asked: if it fails, the server leaves the service"
    UNCHECKED = "unchecked", "the server gets clients even if this check would fail"
    # -- of a real server
    ADDED = "added", "added to the configuration"
    REMOVED = "removed", "removed from the configuration"
    CHECK_REMOVED = "check_removed", "its failed check was removed"
    SERVICE_REMOVED = "service_removed", "its virtual server was removed"
    NO_ANSWER = "no_answer", "no answer within {}"
    NOT_CHECKED = "not_checked", "not checked yet"
    HINDERED = "hindered", "not asked: {}"
    """What this node lacks for a check."""
    SILENT = "silent", "{}; no news: {}"
    """What an agent said last, and why there is nothing newer."""
    # -- of a server that is in service, and gets no new connections
    ORDERED = "ordered", "relevo server said {}"
    DECLARED_WITHOUT_WEIGHT = "declared_without_weight", "it is declared with weight 0"
    CHECKED_WITHOUT_WEIGHT = "checked_without_weight", "{} has set its weight to 0"
    AWAITS_CHECKS = "awaits_checks", "the service waits for the first results of its checks"
    SORRY_INSTEAD = "sorry_instead", "the quorum is missing (weight {} of {}), so the sorry server answers instead"
    NOT_IN_PLANE = "not_in_plane", "the data plane has not taken it"
    OVERLOADED = "overloaded", "it has reached its uthreshold of {} connections"
    OUTWEIGHED = "outweighed", "lb_algo {} prefers {}, which has more weight"
    STANDS_BY = "stands_by", "it is the sorry server, and the quorum is there"
    # -- of the clock
    SET_FORWARD = "set_forward", "forward by {}: earlier events have its former times"
    SET_BACK = "set_back", "back by {}: earlier events have its former times"
    # -- of a problem
    SERVERS_FAIL = "servers_fail", "{} of {} servers fail"
    SERVERS_ORDERED_OUT = "servers_ordered_out", "{} taken out by relevo server"
    NO_SERVERS = "no_servers", "it has no servers"
    TOO_LITTLE_WEIGHT = "too_little_weight", "too little weight"
    ADVERTS_DROPPED = "adverts_dropped", "adverts of {} are dropped"
    MASTER_TOO = "master_too", "{} is master too: adverts do not pass between them"
    ALERTS_WAIT = "alerts_wait", "{} waiting"
    CONNECTIONS_MISSING = "connections_missing", "connections of {} are missing here"
    NO_MASTER_HEARD = "no_master_heard", "no master is heard"
    CERTIFICATE_ENDED = "ended_on", "it ended on {}"
    CERTIFICATE_ENDS = "ends_on", "it ends on {}"
    CERTIFICATE_EARLY = "not_valid_before", "it is not valid before {}"
    ALL_DENIED = "all_denied", "every {} client is denied"
    HOSTS_FAIL = "hosts_fail", "the servers at {} fail"
    RIVAL_ADVERTS = "rival_adverts", "{} is master too: its adverts come, and it hears none of this node"
    USES_TOO = "uses_too", "{} uses {} too"
    CHANGES_OFTEN = "changes_often", "its state has changed {} times or more within {}"
    DIES_OFTEN = "dies_often", "it has died {} times or more within {}"
    WENT_BACK = "went_back", "somebody has gone back to the former configuration"
    IN_ALL = "in_all", "{} ({} in all)"
    SHOWN_BY = "shown_by", "{}; shown by {}"
    # -- events
    WEIGHT_OF_QUORUM = "weight_of_quorum", "weight {} of quorum {}"
    RELOADED = "reloaded", "changes: {}, operations: {}"
    VERSION = "version", "version {}, {}"
    # -- what holds other reasons together
    TEXT = "text", "{}"
    """The words of somebody else: a system, a server, an administrator."""
    WHO = "who", "{} {}"
    """Who it is about, and what is the matter with him."""
    OF = "of", "{}: {}"
    """What it is about, and the details."""
    AND = "and", "{} and {}"
    EACH = "each", "; "
    """However many, with this between them."""


SENTENCES: Final[dict[str, str]] = {
    **{why: why.sentence for why in Why},
    **{kind: kind.sentence for kind in Kind},
    # The other kinds are enumerations of packages above this one, which can be named here only by their values.
    # Faults of a virtual router (``fsm.faults.FaultKind``):
    "interface_down": "interface {} is down",
    "interface_up": "interface {} is up",
    "interface_missing": "interface {} does not exist",
    "script_failed": "vrrp_script {} fails",
    "script_succeeded": "vrrp_script {} succeeds",
    "process_missing": "vrrp_track_process {} has no quorum",
    "process_running": "vrrp_track_process {} has its quorum",
    "bfd_down": "bfd_instance {} is down",
    "bfd_up": "bfd_instance {} is up",
    "virtual_server_down": "virtual server {} has no quorum",
    "virtual_server_up": "virtual server {} has its quorum",
    "file": "the number in track_file {} means FAULT",
    "no_source_address": "{}",
    "no_peer": "no unicast_peer is named, and unicast_fault_no_peer is given",
    "no_key": "key {} of auth_hmac cannot be read from its file",
    "virtual_link": "{}",
    "virtual_address": "{}",
    "socket": "{}",
    "sending": "adverts cannot be sent: {}",
    "no_proof": "it hears neither most directors nor a witness",
    "sync_group": "another member of the sync group is in FAULT",
    # Failures of checks (``fsm.check.Failure``) are not here: their names are their sentences.
}
_FORMER_SENTENCES: Final[dict[tuple[str, int], str]] = {(Why.MASTER_SILENT, 1): "no more adverts from master {}"}
"""By kind and number of values: what a daemon that was not restarted says with fewer, and its recordings."""


class Reason(msgspec.Struct, frozen=True, omit_defaults=True):
    """What kind of reason it is, and what it is about. A value may be a reason itself."""

    kind: str
    """What it says: a name that does not change."""
    values: tuple[str | Reason, ...] = ()
    """What that is about, in the order of the sentence: names, addresses, times, or reasons in their turn."""

    def __str__(self) -> str:
        return self.said(lambda text: text)

    def said(self, translate: Callable[[str], str]) -> str:
        """Return the sentence, of which ``translate`` returns each part in the language of the reader."""
        values = [value if isinstance(value, str) else value.said(translate) for value in self.values]
        if self.kind == Why.EACH:
            return Why.EACH.sentence.join(values)
        sentence = _FORMER_SENTENCES.get((self.kind, len(values))) or SENTENCES.get(self.kind)
        # Directors tell each other reasons: one of a later release may have a kind, or fewer values, that this one does not know.
        if sentence is None or sentence.count("{}") > len(values):
            return ": ".join([translate(self.kind), *values])
        return translate(sentence).format(*values)


def in_words(words: str) -> Reason:
    """Return somebody else's words as a reason."""
    return Reason(Why.TEXT, (words,))


def several(reasons: Iterable[Reason]) -> Reason:
    """Return several reasons as one."""
    listed = tuple(reasons)
    return listed[0] if len(listed) == 1 else Reason(Why.EACH, listed)
