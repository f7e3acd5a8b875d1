"""A stop that keeps the connections resets none of them while the next daemon is expected."""

from __future__ import annotations

import contextlib
import select
import socket
import struct
from collections.abc import Iterator

import pytest

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import ServerEntry
from relevo.planes.ebpf import attach
from tests.ebpf.rig import VIRTUAL, DirectorNetwork, Plane, running
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("ebpf")

SERVER = Endpoint("10.2.0.11", 8099)
SERVICES = {81: Forwarding.NAT, 82: Forwarding.FULLNAT}
LIMIT_S = 30.0
Connection = tuple[socket.socket, socket.socket]
"""The client's end and the server's end."""


@contextlib.contextmanager
def connected(network: DirectorNetwork, plane: Plane) -> Iterator[list[Connection]]:
    """Open one connection to each service."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(network.socket("servers"))
        listener.bind((SERVER.address, SERVER.port))
        listener.listen()
        connections = []
        for port, forwarding in SERVICES.items():
            key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, port))
            server = ServerEntry(endpoint=SERVER, forwarding=forwarding)
            plane.serve(key, server)
            client = stack.enter_context(network.socket("client"))
            client.connect((VIRTUAL, port))
            connections.append((client, stack.enter_context(listener.accept()[0])))
        yield connections


def stop_for_restart(plane: Plane) -> None:
    plane._run(lambda: plane.plane.remove(keep_connections=True))


def has_retransmitted(sock: socket.socket) -> bool:
    _, _, retransmits = struct.unpack("BBB", sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 3))
    return retransmits > 0


@pytest.mark.parametrize("hook", ["tcx", "tc"])
def test_data_that_is_sent_during_a_restart_arrives_after_it(
    network: DirectorNetwork, monkeypatch: pytest.MonkeyPatch, hook: str
) -> None:
    if hook == "tc":
        monkeypatch.setattr(attach, "TCX_INGRESS", 9999)
    with running(network, "restart") as plane, connected(network, plane) as connections:
        ends = [end for connection in connections for end in connection]
        stop_for_restart(plane)
        for end in ends:
            end.sendall(b"x")
        wait_until(lambda: all(map(has_retransmitted, ends)), 30)
        with network.socket("client") as new, pytest.raises(ConnectionRefusedError):
            new.connect((VIRTUAL, 81))
        plane.observe()
        for end in ends:
            end.settimeout(LIMIT_S)
        assert [end.recv(1) for end in ends] == [b"x"] * len(ends)
        assert list((plane.path / "links").glob(f"*{attach.STOPPED}*")) == []


def test_nothing_is_dropped_after_the_time_limit(network: DirectorNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(attach, "RESTART_S", 0.3)
    with running(network, "restart") as plane, connected(network, plane) as connections:
        stop_for_restart(plane)
        for client, _ in connections:
            client.sendall(b"x")
        for client, _ in connections:
            assert select.select([client], [], [], LIMIT_S)[0]
            with pytest.raises(ConnectionResetError):
                client.recv(1)
        plane.observe()


def test_no_program_stays_if_there_are_no_connections(network: DirectorNetwork) -> None:
    with running(network, "restart") as plane:
        stop_for_restart(plane)
        assert list((plane.path / "links").iterdir()) == []
