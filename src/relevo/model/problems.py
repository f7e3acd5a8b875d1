"""All that can be wrong, by name. Programs rely on these names: none goes, and none gets another meaning.

A ``Kind`` lasts, and is a condition as long as it does (``model.condition``). A ``Mishap`` is over when it is told. A warning is
one or the other: ``python -m tests.list_warning_sites`` lists every place that warns, and a test finds one that is neither.

A new kind needs a row here, and its Spanish in ``web.spanish``. Every face then shows it, and an alert rule has it.
"""

from __future__ import annotations

import enum
from typing import Final


class Level(enum.StrEnum):
    """How bad it is."""

    OK = "ok"
    WARNING = "warning"
    CRITICAL = "critical"


class Kind(enum.StrEnum):
    """What is wrong; programs can rely on these names."""

    sentence: str
    advice: str

    def __new__(cls, name: str, sentence: str, advice: str = "") -> Kind:
        """Make a member that equals its name. ``sentence`` follows the subject; ``advice`` says what to do about it."""
        member = str.__new__(cls, name)
        member._value_, member.sentence, member.advice = name, sentence, advice
        return member

    # -- the daemon and its files
    STARTING = "starting", "is starting: whether it is well is not known yet"
    NOTHING_CONFIGURED = "nothing_configured", "has no virtual router, server or route: this node does nothing"
    RELOAD_REFUSED = "reload_refused", "was refused at the last reload: the former one counts"
    FORMER_IN_USE = "former_in_use", "is not in use, and the next reload or restart reads it", "mend the file, and reload"
    FILE_FAULTY = "file_faulty", "has errors, and is used in part only", "mend the file, and reload"
    NOT_IN_FORCE = "not_in_force", "is not in force", "mend the cause, and reload"
    PROCESS_SILENT = "process_silent", "does not answer", "the log says why; one that hangs is replaced when it is killed"
    PROCESS_LIMITED = "process_limited", "does not run as it should", "give the daemon what it lacks, and restart it"
    STATE_NOT_KEPT = "state_not_kept", "cannot be written: a restart would lose orders and alerts", "make room, or mend its mode"
    STATE_NOT_READ = "state_not_read", "has what the daemon may not read", "give it to the daemon's user, and restart"
    ORDERS_LOST = (
        "orders_lost",
        "has orders that cannot be read: their servers may be in service",
        "give them again, or any other",
    )
    LIST_FAULTY = "list_faulty", "has wrong lines", "mend the list, and reload"
    WEB_FAILS = "web_fails", "fails: dashboard, API and metrics may not answer", "mend it, and reload"
    FLAPPING = "flapping", "comes and goes"
    # -- virtual routers, and the other directors
    INSTANCE_FAULT = "instance_fault", "is in FAULT"
    TRACKER_FAILS = "tracker_fails", "has a tracker that fails"
    TWO_MASTERS = "two_masters", "may have two masters", "let VRRP pass between the two, or take the address from the other"
    ADVERTS_CUT = "adverts_cut", "has adverts that do not arrive, and beats alone decide", "let VRRP pass between the directors"
    BEATS_CUT = "beats_cut", "runs, but beats fail, and adverts alone decide", "let UDP port 8850 pass between the directors"
    NOT_FENCED = (
        "not_fenced",
        "is lost and not fenced: this node does not take over",
        "mend or remove fence_script, and reload",
    )
    ADDRESS_TAKEN = "address_taken", "is this node's own address, and another host's too", "give one of them another address"
    ROUTER_ID_SHARED = "router_id_shared", "has the virtual_router_id of another cluster", "give one of them another number"
    BFD_SHUT_DOWN = "bfd_shut_down", "is shut down, and its last verdict counts", "switch it on at the neighbour, or remove it"
    CANNOT_SEND = "cannot_send", "cannot reach its neighbours", "look at the routes and the firewall of this node"
    ADVERTS_FLOOD = "adverts_flood", "hears a flood of adverts", "find the sender"
    CLOCKS_DIFFER = "clocks_differ", "may soon drop the signed adverts of its peer", "use NTP on both"
    KERNEL_REFUSES = "kernel_refuses", "is refused by the kernel", "mend the cause: it is tried again by itself"
    DIRECTORS_DIFFER = "directors_differ", "has other services than this node"
    DIRECTOR_SILENT = "director_silent", "is silent: if this node fails, it may not take over"
    BACKUP_UNREACHABLE = "backup_unreachable", "takes no adverts: if this node fails, it may not take over"
    SYNC_FAILS = "sync_fails", "fails: a takeover would lose connections"
    SYNC_INCOMPLETE = "sync_incomplete", "is not complete: a takeover now would lose connections"
    # -- services and their plane
    PLANE_FAILED = "plane_failed", "fails: nothing new is forwarded"
    PLANE_LIMITED = "plane_limited", "does not do all that the file asks for"
    SERVICE_DOWN = "service_down", "is down"
    SERVICE_ON_SORRY_SERVER = "service_on_sorry_server", "is answered by its sorry server"
    SERVERS_DOWN = "servers_down", "lacks servers"
    CHECK_NOT_RUN = "check_not_run", "cannot run: nobody looks at what it guards", "mend it, and reload"
    SOURCE_UNUSABLE = "source_unusable", "gives no usable answer", "its last good answer counts until the source is mended"
    EVERYBODY_DENIED = "everybody_denied", "lets nobody in", "end it with relevo access forget, or mend the deny_file"
    UNDER_ATTACK = "under_attack", "is under attack, and its shield is up"
    SOURCES_LIMITED = "sources_limited", "refuses sources above their limits"
    CERTIFICATE_ENDS = "certificate_ends", "must be replaced"
    # -- routes
    ROUTES_FAIL = "routes_fail", "cannot be told what to announce", "see that it runs, and at which socket"
    ROUTE_UNHEARD = "route_unheard", "is announced to nobody"
    # -- those who are told
    ALERTS_STUCK = "alerts_stuck", "do not leave"
    ALERTS_LOST = "alerts_lost", "are refused, and lost", "this ends when one is accepted"
    NOTIFY_FAILED = "notify_failed", "has a script that failed", "do its work by hand; this ends with the next change of state"
    PIPE_FAILS = "pipe_fails", "gets no events to its reader", "mend the pipe or its script"


TOLD_AS_CHANGES: Final = frozenset(
    (
        Kind.STARTING,
        Kind.INSTANCE_FAULT,
        Kind.SERVICE_DOWN,
        Kind.SERVICE_ON_SORRY_SERVER,
        Kind.SERVERS_DOWN,
        Kind.UNDER_ATTACK,
        Kind.DIRECTOR_SILENT,
        Kind.BACKUP_UNREACHABLE,
    )
)
"""Conditions that begin and end with a change of state. That has a line, an event and a mail already, in keepalived's words where
it has any, and ``smtp_alert`` decides on it: nobody is told twice."""

MAILS: Final = "mails"
WEBHOOK_ALERTS: Final = "webhook alerts"
"""The subjects of conditions about the two ways of alerts."""


def mails_to(recipient: str) -> str:
    """Return the subject of a condition about one recipient."""
    return f"{MAILS} to {recipient}"


class Mishap(enum.StrEnum):
    """What goes wrong and is over when it is told, each with the reason why nothing of it lasts."""

    why_over: str

    def __new__(cls, name: str, why_over: str) -> Mishap:
        """Make a member that equals its name."""
        member = str.__new__(cls, name)
        member._value_, member.why_over = name, why_over
        return member

    WORKER_DIED = "worker_died", "another one takes its place; if none can, or they die in a row, that is a condition"
    OWN_FAULT = "own_fault", "a fault of this program has cost one message or request; the next one is processed"
    SET_RIGHT = "set_right", "somebody else changed what this node keeps, and it is put back"
    LEFT_OUT = "left_out", "a packet, a line or a number was not taken; what came before it goes on counting"
    GONE_ON = "gone_on", "something was late or did not come, and the node has gone on without it"
    NOT_WRITTEN = "not_written", "a file was not written or removed this once; nothing of the node depends on it"
    LOST = "lost", "lines or alerts are gone, and nothing brings them back"
    AT_STOP = "at_stop", "the daemon ends, and nobody is left to hold a condition"
    ADVICE = "advice", "all works as it is written, which may not be what was meant; relevo check or pair says it at any time"
