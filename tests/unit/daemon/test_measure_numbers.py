"""The measurement of sequence numbers on a host that is too busy to read all replies at once."""

import socket
from itertools import chain, islice, repeat
from unittest.mock import Mock

import pytest

from relevo.daemon.local_connections import measure_numbers as module
from relevo.host.sockets.raw_tcp import Captured
from relevo.model import Endpoint
from relevo.model.ended_connections import SequenceNumbers
from relevo.model.local_connections import LocalConnection
from relevo.wire.tcp import ACK, Segment

*ANSWERING, SILENT = (LocalConnection(Endpoint("192.0.2.80", 80), Endpoint("192.0.2.9", port)) for port in range(1, 7))
REPLIES = [Captured(Segment(local, remote, ACK, 5, 7), "eth0", socket.PACKET_OUTGOING, b"") for local, remote in ANSWERING]
OTHER = Captured(Segment(SILENT.remote, SILENT.local, ACK, 1), "lo", socket.PACKET_HOST, b"")


def measure(monkeypatch, queue):
    """Return the result and the number of waits, each of which ends after one packet."""
    capture = Mock(read=Mock(side_effect=lambda _: islice(queue, 1)), read_queued=lambda: queue)
    monkeypatch.setattr(module, "TcpCapture", lambda *_, **__: capture)
    monkeypatch.setattr(module, "send_to_local_socket", Mock())
    return module.measure_numbers([*ANSWERING, SILENT]), capture.read.call_count


@pytest.mark.parametrize("probes", [0, 100])
def test_replies_that_are_queued_at_the_deadline_of_a_read_are_not_lost(monkeypatch, probes):
    measured, _ = measure(monkeypatch, chain(repeat(OTHER, probes), REPLIES))
    assert measured == dict.fromkeys(ANSWERING, SequenceNumbers(5, 7))


def test_other_traffic_does_not_prolong_the_wait_for_each_kind_of_probe(monkeypatch):
    assert measure(monkeypatch, repeat(OTHER)) == ({}, 2)
