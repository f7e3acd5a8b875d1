"""Builds snapshots of the cluster nodes from the last hello of each.

``now`` and the balancer's timestamps are monotonic; ``offset`` converts them to Unix seconds.
"""

from __future__ import annotations

from msgspec import UNSET

from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.peer_table import SILENT_S
from relevo.observe.snapshot import DirectorPeerSnapshot, SilentDirectorSnapshot


def unreachable_peers(balancer: Balancer, now: float, offset: float) -> tuple[SilentDirectorSnapshot, ...]:
    return tuple(
        SilentDirectorSnapshot(address=address, name=name, since_at=since + offset)
        for address, (name, since) in sorted(balancer.cluster.peer_table.silent.items())
        if now - since > SILENT_S
    )


def members(balancer: Balancer, now: float, offset: float) -> tuple[DirectorPeerSnapshot, ...]:
    """Return this node and all reachable peers; empty if ``directors`` is not configured."""
    if not balancer.configuration.directors.addresses:
        return ()
    cluster, announced = balancer.cluster, balancer.routes.announced()
    own = DirectorPeerSnapshot(
        name=cluster.name,
        services=cluster.consistency.services.digest,
        table=cluster.consistency.table.digest,
        routes=len(announced),
        announced=tuple(announced),
        connections=cluster.connections,
        rate=cluster.rate,
        level=cluster.health.level,
        problems=cluster.health.problems,
        worst=cluster.health.worst,
        why=cluster.health.why or UNSET,
        masters=tuple(sorted(balancer.table.masters)),
        heard_at=now + offset,
    )
    others = (
        DirectorPeerSnapshot(
            name=peer.hello.name,
            address=address,
            services=peer.hello.services,
            table=peer.hello.table,
            routes=peer.hello.routes,
            announced=peer.hello.announced,
            connections=peer.hello.connections,
            rate=peer.rate,
            level=peer.hello.level,
            problems=peer.hello.problems,
            worst=peer.hello.worst,
            why=peer.hello.why or UNSET,
            masters=peer.hello.masters,
            heard_at=peer.received_at + offset,
        )
        for address, peer in sorted(cluster.peer_table.peers.items())
    )
    return (own, *others)
