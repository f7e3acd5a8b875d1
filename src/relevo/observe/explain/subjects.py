"""Resolves a name in a snapshot, and explains each matching object under its own heading.

A name can match several objects: an address matches every virtual server that uses it. Primary names are tried first. Secondary
names, such as the interface of an instance, apply only if no primary name matches.
"""

from __future__ import annotations

from collections.abc import Iterator

from relevo.model.reason import Reason, Why
from relevo.observe import service_names
from relevo.observe.explain.routers import instance, route
from relevo.observe.explain.sentence import Sentence, format_duration
from relevo.observe.explain.servers import server
from relevo.observe.explain.services import not_master_here, service, unmanaged_service
from relevo.observe.service_names import Matcher, matcher, title
from relevo.observe.snapshot import ServiceSnapshot, Snapshot

Explanation = tuple[str, list[Sentence]]
"""A heading, and the sentences below it."""


def explain(snapshot: Snapshot, subject: str) -> list[Explanation]:
    """Explain everything that ``subject`` names, in any spelling. ``SERVER of SERVICE`` names the server in that service only."""
    subject, of_service = service_names.server_and_service(subject)
    snapshot, matches = service_names.at_named_port(snapshot, of_service or subject), matcher(subject)
    explained = [*_instances_and_routes(snapshot, matches)]
    if of_service:
        matches_service = matcher(of_service)
        for virtual in snapshot.balancer.services:
            if matches_service(*service_names.names_of_service(virtual)):
                explained += _servers(snapshot, virtual, matches)
    else:
        explained += _services(snapshot, matches)
    return explained or [*_by_secondary_names(snapshot, matches), *_peers(snapshot, matches)]


def _instances_and_routes(snapshot: Snapshot, matches: Matcher) -> Iterator[Explanation]:
    members = {name for group in snapshot.director.groups if matches(group.name) for name in group.members}
    for router in snapshot.director.instances:
        if router.name in members or matches(router.name):
            yield router.name, [*instance(router, snapshot)]
    for announced in snapshot.bgp.routes:
        if matches(*service_names.names_of_route(announced)):
            yield announced.prefix, [*route(announced, snapshot.taken_at)]


def _services(snapshot: Snapshot, matches: Matcher) -> Iterator[Explanation]:
    balancer = snapshot.balancer
    for virtual in balancer.services:
        if matches(*service_names.names_of_service(virtual)):
            yield title(virtual), [*service(virtual, balancer, snapshot.taken_at), *not_master_here(snapshot, virtual)]
        yield from _servers(snapshot, virtual, matches)
    for name in balancer.other_services:
        if matches(*service_names.names_of_unmanaged(name)):
            yield name, [*unmanaged_service(balancer)]


def _servers(snapshot: Snapshot, virtual: ServiceSnapshot, matches: Matcher) -> Iterator[Explanation]:
    for real in virtual.servers:
        if matches(*service_names.names_of_server(real, virtual)):
            yield f"{real.endpoint} of {title(virtual)}", [*server(real, snapshot.taken_at), *not_master_here(snapshot, virtual)]


def _by_secondary_names(snapshot: Snapshot, matches: Matcher) -> Iterator[Explanation]:
    """Explain an instance by its address, interface or tracker; a sorry server; a BFD session."""
    now = snapshot.taken_at
    for router in snapshot.director.instances:
        if matches(*service_names.secondary_names_of_instance(router)):
            yield router.name, [*instance(router, snapshot)]
    for virtual in snapshot.balancer.services:
        if matches(*service_names.names_of_sorry_server(virtual)):
            sorry = Sentence("It is the sorry server, which receives traffic while the virtual server has no quorum.")
            unused = Sentence("It is not in the data plane and receives no connections.")
            yield f"{virtual.sorry_server} of {title(virtual)}", [sorry, unused]
    for session in snapshot.director.sessions:
        if matches(session.name, session.neighbour):
            values = {"state": session.state, "time": format_duration(now - session.since_at), "reason": session.reason}
            yield session.name, [Sentence("{state} for {time}: {reason}.", **values)]


def _peers(snapshot: Snapshot, matches: Matcher) -> Iterator[Explanation]:
    """Explain a peer: how long it has been unreachable, or else the health that it last reported."""
    now = snapshot.taken_at
    unreachable = {node.address: node for node in snapshot.balancer.silent_directors}
    for peer in unreachable.values():
        if matches(*service_names.names_of_director(peer.name, peer.address)):
            since = Sentence("{state} for {time}.", state="SILENT", time=format_duration(now - peer.since_at))
            yield f"director {peer.name or peer.address}", [since]
    for node in snapshot.balancer.directors:
        if node.address not in unreachable and matches(*service_names.names_of_director(node.name, node.address)):
            state: Reason | str = node.level or "-"
            if node.worst:
                state = Reason(Why.OF, (node.level, node.why or node.worst))
            sentence = Sentence("Health reported {time} ago: {state}.", time=format_duration(now - node.heard_at), state=state)
            yield f"director {node.name}", [sentence]
