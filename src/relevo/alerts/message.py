"""Alerts with keepalived's subjects, on which people filter, and one sentence as the body."""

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
"""What stands in the place of a check where somebody has decided (``machines.pool``)."""


class Alert(msgspec.Struct, frozen=True):
    """Subject, without the label of the router, and body of a mail."""

    subject: str
    body: str


class StoredAlert(msgspec.Struct, frozen=True):
    """An alert that waits: ``at`` is its time in seconds since 1970, ``identification`` that of each try (RFC 5322 §3.6.4).

    ``recipient`` is the only one who has not got it yet; empty for all.
    """

    at: float
    subject: str
    body: str
    identification: str
    recipient: str = ""

    @property
    def when(self) -> datetime:
        """The time, in this machine's zone."""
        return datetime.fromtimestamp(self.at, UTC).astimezone()

    @property
    def reason(self) -> str:
        """The reason in the body, if there is one."""
        return next((line.removeprefix("Reason: ") for line in self.body.splitlines() if line.startswith("Reason: ")), "")


def vrrp_alert(kind: str, name: str, state: str, reason: str = "") -> Alert:
    """Return the alert for a transition of an instance or group; ``kind`` is ``Instance`` or ``Group``."""
    what = {"STOP": "Stopping", "DELETED": "Deleted"}.get(state, f"Entering {state} state")
    body = f"=> VRRP {kind} {_BODIES[state]} <="
    return Alert(f"VRRP {kind} {name} - {what}", f"{body}\n\nReason: {reason}" if reason else body)


def contested_alert(name: str, reason: str) -> Alert:
    """Return the alert for another host that takes the addresses of an instance."""
    return Alert(f"VRRP Instance {name} - Addresses contested", f"=> Another host takes the VRRP VIPs <=\n\nReason: {reason}")


def server_alert(service: str, server: str, up: bool, check: str, reason: str) -> Alert:
    """Return the alert for a real server."""
    what = f"{check.replace('_', ' ')} {'succeeded' if up else 'failed'} on service"
    if check in _DECIDERS:  # nothing has failed
        what = f"{_DECIDERS[check]} has {'put it into' if up else 'taken it out of'} service"
    body = f"=> {what} <="
    state = "UP" if up else "DOWN"
    return Alert(f"Realserver {server} of virtual server {service} - {state}", f"{body}\n\nReason: {reason}" if reason else body)


def quorum_alert(service: str, up: bool, quorum: int, hysteresis: int, weight: int) -> Alert:
    """Return the alert for a virtual server."""
    if up:
        return Alert(
            f"Virtualserver {service} - UP",
            f"=> Gained quorum {quorum}+{hysteresis}={quorum + hysteresis} <= {weight} <=",
        )
    return Alert(f"Virtualserver {service} - DOWN", f"=> Lost quorum {quorum}-{hysteresis}={quorum - hysteresis} > {weight} <=")


def route_alert(prefix: str, announced: bool, reason: str) -> Alert:
    """Return the alert for a route that is announced or withdrawn."""
    if announced:
        return Alert(f"BGP route {prefix} - ANNOUNCED", "=> Traffic may come here <=")
    return Alert(f"BGP route {prefix} - WITHDRAWN", f"=> Traffic goes elsewhere <=\n\nReason: {reason}")


def director_alert(name: str, heard: bool, reason: str) -> Alert:
    """Return the alert for another director of the cluster."""
    why = f"\n\nReason: {reason}" if reason else ""
    if heard:
        return Alert(f"Director {name} - HEARD", f"=> It can take over again <={why}")
    return Alert(f"Director {name} - SILENT", f"=> If this node fails, it may not take over <={why}")


def condition_alert(condition: Condition, *, begun: bool) -> Alert:
    """Return the alert for a condition that has begun, or is over."""
    what = f"{condition.subject} {condition.kind.sentence}"
    if not begun:
        return Alert(f"Problem OVER - {what}", f"=> No longer: {condition} <=")
    steps = "".join(f"\n{step}" for step in (condition.ask, condition.advice) if step)
    reason = f"Reason: {condition.reason}\n" if condition.reason else ""
    return Alert(f"Problem {condition.level.upper()} - {what}", f"=> {condition} <=\n\n{reason}{steps}")


def stopping_alert(service: str) -> Alert:
    """Return the alert for a virtual server that goes with the daemon."""
    return Alert(f"Virtualserver {service} - DOWN", "=> Shutting down <=")
