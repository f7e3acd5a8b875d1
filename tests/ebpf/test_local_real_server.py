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
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import SettingFlag
from tests.ebpf.packets import CLIENT, CLIENT_PORT, LOCAL, PASS, PORT, SERVER, SHOT, VIRTUAL, Director, from_client, ip, server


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
    assert director.table._snat_addresses.read_range(value.snat_first, 1) == ("10.2.0.77",)
