"""The rule that turns the evidence about one service into a level. The monitoring guide states it in five sentences.

Forged packets, scans and banned clients add failures, but they cannot remove the successes of other clients. Invariant: while
any client is served, a problem is critical only if several addresses fail, the successes have fallen, and a fault is confirmed.
"""

from __future__ import annotations

from typing import NamedTuple

from relevo.model.problem_kinds import Level


class Evidence(NamedTuple):
    """What is known about the clients of a service. Unknown facts are false."""

    most_fail: bool = False
    """Most attempts fail, and neither a flood, a scan nor a ban on this node explains that."""
    is_confirmed: bool = False
    """The path check or a setting of this node shows a fault that does not depend on the client."""
    serves_none: bool = False
    """No new connection has succeeded lately, and no established one carries data."""
    several_addresses: bool = False
    has_lost_successes: bool = False
    """The successes are well below their earlier rate, or there has never been one."""
    server_sends_no_data: bool = False


def judge(evidence: Evidence) -> Level | None:
    """Return the level of ``clients_not_served``, or ``None`` if the service has no such problem."""
    if not evidence.most_fail:
        return Level.WARNING if evidence.server_sends_no_data else None
    affects_usual_clients = evidence.several_addresses and evidence.has_lost_successes
    signs = (evidence.is_confirmed, evidence.serves_none, affects_usual_clients)
    return Level.CRITICAL if sum(signs) >= 2 else Level.WARNING
