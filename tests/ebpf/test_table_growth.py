"""The connection table starts small, and grows without refusing or losing a connection."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import itertools
import os
from collections import Counter
from collections.abc import Iterator
from typing import Any
from unittest import mock

import pytest

from relevo.host.available_memory import AvailableMemory
from relevo.host.running_kernel import kernel_version
from relevo.model import Forwarding, Protocol
from relevo.planes.ebpf import connection_table, syscall
from relevo.planes.ebpf.connection_table import GROW_AT, MEMORY_RESERVE, SEGMENT_SIZE, SEGMENTS, ConnectionTable
from relevo.planes.ebpf.control_calls import Outcome
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import BUCKET_SLOTS, SEGMENT_BUCKETS, Bucket, ConnectionFlag, TcpState
from relevo.planes.ebpf.loader.map_sizes import Sizes
from relevo.planes.ebpf.loader.pins import remove_pins
from tests.ebpf.packets import PORT, SERVER, Director, random_clients, server, syn, syn_from
from tests.scale import sized
from tests.support.waiting import wait_until

BUCKETS = sized(512, SEGMENT_BUCKETS)
"""The buckets of each segment that the programs use."""
SLOTS = BUCKETS * BUCKET_SLOTS


@pytest.fixture(scope="module")
def default_director(ebpf: None) -> Iterator[Director]:
    with contextlib.closing(Director(Sizes())) as created:
        yield created


@pytest.fixture
def director(default_director: Director) -> Iterator[Director]:
    with default_director.activate():
        default_director.settings.bucket_mask = BUCKETS - 1
        reopen(default_director)
        yield default_director
        default_director.plane._stop_grower()


def reopen(director: Director) -> ConnectionTable:
    """Open the table from its pins, as the next daemon does."""
    instance = director.instance
    instance.connection_table.close()
    instance.connection_table = ConnectionTable(instance.path, instance.maps, instance.settings)
    instance.connection_table.set_limit(Sizes().buckets())
    return instance.connection_table


def established(director: Director, count: int) -> list[bytes]:
    """Return connections of different clients to a new service, as a peer syncs them."""
    director.insert(director.serve(), flags=ConnectionFlag.FOREIGN)
    entry = director.connection()
    director.delete_all()
    entry.expires = 900 * director.settings.hz
    return [bytes(entry)[:13] + number.to_bytes(3, "big") + bytes(entry)[16:] for number in range(count)]


def outcomes(director: Director, connections: list[bytes]) -> set[Outcome]:
    return {outcome for outcome, _ in director.instance.insert(connections)}


@pytest.mark.skipif(kernel_version() < (6, 4), reason="this kernel reports the maximum size of a map, not its allocated memory")
def test_default_maps_take_at_most_30_megabytes(director: Director) -> None:
    total = 0
    for opened in director.instance.maps.values():
        with open(f"/proc/self/fdinfo/{opened.descriptor}") as file:
            info = dict(line.split(":") for line in file)
        cpus = syscall._possible_cpus() if int(info["map_type"]) in syscall.PER_CPU_TYPES else 1
        total += int(info["memlock"]) // cpus * min(cpus, 2)  # as on a host with two CPUs
    assert SEGMENT_SIZE < total <= 30e6


def test_backup_grows_to_the_configured_size_and_refuses_no_connection(director: Director) -> None:
    connections, table = established(director, sized(3, 4) * SLOTS), director.instance.connection_table
    director.instance.insert(connections[: SLOTS // 8])
    assert len(table.segments) == 1
    inserted = director.instance.insert(connections)
    assert len(table.segments) == 8
    assert ["69 MB" in event.text for event in table.events() + table.events()] == [True]

    remove_pins(director.path / SEGMENTS)
    assert director.instance.restore_pins()
    table = reopen(director)
    assert director.instance.insert(connections) == [(Outcome.UPDATED, slot) for _, slot in inserted]
    assert [slot for slot, _ in director.instance.entries()] == sorted(slot for _, slot in inserted)

    expired = [connection[:44] + bytes(4) + connection[48:] for connection in connections]
    assert outcomes(director, expired) == {Outcome.UPDATED}
    assert director.instance.sweep() == len(connections)
    for segment in table.segments:
        _, memory = next(segment.chunks(BUCKETS))
        assert not any(bucket.spilled for bucket in (Bucket * BUCKETS).from_buffer(memory))


def test_lookups_skip_earlier_sizes_only_after_a_sweep_has_filled_the_filters(director: Director) -> None:
    connections = established(director, 2 * SLOTS)
    table = director.instance.connection_table
    slots = []
    for count in (SLOTS // 2, 2 * SLOTS):  # two doublings, and then another one
        slots += [slot for _, slot in director.instance.insert(connections[len(slots) : count])]
        unchanged = [(Outcome.UPDATED, slot) for slot in slots]
        assert director.settings.filtered_mask < director.settings.segment_mask
        assert director.instance.insert(connections[:count]) == unchanged
        director.instance.sweep()
        assert director.settings.filtered_mask == director.settings.segment_mask
        assert director.instance.insert(connections[:count]) == unchanged

    for segment in table.segments:
        for index in range(BUCKETS):
            key = index.to_bytes(4, "little")
            bucket = Bucket.from_buffer_copy(segment.lookup(key))
            bucket.earlier_filter = 0
            segment.update(key, bytes(bucket))
    assert outcomes(director, connections[-SLOTS // 8 :]) == {Outcome.UPDATED}
    assert Outcome.INSERTED in outcomes(director, connections[: SLOTS // 8])


@pytest.mark.parametrize("swept", [False, True], ids=["before the sweep", "after the sweep"])
def test_xdp_opens_each_connection_once_while_the_table_grows(director: Director, swept: bool) -> None:
    director.serve()
    template = bytearray(bytes(syn()))
    syns = [syn_from(template, client, port) for client, port in random_clients(4, SLOTS // 2, seed=1)]
    earlier, xdp = syns[: SLOTS // 3], director.instance.programs["relevo_xdp"]
    for frame in earlier:
        syscall.test_run(xdp, frame)
    director.instance.connection_table.make_room()
    assert director.settings.segment_mask
    if swept:
        director.instance.sweep()
    for frame in syns:
        syscall.test_run(xdp, frame)
    assert len(director.connections()) == len(syns)
    for frame in syns:
        director.run(frame)
    assert len(director.connections()) == len(syns)


def test_syn_flood_grows_the_table_and_established_connections_continue(director: Director) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.FULLNAT), persistence_timeout_s=60)
    director.serve(port=PORT + 1)
    asyncio.run(director.plane.observe())
    table, flood = director.instance.connection_table, syn()
    flood.dport += 1
    frame, sources, ports, forwarded = bytes(flood), itertools.count(), itertools.count(1024), {}

    def flood_and_connect() -> bool:
        for source in itertools.islice(sources, SLOTS // 8):
            director.run(frame[:27] + source.to_bytes(3, "big") + frame[30:])
        port = next(ports)
        director.run_segments("S", port=port)
        forwarded[port] = director.tc(syn(port=port, flags="A")).packet
        director.instance.sweep()
        return len(table.segments) == 8

    wait_until(flood_and_connect, 120, "the table has its full size")
    evicted = director.instance.reasons()[Reason.COUNT_EVICTED]
    while director.instance.reasons()[Reason.COUNT_EVICTED] < evicted + 100:
        flood_and_connect()
    assert len(table.segments) == 8
    assert {port: director.tc(syn(port=port, flags="A")).packet for port in forwarded} == forwarded
    states = Counter(entry.state for _, entry in director.instance.entries() if not entry.flags & ConnectionFlag.TEMPLATE)
    assert states[TcpState.ESTABLISHED] == len(forwarded)
    assert director.server(key).templates == 1


@pytest.mark.parametrize("cause", ["limit", "kernel"])
def test_memory_shortage_is_a_problem_until_the_table_has_grown(director: Director, cause: str) -> None:
    connections, table = established(director, SLOTS // 2), director.instance.connection_table
    shortage = {
        "limit": mock.patch.object(AvailableMemory, "read", return_value=SEGMENT_SIZE + MEMORY_RESERVE - 1),
        "kernel": mock.patch.object(syscall.Map, "update_many", side_effect=OSError(errno.ENOMEM, "out of memory")),
    }
    with mock.patch.object(connection_table, "RETRY_S", 0.05), shortage[cause]:
        director.instance.insert(connections[: SLOTS // 4])
        assert table.events() == [], "the table still has enough room"
        inserted = director.instance.insert(connections)
        asyncio.run(director.plane.observe())
        (problem,) = [event for event in director.plane.events() if event.subject]
        assert (problem.subject, "beyond 9 MB" in problem.text) == ("memory", True)
    wait_until(lambda: len(table.segments) == 4, 30, "the table has grown")
    assert not any(event.subject for event in table.events())
    assert [slot for _, slot in director.instance.insert(connections)] == [slot for _, slot in inserted]


def test_daemon_that_is_killed_at_any_step_of_growth_leaves_all_connections(director: Director) -> None:
    connections = established(director, int(3 * GROW_AT * SLOTS))
    director.instance.connection_table.set_limit(2 * SEGMENT_BUCKETS)
    assert outcomes(director, connections) == {Outcome.INSERTED}
    bpf, calls = syscall.bpf, itertools.count()

    def exit_after_step(*arguments: Any) -> int:
        result = bpf(*arguments)
        return os._exit(0) if next(calls) == step else result

    for step in range(100):  # noqa: B007
        table = reopen(director)
        if len(table.segments) == 4:
            break
        if not (child := os.fork()):
            try:
                with mock.patch.object(syscall, "bpf", exit_after_step):
                    table.make_room()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        table = reopen(director)
        table.set_limit(0)
        assert outcomes(director, connections) == {Outcome.UPDATED}
        assert len(list((director.path / SEGMENTS).iterdir())) == len(table.segments) - 1
        assert director.instance.maps["segments"].lookup(len(table.segments).to_bytes(4, "little")) is None
    assert 5 < step < 99
