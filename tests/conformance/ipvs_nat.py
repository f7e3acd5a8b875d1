"""The rules and routes that the ipvs data plane adds for NAT, with packets. The kernel decides between nftables and iptables."""

from __future__ import annotations

import select
import socket
from functools import partial

import pytest
from msgspec.structs import replace

from relevo.host.network import original_settings
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, DeleteServer, DeleteService, EditServer, ServiceEntry
from relevo.planes.ipvs.nat.nat_support import NatOwner
from relevo.planes.ipvs.plane import IpvsPlane
from tests.conformance.ending import FULLNAT, NAT, Session, is_reset
from tests.conformance.ipvs_director import IpvsDirector
from tests.conformance.selftest import (
    CLIENT,
    DIRECTOR,
    GATEWAY,
    PORT,
    REPLY_S,
    SERVER,
    VIRTUAL,
    SelftestNetwork,
)
from tests.conftest import program


def new_director(topology: SelftestNetwork) -> IpvsDirector:
    plane = IpvsPlane(owner=NatOwner(1, frozenset((4, 6))))
    with topology.director.inside():
        plane.prepare((0, 0))
    return IpvsDirector(plane, topology)


def sources_of(rig, service, count=1):
    """Open connections, and return the addresses that the server sees."""
    sessions = [rig.connect(service) for _ in range(count)]
    assert all(session.works() for session in sessions)
    return sorted(session.server.getpeername()[0] for session in sessions)


class IpvsNatSuite:
    """Base class. A subclass provides the fixture ``director``."""

    @pytest.mark.parametrize("family", [4, 6])
    def test_each_server_sees_the_source_that_its_settings_require(self, rig, family):
        rig.use(FULLNAT, family)
        service = rig.add_service()
        established = rig.connect(service)
        assert sources_of(rig, service) == [DIRECTOR[family]]
        group = (GATEWAY[family], VIRTUAL[family])
        rig.director.apply(EditServer(service.key, replace(service.entry, local_addresses=group)))
        assert sources_of(rig, service, 4) == sorted(2 * group)

        unused = replace(service.entry, endpoint=Endpoint(SERVER[family], 1), weight=0)
        rig.director.apply(AddServer(service.key, unused), EditServer(service.key, replace(service.entry, forwarding=NAT)))
        assert sources_of(rig, service) == [CLIENT[family]]
        rig.director.apply(EditServer(service.key, replace(unused, forwarding=NAT)))
        assert established.works()
        rig.director.apply(EditServer(service.key, service.entry))
        assert sources_of(rig, service) == [DIRECTOR[family]]

    def test_only_fullnat_connections_from_the_own_address_are_reset_when_the_vip_moves(self, rig):
        rig.use(FULLNAT)
        services = [rig.add_service(PORT + number) for number in range(3)]
        rig.director.configure(*(service.key for service in services))
        _, with_vip, with_nat = services
        rig.director.apply(EditServer(with_vip.key, replace(with_vip.entry, local_addresses=(VIRTUAL[4],))))
        rig.director.apply(EditServer(with_nat.key, replace(with_nat.entry, forwarding=NAT)))
        sessions = [rig.connect(service) for service in services]
        rig.director.release_vip(VIRTUAL[4])
        listing = partial(rig.director.plane.untransferable_connections, frozenset([VIRTUAL[4]]))
        assert rig.director._run(partial(listing, has_new_master=False)) == []
        rig.report_of_resets(rig.director._run(partial(listing, has_new_master=True)))
        assert [list(map(is_reset, session)) for session in sessions] == [[True, True], [False, False], [False, False]]

    def test_busy_fullnat_connection_survives_a_restart(self, rig, tmp_path):
        rig.use(FULLNAT)
        original_settings.open_record(tmp_path / "record")
        rig.callback(original_settings.close_record)
        service, old = rig.add_service(), rig.director
        session = rig.connect(service)
        old.configure(service.key)
        old.release_vip(VIRTUAL[4])
        old._run(old.plane.prepare_restart)
        old._run(lambda: old.plane.remove(keep_connections=True))
        new = new_director(rig.topology)
        rig.callback(new._run, new.plane.close)
        new.observe()
        session.server.sendall(b"y")
        assert session.client.recv(1) == b"y"
        rig.topology.director.ip(f"address add {VIRTUAL[4]} dev lo")
        new.apply(AddService(ServiceEntry(key=service.key)), AddServer(service.key, service.entry))
        assert session.works()

    def test_both_ends_are_reset_for_a_client_on_a_backup(self, rig):
        rig.use(FULLNAT)
        plane, vip = rig.director.plane, VIRTUAL[4]
        rig.topology.director.ip(f"address del {vip}/32 dev lo", f"route add {vip} via {CLIENT[4]}")
        rig.director._run(lambda: plane.set_local(frozenset(), frozenset([vip])))
        service = rig.add_service()
        rig.director.configure(service.key)
        rig.director.apply(AddServer(service.key, replace(service.entry, endpoint=Endpoint(DIRECTOR[4], 1), weight=0)))
        client = rig._socket("director")
        client.connect((vip, PORT))
        accepted = rig.enter_context(service.listener.accept()[0])
        server = service.key, service.entry.endpoint
        rig.director.apply(DeleteServer(*server))
        plane.ended_connections = lambda: plane.end_local_clients({server: service.entry})
        rig.await_resets(client, accepted)

    def test_fullnat_works_with_a_firewall_mark(self, rig):
        rig.use(FULLNAT)
        service = rig.add_service()
        rule = f"-t mangle -A PREROUTING -d {VIRTUAL[4]} -j MARK --set-mark 7"
        rig.topology.director.shell(f"{program('iptables-legacy')} -w {rule}")
        key = ServiceKey.of_mark(7, ipv6=False)
        rig.director.apply(DeleteService(service.key), AddService(ServiceEntry(key=key)), AddServer(key, service.entry))
        assert sources_of(rig, service) == [DIRECTOR[4]]

    def test_udp_flow_that_began_during_a_firewall_reload_is_repaired(self, rig):
        rig.use(FULLNAT)
        service = rig.add_service()
        key = replace(service.key, protocol=Protocol.UDP)
        rig.director.apply(AddService(ServiceEntry(key=key)), AddServer(key, service.entry))
        hosts = rig.topology.hosts
        client, server = (
            rig.enter_context(hosts[name].socket(socket.AF_INET, socket.SOCK_DGRAM)) for name in ("client", "server")
        )
        server.bind(("", service.entry.endpoint.port))
        server.settimeout(REPLY_S)
        iptables = f"{program('iptables-legacy')} -w -t nat"
        hosts["director"].shell(f"{program('nft')} flush ruleset; {iptables} -F; {iptables} -A POSTROUTING -o x -j MASQUERADE")
        for expected in (CLIENT[4], DIRECTOR[4]):
            client.sendto(b"x", (VIRTUAL[4], PORT))
            assert server.recvfrom(1)[1][0] == expected
            rig.director.observe()
        assert [event.restored for event in rig.director.plane.events()] == [True]

    @pytest.mark.parametrize("family", [4, 6])
    @pytest.mark.parametrize("method", [NAT, FULLNAT])
    def test_client_on_a_backup_reaches_the_local_and_the_remote_server(self, rig, method, family):
        rig.use(method, family)
        node, vip = rig.topology.director, VIRTUAL[family]
        node.ip(f"address del {vip}/{32 if family == 4 else 128} dev lo", f"route add {vip} via {CLIENT[family]}")
        master = rig.topology.client
        master.ip(f"route del {vip}", f"address add {vip} dev lo")
        listener, client = rig._socket("client"), rig._socket("director")
        listener.bind(("", PORT))
        listener.listen()
        client.connect((vip, PORT))
        earlier = Session(client, rig.enter_context(listener.accept()[0]))
        earlier.server.settimeout(REPLY_S)

        rig.director._run(lambda: rig.director.plane.set_local(frozenset(), frozenset([vip])))
        local, remote = rig.add_service(host="director"), rig.add_service(PORT + 1)
        rig.director.configure(local.key)
        rig.director.apply(AddServer(local.key, remote.entry))
        for _ in range(2):
            client = rig._socket("director")
            client.connect((vip, PORT))
        assert all(select.select([each.listener], [], [], REPLY_S)[0] for each in (local, remote))
        assert earlier.works()
        assert rig.director.plane.events() == []
