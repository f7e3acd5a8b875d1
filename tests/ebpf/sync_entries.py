"""Builds, imports and reads the entries of connection sync."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest

from relevo.planes.ebpf.layout import TcpState
from relevo.planes.ebpf.ring_buffer import RingBuffer
from relevo.planes.ebpf.sync.sync_import import SyncImport
from relevo.wire.sync import ipvs_sync
from relevo.wire.sync.ipvs_sync import Entry
from tests.ebpf.packets import CLIENT, CLIENT_PORT, PORT, SERVER, SERVER_PORT, VIRTUAL

ALL = 1 << 30
families = pytest.mark.parametrize("family", [4, 6])


def entries(records: list[bytes]) -> list[Entry]:
    """Records as the wire codec decodes them."""
    found = [ipvs_sync.decode(message) for message in ipvs_sync.assemble(1, records)]
    assert not any(each.dropped for each in found)
    return [entry for each in found for entry in each.entries]


def exported(ring: RingBuffer) -> list[Entry]:
    return entries(ring.read(ALL))


def packed(address: str) -> bytes:
    return ip_address(address).packed


def entry(family: int = 4, *, to: str = "", **fields: Any) -> Entry:
    """Return an entry of an established connection to the default server, changed by ``fields``."""
    defaults: dict[str, Any] = {
        "protocol": 6,
        "client": packed(CLIENT[family]),
        "client_port": CLIENT_PORT,
        "virtual": packed(VIRTUAL[family]),
        "virtual_port": PORT,
        "server": packed(to or SERVER[family]),
        "server_port": SERVER_PORT,
        "state": TcpState.ESTABLISHED,
        "seconds": 900,
    }
    return Entry(**(defaults | fields))


def receive(importer: SyncImport, entries: list[Entry], now: float) -> None:
    assert importer.receive(list(ipvs_sync.assemble(1, map(ipvs_sync.encode, entries))), 1, now) == len(entries)
