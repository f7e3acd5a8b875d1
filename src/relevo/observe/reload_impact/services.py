"""What a change of a virtual server means for its clients, and what its real servers need for it, for ``relevo plan``.

Each public function judges one kind of change, and ``rules`` says which field has which judge. A judge answers that clients
notice it (``HAPPENS``), that they do not (``HARMLESS``), or that this node cannot know (``NOT_KNOWN``). An empty list means that
another judge speaks for the change.
"""

from __future__ import annotations

from typing import Final

from relevo.model import RealServer, VirtualServer
from relevo.model.plan import Certainty, Consequence
from relevo.model.reason import Reason, Why
from relevo.model.services import Forwarding
from relevo.observe.reload_impact.change import Change, Situation, not_known
from relevo.schedulers.remap_estimate import HASHING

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
    """Judge a setting that only changes the plane's table: harmless, provided that the balancer has rehearsed this service."""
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
    """Judge the weight of a real server."""
    if not change.before:  # with 0 it had no clients: that it can serve them is as open as of a new server
        return forwarding(change, situation)
    if change.around(VirtualServer).scheduler not in _BY_ADDRESS:
        return rehearsed(change, situation)
    if not change.after:  # a hash may go on sending its share of the clients there, to be refused
        return list(not_known(change, situation))
    return moves_clients(change, situation)


def forwarding(change: Change, situation: Situation) -> list[Consequence]:
    """Judge how a server is reached."""
    return _needs(change, change.around(RealServer).forwarding, situation)


def method(change: Change, situation: Situation) -> list[Consequence]:
    """Judge ``lb_kind`` of a real server. IPVS keeps the method with each connection, the ebpf plane with the server."""
    breaks = change.means(Certainty.HAPPENS, Why.METHOD_BREAKS) if situation.plane == "ebpf" else []
    return breaks + forwarding(change, situation)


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
    # The proxy opens connections of its own: servers see the director's address, as with FULLNAT.
    need = NEEDS[Forwarding.FULLNAT if situation.plane == "proxy" else kind]
    return change.means(Certainty.NOT_KNOWN, Why.SERVERS_NEED, kind.value, Reason(need))
