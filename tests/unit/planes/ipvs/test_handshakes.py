"""The results of handshakes are inferred from the traffic counters of IPVS."""

import asyncio

import pytest

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import Handshakes, ServerEntry, ServerState, ServiceEntry, ServiceState, Traffic
from relevo.planes.ipvs.handshakes import HandshakeEstimator

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
SERVER = Endpoint("10.0.0.1", 80)


def estimate(estimator, *readings, key=KEY, forwarding=Forwarding.NAT, **fields):
    """Return the handshakes after readings of (connections, packets from the server, their bytes)."""
    for connections, packets, size in readings:
        traffic = Traffic(connections=connections, packets_out=packets, bytes_out=size)
        server = ServerState(server=ServerEntry(endpoint=SERVER, forwarding=forwarding), traffic=traffic)
        (state,) = estimator.update([ServiceState(service=ServiceEntry(key=key, **fields), servers=(server,))])
    return state.servers[0].handshakes


@pytest.mark.parametrize(
    ("readings", "expected"),
    [
        ([(110, 510, 50_600)], Handshakes(succeeded=10)),
        ([(110, 500, 50_000)], Handshakes(failed=10, confirmed=10)),
        ([(110, 510, 50_400)], Handshakes(refused=10, confirmed=10)),
        ([(101, 500, 50_000)], Handshakes()),
        ([(101, 500, 50_000), (102, 500, 50_000)], Handshakes(failed=2, confirmed=2)),
        ([(0, 0, 0), (5, 5, 300)], Handshakes(succeeded=5)),
    ],
    ids=["replies", "silence", "resets", "one SYN", "two SYNs in turn", "zeroed counters"],
)
def test_results_follow_from_the_replies_since_the_previous_reading(readings, expected):
    assert estimate(HandshakeEstimator(), (100, 500, 50_000), *readings) == expected


def test_failing_server_is_reported():
    estimator = HandshakeEstimator()
    estimate(estimator, (0, 0, 0), (10, 0, 0))
    assert asyncio.run(estimator.failing_servers()) == [(KEY, SERVER)]


@pytest.mark.parametrize("service", [{"key": ServiceKey.of_mark(1)}, {"scheduler": "sh"}, {"persistence_timeout_s": 50}], ids=str)
def test_failures_that_a_scan_or_a_flood_can_cause_are_not_confirmed(service):
    assert estimate(HandshakeEstimator(), (0, 0, 0), (10, 0, 0), **service) == Handshakes(failed=10)


def test_handshakes_are_unknown_with_direct_routing():
    assert estimate(HandshakeEstimator(), (0, 0, 0), (10, 0, 0), forwarding=Forwarding.DR) is None
