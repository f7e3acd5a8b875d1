"""Estimates how many clients a hashing scheduler moves to another server when its servers change."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address

from relevo.model.endpoint import Endpoint
from relevo.model.service_table import ServerEntry
from relevo.schedulers import maglev, source_hash
from relevo.schedulers.base import fold


def moved_share(scheduler: str, before: Sequence[ServerEntry], after: Sequence[ServerEntry]) -> float:
    """Return the share of clients (0 to 1) that get another server, for a scheduler with ``Trait.SOURCE_HASH``.

    The servers are in the data plane's order, newest first. With mh, a server whose weight becomes 0 keeps its slots: its clients
    are refused, and do not move.
    """
    if scheduler == "sh":
        previous, current = _source_hash(before), _source_hash(after)
    else:
        weights = {server.endpoint: server.weight for server in before}
        previous = _maglev(before, weights)
        current = _maglev(after, {server.endpoint: server.weight or weights.get(server.endpoint, 0) for server in after})
    if not previous or not current:  # all clients move, or none if there are no servers before and after
        return float(bool(previous) or bool(current))
    return sum(one != other for one, other in zip(previous, current, strict=True)) / len(current)


def _source_hash(servers: Sequence[ServerEntry]) -> list[Endpoint]:
    return [servers[index].endpoint for index in source_hash.fill([server.weight for server in servers])]


def _maglev(servers: Sequence[ServerEntry], weights: dict[Endpoint, int]) -> list[Endpoint]:
    if not servers:
        return []
    hash_keys = [(fold(int(ip_address(server.endpoint.address))), server.endpoint.port) for server in servers]
    # The kernel's small table is accurate enough for an estimate, and is built sixteen times as fast.
    slots = maglev.fill(hash_keys, [weights[server.endpoint] for server in servers], maglev.KERNEL_SIZE)
    return [servers[index].endpoint for index in slots] if slots[0] >= 0 else []
