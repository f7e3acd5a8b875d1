"""Each connection of the eBPF data plane has exactly one record in the connection log."""

from __future__ import annotations

import asyncio
import mmap
import time
from collections.abc import Iterator

import pytest

from relevo.model import Endpoint, Forwarding, Protocol
from relevo.model.connection_log import RECORD
from relevo.model.service_table import DeleteServer
from relevo.planes.ebpf.connection_log import LogMaps
from relevo.planes.ebpf.layout import ConnectionFlag, TcpState
from tests.blocking_plane import BlockingPlane
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    PORT,
    REDIRECT,
    SERVER,
    SERVER_PORT,
    VIRTUAL,
    Director,
    datagram,
    families,
    server,
    server_segment,
    syn,
)


@pytest.fixture
def log(director: Director) -> Iterator[BlockingPlane]:
    plane = BlockingPlane(director.plane)
    plane.logged()
    yield plane
    director.delete_all()
    leaked = [*director.instance.maps["log_starts"].keys()]
    plane.logged(enabled=False)
    assert (leaked, sorted(pin.name for pin in director.path.glob("maps/log_*"))) == ([], ["log_ring_outer", "log_starts_outer"])


def exchange(director: Director, segments: str, family: int = 4) -> None:
    """Run segments with these TCP flags: the client's in upper case, and the server's in lower case."""
    for flags in segments.split():
        if flags.isupper():
            director.run(syn(family, flags=flags))
        else:
            director.run(server_segment(family, flags.upper()), director.inside)


def expire(director: Director) -> None:
    for slot, _ in director.entries():
        director.change(slot, expires=director.instance.jiffies())
    time.sleep(1 / director.settings.hz)  # a start within the last jiffy would be that of a newer connection
    director.instance.sweep()


def ends(log: BlockingPlane) -> str:
    return " ".join(record.end for record in log.logged())


def test_connection_that_xdp_opens_has_a_start_time(director: Director, log: BlockingPlane) -> None:
    director.serve()
    director.xdp(syn())
    assert len([*director.instance.maps["log_starts"].keys()]) == 1


@families
def test_record_has_the_endpoints_and_the_duration(director: Director, log: BlockingPlane, family: int) -> None:
    director.serve(family)
    started = time.monotonic()
    exchange(director, "S sa A", family)
    time.sleep(0.02)
    exchange(director, "FA fa A", family)
    (record,) = log.logged()
    endpoints = Endpoint(CLIENT[family], CLIENT_PORT), Endpoint(VIRTUAL[family], PORT), Endpoint(SERVER[family], SERVER_PORT)
    assert (record.protocol, record.client, record.service, record.server, record.bytes_in) == (Protocol.TCP, *endpoints, None)
    assert 0.02 <= record.duration_s <= time.monotonic() - started


@pytest.mark.parametrize(
    ("forwarding", "segments", "at_once", "at_expiry"),
    [
        ("NAT", "S sa A fa FA FA a R", "closed", ""),
        ("NAT", "S sa A R R sa", "client_reset", ""),
        ("NAT", "S sa A r", "server_reset", ""),
        ("NAT", "S ra", "connect_failed", ""),
        ("NAT", "S S", "", "connect_failed"),
        ("NAT", "S sa A FA", "", "timeout"),
        ("NAT", "S sa A FA fa S sa A", "closed", "timeout"),
        ("NAT", "S sa A fa S sa A r", "closed server_reset", ""),
        ("NAT", "S a R S sa A FA fa", "closed", ""),  # the server had the port in TIME_WAIT
        ("DR", "S A FA A S A FA R", "closed closed", ""),
        ("TUN", "S A FA S A", "closed", "timeout"),
    ],
)
def test_tcp_connection_is_logged_once(
    director: Director, log: BlockingPlane, forwarding: str, segments: str, at_once: str, at_expiry: str
) -> None:
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding[forwarding]), persistence_timeout_s=5)
    exchange(director, segments)
    assert ends(log) == at_once
    expire(director)
    assert ends(log) == at_expiry


def test_udp_flow_lasts_until_its_last_datagram(director: Director, log: BlockingPlane) -> None:
    director.serve(4, Protocol.UDP)
    director.run(datagram())
    expire(director)
    assert [(each.protocol, each.end, each.duration_s) for each in log.logged()] == [(Protocol.UDP, "timeout", 0)]


def test_eviction_drop_and_server_removal_are_distinguished(director: Director, log: BlockingPlane) -> None:
    key, removed = director.serve(), Endpoint(SERVER[4], SERVER_PORT)
    director.fill(key, TcpState.SYN_RECV)
    exchange(director, "S sa A")
    assert ends(log) == "evicted"
    director.delete_all()
    assert ends(log).split() == ["dropped"] * 16
    exchange(director, "S sa A")
    director.apply(DeleteServer(key, removed))
    exchange(director, "A")
    assert [(each.end, each.server) for each in log.logged()] == [("server_removed", removed)]


def test_synced_connection_is_logged_only_by_a_node_that_forwards_it(director: Director, log: BlockingPlane) -> None:
    key = director.serve()
    for port in (CLIENT_PORT, 2000):
        director.insert(key, client_port=port, flags=ConnectionFlag.FOREIGN)
    exchange(director, "FA fa")
    expire(director)
    assert [(each.client.port, each.end, each.duration_s) for each in log.logged()] == [(CLIENT_PORT, "closed", None)]


def test_next_balancer_keeps_records_and_start_times(director: Director, log: BlockingPlane) -> None:
    director.serve()
    exchange(director, "S ra S")
    LogMaps(director.instance).set_enabled(True)
    exchange(director, "ra")
    assert [each.duration_s is not None for each in log.logged()] == [True, True]


def test_full_ring_counts_lost_records_and_forwarding_continues(
    director: Director, log: BlockingPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("relevo.planes.ebpf.connection_log.RING_SIZE", mmap.PAGESIZE)
    log.logged(enabled=False)
    log.logged()
    director.serve()
    count = mmap.PAGESIZE // RECORD.size + 5
    assert {director.run(frame)[0] for frame in [bytes(syn(flags=flags)) for flags in "SAR"] * count} == {REDIRECT}
    first, second = (asyncio.run(director.plane.read_log(enabled=True)) for _ in range(2))
    assert (len(first.records) // RECORD.size + first.lost, first.lost >= 5, second.lost) == (count, True, 0)
