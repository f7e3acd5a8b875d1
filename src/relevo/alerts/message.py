"""The texts of alerts, for email and webhooks: a subject, one sentence between ``=>`` and ``<=``, and the reason.

Users filter their email by subject, so the subjects that keepalived also sends must match it exactly. ``StoredAlert.reason``
extracts the reason from the body by the prefix of its line.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec

from relevo.model.condition import Condition

_BODIES: Final = {
    "MASTER": "is now owning VRRP VIPs",
    "BACKUP": "is no longer owning VRRP VIPs",
    "FAULT": "is in fault: no longer owning VRRP VIPs",
    "STOP": "is stopping",
    "DELETED": "was removed by a reload",
}
_DECIDERS: Final = {"relevo server": "An administrator (relevo server)", "reload": "A reload"}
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
        """The reason in the body, if there is one."""
        return next((line.removeprefix("Reason: ") for line in self.body.splitlines() if line.startswith("Reason: ")), "")


def _body(sentence: str, reason: str = "") -> str:
    return f"=> {sentence} <=\n\nReason: {reason}" if reason else f"=> {sentence} <="


def vrrp_alert(kind: str, name: str, state: str, reason: str = "") -> Alert:
    """Return the alert for a transition of an instance or group; ``kind`` is ``Instance`` or ``Group``."""
    transition = {"STOP": "Stopping", "DELETED": "Deleted"}.get(state, f"Entering {state} state")
    return Alert(f"VRRP {kind} {name} - {transition}", _body(f"VRRP {kind} {_BODIES[state]}", reason))


def contested_alert(name: str, reason: str) -> Alert:
    """Return the alert for a VIP conflict with another host."""
    return Alert(f"VRRP Instance {name} - Addresses contested", _body("Another host takes the VRRP VIPs", reason))


def server_alert(service: str, server: str, up: bool, check: str, reason: str) -> Alert:
    """Return the alert for a real server."""
    if check in _DECIDERS:  # no check has failed or succeeded
        sentence = f"{_DECIDERS[check]} has {'put it into' if up else 'taken it out of'} service"
    else:
        sentence = f"{check.replace('_', ' ')} {'succeeded' if up else 'failed'} on service"
    return Alert(f"Realserver {server} of virtual server {service} - {'UP' if up else 'DOWN'}", _body(sentence, reason))


def quorum_alert(service: str, up: bool, quorum: int, hysteresis: int, weight: int) -> Alert:
    """Return the alert for a quorum change of a virtual server, with the threshold and the live ``weight``."""
    if up:
        gained = f"Gained quorum {quorum}+{hysteresis}={quorum + hysteresis} <= {weight}"
        return Alert(f"Virtualserver {service} - UP", _body(gained))
    lost = f"Lost quorum {quorum}-{hysteresis}={quorum - hysteresis} > {weight}"
    return Alert(f"Virtualserver {service} - DOWN", _body(lost))


def route_alert(prefix: str, announced: bool, reason: str) -> Alert:
    """Return the alert for a route that is announced or withdrawn."""
    if announced:
        return Alert(f"BGP route {prefix} - ANNOUNCED", _body("Traffic may come here"))
    return Alert(f"BGP route {prefix} - WITHDRAWN", _body("Traffic goes elsewhere", reason))


def director_alert(name: str, heard: bool, reason: str) -> Alert:
    """Return the alert for a peer that has gone down or come back."""
    if heard:
        return Alert(f"Director {name} - HEARD", _body("It can take over again", reason))
    return Alert(f"Director {name} - SILENT", _body("If this node fails, it may not take over", reason))


def condition_alert(condition: Condition, *, begun: bool) -> Alert:
    """Return the alert for a problem that was raised or cleared."""
    problem = f"{condition.subject} {condition.kind.sentence}"
    if not begun:
        return Alert(f"Problem OVER - {problem}", _body(f"No longer: {condition}"))
    steps = "".join(f"\n{step}" for step in (condition.ask, condition.advice) if step)
    reason = f"Reason: {condition.reason}\n" if condition.reason else ""
    return Alert(f"Problem {condition.level.upper()} - {problem}", f"=> {condition} <=\n\n{reason}{steps}")


def stopping_alert(service: str) -> Alert:
    """Return the alert for a virtual server that goes down because the daemon stops."""
    return Alert(f"Virtualserver {service} - DOWN", _body("Shutting down"))
