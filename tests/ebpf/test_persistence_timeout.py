"""A persistence template lasts for its timeout after the end of a connection, on the master and on its peer."""

from __future__ import annotations

import contextlib

import pytest

from relevo.model import Forwarding, Protocol
from relevo.planes.ebpf.layout import ConnectionFlag, SettingFlag, TcpState
from relevo.planes.ebpf.ring_buffer import RingBuffer
from relevo.planes.ebpf.sync.sync_import import SyncImport
from relevo.wire.sync.ipvs_sync import INACTIVE, TEMPLATE
from tests.ebpf.packets import CLIENT_PORT, SECOND, SERVER, Director, server
from tests.ebpf.sync_entries import entry, exported, families, receive

TIMEOUT_S, LONG_S = 200, 800


def template_state(director: Director) -> tuple[int, float]:
    """Return the number of connections of the only template, and its remaining seconds."""
    (template,) = director.templates()
    return template.control, director.expires_in(template)


@pytest.mark.parametrize(("last_segment", "remaining_s"), [("R", TIMEOUT_S - 30), ("FA", TIMEOUT_S - 30), ("A", TIMEOUT_S)])
def test_timeout_starts_at_the_close_or_at_the_deletion_of_an_open_connection(
    director: Director, last_segment: str, remaining_s: int
) -> None:
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.DR), persistence_timeout_s=TIMEOUT_S)
    director.run_segments("S", "A")
    director.advance_time(LONG_S, idle=True)
    director.run_segments(last_segment)
    director.advance_time(30, idle=True)
    director.delete_all_but_templates()
    assert template_state(director) == (0, remaining_s)


def test_earlier_connection_does_not_shorten_the_timeout(director: Director) -> None:
    director.serve(persistence_timeout_s=TIMEOUT_S)
    director.run_segments("S", "A", "FA")
    director.advance_time(30, idle=True)
    director.run_segments("S", "A", "R", port=CLIENT_PORT + 1)
    director.delete_all_but_templates()
    assert template_state(director) == (0, TIMEOUT_S)


@pytest.mark.parametrize(("flags", "sent"), [(SettingFlag.SYNC, [TIMEOUT_S]), (0, [])])
def test_template_is_synced_when_its_connection_closes(director: Director, flags: int, sent: list[int]) -> None:
    director.settings.flags |= flags | SettingFlag.SYNC_TEMPLATES_ONLY
    director.serve(persistence_timeout_s=TIMEOUT_S)
    director.run_segments("S", "A")
    director.advance_time(10, idle=True)
    with contextlib.closing(RingBuffer(director.instance.maps["sync_ring"])) as ring:
        ring.discard_all()
        director.run_segments("R")
        assert [each.seconds for each in exported(ring) if each.is_template] == sent


@families
@pytest.mark.parametrize("closes_here", [True, False])
def test_imported_connection_keeps_its_template_and_restarts_the_timeout(
    director: Director, importer: SyncImport, family: int, closes_here: bool
) -> None:
    servers = server(SERVER[family]), server(SECOND[family])
    key = director.serve(family, Protocol.TCP, *servers, scheduler="rr", persistence_timeout_s=TIMEOUT_S)
    receive(importer, [entry(family), entry(family)], 0.0)
    director.advance_time(LONG_S, idle=True)
    assert template_state(director) == (1, TIMEOUT_S - LONG_S)
    assert director.templates()[0].flags & ConnectionFlag.FOREIGN
    if closes_here:
        director.run_segments("R", family=family)
    else:
        receive(importer, [entry(family, state=TcpState.CLOSE, flags=INACTIVE)], 0.0)
    assert template_state(director) == (0, TIMEOUT_S)
    director.run_segments("S", family=family, port=CLIENT_PORT + 1)
    assert director.server(key, SERVER[family]).active == 1


@pytest.mark.parametrize(("address", "connections"), [(SERVER[4], 1), (SECOND[4], 0)])
def test_imported_connection_keeps_only_a_template_of_its_server(
    director: Director, importer: SyncImport, address: str, connections: int
) -> None:
    director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]), persistence_timeout_s=TIMEOUT_S)
    receive(importer, [entry(to=address, client_port=0, flags=TEMPLATE, seconds=50), entry()], 0.0)
    assert template_state(director) == (connections, 50)


def test_closed_import_creates_no_template(director: Director, importer: SyncImport) -> None:
    director.serve(persistence_timeout_s=TIMEOUT_S)
    receive(importer, [entry(state=TcpState.TIME_WAIT, flags=INACTIVE)], 0.0)
    assert director.templates() == []


@pytest.mark.parametrize("has_local_connection", [False, True])
def test_template_of_imported_connections_only_is_evicted_for_new_clients(
    director: Director, importer: SyncImport, has_local_connection: bool
) -> None:
    director.settings.bucket_mask = 1
    key = director.serve(persistence_timeout_s=TIMEOUT_S)
    receive(importer, [entry()], 0.0)
    director.run_segments("A")
    if has_local_connection:
        director.run_segments("S", "A", port=CLIENT_PORT + 1)
        receive(importer, [entry(client_port=CLIENT_PORT + 2)], 0.0)
    for port in range(1000, 1100):
        director.insert(key, client_port=port)
    assert len(director.templates()) == has_local_connection
