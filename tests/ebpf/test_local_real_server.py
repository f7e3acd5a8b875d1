"""A node that is both director and real server, and changes to the node's addresses."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterator

import pytest
from scapy.layers.inet import TCP

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServiceEntry
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import ConnectionFlag, SettingFlag, TcpState, packed
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    LOCAL,
    PASS,
    PORT,
    REDIRECT,
    SERVER,
    SERVER_PORT,
    SHOT,
    VIRTUAL,
    Director,
    from_client,
    from_server,
    ip,
    local_port,
    server,
    syn,
)


@contextlib.contextmanager
def listening() -> Iterator[None]:
    with socket.create_server(("", PORT)):
        yield


@pytest.fixture
def backup(director: Director) -> Director:
    """A director that is also one of its own DR real servers, while another node has the VIP."""
    key = ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], PORT))
    servers = [server(address, forwarding=Forwarding.DR) for address in (LOCAL[4], SERVER[4])]
    director.apply(AddService(ServiceEntry(key=key)), *(AddServer(key, each) for each in servers))
    asyncio.run(director.plane.set_local(frozenset(), frozenset((VIRTUAL[4],))))
    return director


def send_segment(director: Director, flags: str) -> tuple[int, dict[Reason, int]]:
    packet = from_client(ip(CLIENT[4], VIRTUAL[4]) / TCP(sport=CLIENT_PORT, dport=PORT, flags=flags))
    result = director.tc(packet)
    return result.verdict, result.reasons


def test_backup_serves_packets_forwarded_by_the_master(backup: Director) -> None:
    assert backup.settings.flags & SettingFlag.SERVES_ITSELF
    with listening():
        assert send_segment(backup, "S") == (PASS, {Reason.PASS_CLOSED: 1})


@pytest.mark.parametrize("flags", ["S", "A"])
def test_packet_without_a_matching_socket_is_dropped_until_takeover(backup: Director, flags: str) -> None:
    """These packets arrive just before the data plane opens the service. The kernel would reset another server's connection."""
    with listening() if flags == "A" else contextlib.nullcontext():
        assert send_segment(backup, flags) == (SHOT, {Reason.DROP_NOT_YET: 1})


def test_backup_without_a_local_server_drops_all_packets(backup: Director) -> None:
    backup.settings.flags &= ~SettingFlag.SERVES_ITSELF
    with listening():
        assert send_segment(backup, "S") == (SHOT, {Reason.DROP_NOT_YET: 1})


def test_snat_source_follows_the_node_address(director: Director, monkeypatch: pytest.MonkeyPatch) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.FULLNAT))
    before = director.server(key).snat_first
    monkeypatch.setattr(director.table, "_source_towards", lambda address: "10.2.0.77")
    director.table.refresh_addresses()
    value = director.server(key)
    assert value.snat_first != before
    assert director.table.snat_addresses.read_range(value.snat_first, 1) == ("10.2.0.77",)


def egress_verdict(director: Director, to: str = CLIENT[4], port: int = CLIENT_PORT) -> int:
    reply = from_server(ip(LOCAL[4], to) / TCP(sport=SERVER_PORT, dport=port, flags="A"))
    return syscall.test_run(director.instance.programs["relevo_tc_egress"], bytes(reply)).value


def test_backup_leaves_the_replies_of_synced_connections_to_the_master(director: Director) -> None:
    key = director.serve(4, Protocol.TCP, server(LOCAL[4]))
    director.insert(key, flags=ConnectionFlag.FOREIGN)
    director.insert(key, client_port=1000)
    assert egress_verdict(director) == REDIRECT
    asyncio.run(director.plane.set_local(frozenset(), frozenset((VIRTUAL[4],))))
    assert (egress_verdict(director), egress_verdict(director, port=1000)) == (PASS, REDIRECT)


def test_fullnat_leaves_the_port_of_the_client_free_for_direct_connections(director: Director) -> None:
    director.serve(4, Protocol.TCP, server(LOCAL[4], forwarding=Forwarding.FULLNAT))
    assert director.tc(syn()).reasons == {Reason.PASS_LOCAL: 1}
    assert egress_verdict(director) == PASS
    assert egress_verdict(director, port=local_port(director.connection())) == REDIRECT


@pytest.mark.parametrize(
    ("state", "flags", "remaining"), [(TcpState.TIME_WAIT, "S", 0), (TcpState.TIME_WAIT, "SA", 1), (TcpState.FIN_WAIT, "S", 1)]
)
def test_direct_connection_replaces_only_a_closed_one(director: Director, state: TcpState, flags: str, remaining: int) -> None:
    director.insert(director.serve(4, Protocol.TCP, server(LOCAL[4])), state)
    packet = from_client(ip(CLIENT[4], LOCAL[4]) / TCP(sport=CLIENT_PORT, dport=SERVER_PORT, flags=flags))
    assert director.run(packet) == (PASS, bytes(packet))
    assert len(director.connections()) == remaining


def test_ipsec_client_has_the_vip_as_its_source(director: Director) -> None:
    director.serve(4, Protocol.TCP, server(LOCAL[4]))
    director.instance.maps["policies"].update((128).to_bytes(4, "little") + packed(CLIENT[4]), bytes(4))
    assert socket.inet_ntoa(director.tc(syn()).packet[12:16]) == VIRTUAL[4]


def test_loopback_source_opens_no_connection(director: Director) -> None:
    director.serve()
    frame = bytes(12) + bytes(syn(client="127.0.0.1"))[12:]
    assert director.tc(frame, socket.if_nametoindex("lo")).reasons == {Reason.PASS_MARTIAN: 1}
