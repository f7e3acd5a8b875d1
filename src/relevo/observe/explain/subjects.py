"""Explains each object that a name refers to under its own heading."""

from __future__ import annotations

from collections.abc import Iterator

from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_names import at_named_port, server_label, service_label, title
from relevo.model.snapshot import Snapshot
from relevo.observe.explain.routers import instance, route
from relevo.observe.explain.sentence import Sentence
from relevo.observe.explain.servers import server
from relevo.observe.explain.services import keeps_vip_without_servers, not_master_here, service, unmanaged_service
from relevo.observe.resolve_names import Resolved, resolve
from relevo.observe.wording import format_duration

Explanation = tuple[str, list[Sentence]]
"""A heading, and the sentences below it."""


def explain(snapshot: Snapshot, subject: str, *, with_names: bool = False) -> list[Explanation]:
    """Explain everything that ``subject`` names. With ``with_names``, headings include the optional names; JSON keys do not."""
    snapshot, now = at_named_port(snapshot, subject), snapshot.taken_at
    resolved = resolve(snapshot, subject)
    explained = [(router.name, [*instance(router, snapshot)]) for router in resolved.instances]
    explained += [(announced.prefix, [*route(announced, now)]) for announced in resolved.routes]
    explained += _services(snapshot, resolved, with_names=with_names)
    for session in resolved.sessions:
        values = {"state": session.state, "time": format_duration(now - session.since_at), "reason": session.reason}
        explained.append((session.name, [Sentence("{state} for {time}: {reason}.", **values)]))
    return [*explained, *_peers(snapshot, resolved)]


def _services(snapshot: Snapshot, resolved: Resolved, *, with_names: bool) -> Iterator[Explanation]:
    balancer, now, heading = snapshot.balancer, snapshot.taken_at, service_label if with_names else title
    for virtual in resolved.services:
        about_vip = [*not_master_here(snapshot, virtual), *keeps_vip_without_servers(snapshot, virtual)]
        yield heading(virtual), [*service(virtual, balancer, now), *about_vip]
    for virtual, real in resolved.servers:
        name = server_label(real) if with_names else real.endpoint
        yield f"{name} of {heading(virtual)}", [*server(real, now), *not_master_here(snapshot, virtual)]
    for virtual in resolved.sorry:
        sorry = Sentence("It is the sorry server, which receives traffic while the virtual server has no quorum.")
        unused = Sentence("It is not in the data plane and receives no connections.")
        yield f"{virtual.sorry_server} of {heading(virtual)}", [sorry, unused]
    for name in resolved.unmanaged:
        yield name, [*unmanaged_service(balancer)]


def _peers(snapshot: Snapshot, resolved: Resolved) -> Iterator[Explanation]:
    """Explain a peer: how long it has been unreachable, or else the health that it last reported."""
    now = snapshot.taken_at
    for peer in resolved.unreachable_peers:
        since = Sentence("{state} for {time}.", state="UNREACHABLE", time=format_duration(now - peer.since_at))
        yield f"peer {peer.name or peer.address}", [since]
    unreachable = {peer.address for peer in snapshot.balancer.unreachable_directors}
    for node in resolved.peers:
        if node.address not in unreachable:
            state: Reason | str = node.level or "-"
            if node.worst:
                state = Reason(ReasonKind.OF, (node.level, node.why or node.worst))
            sentence = Sentence("Health reported {time} ago: {state}.", time=format_duration(now - node.heard_at), state=state)
            yield f"peer {node.name}", [sentence]
