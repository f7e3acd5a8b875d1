"""What a change of a virtual server means for its clients, and what its real servers need for it."""

from __future__ import annotations

from typing import Final

from relevo.model import RealServer, VirtualServer
from relevo.model.plan import Certainty, Consequence
from relevo.model.reason import Reason, Why
from relevo.model.services import Forwarding
from relevo.observe.consequences.change import Change, Situation, not_known
from relevo.schedulers.moves import HASHING

NEEDS: Final = {
    Forwarding.NAT: Why.NEEDS_ROUTE,
    Forwarding.DR: Why.NEEDS_ADDRESS,
    Forwarding.TUN: Why.NEEDS_TUNNEL,
    Forwarding.FULLNAT: Why.NEEDS_TRUST,
}
"""What a real server needs. A check that passes does not show it: it asks at the server's own address, from the director's."""
_BY_ADDRESS: Final = HASHING | {"dh"}
"""Schedulers whose clients count on their server."""


def rehearsed(change: Change, situation: Situation) -> list[Consequence]:
    """Judge a setting that does nothing but what the balancer's operations say, if the balancer has said them."""
    if change.around(VirtualServer).name not in situation.services:
        return list(not_known(change, situation))
    return change.means(Certainty.HARMLESS, Why.CONNECTIONS_STAY)


def scheduler(change: Change, situation: Situation) -> list[Consequence]:
    """Judge ``lb_algo``."""
    return moves_clients(change, situation) if {change.before, change.after} & _BY_ADDRESS else rehearsed(change, situation)


def moves_clients(change: Change, _: Situation) -> list[Consequence]:
    """Judge a setting by which a client comes back to its server."""
    return change.means(Certainty.HAPPENS, Why.ANOTHER_SERVER)


def weight(change: Change, situation: Situation) -> list[Consequence]:
    """Judge a weight. With 0 a server had no clients, and a hash goes on sending its share there, to be refused."""
    if not change.before:
        return forwarding(change, situation)
    if change.around(VirtualServer).scheduler in _BY_ADDRESS:
        return moves_clients(change, situation) if change.after else list(not_known(change, situation))
    return rehearsed(change, situation)


def forwarding(change: Change, situation: Situation) -> list[Consequence]:
    """Judge how a server is reached."""
    return _needs(change, change.around(RealServer).forwarding, situation)


def default_forwarding(change: Change, situation: Situation) -> list[Consequence]:
    """Judge ``lb_kind`` of a service, for its sorry server: real servers inherit it, and are judged by themselves."""
    service = change.around(VirtualServer)
    inherits = service.sorry_server is not None and service.sorry_forwarding is None
    return _needs(change, service.forwarding, situation) if inherits else []


def inherited(_: Change, __: Situation) -> list[Consequence]:
    """Say nothing of a setting that checks inherit: they are asked."""
    return []


def server_comes_or_goes(change: Change, situation: Situation) -> list[Consequence]:
    """Judge a real server that is added or removed."""
    if change.after is None:
        return change.means(Certainty.HAPPENS, Why.SERVER_LEAVES)
    return _needs(change, change.after.forwarding, situation)


def service_comes_or_goes(change: Change, situation: Situation) -> list[Consequence]:
    """Judge a virtual server that is added or removed."""
    if change.after is None:
        return change.means(Certainty.HAPPENS, Why.SERVICE_ENDS)
    kinds = dict.fromkeys(server.forwarding for server in change.after.possible_servers) or [change.after.forwarding]
    return [consequence for kind in kinds for consequence in _needs(change, kind, situation)]


def _needs(change: Change, kind: Forwarding, situation: Situation) -> list[Consequence]:
    need = NEEDS[Forwarding.FULLNAT if situation.plane == "proxy" else kind]  # it begins connections of its own
    return change.means(Certainty.NOT_KNOWN, Why.SERVERS_NEED, kind.value, Reason(need))
