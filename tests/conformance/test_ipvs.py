"""The conformance suite on the kernel's IPVS, if available. ``tests/uml`` runs it in a user-mode Linux kernel."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Iterator
from ipaddress import ip_address
from itertools import count
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.errors import PlaneError
from relevo.fsm.pool_entries import desired
from relevo.model import Endpoint, Forwarding, PlaneTimeouts, Protocol, ServiceKey, Sysctl
from relevo.model.service_table import (
    AddServer,
    AddService,
    Connection,
    ConnectionFilter,
    DeleteServer,
    DeleteService,
    ServerEntry,
)
from relevo.model.services import PersistenceGroup
from relevo.planes.interface import Refused
from relevo.planes.ipvs import unavailable_reason
from relevo.planes.ipvs.convert import METHODS, PROTOCOLS
from relevo.planes.ipvs.groups import mark_rules
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.plane import IpvsPlane
from relevo.wire.firewall.nftables_marks import Chain
from relevo.wire.netlink.ipvs_netlink import Daemon, DaemonState
from relevo.wire.sync import ipvs_sync
from tests.conformance.ending import KernelEndingSuite
from tests.conformance.host_setups import HostSetup, HostSuite
from tests.conformance.ipvs_director import IpvsDirector
from tests.conformance.ipvs_nat import IpvsNatSuite, new_director
from tests.conformance.packet_links import PacketAdapter
from tests.conformance.selftest import SelftestNetwork, SelftestSuite
from tests.conformance.suite import OptionalFeature, PlaneSuite
from tests.ebpf.rig import PORT, DirectorNetwork, Servers
from tests.support.network import Host

if unavailable_reason():
    pytest.skip(unavailable_reason(), allow_module_level=True)

MEMBER_HOSTS = count(1)
STATES = {"ESTABLISHED": 1, "FIN_WAIT": 4, "TIME_WAIT": 5, "CLOSE": 6, "CLOSE_WAIT": 7}


class IpvsAdapter(PacketAdapter, IpvsDirector):
    """Adapter for IPVS in the director's namespace."""

    unsupported = {
        OptionalFeature.REFUSAL_COUNTS: "the kernel does not count them",
        OptionalFeature.OVERLOAD_FLAG: "the kernel checks thresholds as connections open and close, and reports no overload",
        OptionalFeature.SHORT_TEMPLATES: "a template with open connections is extended by one minute",
        OptionalFeature.TEMPLATE_REMOVAL: "templates remain until they expire",
        OptionalFeature.RETAINED_CONNECTIONS: "expire_nodest_conn applies to all servers",
    }

    def __init__(self, network: DirectorNetwork, plane: IpvsPlane, servers: Servers) -> None:
        super().__init__(network, plane, servers)
        if not self._has_nftables():
            self.unsupported = self.unsupported | {OptionalFeature.GROUPS: "this kernel has no nftables for IPv4"}

    def _has_nftables(self) -> bool:
        with self.network.inside("director"):
            try:
                mark_rules.replace({Chain(ipv6=False, table="probe", priority=0): []}, {})
            except OSError:
                return False
        return True

    def wait_for_counters(self) -> None:
        time.sleep(2.2)  # the kernel updates its counters every two seconds, or later if it is busy
        before = None
        while before != (before := self.observe()):
            time.sleep(2.2)

    def remove_connections(self, client: Endpoint) -> None:
        self.expire(lambda connection: connection.client == client)

    def expire(self, matches: Callable[[Connection], bool]) -> None:
        """Expire the matching connections, and retry if a late packet has restarted their timeout."""
        for _ in range(5):
            remaining = [connection for connection in self.connections() if matches(connection)]
            if not remaining:
                return
            self.sync_as_expiring(remaining)
            time.sleep(1.2)
        raise AssertionError(f"connections did not expire: {remaining}")

    def sync_as_expiring(self, ended: list[Connection]) -> None:
        """Sync the connections to the kernel's backup daemon with a timeout of 1 s. There is no other way to drop one."""
        entries = [ipvs_sync.encode(_expiring(connection)) for connection in ended]
        with self.network.inside("servers"), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton("10.2.0.11"))
            for message in ipvs_sync.assemble(1, entries):
                sender.sendto(message, (ipvs_sync.GROUP, ipvs_sync.PORT))


def _expiring(connection: Connection) -> ipvs_sync.Entry:
    return ipvs_sync.Entry(
        protocol=PROTOCOLS[connection.protocol],
        client=ip_address(connection.client.address).packed,
        client_port=connection.client.port,
        virtual=ip_address(connection.virtual.address).packed,
        virtual_port=connection.virtual.port,
        server=ip_address(connection.server.address).packed,
        server_port=connection.server.port,
        state=0 if connection.template or connection.protocol == "UDP" else STATES.get(connection.state, 6),
        flags=ipvs_sync.INACTIVE | (ipvs_sync.TEMPLATE if connection.template else 0) | METHODS["NAT"],  # type: ignore[index]
        seconds=1,
    )


@pytest.fixture(scope="module")
def kernel(network: DirectorNetwork) -> Iterator[IpvsPlane]:
    plane = IpvsPlane()
    with network.inside("director"):
        asyncio.run(plane.observe())
        netlink = KernelIpvs()
        netlink.start_daemon(Daemon(state=DaemonState.BACKUP, interface="inside", sync_id=1))
        Path("/proc/sys/net/ipv4/vs/expire_nodest_conn").write_text("1")
    yield plane
    with network.inside("director"):
        netlink.stop_daemon(DaemonState.BACKUP)
        netlink.close()
        asyncio.run(plane.close())


@contextlib.contextmanager
def marking_all_packets(host: Host) -> Iterator[None]:
    """Set the mark of a group with iptables, because the user-mode kernel has no nftables for IPv4."""
    host.shell("iptables-legacy -w -t mangle -A INPUT -p tcp -j MARK --set-mark 1000")
    try:
        yield
    finally:
        host.shell("iptables-legacy -w -t mangle -F INPUT")


class TestIpvsPlane(PlaneSuite):
    """The suite on the kernel's IPVS table."""

    @pytest.fixture
    def plane(self, network: DirectorNetwork, kernel: IpvsPlane, servers: Servers) -> Iterator[IpvsAdapter]:
        adapter = IpvsAdapter(network, kernel, servers)
        yield adapter
        for link in adapter.links:
            link.socket.close()
        servers.release()
        adapter.apply(*(DeleteService(state.service.key) for state in adapter.observe()))
        adapter.expire(lambda connection: True)

    def member_key(self, plane: IpvsAdapter) -> ServiceKey:
        """Return a new VIP with the port of the servers, because IPVS does not translate the ports of a group."""
        address = f"10.1.9.{next(MEMBER_HOSTS)}"
        plane.network.director.shell(f"ip address add {address}/32 dev lo")
        return ServiceKey(Protocol.TCP, Endpoint(address, PORT))

    def test_dropping_connections_raises_plane_error(self, plane: IpvsAdapter) -> None:
        with pytest.raises(PlaneError, match="cannot drop connections"):
            plane.drop(ConnectionFilter())

    @pytest.mark.parametrize(("engine", "first_servers"), [("sip", 2), ("absent", 1)])
    def test_sip_engine_binds_each_call_of_one_client_to_a_server(
        self, plane: IpvsAdapter, engine: str, first_servers: int
    ) -> None:
        servers = "".join(f"real_server 10.2.0.{host} {PORT} {{\n}}\n" for host in (11, 12))
        settings = f"protocol UDP\nlb_algo rr\npersistence_timeout 60\npersistence_engine {engine}"
        (service,) = compile_text(
            f"virtual_server 10.1.0.240 5060 {{\n{settings}\n{servers}}}", "f"
        ).configuration.virtual_servers
        entry = desired(service, (), uses_sorry=False, uses_backups=False)[0].service
        plane.apply(
            AddService(entry), *(AddServer(entry.key, ServerEntry(endpoint=each.endpoint)) for each in service.real_servers)
        )

        def server_of(call: str) -> bytes:
            with plane.network.socket("client", socket.SOCK_DGRAM) as client:
                client.sendto(f"INVITE sip:a@example.com SIP/2.0\r\nCall-ID: {call}\r\n\r\n".encode(), ("10.1.0.240", 5060))
                return client.recv(1)

        first = [server_of(call) for call in ("one", "two")]
        assert len(set(first)) == first_servers
        assert [server_of(call) for call in ("two", "two", "one")] == [first[1], first[1], first[0]]
        assert [state.service for state in plane.observe()] == [entry]

    def test_group_without_nftables_is_reported_and_still_served(self, plane: IpvsAdapter) -> None:
        if OptionalFeature.GROUPS not in plane.unsupported:
            pytest.skip("this kernel has nftables for IPv4")
        http, https = (self.add_service(plane, persistence=60, group=PersistenceGroup(1, 1000)) for _ in range(2))
        assert self.servers_of(plane, plane.client(0, 1), http, https) == "CC"
        plane.plane.events()
        assert {state.service.key for state in plane.observe()} == {http, https}
        assert [event.subject for event in plane.plane.events()] == ["nftables_ipvs"]
        # With the mark from another source, the group's own service takes over. It follows the servers of the members.
        assert plane.apply(*(DeleteServer(key, plane.endpoint("C")) for key in (http, https))) == []
        with marking_all_packets(plane.network.director):
            assert self.servers_of(plane, plane.client(0, 2), http) == "B"
            assert self.servers_of(plane, plane.client(0, 3), http, https) == "AA"
        assert self.server(plane, http, "A").active == 2

    def test_group_without_persistence_shares_its_connection_limits(self, plane: IpvsAdapter) -> None:
        http, https = (self.add_service(plane, "AB", upper=1, group=PersistenceGroup(1, 1000)) for _ in range(2))
        with marking_all_packets(plane.network.director):
            assert [plane.connect(key, plane.client(0, 1)).server for key in (http, https, https)] == ["B", "A", "refused"]

    def test_next_daemon_adopts_a_group_and_restores_flushed_rules(self, plane: IpvsAdapter) -> None:
        http, https = self.add_group(plane, 2)
        client = plane.client(0, 2)
        assert self.servers_of(plane, plane.client(0, 1), http) + self.servers_of(plane, client, http) == "CB"
        previous, plane.plane = plane.plane, IpvsPlane()
        try:
            groups = {state.service.key: state.service.persistence_group for state in plane.observe()}
            assert {key: group and group.mark for key, group in groups.items()} == {http: 1000, https: 1000}
            plane.network.director.shell("nft flush ruleset")
            assert self.servers_of(plane, plane.client(0, 3), https) == "C"
            plane.observe()
            assert self.servers_of(plane, client, https) == "B"
        finally:
            plane._run(plane.plane.close)
            plane.plane = previous

    def test_sysctls_are_written_if_the_kernel_has_them(self, plane: IpvsAdapter) -> None:
        file = Path("/proc/sys/net/ipv4/vs/sync_threshold")
        wanted = [Sysctl("sync_threshold", (2, 90)), Sysctl("no_such", (1,))]
        results = []
        for sysctls in (wanted, [Sysctl("sync_threshold", (4, 90))], []):
            refused = plane._run(lambda sysctls=sysctls: plane.plane.set_sysctls(sysctls))
            with plane.network.inside("director"):
                results.append((file.read_text().split(), refused))
        assert results == [
            (["2", "90"], ["net.ipv4.vs.no_such does not exist in this kernel"]),
            (["4", "90"], []),
            (["3", "50"], []),
        ], "a sysctl that is no longer configured must return to its previous value"

    def test_timeouts_can_be_changed_individually(self, plane: IpvsAdapter) -> None:
        before = plane._run(plane.plane.settings)
        plane._run(lambda: plane.plane.set_timeouts(PlaneTimeouts(udp_s=77)))
        after = plane._run(plane.plane.settings)
        plane._run(lambda: plane.plane.set_timeouts(before.timeouts))
        assert (after.timeouts.tcp_s, after.timeouts.tcp_fin_s, after.timeouts.udp_s) == (900, 120, 77)
        assert after.table_size == before.table_size > 0


@pytest.fixture
def director(topology: SelftestNetwork) -> Iterator[IpvsDirector]:
    director = new_director(topology)
    yield director
    director._run(director.plane.close)


@pytest.fixture
def apply(director: IpvsDirector) -> Callable[..., list[Refused]]:
    return director.apply


class TestIpvsEnding(KernelEndingSuite):
    """The resets to both ends."""

    @pytest.mark.parametrize("value", ["0", "1"])
    def test_entries_are_deleted_and_the_sysctl_and_the_services_are_unchanged(self, rig, value):
        rig.use(Forwarding.NAT)
        service = rig.add_service()
        rig.topology.director.set_sysctls({"ipv4/vs/expire_nodest_conn": value})
        session = rig.connect(service)
        rig.end(service)
        rig.await_resets(*session)
        assert rig.director.connections() == []
        assert [state.service.key for state in rig.director.observe()] == [service.key]
        with rig.topology.director.inside():
            assert Path("/proc/sys/net/ipv4/vs/expire_nodest_conn").read_text().strip() == value


class TestIpvsNat(IpvsNatSuite):
    """FULLNAT, and clients on a backup."""


@pytest.mark.full
class TestIpvsHosts(HostSuite):
    """The common host setups. IPVS is the reference for the other data planes."""

    plane = "ipvs"

    @pytest.fixture
    def host(self, topology: SelftestNetwork, apply: Callable[..., list[Refused]]) -> Iterator[HostSetup]:
        with HostSetup(topology, apply, forwards_packets=True) as created:
            yield created


class TestIpvsSelftest(SelftestSuite):
    """The selftest scenarios on the kernel's IPVS table."""

    nat_needs_forwarding = True
