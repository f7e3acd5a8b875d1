"""The entries of removed and drained servers, and the restart. ``tests/conformance/test_ipvs_entries.py`` uses the kernel."""

import asyncio
import socket
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.extensions import Extension
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    EditServer,
    EditService,
    Flow,
    ServerEntry,
    ServiceEntry,
)
from relevo.model.sysctls import KEEP_NODEST_CONN
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.ending import end_connections, expire_entries, removed_entries
from relevo.planes.ipvs.ending.removed_entries import RemovedServers, State, Symbol
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.plane import IpvsPlane
from relevo.planes.ipvs.table import command_of
from relevo.wire.netlink import u32
from relevo.wire.sync import ipvs_sync
from tests.unit.planes.ipvs import simulated
from tests.unit.virtual_time import call_directly

WEB = ServiceKey(Protocol.TCP, Endpoint("10.1.0.100", 80))
SYSLOG = ServiceKey(Protocol.UDP, Endpoint("10.1.0.100", 514))
A, B = (ServerEntry(endpoint=Endpoint(f"10.2.0.{number}", 80)) for number in (1, 2))
OTHER_VIP = ServiceKey(Protocol.TCP, Endpoint("10.1.0.101", 80))
DNS = ServiceKey(Protocol.UDP, Endpoint("10.1.0.100", 53))
# The client ports, which identify the entries. Only one of them belongs to server B.
ESTABLISHED, CLOSED, HALF_CLOSED, ABOUT_TO_EXPIRE, CLOSED_ON_B, CLOSED_ON_OTHER_VIP, DNS_FLOW, SYSLOG_FLOW = range(1, 9)


def table_line(client_port, key, server, state, seconds_left):
    """Return a line of /proc/net/ip_vs_conn."""
    endpoints = Endpoint("10.1.0.2", client_port), key.endpoint, server.endpoint
    columns = " ".join(f"{int(IPv4Address(each.address)):08X} {each.port:04X}" for each in endpoints)
    return f"{key.protocol.value} {columns} {state} {seconds_left}\n"


CONNECTIONS = [
    table_line(ESTABLISHED, WEB, A, "ESTABLISHED", 899),
    table_line(CLOSED, WEB, A, "TIME_WAIT", 3),
    table_line(HALF_CLOSED, WEB, A, "FIN_WAIT", 60),
    table_line(ABOUT_TO_EXPIRE, WEB, A, "TIME_WAIT", 2),
    table_line(CLOSED_ON_B, WEB, B, "TIME_WAIT", 60),
    table_line(CLOSED_ON_OTHER_VIP, OTHER_VIP, A, "TIME_WAIT", 60),
    table_line(DNS_FLOW, DNS, A, "UDP", 60),
    table_line(SYSLOG_FLOW, SYSLOG, A, "UDP", 60),
]


class Node:
    """Each server has one active and two inactive connections. ``expired`` has the client ports of the expired entries."""

    def __init__(self, monkeypatch, directory):
        self.ipvs = simulated.simulate(monkeypatch, directory)
        self.expired = []
        self.sysctl = directory / "expire_nodest_conn"
        self.sysctl.write_text("0")
        (directory / "ip_vs_conn").write_text("".join(CONNECTIONS))
        monkeypatch.setattr(simulated, "NO_CONNECTIONS", u32(7, 1) + u32(8, 2) + u32(9, 0))
        monkeypatch.setattr(expire_entries, "_send", self._receive)
        monkeypatch.setattr(expire_entries, "IMPORT_S", 0)
        monkeypatch.setattr(end_connections, "DELETION_S", 0)

    def _receive(self, daemon, encoded):
        assert self.ipvs.daemons
        for entry in (each for message in ipvs_sync.assemble(0, encoded) for each in ipvs_sync.decode(message).entries):
            assert (entry.seconds, entry.flags) == (1, ipvs_sync.INACTIVE)
            self.expired.append(entry.client_port)

    async def start(self, first=A, persistence_s=0, key=WEB, extensions=simulated.AUTOMATIC):
        self.plane = IpvsPlane()
        self.plane.set_configured(frozenset([key]), extensions)
        await self.plane.set_local(frozenset(), frozenset([key.endpoint.address]))
        service = ServiceEntry(key=key, persistence_timeout_s=persistence_s)
        await self.apply(AddService(service), AddServer(key, first), AddServer(key, B))

    async def apply(self, *operations, **options):
        """Return the sysctl after the change and its background work."""
        assert await self.plane.apply(operations, **options) == []
        await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "closed entries"))
        await self.plane.observe()
        await self.plane.repair()
        return self.sysctl.read_text().strip()


@pytest.fixture
def node(monkeypatch, tmp_path):
    return Node(monkeypatch, tmp_path)


@pytest.mark.parametrize(
    ("key", "forwarding", "persistence_s", "ports"),
    [
        (WEB, Forwarding.NAT, 1, [CLOSED]),
        (WEB, Forwarding.DR, 0, [CLOSED]),
        (WEB, Forwarding.DR, 1, [CLOSED, HALF_CLOSED]),
        (ServiceKey.of_mark(7, ipv6=False), Forwarding.NAT, 0, [CLOSED, CLOSED_ON_OTHER_VIP, DNS_FLOW, SYSLOG_FLOW]),
    ],
)
async def test_closed_entries_of_a_removed_server_expire(node, key, forwarding, persistence_s, ports):
    await node.start(replace(A, forwarding=forwarding), persistence_s, key)
    await node.apply(DeleteServer(key, A.endpoint))
    assert (node.expired, node.ipvs.daemons) == (ports, {})


@pytest.mark.parametrize(("sysctls", "ports"), [((), [SYSLOG_FLOW]), ((KEEP_NODEST_CONN,), [])])
async def test_udp_flows_of_a_removed_server_expire_unless_expire_nodest_conn_is_0(node, sysctls, ports):
    await node.start(key=SYSLOG)
    assert await node.plane.set_sysctls(sysctls) == []
    await node.apply(DeleteServer(SYSLOG, A.endpoint))
    assert node.expired == ports


async def test_udp_flows_survive_a_restart(node):
    await node.start(key=SYSLOG)
    await node.plane.prepare_restart()
    await node.plane.remove(keep_connections=True)
    assert node.expired == []


async def test_backup_ends_only_the_connections_of_its_own_sockets_to_a_removed_server(node, monkeypatch, tmp_path):
    monkeypatch.setattr("relevo.planes.ipvs.ending.end_local_clients.EXPIRY_S", 0)
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        key, port = replace(WEB, endpoint=Endpoint(*listener.getsockname())), client.getsockname()[1]
        rest = f"{port:04X} 7F000001 {key.endpoint.port:04X} 0A020001 0050 ESTABLISHED 899\n"
        (tmp_path / "ip_vs_conn").write_text(f"TCP 7F000001 {rest}TCP 0A010002 {rest}")
        await node.start(key=key)
        assert await node.plane.end_local_clients({(key, A.endpoint): A}) == []
        await node.apply(DeleteServer(key, A.endpoint))
        assert await node.plane.end_local_clients({(key, B.endpoint): B}) == []
        (ended,) = await node.plane.end_local_clients({(key, A.endpoint): A})
    assert (ended.client, ended.drops_client, node.expired) == (Endpoint("127.0.0.1", port), True, [port])
    (tmp_path / "ip_vs_conn").unlink()
    assert await node.plane.end_local_clients({(key, A.endpoint): A}) == []


async def test_entries_stay_if_the_server_has_returned_or_a_backup_daemon_would_stop_forwarding(node, tmp_path):
    await node.start()
    await node.apply(DeleteServer(WEB, A.endpoint), AddServer(WEB, A))
    (tmp_path / "backup_only").write_text("1")
    await node.apply(DeleteServer(WEB, A.endpoint))
    assert node.expired == []


async def test_entries_are_not_sent_while_the_kernel_may_be_deleting_them(node):
    await node.start()
    await node.apply(DeleteServer(WEB, A.endpoint), ended={(WEB, A.endpoint): A})
    assert node.expired == []
    while (await node.plane.ended_connections())[0].is_pattern:
        pass
    await node.apply()
    node.sysctl.write_text("1")
    await node.apply(DeleteServer(WEB, B.endpoint))
    assert node.expired == [CLOSED]


@pytest.mark.parametrize(("version", "limit", "is_slow"), [((6, 13), 5, True), ((6, 13), 6, False), ((6, 14), 5, False)])
async def test_large_table_is_not_listed_for_closed_entries(node, monkeypatch, version, limit, is_slow):
    monkeypatch.setattr(listing, "LARGE_IF_QUADRATIC", limit)
    monkeypatch.setattr(listing, "kernel_version", lambda: version)
    await node.start()
    assert node.plane.is_listing_slow() is is_slow
    await node.apply(DeleteServer(WEB, A.endpoint))
    assert node.expired == ([] if is_slow else [CLOSED])


async def test_sysctl_is_set_for_a_drain_with_persistence_unless_a_removed_server_may_resume(node):
    await node.start(persistence_s=50, extensions=frozenset([Extension.PERSISTENT_DRAIN]))
    assert await node.apply() == "0"
    assert await node.apply(EditServer(WEB, replace(A, weight=0))) == "1"
    change, during_change = node.ipvs.change, []
    node.ipvs.change = lambda commands: during_change.append(node.sysctl.read_text().strip()) or change(commands)
    assert (await node.apply(DeleteServer(WEB, B.endpoint)), during_change) == ("0", ["0"])
    assert await node.apply(AddServer(WEB, B)) == "1"
    assert await node.apply(EditService(ServiceEntry(key=WEB))) == "0"


async def test_weight_0_in_a_keepalived_file_changes_no_sysctl(node, tmp_path):
    (tmp_path / "expire_quiescent_template").write_text("0")
    await node.start(persistence_s=50)
    assert await node.apply(EditServer(WEB, replace(A, weight=0))) == "0"
    assert (tmp_path / "expire_quiescent_template").read_text() == "0"


async def test_no_entry_expires_without_the_extension(node):
    await node.start(key=SYSLOG, extensions=frozenset())
    await node.apply(DeleteServer(SYSLOG, A.endpoint))
    assert node.expired == []


async def test_entries_expire_in_batches_until_their_server_returns(node, monkeypatch, tmp_path):
    ports = list(range(1, 8))
    (tmp_path / "ip_vs_conn").write_text("".join(table_line(port, SYSLOG, A, "UDP", 60) for port in ports))
    monkeypatch.setattr(expire_entries, "BATCH", 3)
    await node.start(key=SYSLOG)
    await node.apply(DeleteServer(SYSLOG, A.endpoint))
    assert node.expired == ports

    def receive_and_add_server(daemon, encoded):
        node._receive(daemon, encoded)
        KernelIpvs().netlink.request(*command_of(AddServer(SYSLOG, A)))

    node.expired.clear()
    await node.apply(AddServer(SYSLOG, A))
    monkeypatch.setattr(expire_entries, "_send", receive_and_add_server)
    await node.apply(DeleteServer(SYSLOG, A.endpoint))
    assert node.expired == ports[:3]


def test_server_that_ends_again_during_its_listing_is_in_the_next_one():
    servers, server = RemovedServers(), (WEB, A.endpoint)
    servers.ended(server, A)
    servers.listing(Symbol.LISTING_BEGAN)
    servers.added(server)
    assert not servers.await_listing
    servers.ended(server, A)
    servers.listing(Symbol.LISTING_FINISHED)
    assert servers.entries(State.ENDED) == {server: A}


def test_removed_server_is_tracked_until_the_tcp_timeout():
    servers, server = RemovedServers(), (WEB, A.endpoint)
    servers.removed_with_connections(server, now=100)
    servers.expire(999)
    assert servers.state_of(server) is State.REMOVED
    servers.expire(1000)
    assert servers.state_of(server) is State.UNTRACKED


@pytest.mark.parametrize("step", ["describe", "before_change", "after_change", "follow", "repair"])
@pytest.mark.parametrize("error", [OSError("the cause"), TypeError("the cause")])
async def test_errors_in_all_optional_parts_do_not_keep_a_server_in_the_table(node, monkeypatch, step, error):
    await node.start()
    for part in node.plane._parts:
        monkeypatch.setattr(part, step, Mock(side_effect=error))
    await node.apply(DeleteServer(WEB, A.endpoint))
    (state,) = await node.plane.observe()
    assert [each.server for each in state.servers] == [B]
    events = [event for event in node.plane.events() if "the cause" in event.text]
    assert {event.subject for event in events} == {part.subject for part in node.plane._parts}
    for event in events:
        has_traceback = event.bug is not None and any("in _isolated" in line for line in event.bug.traceback)
        assert has_traceback is isinstance(error, TypeError)


@pytest.fixture
def listing_may_end(monkeypatch):
    event, read = asyncio.Event(), listing.read

    async def read_slowly(consume):
        await event.wait()
        return await read(consume)

    monkeypatch.setattr(listing, "read", read_slowly)
    monkeypatch.setattr(listing, "is_large", lambda table: True)
    monkeypatch.setattr(removed_entries, "SLOW_LISTING_S", 0.001)
    monkeypatch.setattr(removed_entries, "in_daemon_thread", call_directly)
    return event


async def test_listing_is_shared_and_delays_neither_a_change_nor_a_trace_without_entries(node, listing_may_end):
    await node.start()
    listings = asyncio.gather(node.plane.connections(), node.plane.connections())
    async with asyncio.timeout(10):
        await node.apply(DeleteServer(WEB, A.endpoint))
        await node.plane.trace(Flow(Endpoint("10.1.0.2", 0), WEB.endpoint))
    listing_may_end.set()
    first, second = await listings
    assert first is second


@pytest.mark.parametrize(("retained", "value"), [((), "1"), ([(WEB, B.endpoint)], "0")])
async def test_busy_clients_do_not_wait_for_a_slow_listing_unless_a_server_is_retained(node, listing_may_end, retained, value):
    await node.start()
    removals = DeleteServer(WEB, A.endpoint), DeleteServer(WEB, B.endpoint)
    await node.apply(*removals, retained=frozenset(retained), ended={(WEB, A.endpoint): A})
    for expected in ("0", value):
        (pattern,) = await node.plane.ended_connections()
        assert (pattern.is_pattern, pattern.destination, node.sysctl.read_text().strip()) == (True, A.endpoint, expected)
    listing_may_end.set()
    ports = []
    while not any(ports):
        ports = [connection.client.port for connection in await node.plane.ended_connections()]
    assert (ports, node.sysctl.read_text().strip()) == ([ESTABLISHED, HALF_CLOSED], "0")


async def test_no_entry_expires_before_the_translated_sources_have_been_read(node, listing_may_end, monkeypatch):
    may_read = asyncio.Event()

    async def call_later(function):
        await may_read.wait()
        return function()

    async def sysctl_after_patterns():
        for _ in range(3):
            await node.plane.ended_connections()
        return node.sysctl.read_text().strip()

    monkeypatch.setattr(removed_entries, "in_daemon_thread", call_later)
    await node.start()
    await node.apply(DeleteServer(WEB, A.endpoint), retained=frozenset(), ended={(WEB, A.endpoint): A})
    assert await sysctl_after_patterns() == "0"
    may_read.set()
    assert await sysctl_after_patterns() == "1"


async def test_placeholder_stays_from_a_stop_until_the_next_daemon_has_its_services(node):
    for _ in range(2):
        await node.start()
        assert len(node.ipvs.services) == 1
        await node.plane.prepare_restart()
        await node.plane.observe()
        await node.plane.remove(keep_connections=True)
        assert (await IpvsPlane().observe(), len(node.ipvs.services)) == ([], 1)
    assert node.expired == [CLOSED, CLOSED_ON_B] * 2
    await node.plane.remove()
    assert node.ipvs.services == {}


async def test_stop_without_established_connections_leaves_no_placeholder(node, monkeypatch):
    monkeypatch.setattr(simulated, "NO_CONNECTIONS", u32(7, 0) + u32(8, 2) + u32(9, 0))
    await node.start()
    await node.plane.prepare_restart()
    await node.plane.remove(keep_connections=True)
    assert (node.ipvs.services, node.expired) == ({}, [])


@pytest.mark.parametrize("reason", ["static address", "address still on the node", "extensions off"])
async def test_stop_leaves_no_placeholder_that_would_drop_the_segments_of_clients(node, monkeypatch, reason):
    await node.start(extensions=frozenset() if reason == "extensions off" else simulated.AUTOMATIC)
    if reason == "static address":
        await node.plane.set_local(frozenset(), frozenset())
    elif reason == "address still on the node":
        monkeypatch.setattr("relevo.planes.ipvs.restart.local_addresses", lambda: [WEB.endpoint.address])
    await node.plane.prepare_restart()
    await node.plane.remove(keep_connections=True)
    assert node.ipvs.services == {}
