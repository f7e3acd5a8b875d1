"""The client impact of a change to a virtual server, and what it requires of the real servers, for ``relevo plan``.

Each public function is the rule for one kind of change; ``rules`` maps fields to them. A rule reports that clients are affected
(``HAPPENS``), that they are not (``HARMLESS``), or that this node cannot tell (``NOT_KNOWN``). An empty list means that another
rule covers the change.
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
"""Requirements on a real server. Checks do not verify them, because they connect from the node to the server's own address."""
_BY_ADDRESS: Final = HASHING | {"dh"}
"""Schedulers that clients rely on to reach the same server each time."""


def rehearsed(change: Change, situation: Situation) -> list[Consequence]:
    """Assess a setting that changes only the data plane's table: harmless if the balancer's dry run covered this service."""
    if change.around(VirtualServer).name not in situation.services:
        return list(not_known(change, situation))
    return change.means(Certainty.HARMLESS, Why.CONNECTIONS_STAY)


def scheduler(change: Change, situation: Situation) -> list[Consequence]:
    """Assess ``lb_algo``."""
    return moves_clients(change, situation) if {change.before, change.after} & _BY_ADDRESS else rehearsed(change, situation)


def moves_clients(change: Change, _: Situation) -> list[Consequence]:
    """Assess a setting that keeps a client on the same server."""
    return change.means(Certainty.HAPPENS, Why.ANOTHER_SERVER)


def weight(change: Change, situation: Situation) -> list[Consequence]:
    """Assess the weight of a real server."""
    if not change.before:  # with weight 0 it had no clients, so it is as untested as a new server
        return forwarding(change, situation)
    if change.around(VirtualServer).scheduler not in _BY_ADDRESS:
        return rehearsed(change, situation)
    if not change.after:  # a hash scheduler may keep sending it clients, which are then refused
        return list(not_known(change, situation))
    return moves_clients(change, situation)


def forwarding(change: Change, situation: Situation) -> list[Consequence]:
    """Assess how a server is reached."""
    return _needs(change, change.around(RealServer).forwarding, situation)


def method(change: Change, situation: Situation) -> list[Consequence]:
    """Assess ``lb_kind`` of a real server. IPVS stores the method per connection, the ebpf data plane per server."""
    breaks = change.means(Certainty.HAPPENS, Why.METHOD_BREAKS) if situation.plane == "ebpf" else []
    return breaks + forwarding(change, situation)


def default_forwarding(change: Change, situation: Situation) -> list[Consequence]:
    """Assess ``lb_kind`` of a service for its sorry server. Real servers inherit it and are assessed separately."""
    service = change.around(VirtualServer)
    inherits = service.sorry_server is not None and service.sorry_forwarding is None
    return _needs(change, service.forwarding, situation) if inherits else []


def inherited(_: Change, __: Situation) -> list[Consequence]:
    """Yield nothing for a setting that checks inherit: their trial runs cover it."""
    return []


def server_comes_or_goes(change: Change, situation: Situation) -> list[Consequence]:
    """Assess an added or removed real server."""
    if change.after is None:
        return change.means(Certainty.HAPPENS, Why.SERVER_LEAVES)
    return _needs(change, change.after.forwarding, situation)


def service_comes_or_goes(change: Change, situation: Situation) -> list[Consequence]:
    """Assess an added or removed virtual server."""
    if change.after is None:
        return change.means(Certainty.HAPPENS, Why.SERVICE_ENDS)
    kinds = dict.fromkeys(server.forwarding for server in change.after.possible_servers) or [change.after.forwarding]
    return [consequence for kind in kinds for consequence in _needs(change, kind, situation)]


def _needs(change: Change, kind: Forwarding, situation: Situation) -> list[Consequence]:
    # The proxy opens its own connections, so servers see the node's address, as with FULLNAT.
    need = NEEDS[Forwarding.FULLNAT if situation.plane == "proxy" else kind]
    return change.means(Certainty.NOT_KNOWN, Why.SERVERS_NEED, kind.value, Reason(need))
