"""The entries that the kernel's IPVS keeps for removed servers, drained servers and deleted services."""

from __future__ import annotations

import asyncio
import select
import socket
from functools import partial

import pytest
from msgspec.structs import replace

from relevo.daemon.send_resets import ResetSender
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.extensions import Extension
from relevo.model.plane_state import SyncRole
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    EditServer,
    EditService,
    ServerEntry,
    ServiceEntry,
    SyncTask,
)
from relevo.planes.ipvs import listing, unavailable_reason
from relevo.planes.ipvs.plane import IpvsPlane
from tests.conformance.ending import DR, NAT, is_reset
from tests.conformance.ipvs_director import IpvsDirector
from tests.conformance.selftest import ADDRESS_FAMILY, REPLY_S, SERVER, VIRTUAL
from tests.support.waiting import async_wait_until, wait_for_value, wait_until

if unavailable_reason():
    pytest.skip(unavailable_reason(), allow_module_level=True)

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


@pytest.fixture
def director(topology):
    director = IpvsDirector(IpvsPlane(), topology)
    yield director
    director._run(director.plane.close)


def add_persistent_service(rig, *requested):
    service = rig.add_service()
    assert rig.director.apply(EditService(ServiceEntry(key=service.key, scheduler="rr", persistence_timeout_s=50))) == []
    rig.director.configure(service.key, *requested)
    return service


def close_connection(rig, service):
    """Leave an entry with a timeout of two minutes, and return its client's address and port."""
    session = rig.connect(service)
    source = session.client.getsockname()
    session.server.close()
    assert session.client.recv(1) == b""
    session.client.close()
    return source


def states(connections):
    return [connection.state for connection in connections if not connection.template]


@pytest.mark.parametrize(("method", "family", "has_sync"), [(NAT, 6, False), (DR, 4, True)])
def test_only_the_closed_entries_of_a_removed_server_expire(rig, method, family, has_sync):
    rig.use(method, family)
    service, plane = add_persistent_service(rig), rig.director.plane
    session = rig.connect(service)
    close_connection(rig, service)

    async def remove():
        if has_sync:
            assert (
                await plane.synchronise(SyncTask(roles=frozenset([SyncRole.MASTER]), interface="veth10", sync_id=7), print) == ""
            )
        await plane.observe()
        await plane.apply([DeleteServer(service.key, service.entry.endpoint)])
        async with asyncio.timeout(REPLY_S):
            while states(await plane.connections()) != ["ESTABLISHED"]:
                await asyncio.sleep(0.1)
        await plane.synchronise(None, print)
        assert await plane.sync_state(counted=False) is None

    rig.director._run(remove)
    assert rig.director.apply(AddServer(service.key, service.entry)) == []
    assert session.works()


@pytest.mark.parametrize("family", [4, 6])
def test_continuous_udp_flow_moves_when_its_server_is_removed(rig, family):
    rig.use(NAT, family)
    director = rig.director
    key = ServiceKey(Protocol.UDP, Endpoint(VIRTUAL[family], 514))

    def udp_socket(host):
        return rig.enter_context(rig.topology.hosts[host].socket(ADDRESS_FAMILY[family], socket.SOCK_DGRAM))

    client = udp_socket("client")
    collectors = [udp_socket("server"), udp_socket("server")]
    servers = {}
    for port, collector in enumerate(collectors, 5140):
        collector.bind(("", port))
        servers[collector] = ServerEntry(endpoint=Endpoint(SERVER[family], port))
    operations = [AddServer(key, server) for server in servers.values()]
    assert director.apply(AddService(ServiceEntry(key=key, scheduler="rr")), *operations) == []
    director.configure(key)

    def receivers():
        client.sendto(b"line", (key.endpoint.address, key.endpoint.port))
        readable = select.select(collectors, [], [], 0.1)[0]
        return [collector for collector in readable if collector.recv(10)]

    async def remove(collector):
        await director.plane.observe()
        await director.plane.apply([DeleteServer(key, servers[collector].endpoint)])
        await async_wait_until(lambda: set(receivers()) - {collector}, REPLY_S, "the flow has moved")

    for _ in range(2):
        (used,) = wait_for_value(receivers, REPLY_S, "the flow arrives")
        director._run(partial(remove, used))
        assert director.apply(AddServer(key, servers[used])) == []


def test_reused_port_of_a_persistent_client_does_not_reach_a_drained_server(rig):
    rig.use(NAT)
    service = add_persistent_service(rig, Extension.PERSISTENT_DRAIN)
    session = rig.connect(service)
    source = close_connection(rig, service)
    assert rig.director.apply(EditServer(service.key, replace(service.entry, weight=0))) == []
    rig.director.observe()
    with rig.topology.client.inside(), pytest.raises(ConnectionRefusedError):  # the service has no other server
        socket.create_connection((service.key.endpoint.address, service.key.endpoint.port), REPLY_S, source)
    assert session.works()


@pytest.mark.parametrize("family", [4, 6])
def test_busy_connection_survives_a_restart_and_closed_ones_expire(rig, family):
    rig.use(NAT, family)
    service, director = add_persistent_service(rig), rig.director
    session = rig.connect(service)
    close_connection(rig, service)
    director.release_vip(VIRTUAL[family])
    director._run(director.plane.prepare_restart)
    director._run(lambda: director.plane.remove(keep_connections=True))
    session.client.sendall(b"c")
    session.server.sendall(b"s")
    director.plane = IpvsPlane()
    wait_until(lambda: states(director.connections()) == ["ESTABLISHED"], REPLY_S, "the closed entry expires")
    assert director.apply(AddService(ServiceEntry(key=service.key, scheduler="rr")), AddServer(service.key, service.entry)) == []
    rig.topology.director.ip(f"address add {VIRTUAL[family]} dev lo")
    assert (session.server.recv(1), session.client.recv(1)) == (b"c", b"s")


@pytest.mark.parametrize("method", [NAT, DR])
def test_both_ends_of_a_busy_connection_are_reset_during_a_slow_listing(rig, method, monkeypatch):
    rig.use(method)
    service, plane = rig.add_service(), rig.director.plane
    idle, busy = rig.connect(service), rig.connect(service)
    read = listing.read

    async def read_slowly(consume):
        await async_wait_until(lambda: all(map(is_reset, busy)), REPLY_S)
        return await read(consume)

    async def reset():
        sender = ResetSender(print, rig.list_connections)
        async with asyncio.timeout(2 * REPLY_S), asyncio.TaskGroup() as tasks:
            while True:
                connections = await plane.ended_connections()
                tasks.create_task(sender.reset(connections))
                # A call that coincides with the end of the listing has no pattern left, and the next one has the result.
                if connections and not connections[0].is_pattern:
                    break

    monkeypatch.setattr(listing, "read", read_slowly)
    rig.end(service)
    busy.client.sendall(b"x")
    rig.director._run(reset)
    assert all(map(is_reset, idle))
