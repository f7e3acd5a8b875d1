"""The master's table of local connections, and its copy on a peer. ``tests/netns/test_local_resets.py`` has real sockets."""

import random

import pytest

from relevo.model import Endpoint
from relevo.model.cluster_commands import ShareConnections, SharingRefusal
from relevo.model.ended_connections import SequenceNumbers
from relevo.model.local_connections import LocalConnection, ResetScope
from relevo.node.cluster import cluster_command
from relevo.node.local_connections import replication
from relevo.node.local_connections.connection_table import MAX_DRIFT_BYTES, MAX_FAILURES, MAX_MEASUREMENTS, ConnectionTable
from relevo.node.local_connections.replication import MAX_AGE_S, ReceivedRecords, SentRecords
from relevo.wire.netlink.sock_diag import socket_id_of
from relevo.wire.sync import shared_connections
from tests.scale import seeds
from tests.unit.config.compile_shortcuts import compiled, messages

VIP, VIP6, MASTER = "192.0.2.80", "2001:db8:1111:2222:3333:4444:5555:6666", "192.0.2.1"
KEYS = "directors 192.0.2.1 192.0.2.2\ndirectors_key file:/key"
INSTANCE = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\nreset_connections\nvirtual_ipaddress {{\n{VIP}\n}}\n}}\n"
SERVICE = "virtual_server %s {\nprotocol %s\nreal_server 10.0.0.1 80 {\n}\n}\n"
NUMBERS = SequenceNumbers(1, (1 << 32) - 1)


def scope(settings="", services=""):
    return ResetScope(compiled(f"global_defs {{\n{settings}\n}}\n{INSTANCE}{services}").configuration)


def connection(port, vip=VIP, client="198.51.100.7"):
    return LocalConnection(Endpoint(vip, 80), Endpoint(client, port))


def records(ports):
    return frozenset(shared_connections.encode(connection(port), None) for port in ports)


@pytest.mark.parametrize(
    ("settings", "service", "covered"),
    [
        ("", (f"{VIP} 80", "TCP"), [22]),
        ("", (f"{VIP} 80", "UDP"), [22, 80]),
        ("", ("192.0.2.81 80", "TCP"), [22, 80]),
        ("data_plane proxy", (f"{VIP} 80", "TCP"), [22, 80]),
        ("", ("fwmark 1", "TCP"), [22, 80]),
        ("lvs_sync_daemon eth0 V", ("fwmark 1", "TCP"), []),
    ],
)
def test_ports_that_the_next_master_may_forward_are_not_reset(settings, service, covered):
    selected = scope(settings, SERVICE % service)
    assert [port for port in (22, 80) if selected.covers(Endpoint(VIP, port))] == covered
    assert not selected.covers(Endpoint(MASTER, 22))


@pytest.mark.parametrize(("settings", "warns"), [("", True), ("directors 192.0.2.1 192.0.2.2", True), (KEYS, False)])
def test_check_warns_if_a_crash_is_not_covered(settings, warns):
    result = compiled(f"global_defs {{\n{settings}\n}}\n{INSTANCE}")
    assert any(each.startswith("warning: reset_connections needs") for each in messages(result)) == warns


def test_numbers_are_measured_once_and_again_after_much_traffic():
    table, socket_id = ConnectionTable(scope()), socket_id_of(connection(1))
    others = socket_id_of(connection(2, client=VIP)), socket_id_of(connection(3, vip=MASTER))
    table.update(dict.fromkeys((socket_id, *others), 0))
    assert table.records() == {VIP: records([1])}
    assert table.take_unmeasured() == {connection(1): socket_id}
    table.set_numbers(socket_id, NUMBERS)
    assert table.records() == {VIP: {shared_connections.encode(connection(1), NUMBERS)}}
    for traffic, is_due in ((MAX_DRIFT_BYTES, False), (MAX_DRIFT_BYTES + 1, True), (MAX_DRIFT_BYTES + 2, False)):
        table.update_traffic({socket_id: traffic})
        assert bool(table.take_unmeasured()) == is_due
    table.update({})
    assert (table.records(), table.numbers_of(socket_id)) == ({}, None)


def test_failed_measurement_is_repeated_a_few_times():
    table, socket_id = ConnectionTable(scope()), socket_id_of(connection(1))
    table.update({socket_id: 0})
    for _ in range(MAX_FAILURES):
        assert table.take_unmeasured() == {connection(1): socket_id}
        table.record_failure(socket_id)
    assert table.take_unmeasured() == {}


def test_measurements_are_spread_over_several_listings():
    table = ConnectionTable(scope())
    table.update({socket_id_of(connection(port)): 0 for port in range(MAX_MEASUREMENTS + 1)})
    assert [len(table.take_unmeasured()) for _ in range(3)] == [MAX_MEASUREMENTS, 1, 0]


@pytest.mark.parametrize("seed", seeds(5, 100))
def test_copy_is_complete_after_any_update_without_an_error(seed):
    """Commands are lost before or after their execution, and the peer restarts or hears another master."""
    draw = random.Random(seed)
    sent, received, ports = SentRecords(VIP), ReceivedRecords(), [1]

    def deliver(changes):
        if draw.random() < 0.05:
            return False
        return received.receive(MASTER, changes, 0) is None and draw.random() > 0.05

    for _ in range(60):
        if draw.random() < 0.7:
            ports = draw.sample(range(150), draw.randrange(1, 150))
        if draw.random() < 0.1:
            received = ReceivedRecords()
        if draw.random() < 0.1:
            received.receive("192.0.2.3", ShareConnections(VIP, 0, tuple(records([999]))), 0)
        if not all(map(deliver, sent.changes(records(ports)))):
            sent = SentRecords(VIP)
            continue
        assert received.counts(0) == {VIP: len(ports)}
        if draw.random() < 0.3:
            assert received.take(VIP, 0).keys() == set(map(connection, ports))


def test_new_master_without_connections_deletes_the_copy_and_then_sends_nothing():
    sent, received = SentRecords(VIP), ReceivedRecords()
    received.receive("192.0.2.3", ShareConnections(VIP, 0, tuple(records([1]))), 0)
    (changes,) = sent.changes(frozenset())
    assert (received.receive(MASTER, changes, 0), received.counts(0), list(sent.changes(frozenset()))) == (None, {}, [])


def test_invalid_excessive_and_old_lists_are_not_used(monkeypatch):
    monkeypatch.setattr(replication, "MAX_RECORDS", 2)
    received = ReceivedRecords()
    assert received.receive(MASTER, ShareConnections(VIP, 0, tuple(records([1, 2]))), 0) is None
    for added in ((b"short",), tuple(records([3]))):
        assert received.receive(MASTER, ShareConnections(VIP, 1, added), 0) is SharingRefusal.INVALID
    assert received.counts(MAX_AGE_S) == {VIP: 2}
    assert received.take(VIP, MAX_AGE_S + 1) == {}


def test_largest_command_fits_in_a_datagram_and_keeps_the_numbers():
    connections = {connection(port, VIP6, "2001:db8::7"): NUMBERS for port in range(shared_connections.RECORDS_PER_COMMAND)}
    (changes,) = SentRecords(VIP6).changes(frozenset(shared_connections.encode(*each) for each in connections.items()))
    assert cluster_command.fits(ShareConnections(VIP6, (1 << 32) - 1, changes.added))
    received = ReceivedRecords()
    received.receive(MASTER, changes, 0)
    assert received.take(VIP6, 0) == connections
