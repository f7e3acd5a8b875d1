"""The rule for all data planes: when Relevo ends connections on purpose, both ends are reset, and no other connection is."""

from __future__ import annotations

import asyncio
import contextlib
import re
import select
import socket
from typing import NamedTuple

import pytest

from relevo.daemon.send_resets import ResetSender
from relevo.fsm.events import Log
from relevo.fsm.reporting import Reportable
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey, Sysctl
from relevo.model.ended_connections import EndedConnection
from relevo.model.service_table import (
    AddServer,
    AddService,
    Connection,
    ConnectionFilter,
    DeleteServer,
    ServerEntry,
    ServiceEntry,
)
from relevo.node import reset_packets
from tests.blocking_plane import BlockingPlane
from tests.conformance.selftest import ADDRESS_FAMILY, CLIENT, DIRECTOR, PORT, REPLY_S, SERVER, VIRTUAL, SelftestNetwork
from tests.conftest import program
from tests.scale import sized
from tests.support.waiting import wait_until

NAT, FULLNAT, DR, TUN = Forwarding.NAT, Forwarding.FULLNAT, Forwarding.DR, Forwarding.TUN

STRICT_RULES = (
    "-t nat -A POSTROUTING -p tcp -j MASQUERADE",
    "-A INPUT -p tcp -m conntrack --ctstate INVALID -j DROP",
    "-A OUTPUT ! -p ipv6-icmp -j DROP",
)
"""With these, the host neither sends a segment unchanged nor resets one."""


class Session(NamedTuple):
    client: socket.socket
    server: socket.socket

    def works(self) -> bool:
        self.client.sendall(b"x")
        self.server.sendall(self.server.recv(1))
        return self.client.recv(1) == b"x"


def is_reset(sock: socket.socket) -> bool:
    poll = select.poll()
    poll.register(sock, select.POLLERR)
    return any(events & select.POLLERR for _, events in poll.poll(0))


class Service(NamedTuple):
    key: ServiceKey
    entry: ServerEntry
    listener: socket.socket


class EndingRig(contextlib.ExitStack):
    """Services with one server each. The test has both sockets of every connection, and neither sends by itself."""

    def __init__(self, topology: SelftestNetwork, director: BlockingPlane) -> None:
        super().__init__()
        self.topology = topology
        self.director = director

    def use(self, method: Forwarding, family: int = 4) -> None:
        capabilities = self.director.plane.capabilities()
        if method not in capabilities.forwarding:
            pytest.skip(f"{capabilities.name} has no {method.value}")
        self._method = method
        self._family = family
        self.topology.set_forwarding(1)
        if method in (DR, TUN):
            self.topology.add_vip_to_server()
        else:
            self.topology.route_replies_via_director()
        if method is TUN:
            self.enter_context(self.topology.decapsulating())

    def add_service(self, port: int = PORT, host: str = "server") -> Service:
        key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[self._family], port))
        assert self.director.apply(AddService(ServiceEntry(key=key, scheduler="rr"))) == []
        return self.add_server(key, port if self._method in (DR, TUN) else port + 100, host)

    def add_server(self, key: ServiceKey, port: int, host: str = "server") -> Service:
        address = (SERVER if host == "server" else DIRECTOR)[self._family]
        entry = ServerEntry(endpoint=Endpoint(address, port), forwarding=self._method)
        listener = self._socket(host)
        listener.bind(("", entry.endpoint.port))
        listener.listen()
        assert self.director.apply(AddServer(key, entry)) == []
        return Service(key, entry, listener)

    def _socket(self, host: str) -> socket.socket:
        sock = self.enter_context(self.topology.hosts[host].socket(ADDRESS_FAMILY[self._family]))
        sock.settimeout(REPLY_S)
        return sock

    def connect(self, service: Service, source: tuple[str, int] | None = None) -> Session:
        client = self._socket("client")
        if source is not None:
            client.bind(source)
        client.connect((service.key.endpoint.address, service.key.endpoint.port))
        server = self.enter_context(service.listener.accept()[0])
        server.settimeout(REPLY_S)
        return Session(client, server)

    def end(self, service: Service) -> None:
        server = service.key, service.entry.endpoint
        assert self.director.apply(DeleteServer(*server), ended={server: service.entry}) == []

    async def list_connections(self, selection: ConnectionFilter) -> list[Connection]:
        return list(filter(selection.predicate(), await self.director.plane.connections()))

    def report_of_resets(self, connections: list[EndedConnection] | None = None) -> Reportable:
        """Reset these or the next ended connections as the daemon does, and return its report."""
        reports: list[Reportable] = []

        async def reset() -> None:
            ended = await self.director.plane.ended_connections() if connections is None else connections
            await ResetSender(reports.append, self.list_connections).reset(ended)

        self.director._run(reset)
        (report,) = reports
        return report

    def add_rules(self, host: str, *rules: str) -> None:
        """User-Mode Linux has no nftables for IP. ``tests/unit/host/sockets/test_raw_tcp.py`` uses its rules."""
        iptables = program("iptables-legacy" if self._family == 4 else "ip6tables-legacy")
        self.topology.hosts[host].shell("\n".join(f"{iptables} -w {rule}" for rule in rules))

    def await_resets(self, *sockets: socket.socket) -> None:
        """Pass the ended connections on as the daemon does, until these sockets have been reset."""

        async def send_resets() -> None:
            while True:
                await ResetSender(lambda _: None, self.list_connections).reset(await self.director.plane.ended_connections())

        async def wait() -> None:
            sender = asyncio.create_task(send_resets())
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(REPLY_S):
                    while not all(map(is_reset, sockets)) and not sender.done():
                        await asyncio.wait([sender], timeout=0.02)
            if not sender.cancel():
                sender.result()

        self.director._run(wait)
        assert [is_reset(sock) for sock in sockets] == [True] * len(sockets)


class EndingSuite:
    """Base class. A subclass provides the fixture ``director``."""

    @pytest.mark.parametrize(("method", "family"), [(NAT, 4), (NAT, 6), (FULLNAT, 4), (FULLNAT, 6), (DR, 4), (DR, 6), (TUN, 4)])
    def test_both_ends_of_idle_and_busy_connections_are_reset_each_time(self, rig, method, family):
        rig.use(method, family)
        service = rig.add_service()
        other = rig.connect(rig.add_service(PORT + 1))
        for _ in range(2):
            idle, busy = rig.connect(service), rig.connect(service)
            rig.end(service)
            if not is_reset(busy.client):
                busy.client.sendall(b"the server never receives this")
            rig.await_resets(*idle, *busy)
            assert other.works()
            assert rig.director.apply(AddServer(service.key, service.entry)) == []

    @pytest.mark.parametrize("method", [NAT, FULLNAT, DR])
    def test_connections_of_another_removed_server_resume_when_it_returns(self, rig, method):
        rig.use(method)
        service, failed = rig.add_service(), rig.add_service(PORT + 1)
        session, kept = rig.connect(service), rig.connect(failed)
        server = failed.key, failed.entry.endpoint
        assert rig.director.apply(DeleteServer(*server), retained=frozenset([server])) == []
        rig.end(service)
        rig.await_resets(*session)
        assert rig.director.apply(AddServer(failed.key, failed.entry)) == []
        assert kept.works()

    def test_connections_of_a_server_that_was_removed_earlier_are_reset(self, rig):
        rig.use(NAT)
        service = rig.add_service()
        session = rig.connect(service)
        server = service.key, service.entry.endpoint
        assert rig.director.apply(DeleteServer(*server), retained=frozenset([server])) == []
        assert rig.director.apply(retained=frozenset(), ended={server: service.entry}) == []
        rig.await_resets(*session)

    @pytest.mark.parametrize("value", [0, 1])
    def test_both_ends_are_reset_with_any_value_of_expire_nodest_conn(self, rig, value):
        rig.use(NAT)
        service = rig.add_service()
        assert rig.director._run(lambda: rig.director.plane.set_sysctls([Sysctl("expire_nodest_conn", (value,))])) == []
        session = rig.connect(service)
        rig.end(service)
        rig.await_resets(*session)

    @pytest.mark.parametrize(("silent", "reachable"), [("client", "server"), ("server", "client")])
    def test_one_end_is_reset_although_the_other_is_unreachable(self, rig, silent, reachable):
        rig.use(NAT)
        service = rig.add_service()
        session = rig.connect(service)
        rig.topology.hosts[silent].ip("rule add blackhole")
        rig.end(service)
        rig.await_resets(getattr(session, reachable))

    def test_resets_pass_firewalls_that_drop_segments_outside_the_window(self, rig):
        rig.use(NAT)
        for host in ("client", "server"):
            rig.topology.hosts[host].shell(f"{program('iptables-legacy')} -w -A INPUT -m conntrack --ctstate INVALID -j DROP")
        service = rig.add_service()
        session = rig.connect(service)
        rig.end(service)
        rig.await_resets(*session)

    def test_server_on_the_node_is_reset_and_keeps_listening(self, rig):
        rig.use(NAT)
        service = rig.add_service(host="director")
        session = rig.connect(service)
        rig.end(service)
        rig.await_resets(*session)
        assert rig.director.apply(AddServer(service.key, service.entry)) == []
        assert rig.connect(service).works()

    @pytest.mark.parametrize("method", [FULLNAT, DR])
    def test_drop_resets_both_ends_of_the_selected_connection(self, rig, method):
        if rig.director.plane.capabilities().shared:
            pytest.skip("IPVS cannot drop single connections")
        rig.use(method)
        service = rig.add_service()
        dropped, kept = rig.connect(service), rig.connect(service)
        assert rig.director.drop(ConnectionFilter(client=CLIENT[4], client_port=dropped.client.getsockname()[1])) == 1
        rig.await_resets(*dropped)
        assert kept.works()


class KernelEndingSuite(EndingSuite):
    """The data planes whose connections the supervisor resets, with segments that it builds."""

    @pytest.mark.parametrize(("method", "family"), sized([(NAT, 4)], [(NAT, 4), (NAT, 6), (FULLNAT, 4), (DR, 4), (TUN, 4)]))
    def test_both_ends_are_reset_and_confirm_it_whatever_rules_the_node_has(self, rig, method, family):
        rig.use(method, family)
        service = rig.add_service()
        session = rig.connect(service)
        rig.add_rules("director", *STRICT_RULES)
        rig.end(service)
        assert rig.report_of_resets() == Log("Reset both ends of ended connections: 1")
        assert all(map(is_reset, session))

    @pytest.mark.full
    def test_server_whose_firewall_drops_the_reset_is_reported(self, rig, monkeypatch):
        monkeypatch.setattr(reset_packets, "ATTEMPTS", 3)
        rig.use(NAT)
        service = rig.add_service()
        session = rig.connect(service)
        rig.add_rules("server", "-A INPUT -p tcp --tcp-flags RST RST -j DROP")
        rig.end(service)
        assert re.findall(r": (\d+)", rig.report_of_resets().text) == ["1", "0", "1"], "the total, the clients and the servers"
        assert [is_reset(sock) for sock in session] == [True, False]

    @pytest.mark.full
    def test_new_connection_from_the_port_of_an_ended_one_is_not_reset(self, rig, monkeypatch):
        monkeypatch.setattr(reset_packets, "ATTEMPTS", 3)
        rig.use(NAT)
        service = rig.add_service()
        old = rig.connect(service)
        source = old.client.getsockname()
        rig.end(service)
        ended = rig.director._run(rig.director.plane.ended_connections)
        old.client.sendall(b"x")
        wait_until(lambda: is_reset(old.client), REPLY_S, "the node resets the busy client")
        old.client.close()
        new = rig.connect(rig.add_server(service.key, PORT + 200), source)
        rig.report_of_resets(ended)
        assert new.works()
