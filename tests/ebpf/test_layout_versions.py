"""Pinned maps of another layout are replaced, and the log says so."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.ebpf.layout import Connection, TcpState, packed, port_to_network
from relevo.planes.ebpf.loader.pins import remove_pins
from relevo.planes.ebpf.plane import EbpfPlane
from relevo.planes.registry import BPF_FILE_SYSTEM
from tests.ebpf.rig import SMALL

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
SERVER = Endpoint("10.0.0.11", 8080)


@pytest.fixture
def path(ebpf: None) -> Iterator[Path]:
    """An instance with one connection."""
    directory = BPF_FILE_SYSTEM / "relevo" / f"layout-{os.getpid()}"
    with_a_connection(directory)
    yield directory
    remove_pins(directory)


def with_a_connection(path: Path) -> None:
    plane = EbpfPlane(path, SMALL, attach=False)
    asyncio.run(plane.apply([AddService(ServiceEntry(key=KEY)), AddServer(KEY, ServerEntry(endpoint=SERVER))]))
    instance, table = plane.open()
    entry = Connection()
    entry.client.bytes[:], entry.virtual.bytes[:] = packed("198.51.100.7"), packed(KEY.endpoint.address)
    entry.client_port, entry.virtual_port = port_to_network(40_000), port_to_network(80)
    entry.protocol, entry.state, entry.expires = 6, TcpState.ESTABLISHED, 1000 * instance.settings.hz
    server = table.services[KEY].servers[0]
    entry.server, entry.generation = server.number, server.value.generation
    instance.insert([bytes(entry)])
    asyncio.run(plane.close())


@pytest.mark.parametrize(("version", "is_adopted"), [(17, True), (16, False)])
def test_only_maps_with_the_layout_of_the_release_are_adopted(path: Path, version: int, is_adopted: bool) -> None:
    plane = EbpfPlane(path, SMALL, attach=False)
    plane.open()[0].settings.version = version
    asyncio.run(plane.close())
    restarted = EbpfPlane(path, SMALL, attach=False)
    servers = [connection.server for connection in asyncio.run(restarted.connections())]
    is_reported = any("replaced the pinned maps" in event.text for event in restarted.events())
    asyncio.run(restarted.close())
    assert (servers, is_reported) == (([SERVER], False) if is_adopted else ([], True))
