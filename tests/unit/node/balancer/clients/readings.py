"""Builds the readings and the intervals of one service."""

from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.path_check import ClientSample, PathResult, PathStatus
from relevo.model.plane_state import ClientOutcomes, Handshakes
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.node.balancer.clients.history import Interval
from tests.unit.node.balancer.scenario import VIP, at

KEY, UDP_KEY = ServiceKey(Protocol.TCP, VIP), ServiceKey(Protocol.UDP, VIP)
COUNTED = ClientOutcomes()


def server_state(number=1, forwarding=Forwarding.NAT, weight=1, **fields):
    return ServerState(server=ServerEntry(endpoint=at(number), forwarding=forwarding, weight=weight), **fields)


def service_state(*servers, key=KEY, clients=COUNTED, **fields):
    return ServiceState(service=ServiceEntry(key=key), servers=servers or (server_state(),), clients=clients, **fields)


def interval(completed=0, failed=0, *, ended_at=5.0, seconds=5.0, **fields):
    """By default, the failed attempts were forwarded, and have timed out."""
    attempts = completed + failed
    defaults = {"attempts": attempts, "forwarded": attempts, "handshakes": Handshakes(completed, failed, 0, failed)}
    return Interval(ended_at - seconds, ended_at, completed=completed, **defaults | fields)


def paths(*causes):
    """Return one result for each cause; ``None`` stands for a server that passes."""
    return tuple(
        PathResult(KEY, at(number), PathStatus.FAILED if cause else PathStatus.VERIFIED, cause and Reason(cause))
        for number, cause in enumerate(causes, 1)
    )


def sample(addresses=3, connections=3, **fields):
    defaults = {"are_failing": True, "failing_addresses": addresses}
    return ClientSample(service=KEY, addresses=addresses, connections=connections, **defaults | fields)


PASSING, FAILING = paths(None), paths(ReasonKind.NO_RETURN_ROUTE)
