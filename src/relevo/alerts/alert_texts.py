"""The texts of alerts, for email and webhooks: a subject, one sentence between ``=>`` and ``<=``, and the reason.

Users filter their email by subject, so those that keepalived also sends match it exactly.
``StoredAlert.reason`` extracts the reason from the body by the prefix of its line.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec

from relevo.model.active_problem import Problem

_BODIES: Final = {
    "MASTER": "is now owning VRRP VIPs",
    "BACKUP": "is no longer owning VRRP VIPs",
    "FAULT": "is in fault: no longer owning VRRP VIPs",
    "STOP": "is stopping",
    "DELETED": "was removed by a reload",
}
_ADMIN_CAUSES: Final = {"relevo server": "An administrator (relevo server)", "reload": "A reload"}
"""Pseudo check names for changes that an administrator caused (``fsm.pool``), and their wording in an alert."""


class Alert(msgspec.Struct, frozen=True):
    """The subject, without the ``router_id`` prefix, and the body of an email."""

    subject: str
    body: str


class StoredAlert(msgspec.Struct, frozen=True):
    """A queued alert. ``at`` is its Unix time, and ``identification`` its Message-ID in every attempt (RFC 5322 §3.6.4).

    ``recipient`` is the only recipient that has not received it yet; empty means all recipients.
    """

    at: float
    subject: str
    body: str
    identification: str
    recipient: str = ""

    @property
    def when(self) -> datetime:
        """The time, in the local time zone."""
        return datetime.fromtimestamp(self.at, UTC).astimezone()

    @property
    def reason(self) -> str:
        return next((line.removeprefix("Reason: ") for line in self.body.splitlines() if line.startswith("Reason: ")), "")


def _body(sentence: str, reason: str = "") -> str:
    return f"=> {sentence} <=\n\nReason: {reason}" if reason else f"=> {sentence} <="


def vrrp_alert(kind: str, name: str, state: str, reason: str = "") -> Alert:
    """Return the alert for a transition of an instance or group; ``kind`` is ``Instance`` or ``Group``."""
    transition = {"STOP": "Stopping", "DELETED": "Deleted"}.get(state, f"Entering {state} state")
    return Alert(f"VRRP {kind} {name} - {transition}", _body(f"VRRP {kind} {_BODIES[state]}", reason))


def address_conflict_alert(name: str, reason: str) -> Alert:
    return Alert(f"VRRP Instance {name} - Addresses contested", _body("Another host is using the VRRP VIPs", reason))


def server_alert(service: str, server: str, up: bool, check: str, reason: str) -> Alert:
    if check in _ADMIN_CAUSES:  # no check has failed or succeeded
        sentence = f"{_ADMIN_CAUSES[check]} has {'put it into' if up else 'taken it out of'} service"
    else:
        sentence = f"{check.replace('_', ' ')} {'succeeded' if up else 'failed'} on service"
    return Alert(f"Realserver {server} of virtual server {service} - {'UP' if up else 'DOWN'}", _body(sentence, reason))


def standby_alert(service: str, server: str, reason: str) -> Alert:
    sentence = "The server works again, and is a standby because it has another role"
    return Alert(f"Realserver {server} of virtual server {service} - STANDBY", _body(sentence, reason))


def quorum_alert(service: str, up: bool, quorum: int, hysteresis: int, weight: int) -> Alert:
    """Return the alert for a quorum change of a virtual server, with the threshold and the live ``weight``."""
    if up:
        gained = f"Gained quorum {quorum}+{hysteresis}={quorum + hysteresis} <= {weight}"
        return Alert(f"Virtualserver {service} - UP", _body(gained))
    lost = f"Lost quorum {quorum}-{hysteresis}={quorum - hysteresis} > {weight}"
    return Alert(f"Virtualserver {service} - DOWN", _body(lost))


def failover_alert(service: str, uses_backups: bool) -> Alert:
    if uses_backups:
        return Alert(f"Virtualserver {service} - FAILOVER", _body("The backup servers receive the traffic"))
    return Alert(f"Virtualserver {service} - FAILBACK", _body("The backup servers no longer receive the traffic"))


def route_alert(prefix: str, announced: bool, reason: str) -> Alert:
    if announced:
        return Alert(f"BGP route {prefix} - ANNOUNCED", _body("This node may receive traffic for the prefix"))
    return Alert(f"BGP route {prefix} - WITHDRAWN", _body("This node no longer attracts traffic for the prefix", reason))


def peer_alert(name: str, up: bool, reason: str) -> Alert:
    if up:
        return Alert(f"Peer {name} - REACHABLE", _body("The peer is reachable and can take over again", reason))
    return Alert(f"Peer {name} - UNREACHABLE", _body("The peer is unreachable and may not take over if this node fails", reason))


def problem_alert(problem: Problem, *, raised: bool) -> Alert:
    title = f"{problem.subject} {problem.kind.sentence}"
    if not raised:
        return Alert(f"Problem RESOLVED - {title}", _body(f"Problem cleared: {problem}"))
    steps = "".join(f"\n{step}" for step in (problem.suggested_command, problem.advice) if step)
    reason = f"Reason: {problem.reason}\n" if problem.reason else ""
    return Alert(f"Problem {problem.level.upper()} - {title}", f"=> {problem} <=\n\n{reason}{steps}")


def stopping_alert(service: str) -> Alert:
    return Alert(f"Virtualserver {service} - DOWN", _body("Shutting down"))
