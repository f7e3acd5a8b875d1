"""Short UDP flows and streams: expiry, thresholds and eviction."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.endpoint import DNS_PORT
from relevo.model.service_table import AddServer, AddService, DeleteServer, EditServer, ServerEntry, ServiceEntry
from relevo.planes.proxy import udp
from relevo.planes.proxy.engine import SWEEP_S
from relevo.planes.proxy.udp_sessions import DNS_IDLE_S, PORT_RANGE, STREAM_MIN_IDLE_S
from tests.unit.planes.proxy.harness import CLIENT, VIRTUAL, Backend, DatagramBackend, echo
from tests.unit.planes.proxy.in_thread_engine import Bench


class Resolver(Bench):
    """An engine with a DNS-like server, whose clients are identified by their ports."""

    def __init__(self) -> None:
        super().__init__()
        self.server = DatagramBackend("A")
        self.key = self.serve(self.server.entry, protocol=Protocol.UDP)

    def query(self, *ports: int) -> list[bool]:
        """Send a query from each port in turn; return which ones were answered."""
        answered: list[bool] = []
        for port in ports:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.bind((CLIENT, port))
                self.engine.on_unserved = lambda address, virtual: client.sendto(b"refused", address)  # type: ignore[assignment]
                client.sendto(b"?", (self.key.endpoint.address, self.key.endpoint.port))
                answered.append(self.read(client, 9) == b"A\n?")
        return answered

    def stream(self, *ports: int) -> None:
        self.query(*ports * 3)

    def saved_state(self) -> list[int]:
        return sorted(connection.client.port for connection in self.engine.connections() if connection.protocol is Protocol.UDP)

    def limit_ports(self, count: int) -> None:
        PORT_RANGE.write_text(f"20000 {20_000 + count - 1}")
        self.engine.sessions.expire(self.clock())


@pytest.fixture
def resolver(lone_host: None) -> Iterator[Resolver]:
    made = Resolver()
    yield made
    made.engine.close()
    made.server.close()


def test_dns_sessions_never_become_streams_and_expire_in_seconds(resolver: Resolver) -> None:
    resolver.query(1)
    resolver.key = ServiceKey(Protocol.UDP, Endpoint(VIRTUAL, DNS_PORT))
    resolver.engine.apply([AddService(ServiceEntry(key=resolver.key)), AddServer(resolver.key, resolver.server.entry)])
    resolver.limit_ports(4)
    assert all(resolver.query(*[2] * 5, *[3] * 5))
    resolver.clock.now += DNS_IDLE_S
    resolver.run(lambda: resolver.saved_state() == [1])
    assert all(resolver.query(*sorted([*range(2, 9)] * 3)))


def test_oldest_short_flow_is_evicted_before_streams_and_ports_stay_free(resolver: Resolver) -> None:
    resolver.limit_ports(4)
    resolver.stream(1)
    assert all(resolver.query(*range(2, 10)))
    assert resolver.saved_state() == [1, 8, 9]
    resolver.stream(8, 9)
    assert resolver.query(10, 1, 8, 9) == [False, True, True, True]
    assert [(event.subject, event.affects_traffic) for event in resolver.engine.exhaustion.take()] == [("no_port", True)]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
        own.bind(("", 0))
    resolver.clock.now += STREAM_MIN_IDLE_S
    assert (resolver.query(1, 10), resolver.saved_state()) == ([True, True], [1, 9, 10])


def test_short_flows_are_evicted_when_other_programs_hold_most_ports(resolver: Resolver) -> None:
    resolver.limit_ports(4)
    with contextlib.ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)).bind(("", 0))
        assert all(resolver.query(1, 2, 3))


def test_unanswered_flood_evicts_only_unanswered_sessions(resolver: Resolver) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as syslog:
        syslog.bind((CLIENT, 514))
        key = resolver.serve(ServerEntry(endpoint=Endpoint(CLIENT, 514)), protocol=Protocol.UDP)
        resolver.limit_ports(4)
        resolver.query(1)
        for port in range(2, 10):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.bind((CLIENT, port))
                client.sendto(b"line", (key.endpoint.address, key.endpoint.port))
            assert resolver.read(syslog, 9) == b"line"
    assert resolver.saved_state() == [1, 8, 9]


def test_batch_is_fully_forwarded_although_each_datagram_evicts_a_session(resolver: Resolver) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as syslog:
        syslog.bind((CLIENT, 514))
        key = resolver.serve(ServerEntry(endpoint=Endpoint(CLIENT, 514)), protocol=Protocol.UDP)
        resolver.engine.sessions.max_sessions = 2
        for port in range(1, 7):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
                client.bind((CLIENT, port))
                client.sendto(b"%d" % port, (key.endpoint.address, key.endpoint.port))
        resolver.run(lambda: resolver.saved_state() == [5, 6])
        messages, senders = zip(*(syslog.recvfrom(9, socket.MSG_DONTWAIT) for _ in range(6)), strict=True)
    assert b"".join(messages) == b"123456"
    assert len(set(senders)) == 6, "a late reply would go to another client"


def test_evicted_socket_is_reused_only_for_the_same_server(resolver: Resolver) -> None:
    def ports() -> set[int]:
        return {int(line.split()[1][-4:], 16) for line in Path("/proc/thread-self/net/udp").read_text().splitlines()[1:]}

    resolver.engine.sessions.max_sessions = 2
    assert all(resolver.query(1, 2))
    before = ports()
    resolver.clock.now += 1
    assert all(resolver.query(3, 4))
    assert (ports(), resolver.saved_state()) == (before, [3, 4])
    assert [(server.inactive, server.total) for server in resolver.engine.table.services[resolver.key].servers] == [(2, 4)]
    with contextlib.closing(DatagramBackend("B")) as other:
        resolver.engine.apply([AddServer(resolver.key, other.entry)])
        resolver.clock.now += 1
        assert sorted(resolver.query(5, 6)) == [False, True]
        assert other.received == [b"?"]
    assert len(ports()) == len(before)


@pytest.mark.parametrize("event", ["a late reply", "the server is removed", "a sweep"])
def test_spare_socket_is_closed_by_late_reply_removal_or_sweep(resolver: Resolver, event: str) -> None:
    sessions = resolver.engine.sessions
    sessions.max_sessions = 32
    assert all(resolver.query(*range(1, 33)))
    resolver.clock.now += 1
    with contextlib.closing(DatagramBackend("B")) as other:
        resolver.engine.apply([AddServer(resolver.key, other.entry)])
        resolver.query(33)
    ((spare,),) = filter(None, sessions.spare.values())
    if event == "a late reply":
        resolver.server.socket.sendto(b"late", spare.socket.getsockname())
    elif event == "the server is removed":
        resolver.engine.apply([DeleteServer(resolver.key, resolver.server.endpoint)])
    else:
        resolver.clock.now += SWEEP_S
    resolver.run(lambda: spare.socket.fileno() == -1)
    assert not sessions.spare


def test_short_flows_are_evicted_for_tcp_connections(resolver: Resolver, backend: Callable[..., Backend]) -> None:
    key = resolver.serve(backend(echo("A")).entry)
    resolver.engine.max_connections = 3  # six descriptors, of which the listeners have two
    assert all(resolver.query(*range(1, 10)))
    assert resolver.saved_state() == [6, 7, 8, 9]
    with socket.create_connection((key.endpoint.address, key.endpoint.port), 5.0) as client:
        assert resolver.read(client, 9) == b"A\n"


def test_threshold_counts_streams_but_not_answered_short_flows(resolver: Resolver) -> None:
    resolver.engine.apply([EditServer(resolver.key, ServerEntry(endpoint=resolver.server.endpoint, upper_threshold=2))])
    assert all(resolver.query(*range(1, 10)))
    resolver.stream(1, 2)
    assert resolver.query(10) == [False]


def test_receive_buffer_drops_are_counted_and_reported(resolver: Resolver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(udp, "RECEIVE_BUFFER", 1)
    key = resolver.serve(resolver.server.entry, protocol=Protocol.UDP)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        for _ in range(2 * udp.OVERLOAD_DROPS):
            client.sendto(b"?", (key.endpoint.address, key.endpoint.port))
    resolver.clock.now += SWEEP_S
    resolver.run()
    state = resolver.engine.observe()[1]
    assert state.refused["too_busy"] + state.traffic.bytes_in == 2 * udp.OVERLOAD_DROPS
    assert [(event.subject, event.affects_traffic) for event in resolver.engine.exhaustion.take()] == [("too_busy", True)]
