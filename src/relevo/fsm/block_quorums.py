"""The quorums of a service that several ``virtual_server`` blocks declare with different quorum settings.

As in keepalived, each block counts only its own real servers, and its sorry server replaces only those.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Set

from relevo.fsm.events import BlockQuorumChanged, Log
from relevo.fsm.server_health import ServerHealth
from relevo.model import Endpoint, VirtualServer
from relevo.model.services import QuorumBlock


def live_weight(block: QuorumBlock, servers: Mapping[Endpoint, ServerHealth]) -> int:
    return sum(servers[endpoint].live_weight for endpoint in block.servers)


def with_quorum(service: VirtualServer, servers: Mapping[Endpoint, ServerHealth], before: Set[int]) -> frozenset[int]:
    """Return the numbers of the blocks that have their quorum, given those that had it ``before``."""
    return frozenset(
        number
        for number, block in enumerate(service.blocks)
        if live_weight(block, servers) >= block.quorum + (-block.hysteresis if number in before else block.hysteresis)
    )


def report(service: VirtualServer, changed: Set[int], up: Set[int]) -> Iterator[Log | BlockQuorumChanged]:
    for number, block in enumerate(service.blocks):
        if number in changed:
            yield Log(
                f"{'Gained' if number in up else 'Lost'} quorum {block.quorum} for block {number + 1} of VS {service.label}"
            )
            yield BlockQuorumChanged(service.name, number, block, number in up)
