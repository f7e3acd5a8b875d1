"""Compares digests of this node's configuration and table with those of the other active nodes.

When a node joins or leaves, routers move connections to another node, which must choose the same real servers. A node whose
digest differs from the majority's therefore withdraws its BGP routes::

    d1   d2   d3   d4       withdraws
    A    A    A    B        d4
    A    A    B    B        none: more than half of all nodes are needed, so a tie cannot make all withdraw
    A    A    B    -        d3: a node that announces no route has no vote
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from relevo.model import Configuration
from relevo.model.service_table import Desired, ServerEntry, ServiceEntry, ServiceState
from relevo.model.single_writer import WriterClaim
from relevo.node.balancer.inputs import PeerDigests
from relevo.node.cluster.peer_table import LOST_S

CONFIG_GRACE_S: Final = 5.0
"""Seconds for which a different configuration is tolerated, because nodes are reloaded one after the other."""
TABLE_GRACE_S: Final = 30.0
"""Seconds for which a different table is tolerated (longer with slow checks): nodes detect a failure at different times."""


class ConsistencyCheck:
    """This node's two digests, and whether a majority of the nodes has different ones."""

    def __init__(self) -> None:
        self.services = DigestVote("different virtual servers in their configuration", CONFIG_GRACE_S)
        self.table = DigestVote("different real servers in their table", TABLE_GRACE_S)
        self._configuration = Configuration()
        self._connections = 0
        self._peers, self._peers_at = PeerDigests(), 0.0

    def configure(self, configuration: Configuration) -> None:
        self._configuration = configuration
        if configuration.directors.addresses:
            self.services.digest = declared_digest(configuration)
            self.table.grace_s = max(TABLE_GRACE_S, max_detection_time_s(configuration) + CONFIG_GRACE_S)

    def observe_peers(self, digests: PeerDigests, now: float) -> None:
        self._peers, self._peers_at = digests, now

    def observe_table(self, observed: Iterable[ServiceState], unapplied: Sequence[Desired] = ()) -> None:
        """Update the digest. Services that were added manually are excluded: they would differ from the peers' tables.

        ``unapplied`` has the desired entries of services that the data plane has rejected or has yet to change. A difference in
        only these services must not withdraw the routes of all others.
        """
        if self._configuration.directors.addresses:
            ours = {key for service in self._configuration.virtual_servers for key in service.keys}
            table = [state for state in observed if state.service.key in ours]
            self.table.digest, self._connections = table_digest(table), sum(state.traffic.connections for state in table)
            self.table.intended_digest = table_digest(table, unapplied) if unapplied else ""

    def status(self, announced: Iterable[str], rate: float | None, writers: tuple[WriterClaim, ...] = ()) -> ServiceStatus:
        return ServiceStatus(self.services.digest, self.table.digest, tuple(announced), self._connections, rate, writers)

    def mismatch(self, now: float) -> str:
        """Return why this node must withdraw its routes; empty if it need not."""
        peers = self._peers if now - self._peers_at <= LOST_S else PeerDigests()  # the VRRP process may hang
        # The configuration comes first: a different one also causes a different table, and the message should name the cause.
        difference = self.services.evaluate(peers.services, now) or self.table.evaluate(peers.tables, now)
        bgp = self._configuration.bgp
        return "" if bgp is not None and bgp.announce_differing else difference


class DigestVote(msgspec.Struct):
    """Compares one ``digest`` of this node with those of its peers."""

    subject: str
    """Describes the majority's state in the message."""
    grace_s: float
    digest: str = ""
    outvoted_since: float | None = None
    intended_digest: str = ""
    """Another digest of the majority that does not count as a difference."""

    def evaluate(self, peer_digests: Sequence[str], now: float) -> str:
        """Return a message if a majority has had a different digest for ``grace_s``; otherwise an empty string."""
        most_common, count = Counter(peer_digests).most_common(1)[0] if peer_digests else (self.digest, 0)
        node_count = len(peer_digests) + 1
        outvoted = bool(self.digest) and most_common not in (self.digest, self.intended_digest) and 2 * count > node_count
        if not outvoted:
            self.outvoted_since = None
            return ""
        if self.outvoted_since is None:
            self.outvoted_since = now
        return f"{count} of {node_count} nodes have {self.subject}" if now - self.outvoted_since >= self.grace_s else ""


def table_digest(table: Iterable[ServiceState], unapplied: Sequence[Desired] = ()) -> str:
    """Return a digest of a table. Two tables with the same digest send clients to the same servers.

    The order of the servers and their exact weights are excluded: they change less than 1 % of a hash table.
    ``unapplied`` entries replace those of their services.
    """
    rows = {state.service.key: _row(state.service, (server.server for server in state.servers)) for state in table}
    rows |= {item.service.key: _row(item.service, item.servers) for item in unapplied}
    return _hash(rows.values())


def _row(service: ServiceEntry, entries: Iterable[ServerEntry]) -> tuple[str, ...]:
    servers = sorted(f"{entry.endpoint} {entry.forwarding}" for entry in entries if entry.weight)
    return (str(service.key), service.scheduler, *sorted(service.scheduler_flags), *servers)


def declared_digest(configuration: Configuration) -> str:
    """Return a digest of the configured virtual servers, as far as their settings affect clients.

    Discovered servers are excluded, because each node discovers them at a different time.
    """
    rows = []
    for service in configuration.virtual_servers:
        settings = (service.name, service.scheduler, service.persistence_timeout_s, *sorted(service.scheduler_flags))
        servers = [f"{real.endpoint} {real.weight} {real.forwarding}" for real in service.possible_servers if not real.source]
        # A release that ignores these keywords must have another digest.
        backups = (real for real in service.real_servers if real.backup or real.backup_block)
        servers += [f"{real.endpoint} backup {service.failover_threshold}" for real in backups]
        servers += ["single_writer"] if service.single_writer else []
        sources = service.discovery.sources if service.discovery is not None else ()
        rows.append((*settings, *sorted(servers), *map(str, sources)))
    return _hash(rows)


def _hash(rows: Iterable[tuple[Any, ...]]) -> str:
    """Nodes of different releases compare these digests: neither the rows nor this encoding may change."""
    return hashlib.blake2b(msgspec.msgpack.encode(sorted(rows)), digest_size=4).hexdigest()


class ServiceStatus(msgspec.Struct, frozen=True, tag=True):
    """The balancer's fields of ``Hello``. The defaults describe a node without virtual servers."""

    services: str = _hash(())
    table: str = _hash(())
    announced: tuple[str, ...] = ()
    connections: int = 0
    rate: float | None = None
    writers: tuple[WriterClaim, ...] = ()


def max_detection_time_s(configuration: Configuration) -> float:
    """Return the longest time that any check needs to detect an unresponsive server."""
    checks = (check for server in configuration.possible_servers() for check in server.checks)
    return max((check.timing.detection_time_s(check.limit_s) for check in checks), default=0.0)
