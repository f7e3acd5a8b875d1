"""The engine's timers, on a fake clock: unresponsive servers, idle connections and idle sessions."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import struct
import threading
from collections.abc import Callable, Iterator

import pytest

from relevo.model import Endpoint, PlaneTimeouts, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, DeleteServer, DeleteService, ServerEntry, ServiceEntry, ServiceState
from relevo.planes.proxy.detect_keepalive_probes import IDLE_BEFORE_COUNT_S
from relevo.planes.proxy.engine import CONNECT_TIMEOUT_S, MOVED_VIP_IDLE_S
from relevo.planes.proxy.lingering import LINGER_S
from relevo.planes.user_space import DEFAULT_TIMEOUTS
from tests.conftest import program, shell
from tests.unit.planes.proxy.harness import (
    CLIENT,
    SERVERS,
    VIRTUAL,
    Backend,
    DatagramBackend,
    closed_port_server,
    echo,
    open_files,
    read_all,
    reset,
)
from tests.unit.planes.proxy.in_thread_engine import Bench, bench

__all__ = ["bench"]

Make = Callable[..., Backend]


@pytest.fixture
def silent() -> Iterator[Callable[[], ServerEntry]]:
    """A factory for servers that never answer a SYN, because their accept queue is full."""
    with contextlib.ExitStack() as stack:

        def make() -> ServerEntry:
            listener = stack.enter_context(socket.socket())
            listener.bind((SERVERS + "6", 0))
            listener.listen(0)
            for _ in range(2):
                filler = stack.enter_context(socket.socket())
                filler.setblocking(False)
                filler.connect_ex(listener.getsockname())
            return ServerEntry(endpoint=Endpoint(*listener.getsockname()))

        yield make


def counts(state: ServiceState) -> list[tuple[int, int]]:
    return [(s.active, s.inactive) for s in state.servers]


def test_next_server_is_tried_after_connect_timeout(bench: Bench, backend: Make, silent: Callable[[], ServerEntry]) -> None:
    key = bench.serve(backend(echo("A")).entry, silent())
    with bench.dial(key) as client:
        assert bench.states() == ["SYN_SENT"]
        bench.clock.now += CONNECT_TIMEOUT_S + 0.1
        bench.run(lambda: bench.states() == ["ESTABLISHED"])
        assert bench.read(client, 10) == b"A\n"
        assert counts(bench.service()) == [(1, 0), (0, 0)]


def test_client_is_reset_when_all_servers_time_out(bench: Bench, silent: Callable[[], ServerEntry]) -> None:
    key = bench.serve(silent(), silent())
    with bench.dial(key) as client:
        for _ in range(2):
            bench.clock.now += CONNECT_TIMEOUT_S + 0.1
            bench.run()
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    state = bench.service()
    assert state.refused["connect_failed"] == 1
    assert counts(state) == [(0, 0), (0, 0)]


def test_each_attempt_gets_the_full_connect_timeout(bench: Bench, silent: Callable[[], ServerEntry]) -> None:
    late = silent()
    key = bench.serve(silent(), late, closed_port_server())
    with socket.create_connection((key.endpoint.address, key.endpoint.port), 5.0, (CLIENT, 0)):
        bench.engine.run_once(0.05)  # accepts, and connects to the server that refuses
        bench.clock.now += CONNECT_TIMEOUT_S - 1  # the refusal is late
        bench.run()
        assert [(c.server, c.state) for c in bench.engine.connections()] == [(late.endpoint, "SYN_SENT")]
        bench.clock.now += 1.5
        bench.run()
        assert [(c.server, c.state) for c in bench.engine.connections()] == [(late.endpoint, "SYN_SENT")]


def test_two_expired_deadlines_fail_only_one_attempt(bench: Bench, silent: Callable[[], ServerEntry]) -> None:
    key = bench.serve(silent(), silent(), closed_port_server())
    with bench.dial(key):
        assert counts(bench.service()) == [(0, 0), (1, 0), (0, 0)]
        bench.clock.now += CONNECT_TIMEOUT_S + 0.1
        bench.run()
        assert counts(bench.service()) == [(1, 0), (0, 0), (0, 0)]


def test_scheduler_sees_half_close_without_an_observe(bench: Bench, backend: Make) -> None:
    def half_close(sock: socket.socket) -> None:
        sock.shutdown(socket.SHUT_WR)
        read_all(sock)

    key = bench.serve(backend(half_close).entry, backend(echo("A"), SERVERS + "2").entry, scheduler="lc")
    with contextlib.ExitStack() as stack:
        clients = (stack.enter_context(socket.create_connection((VIRTUAL, key.endpoint.port), 5.0)) for _ in range(3))
        assert [bench.read(client, 9) for client in clients] == [b"A\n", b"", b""]


def test_idle_connection_is_reset_and_busy_one_is_kept(bench: Bench, backend: Make) -> None:
    key = bench.serve(backend(echo("A")).entry)
    with bench.dial(key) as idle, bench.dial(key) as busy:
        for client in (idle, busy):
            assert bench.read(client, 10) == b"A\n"
        bench.clock.now += DEFAULT_TIMEOUTS.tcp_s - 10
        busy.sendall(b"still here")
        assert bench.read(busy, 100) == b"still here"
        bench.clock.now += 11
        bench.run()
        with pytest.raises(ConnectionResetError):
            idle.recv(1)
    assert counts(bench.service()) == [(1, 0)]


@pytest.mark.parametrize("client_fails", [False, True], ids=["server fails", "client fails"])
def test_peer_that_does_not_read_is_reset_at_the_time_limit_after_an_error(bench: Bench, client_fails: bool) -> None:
    with socket.create_server((SERVERS + "1", 0)) as listener:
        key = bench.serve(ServerEntry(endpoint=Endpoint(*listener.getsockname())))
        before = open_files(os.getpid())
        with bench.dial(key) as client, listener.accept()[0] as server:
            failing, stalled = (client, server) if client_fails else (server, client)
            failing.setblocking(False)
            while select.select([], [failing], [], 0)[1]:  # until the relay's buffers are full too, not only this socket's
                with contextlib.suppress(BlockingIOError):
                    while failing.send(bytes(1 << 20)):
                        bench.engine.run_once(0.002)
                bench.run()
            reset(failing)
            bench.run(lambda: bench.states() == ["FIN_WAIT"])
            bench.clock.now += LINGER_S - 1
            bench.run()
            assert [connection.expires_s for connection in bench.engine.connections()] == [1.0]
            bench.clock.now += 1
            bench.run(lambda: not bench.states())
            with pytest.raises(ConnectionResetError):
                read_all(stalled)
        assert set(open_files(os.getpid())) <= set(before), "the sockets and the pipe, which still held data, are closed"
    assert counts(bench.service()) == [(0, 0)]


def test_keepalive_probes_of_either_end_keep_a_connection_alive(bench: Bench, backend: Make) -> None:
    ends: list[socket.socket] = []

    def note(sock: socket.socket) -> None:
        ends.append(sock)
        echo("A")(sock)

    def segments_received(sock: socket.socket) -> int:
        return int(struct.unpack("=140xI", sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 144))[0])

    key = bench.serve(backend(note).entry)
    with bench.dial(key) as probing, bench.dial(key) as probed, bench.dial(key) as silent:
        assert [bench.read(client, 9) for client in (probing, probed, silent)] == [b"A\n"] * 3
        bench.clock.now += IDLE_BEFORE_COUNT_S
        bench.run()
        before = {sock: segments_received(sock) for sock in (probing, ends[1])}
        for sock in before:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        bench.run(lambda: all(segments_received(sock) > count for sock, count in before.items()))
        bench.clock.now += DEFAULT_TIMEOUTS.tcp_s
        with pytest.raises(ConnectionResetError):
            bench.read(silent, 1)
        assert [connection.expires_s for connection in bench.engine.connections()] == [DEFAULT_TIMEOUTS.tcp_s] * 2


def test_timeouts_apply_to_open_connections(bench: Bench, backend: Make) -> None:
    over = threading.Event()

    def hold_open(sock: socket.socket) -> None:
        """Read until EOF, and keep the connection open."""
        read_all(sock)
        over.wait()

    key = bench.serve(backend(hold_open).entry)
    with bench.dial(key) as client, bench.dial(key) as half_closed:
        half_closed.shutdown(socket.SHUT_WR)
        bench.run(lambda: "CLOSE_WAIT" in bench.states())
        bench.run()  # the server's kernel acknowledges the FIN, which is also an event
        bench.engine.set_timeouts(PlaneTimeouts(60, 20, 30))
        assert sorted(connection.expires_s for connection in bench.engine.connections()) == [20.0, 60.0]
        for states in (["ESTABLISHED"], []):
            bench.clock.now += 31
            bench.run()
            assert bench.states() == states
        client.close()
    over.set()


def test_idle_connections_expire_early_after_vip_moves_away(bench: Bench, backend: Make) -> None:
    key = bench.serve(backend(echo("A")).entry)
    with bench.dial(key) as client:
        assert bench.read(client, 10) == b"A\n"
        for local in (frozenset({VIRTUAL}), frozenset[str](), frozenset({VIRTUAL})):  # the VIP leaves and returns in time
            bench.engine.set_local(local, frozenset({VIRTUAL}) - local)
            bench.clock.now += MOVED_VIP_IDLE_S - 10
            bench.run()
        client.sendall(b"still here")
        assert bench.read(client, 100) == b"still here"
        bench.engine.set_local(frozenset(), frozenset({VIRTUAL}))
        bench.clock.now += MOVED_VIP_IDLE_S + 1
        bench.run()
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    assert counts(bench.service()) == [(0, 0)]


def test_address_removed_from_vrrp_is_not_treated_as_moved(bench: Bench, backend: Make) -> None:
    key = bench.serve(backend(echo("A")).entry)
    with bench.dial(key) as client:
        assert bench.read(client, 10) == b"A\n"
        bench.engine.set_local(frozenset({VIRTUAL}), frozenset())
        bench.engine.set_local(frozenset(), frozenset({VIRTUAL}))  # the VRRP process has reloaded before the balancer
        bench.engine.set_local(frozenset(), frozenset())
        bench.clock.now += MOVED_VIP_IDLE_S + 1
        bench.run()
        assert bench.states() == ["ESTABLISHED"]


def test_active_connections_stay_open_after_vip_moves_away(bench: Bench, backend: Make) -> None:
    key = bench.serve(backend(echo("A")).entry)
    with bench.dial(key) as client:
        assert bench.read(client, 10) == b"A\n"
        for local in ({VIRTUAL, "192.0.2.1"}, {"192.0.2.1"}, set[str]()):  # a second VIP leaves later
            bench.engine.set_local(frozenset(local), frozenset({VIRTUAL, "192.0.2.1"} - local))
            bench.clock.now += MOVED_VIP_IDLE_S - 10
            bench.run()
            client.sendall(b"still here")
            assert bench.read(client, 100) == b"still here"
        assert [connection.expires_s for connection in bench.engine.connections()] == [MOVED_VIP_IDLE_S]
        bench.clock.now += MOVED_VIP_IDLE_S + 1
        bench.run()
        with pytest.raises(ConnectionResetError):
            client.recv(1)


def test_idle_udp_session_expires_and_client_is_rescheduled(bench: Bench) -> None:
    servers = [DatagramBackend("A"), DatagramBackend("B", SERVERS + "2")]
    key = bench.serve(*(server.entry for server in servers), protocol=Protocol.UDP)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(5.0)
        client.bind((CLIENT, 0))
        picks = []
        for pause in (0.0, DEFAULT_TIMEOUTS.udp_s - 1, DEFAULT_TIMEOUTS.udp_s - 1, DEFAULT_TIMEOUTS.udp_s + 1):
            bench.clock.now += pause
            bench.run()
            client.sendto(b"x", (key.endpoint.address, key.endpoint.port))
            picks.append(bench.read(client, 10)[:1])
    assert picks == [b"B", b"B", b"B", b"A"]
    assert counts(bench.service()) == [(0, 1), (0, 0)]
    for server in servers:
        server.close()


def test_deleting_service_during_connect_resets_the_client(bench: Bench, silent: Callable[[], ServerEntry]) -> None:
    key = bench.serve(silent())
    with bench.dial(key) as client:
        assert bench.engine.apply([DeleteService(key)]) == []
        with pytest.raises(ConnectionResetError):
            client.recv(1)
    bench.clock.now += 2 * CONNECT_TIMEOUT_S
    bench.run()
    assert bench.engine.connections() == []
    assert bench.engine.observe() == []


def test_removing_a_server_redispatches_only_clients_that_are_still_connecting(bench: Bench, backend: Make) -> None:
    with socket.create_server((SERVERS + "6", 0), backlog=0) as listener:  # its queue is full after one connection
        removed = ServerEntry(endpoint=Endpoint(*listener.getsockname()))
        key = bench.serve(backend(echo("A")).entry, removed, scheduler="fo")
        with contextlib.ExitStack() as stack:
            established, connecting = (
                stack.enter_context(socket.create_connection((VIRTUAL, key.endpoint.port), 5.0)) for _ in range(2)
            )
            bench.run()
            assert bench.engine.apply([DeleteServer(key, removed.endpoint)]) == []
            assert bench.read(connecting, 9) == b"A\n"
            with pytest.raises(ConnectionResetError):
                established.recv(1)
            assert counts(bench.service()) == [(1, 0)]


def test_removed_server_gets_a_reset_if_it_has_accepted_before_the_engine_saw_the_handshake(bench: Bench) -> None:
    with socket.create_server((SERVERS + "6", 0)) as listener:
        removed = ServerEntry(endpoint=Endpoint(*listener.getsockname()))
        key = bench.serve(removed)
        with socket.create_connection((VIRTUAL, key.endpoint.port), 5.0):
            bench.run(bench.states)
            assert bench.states() == ["SYN_SENT"]
            with listener.accept()[0] as accepted:
                assert bench.engine.apply([DeleteServer(key, removed.endpoint)]) == []
                with pytest.raises(ConnectionResetError):
                    bench.read(accepted, 1)


@pytest.mark.usefixtures("lone_host")
def test_icmp_network_unreachable_is_a_failure_of_the_server(bench: Bench) -> None:
    rule = "tcp dport 7 reject with icmp type net-unreachable"
    shell(f"{program('nft')} table ip t {{ chain c {{ type filter hook input priority 0; {rule}; }}; }}")
    key = bench.serve(ServerEntry(endpoint=Endpoint(SERVERS + "1", 7)))
    with socket.create_connection((VIRTUAL, key.endpoint.port), 5.0) as client, pytest.raises(ConnectionResetError):
        bench.read(client, 1)
    assert bench.service().refused == {"connect_failed": 1}


def test_client_reset_during_connect_is_cleaned_up_at_timeout(bench: Bench, silent: Callable[[], ServerEntry]) -> None:
    key = bench.serve(silent())
    client = bench.dial(key)
    reset(client)
    bench.clock.now += CONNECT_TIMEOUT_S + 0.1
    bench.run()
    assert bench.engine.connections() == []
    assert counts(bench.service()) == [(0, 0)]


@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize("address", ["::1", "fd00:1:2:3:4:5:6:7"])
def test_ipv6_client_is_listed_with_its_full_address(bench: Bench, backend: Make, address: str) -> None:
    shell(f"{program('ip')} address replace {address} dev lo nodad")
    key = ServiceKey(Protocol.TCP, Endpoint(address, 80))
    assert bench.engine.apply([AddService(ServiceEntry(key=key)), AddServer(key, backend(echo("A")).entry)]) == []
    with socket.create_connection((address, 80), 5.0) as client:
        assert bench.read(client, 9) == b"A\n"
        assert [connection.client for connection in bench.engine.connections()] == [Endpoint(address, client.getsockname()[1])]
