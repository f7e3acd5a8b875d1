"""The client impact of a change to a virtual server, and what it requires of the real servers, for ``relevo plan``.

Each public function is the rule for one kind of change; ``rules`` maps fields to them. A rule reports that clients are affected
(``HAPPENS``), that they are not (``HARMLESS``), or that this node cannot tell (``NOT_KNOWN``). An empty list means that another
rule covers the change.
"""

from __future__ import annotations

from typing import Final

from relevo.model import RealServer, VirtualServer
from relevo.model.plane_name import PlaneName
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import Consequence, Impact
from relevo.model.scheduling import ANY_HASH, has_trait
from relevo.model.services import Forwarding
from relevo.reload.impact.change import Change, ReloadContext, unknown_impact

REQUIREMENTS: Final = {
    Forwarding.NAT: ReasonKind.NEEDS_ROUTE,
    Forwarding.DR: ReasonKind.NEEDS_ADDRESS,
    Forwarding.TUN: ReasonKind.NEEDS_TUNNEL,
    Forwarding.FULLNAT: ReasonKind.NEEDS_SHARED_SOURCE,
}
"""Requirements on a real server. Checks do not verify them, because they connect from the node to the server's own address."""


def table_only(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess a setting that changes only the data plane's table: harmless if the balancer's dry run covered this service."""
    if change.enclosing(VirtualServer).name not in context.services:
        return list(unknown_impact(change, context))
    return change.impact(Impact.HARMLESS, ReasonKind.CONNECTIONS_STAY)


def scheduler(change: Change, context: ReloadContext) -> list[Consequence]:
    hashes = has_trait(change.before, ANY_HASH) or has_trait(change.after, ANY_HASH)
    return moves_clients(change, context) if hashes else table_only(change, context)


def moves_clients(change: Change, _: ReloadContext) -> list[Consequence]:
    """Assess a setting that keeps a client on the same server."""
    return change.impact(Impact.HAPPENS, ReasonKind.ANOTHER_SERVER)


def weight(change: Change, context: ReloadContext) -> list[Consequence]:
    if not change.before:  # with weight 0 it had no clients, so it is as untested as a new server
        return forwarding(change, context)
    if not has_trait(change.enclosing(VirtualServer).scheduler, ANY_HASH):
        return table_only(change, context)
    if not change.after:  # a hash scheduler may keep sending it clients, which are then refused
        return list(unknown_impact(change, context))
    return moves_clients(change, context)


def forwarding(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess how a server is reached."""
    return _requirements(change, change.enclosing(RealServer).forwarding, context)


def method(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess ``lb_kind`` of a real server. IPVS stores the method per connection, the ebpf data plane per server."""
    breaks = change.impact(Impact.HAPPENS, ReasonKind.METHOD_BREAKS) if context.plane == PlaneName.EBPF else []
    return breaks + forwarding(change, context)


def default_forwarding(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess ``lb_kind`` of a service for its sorry server. Real servers inherit it and are assessed separately."""
    service = change.enclosing(VirtualServer)
    inherits = service.sorry_server is not None and service.sorry_forwarding is None
    return _requirements(change, service.forwarding, context) if inherits else []


def derived(_: Change, __: ReloadContext) -> list[Consequence]:
    """Yield nothing for a field that only summarises another one."""
    return []


def server_added_or_removed(change: Change, context: ReloadContext) -> list[Consequence]:
    if change.after is None:
        return change.impact(Impact.HAPPENS, ReasonKind.SERVER_LEAVES)
    return _requirements(change, change.after.forwarding, context)


def service_added_or_removed(change: Change, context: ReloadContext) -> list[Consequence]:
    if change.after is None:
        return change.impact(Impact.HAPPENS, ReasonKind.SERVICE_ENDS)
    kinds = dict.fromkeys(server.forwarding for server in change.after.possible_servers) or [change.after.forwarding]
    return [consequence for kind in kinds for consequence in _requirements(change, kind, context)]


def _requirements(change: Change, kind: Forwarding, context: ReloadContext) -> list[Consequence]:
    # The proxy opens its own connections, so servers see the node's address, as with FULLNAT.
    need = REQUIREMENTS[Forwarding.FULLNAT if context.plane == PlaneName.PROXY else kind]
    return change.impact(Impact.NOT_KNOWN, ReasonKind.SERVERS_NEED, kind.value, Reason(need))
