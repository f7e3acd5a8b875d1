"""The proxy's control socket, including invalid input, which must never stop the process."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from relevo.errors import PlaneError
from relevo.model import Endpoint, PlaneTimeouts, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.proxy.control_client import ProxyPlane
from relevo.planes.proxy.engine import SPARE_DESCRIPTORS
from relevo.planes.proxy.ipc_messages import Apply, ListConnections, Observe, Reply, decode_reply, encode, pack
from relevo.wire.ipc_framing import LENGTH_SIZE, MAX_BODY, body_size
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import (
    Backend,
    ProxyProcess,
    dial,
    echo,
    greeting,
    proxy_process,
    read_all,
    read_exactly,
    read_line,
)

Make = Callable[..., Backend]
DEEP = b"\x82\xa4type\xa7Observe\xa1x" + b"\x91" * 100_000 + b"\x01"

LENGTH = struct.Struct("!I")


def connect_control(plane: ProxyProcess) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(5.0)
    sock.connect(plane.path)
    return sock


def assert_still_serving(plane: ProxyProcess, key: ServiceKey) -> None:
    assert plane.running(), "the proxy process has died"
    assert plane.service(key).listen_error == ""
    assert greeting(key) == b"A\n"


def read_reply(sock: socket.socket) -> Reply:
    size = body_size(read_exactly(sock, LENGTH_SIZE))
    return decode_reply(read_exactly(sock, size))


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.0\r\n\r\n" * 100,
        LENGTH.pack(0),
        LENGTH.pack(3) + b"\xc1\xc1\xc1",
        LENGTH.pack(MAX_BODY + 1) + b"x",
        LENGTH.pack(0xFFFFFFFF) + bytes(1000),
        LENGTH.pack(5) + b"\x81\xa4ty",
        pack(Observe())[:-1] + b"\x00",
        LENGTH.pack(len(encode({"type": "FormatDisk"}))) + encode({"type": "FormatDisk"}),
        LENGTH.pack(len(encode({"type": "Apply", "operations": 7}))) + encode({"type": "Apply", "operations": 7}),
        LENGTH.pack(len(encode([1, 2, 3]))) + encode([1, 2, 3]),
    ],
    ids=["http", "empty", "no MessagePack", "too long", "4 GiB", "truncated", "broken", "unknown", "wrong type", "no map"],
)
def test_a_connection_with_an_invalid_request_is_closed(plane: ProxyProcess, backend: Make, data: bytes) -> None:
    key = plane.serve(backend(echo("A")).entry)
    with connect_control(plane) as sock:
        sock.sendall(data)
        if data != LENGTH.pack(5) + b"\x81\xa4ty":  # this frame may still be completed
            try:
                assert read_all(sock) == b""
            except ConnectionResetError:
                pass  # closed before it had read everything
    assert_still_serving(plane, key)


def test_random_bytes_do_not_stop_the_proxy(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    rng = random.Random(3)
    for _ in range(100):
        with connect_control(plane) as sock:
            body = rng.randbytes(rng.randint(0, 300))
            if rng.random() < 0.5:
                body = LENGTH.pack(len(body)) + body
            if rng.random() < 0.5:  # a valid request with a few bytes changed
                request = bytearray(pack(Apply((AddService(ServiceEntry(key=key)),))))
                for _ in range(rng.randint(1, 4)):
                    request[rng.randrange(4, len(request))] = rng.randrange(256)
                body = bytes(request)
            sock.sendall(body)
            sock.shutdown(socket.SHUT_WR)
            try:
                read_all(sock)
            except ConnectionResetError:
                pass
    assert_still_serving(plane, key)


def test_deeply_nested_frame_does_not_stop_the_proxy(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    with connect_control(plane) as sock:
        sock.sendall(LENGTH.pack(len(DEEP)) + DEEP)
        assert read_all(sock) == b""
    assert_still_serving(plane, key)


def test_port_above_65535_does_not_stop_the_proxy(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    impossible = ServiceKey(Protocol.TCP, Endpoint("127.0.40.1", 70_000))
    server = ServerEntry(endpoint=Endpoint("127.0.41.1", 1))
    with connect_control(plane) as sock:
        sock.sendall(pack(Apply((AddService(ServiceEntry(key=impossible)), AddServer(impossible, server)))))
        sock.recv(1)
    assert_still_serving(plane, key)
    assert_still_serving(plane, plane.serve(backend(echo("A")).entry))


def test_requests_may_be_fragmented_or_pipelined(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    with connect_control(plane) as sock:
        for byte in pack(Observe()):
            sock.sendall(bytes([byte]))
        assert read_reply(sock).services[0].service.key == key
        sock.sendall((pack(Observe()) + pack(ListConnections())) * 50)
        for _ in range(50):
            assert len(read_reply(sock).services) == 1
            assert read_reply(sock).services == []


def test_a_reply_longer_than_the_socket_buffer_arrives_whole(plane: ProxyProcess) -> None:
    key = plane.serve()
    servers = tuple(ServerEntry(endpoint=Endpoint(f"10.{n >> 8}.{n & 255}.1", 80)) for n in range(20_000))
    assert plane.apply(*(AddServer(key, server) for server in servers[:3000])) == []
    with connect_control(plane) as sock:
        sock.sendall(pack(Observe()) * 20)
        wait_until(plane.observe, 5, "a reply on another connection")
        for _ in range(20):
            assert len(read_reply(sock).services[0].servers) == 3000


def test_balancer_disconnect_leaves_connections_and_no_descriptors(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    with dial(key) as client:
        read_line(client)
        before = sorted(plane.descriptors())
        for _ in range(10):
            with connect_control(plane) as sock:
                sock.sendall(pack(Observe())[:3])
        client.sendall(b"x")
        assert client.recv(1) == b"x"
        wait_until(lambda: sorted(plane.descriptors()) == before, 5, "their descriptors to be closed")
    assert_still_serving(plane, key)


def test_timeouts_are_resent_on_reconnect(plane: ProxyProcess, backend: Make) -> None:
    key = plane.serve(backend(echo("A")).entry)
    with dial(key) as client:
        read_line(client)
        assert plane._runner.run(plane.plane.set_timeouts(PlaneTimeouts(tcp_s=60))) == ""
        assert plane._runner.run(plane.plane.settings()).timeouts == PlaneTimeouts(60, 900, 300)
        assert 0 < plane.connections()[0].expires_s <= 60
        plane._runner.run(plane.plane.close())
        plane.plane = ProxyPlane(plane.path, PlaneTimeouts(tcp_s=40))
        assert 0 < plane.connections()[0].expires_s <= 40


def test_proxy_exits_with_the_supervisor(plane: ProxyProcess, backend: Make) -> None:
    with proxy_process() as other:
        key = other.serve(backend(echo("A")).entry)
        with dial(key) as client:
            read_line(client)
            other._alive.close()
            wait_until(lambda: not Path(f"/proc/{other.pid}").exists() or not other.running(), 5, "the process to exit")
            with pytest.raises(ConnectionResetError):
                read_all(client)


def test_missing_socket_raises_plane_error(tmp_path: Path) -> None:
    with pytest.raises(PlaneError, match="no response"):
        asyncio.run(ProxyPlane(str(tmp_path / "missing")).observe())


async def answer_with(data: bytes, path: Path) -> asyncio.Server:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1000)
        writer.write(data)
        writer.close()

    return await asyncio.start_unix_server(serve, path)


@pytest.mark.parametrize(
    "data",
    [b"", b"\0", LENGTH.pack(10), LENGTH.pack(MAX_BODY + 1), LENGTH.pack(1) + b"\xc1", LENGTH.pack(2) + b"\x81\xa8"],
    ids=["nothing", "half a length", "no body", "too long", "garbage", "truncated"],
)
async def test_invalid_reply_raises_plane_error_and_next_call_reconnects(tmp_path: Path, data: bytes) -> None:
    path = tmp_path / "socket"
    plane = ProxyPlane(str(path))
    server = await answer_with(data, path)
    with pytest.raises(PlaneError):
        await plane.observe()
    server.close()
    path.unlink()
    server = await answer_with(pack(Reply()), path)
    assert await plane.observe() == []
    server.close()
    await plane.close()


async def test_request_timeout_raises_plane_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from relevo.planes.proxy import control_client as client

    monkeypatch.setattr(client, "TIMEOUT_S", 0.05)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "socket"))
        listener.listen()
        with pytest.raises(PlaneError, match="no response from the proxy data plane: timed out"):
            await ProxyPlane(str(tmp_path / "socket")).observe()


async def test_the_reply_of_a_cancelled_call_is_not_read_by_the_next_one(tmp_path: Path) -> None:
    entry = ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80)))

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while size := await reader.read(4):
            body = await reader.readexactly(body_size(size))
            if b"Observe" in body:
                await asyncio.sleep(0.05)
                writer.write(pack(Reply(error="observed")))
            else:
                writer.write(pack(Reply(error="applied")))

    server = await asyncio.start_unix_server(serve, tmp_path / "socket")
    plane = ProxyPlane(str(tmp_path / "socket"))
    task = asyncio.create_task(plane.observe())
    await asyncio.sleep(0.02)
    task.cancel()
    await asyncio.wait({task})
    try:
        assert (await plane._request(Apply((AddService(entry),)))).error == "applied"
    finally:
        await plane.close()
        server.close()


CLIENT_COUNT = 30


def connect_many(key: ServiceKey) -> list[socket.socket]:
    """Connect many clients, omitting those that were reset before connect() returned."""
    clients = []
    for _ in range(CLIENT_COUNT):
        with contextlib.suppress(ConnectionResetError):
            clients.append(dial(key))
    return clients


def test_descriptor_exhaustion_rejects_clients_and_keeps_connections(backend: Make) -> None:
    server = backend(echo("A")).entry
    for descriptors in (30, 31):  # exhaustion at the client's socket, or at the server's
        with proxy_process(descriptors) as plane:
            key = plane.serve(server)
            clients = connect_many(key)
            first = clients[0]
            assert read_line(first) == b"A\n"
            first.sendall(b"x")
            assert first.recv(1) == b"x"
            wait_until(lambda: not plane.running() or plane.service(key).refused, 5, "a rejected client")  # noqa: B023
            assert plane.running(), f"the proxy process has died with {descriptors} descriptors"
            for client in clients:
                client.close()
            plane.wait_idle(key)
            assert_still_serving(plane, key)


def test_client_without_descriptor_is_not_counted_repeatedly(backend: Make) -> None:
    server = backend(echo("A")).entry
    with proxy_process(30) as plane:
        key = plane.serve(server)
        clients = connect_many(key)
        wait_until(lambda: not plane.running() or plane.service(key).refused, 5, "a rejected client")
        assert plane.running(), "the proxy process has died"
        time.sleep(0.3)
        assert sum(plane.service(key).refused.values()) <= CLIENT_COUNT
        for client in clients:
            client.close()


def test_clients_are_queued_while_the_proxy_is_full(backend: Make) -> None:
    capacity = 20
    with proxy_process(SPARE_DESCRIPTORS + 2 * capacity) as plane:
        key = plane.serve(backend(echo("A")).entry)
        served = [dial(key) for _ in range(capacity)]
        for client in served:
            assert read_line(client) == b"A\n"
        waiting = dial(key)
        waiting.settimeout(0.3)
        with pytest.raises(TimeoutError):
            waiting.recv(1)
        served.pop().close()
        waiting.settimeout(15)
        assert read_line(waiting) == b"A\n"
        assert plane.service(key).refused == {}
        for client in (*served, waiting):
            client.close()
        plane.wait_idle(key)
