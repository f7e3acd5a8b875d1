"""The eBPF data plane with real traffic between namespaces: every forwarding method, IPv4 and IPv6, and clients on the real
servers' network.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from relevo.errors import PlaneError
from relevo.host.running_kernel import kernel_version
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import EditServer, ServerEntry
from relevo.planes.ebpf import netfilter
from relevo.planes.ebpf.layout import signed
from relevo.planes.ebpf.plane import EbpfPlane
from tests.ebpf.packets import Director
from tests.ebpf.rig import (
    PORT,
    VIRTUAL,
    VIRTUAL_6,
    DirectorNetwork,
    Plane,
    Servers,
    add_marking_filter,
    running,
    socket_type,
    temporary,
)
from tests.support.network import NO_ARP_FOR_LOOPBACK
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("ebpf")


def request(network: DirectorNetwork, namespace: str, key: ServiceKey, size: int = 0) -> str:
    """Connect, exchange ``size`` bytes, and return the server's greeting: its name and the client address that it saw."""
    family = socket.AF_INET6 if ":" in key.endpoint.address else socket.AF_INET
    with network.socket(namespace, socket_type(key.protocol), family) as sock:
        sock.connect((key.endpoint.address, key.endpoint.port))
        if key.protocol is Protocol.UDP:
            sock.send(b"x" * size)
            return sock.recv(65_535).partition(b"\n")[0].decode()
        reader = sock.makefile("rb")
        greeting = reader.readline().decode().strip()
        sock.sendall(b"x" * size)
        assert reader.read(size) == b"x" * size
        return greeting


@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
@pytest.mark.parametrize(
    ("virtual", "server", "client"),
    [(VIRTUAL, "10.2.0.11", "10.1.0.2"), (VIRTUAL_6, "fd00:2::11", "fd00:1::2")],
    ids=["v4", "v6"],
)
@pytest.mark.parametrize("forwarding", [Forwarding.NAT, Forwarding.FULLNAT])
def test_nat_shows_the_client_address_and_fullnat_the_director_address(
    network: DirectorNetwork,
    plane: Plane,
    servers: Servers,
    protocol: Protocol,
    virtual: str,
    server: str,
    client: str,
    forwarding: Forwarding,
) -> None:
    key = ServiceKey(protocol, Endpoint(virtual, 90))
    plane.serve(key, ServerEntry(endpoint=Endpoint(server, PORT), forwarding=forwarding))
    seen = client if forwarding is Forwarding.NAT else server.rsplit(".", 1)[0] + ".1" if "." in server else "fd00:2::1"
    for size in (1, 1000, 200_000 if protocol is Protocol.TCP else 1200):
        assert request(network, "client", key, size) == f"A {seen}"


def test_direct_routing_reaches_a_server_that_has_the_vip(network: DirectorNetwork, plane: Plane) -> None:
    network.servers.set_sysctls(NO_ARP_FOR_LOOPBACK)
    with (
        temporary(network.servers, "address", f"{VIRTUAL}/32 dev lo"),
        temporary(network.servers, "route", "10.1.0.2 via 10.3.0.1"),  # replies go directly to the client
        contextlib.closing(Servers(network, addresses={"D": VIRTUAL})),
    ):
        for protocol in (Protocol.TCP, Protocol.UDP):
            key = ServiceKey(protocol, Endpoint(VIRTUAL, PORT))
            plane.serve(key, ServerEntry(endpoint=Endpoint("10.2.0.14", PORT), forwarding=Forwarding.DR))
            assert request(network, "client", key, 1000) == "D 10.1.0.2"


def test_a_client_on_the_servers_own_network_is_served_by_fullnat_and_not_by_nat(
    network: DirectorNetwork, plane: Plane, servers: Servers
) -> None:
    virtual = Endpoint("10.2.0.240", 91)
    key = ServiceKey(Protocol.TCP, virtual)
    entry = ServerEntry(endpoint=Endpoint("10.2.0.11", PORT), forwarding=Forwarding.FULLNAT)
    with temporary(network.director, "address", f"{virtual.address}/32 dev inside"):
        plane.serve(key, entry)
        assert request(network, "neighbour", key, 1000) == "A 10.2.0.1"
        assert plane.apply(EditServer(key, ServerEntry(endpoint=entry.endpoint, forwarding=Forwarding.NAT))) == []
        with network.socket("neighbour") as sock:
            sock.settimeout(1.0)
            with pytest.raises(TimeoutError):
                sock.connect((virtual.address, virtual.port))


def test_closed_plane_keeps_forwarding_and_is_adopted_with_connections_and_counters(
    network: DirectorNetwork, servers: Servers
) -> None:
    key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, 92))
    with running(network, "survivor") as first:
        first.serve(
            key,
            ServerEntry(endpoint=Endpoint("10.2.0.11", PORT)),
            ServerEntry(endpoint=Endpoint("10.2.0.12", PORT), weight=3),
            scheduler="rr",
        )
        with network.socket("client") as sock:
            sock.connect((VIRTUAL, 92))
            assert sock.recv(100).startswith(b"B ")
            before = first.observe()
            first._run(first.plane.close)
            sock.sendall(b"while the daemon is down")
            assert sock.recv(100) == b"while the daemon is down"
            second = Plane(network, "survivor")
            after = second.observe()
            assert [s.service for s in after] == [s.service for s in before]
            assert [s.server for s in after[0].servers] == [s.server for s in before[0].servers]
            assert after[0].servers[1].active == 1
            assert after[0].traffic.bytes_in > before[0].traffic.bytes_in
            assert [c.state for c in second.connections()] == ["ESTABLISHED"]
            sock.sendall(b"and now")
            assert sock.recv(100) == b"and now"
        second._run(second.plane.close)


@pytest.mark.parametrize("version", [3, 999], ids=["too-old", "newer"])
def test_pins_of_another_layout_are_replaced(network: DirectorNetwork, version: int) -> None:
    with running(network, "layout") as previous:
        previous.serve(ServiceKey(Protocol.TCP, Endpoint(VIRTUAL, 93)), ServerEntry(endpoint=Endpoint("10.2.0.11", PORT)))
        instance, _ = previous.plane.open()
        instance.settings.version = version
        previous._run(previous.plane.close)
        fresh = Plane(network, "layout")
        assert fresh.observe() == []
        assert not fresh.plane.open()[0].adopted


def test_unavailable_reason_names_the_missing_capability() -> None:
    code = (
        "from relevo.host import libc; libc.keep_capabilities(frozenset());"
        "from relevo.planes.ebpf import unavailable_reason; print(unavailable_reason())"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True, env=dict(os.environ)
    )
    assert "CAP_BPF" in done.stdout


def test_failed_chown_of_pins_raises_plane_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Any other exception would end the balancer process instead of causing a retry."""
    plane = EbpfPlane(tmp_path / "missing" / "plane")
    monkeypatch.setattr(plane, "open", lambda: None)
    with pytest.raises(PlaneError, match="cannot change the owner of the pinned eBPF objects"):
        plane.prepare((1, 1))


def test_mark_set_by_a_tc_filter_selects_its_service(
    network: DirectorNetwork, servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the netfilter program, the TC program runs after other filters, regardless of what was attached before."""
    monkeypatch.setattr(netfilter, "PROGRAM", "none")
    try:
        with running(network, "marks") as plane:
            before = attached(plane)
            plane.serve(ServiceKey.of_mark(5), ServerEntry(endpoint=Endpoint("10.2.0.11", PORT)))
            plane.observe()
            assert attached(plane) == {"tc"}
            add_marking_filter(network.director, "outside", 5)
            address = ServiceKey(Protocol.TCP, Endpoint("10.5.5.5", 99))
            assert request(network, "client", address, 1000) == "A 10.1.0.2"
            assert before == ({"tcx"} if kernel_version() >= (6, 6) else {"tc"})
    finally:
        network.director.run("tc", "qdisc", "delete", "dev", "outside", "clsact")


@pytest.mark.parametrize(("virtual", "own"), [(VIRTUAL, "10.2.0.1"), (VIRTUAL_6, "fd00:2::1")], ids=["v4", "v6"])
def test_local_server_can_have_its_own_address_and_port(
    network: DirectorNetwork, plane: Plane, servers: Servers, virtual: str, own: str
) -> None:
    family = socket.AF_INET6 if ":" in own else socket.AF_INET
    key = ServiceKey(Protocol.TCP, Endpoint(virtual, 95))
    with network.socket("director", family=family) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((own, 9000))
        listener.listen()
        plane.observe()  # without TCX, another test's data plane may have replaced the filter
        plane.serve(key, ServerEntry(endpoint=Endpoint(own, 9000)))
        with network.socket("client", family=family) as client:
            client.connect((virtual, 95))
            accepted, peer = listener.accept()
            with accepted:
                assert peer[:2] == client.getsockname()[:2]
                client.sendall(b"question")
                assert accepted.recv(100) == b"question"
                accepted.sendall(b"x" * 100_000)
                with client.makefile("rb") as reader:
                    assert len(reader.read(100_000)) == 100_000
                (connection,) = plane.connections()
                assert (connection.state, connection.server) == ("ESTABLISHED", Endpoint(own, 9000))
                (state,) = plane.observe()
                assert (state.servers[0].active, state.servers[0].traffic.connections) == (1, 1)
                assert state.servers[0].traffic.bytes_in > 100
    wait_until(
        lambda: [each.state for each in plane.connections()] in (["FIN_WAIT"], ["TIME_WAIT"], ["CLOSE"]), 5, "it is closed"
    )


def test_hz_is_the_rate_of_the_programs_clock(plane: Plane) -> None:
    """Each reading of the clock lies between two times, so the bounds hold however long this process is preempted."""
    instance, _ = plane.plane.open()
    before, first, started = time.monotonic(), instance.jiffies(), time.monotonic()
    time.sleep(0.5)
    ended, last, after = time.monotonic(), instance.jiffies(), time.monotonic()
    assert ended - started - 0.05 < signed(last - first) / instance.settings.hz < after - before + 0.05


def attached(plane: Plane) -> set[str]:
    """The TC hooks that are in use."""
    return {word for note in plane.plane.attachments() for word in note.split(": ")[1].split(" (")[0].split(" and ")} - {"xdp"}


async def test_cancelled_call_holds_the_lock_until_its_thread_ends(director: Director, monkeypatch: pytest.MonkeyPatch) -> None:
    started, go = threading.Event(), threading.Event()
    monkeypatch.setattr(director.table, "observe", lambda: started.set() or go.wait(10))
    first = asyncio.create_task(director.plane.observe())
    await asyncio.to_thread(started.wait, 10)
    first.cancel()
    second = asyncio.create_task(director.plane.apply(()))
    await asyncio.wait({second}, timeout=0.2)
    assert not second.done()
    go.set()
    assert await second == []
    assert first.cancelled()
