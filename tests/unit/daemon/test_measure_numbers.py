"""The measurement of sequence numbers on a host so busy that each read returns one packet."""

import socket
from itertools import chain, islice, repeat

from relevo.daemon.local_connections import measure_numbers
from relevo.host.sockets.raw_tcp import Captured
from relevo.model import Endpoint
from relevo.model.local_connections import LocalConnection
from relevo.wire.tcp import ACK, Segment

CONNECTION = LocalConnection(Endpoint("192.0.2.80", 80), Endpoint("192.0.2.50", 40000))
PROBE = Captured(Segment(CONNECTION.remote, CONNECTION.local, ACK, 1), "lo", socket.PACKET_HOST, b"")
REPLY = Captured(Segment(CONNECTION.local, CONNECTION.remote, ACK, 7, 9), "eth0", socket.PACKET_OUTGOING, b"")


def measured(monkeypatch, packets):
    class SlowCapture:
        def __init__(self, *_, **__):
            self.set_filter = self.close = lambda *_: None

        def read(self, _):
            return islice(packets, 1)

    monkeypatch.setattr(measure_numbers, "TcpCapture", SlowCapture)
    monkeypatch.setattr(measure_numbers, "send_to_local_socket", lambda _: None)
    return measure_numbers.measure_numbers([CONNECTION])


def test_reply_behind_the_queued_probes_is_read(monkeypatch):
    assert measured(monkeypatch, chain(repeat(PROBE, 100), [REPLY])) == {CONNECTION: (7, 9)}


def test_endless_other_traffic_ends_the_measurement(monkeypatch):
    assert measured(monkeypatch, repeat(PROBE)) == {}
