"""The probes and resets for ended connections. ``tests/conformance/ending.py`` tests them with real TCP stacks."""

import pytest
from msgspec.structs import replace

from relevo.model import Endpoint, Forwarding
from relevo.model.ended_connections import ANY_CLIENT, EndedConnection
from relevo.node import reset_packets
from relevo.node.reset_packets import (
    ATTEMPT_S,
    ATTEMPTS,
    BURST,
    BURST_S,
    ConnectionPatterns,
    ConnectionResets,
)
from relevo.wire.tcp import ACK, RST, SYN, Segment

CLIENT, VIP = Endpoint("198.51.100.7", 40000), Endpoint("192.0.2.80", 80)
LOCAL, SERVER = Endpoint("10.0.0.254", 50000), Endpoint("10.0.0.1", 8080)
FULLNAT = EndedConnection(
    client=CLIENT, virtual=VIP, source=LOCAL, destination=SERVER, server=SERVER.address, forwarding=Forwarding.FULLNAT
)
DR = replace(FULLNAT, source=CLIENT, destination=VIP, forwarding=Forwarding.DR)
PROBE = 7000


def probed(connection):
    resets = ConnectionResets(PROBE)
    assert set(resets.add(connection)) == {(CLIENT, VIP), (connection.destination, connection.source)}
    resets.expire(0.0)
    return resets


def responses(resets, *fields, is_outgoing=False):
    return [send.segment for send in resets.receive(Segment(*fields), is_outgoing=is_outgoing)]


def remaining_probes(resets):
    probes = []
    while (now := resets.deadline()) is not None:
        probes += [(now, send.to_server, send.segment.flags) for send in resets.expire(now)]
    return probes


def test_unreachable_ends_get_a_limited_number_of_alternating_probes_and_are_counted():
    resets = ConnectionResets(PROBE)
    resets.add(FULLNAT)
    probes = remaining_probes(resets)
    assert probes[:4] == [(0, False, SYN | ACK), (0, True, SYN), (ATTEMPT_S, False, ACK), (ATTEMPT_S, True, ACK)]
    assert len(probes) == 2 * ATTEMPTS
    assert (resets.total, resets.unconfirmed_clients, resets.unconfirmed_servers) == (1, 1, 1)
    assert responses(resets, SERVER, LOCAL, ACK, 1, 2) == []


def test_probes_stop_when_both_ends_are_closed():
    resets = probed(FULLNAT)
    assert responses(resets, SERVER, LOCAL, ACK, 1, 2) == [Segment(LOCAL, SERVER, RST, 2)]
    assert responses(resets, CLIENT, VIP, RST, 5) == []
    assert [send.to_server for send in resets.expire(ATTEMPT_S)] == [True]
    assert responses(resets, SERVER, LOCAL, RST, 0) == []
    assert resets.expire(2 * ATTEMPT_S) == []
    assert (resets.deadline(), resets.unconfirmed_clients, resets.unconfirmed_servers) == (None, 0, 0)


def test_server_that_has_missed_its_reset_gets_another_one_and_is_counted():
    resets = probed(FULLNAT)
    for _ in range(2):
        assert responses(resets, SERVER, LOCAL, ACK, 1, 2) == [Segment(LOCAL, SERVER, RST, 2)]
    remaining_probes(resets)
    assert resets.unconfirmed_servers == 1


@pytest.mark.parametrize(
    ("flags", "acknowledged", "is_reset"), [(ACK, 2, True), (SYN | ACK, PROBE + 1, True), (SYN | ACK, 2, False), (RST, 0, False)]
)
def test_new_connection_with_the_same_ports_at_the_server_is_not_reset(flags, acknowledged, is_reset):
    resets = probed(FULLNAT)
    assert len(responses(resets, SERVER, LOCAL, flags, 1, acknowledged)) == is_reset
    assert responses(resets, SERVER, LOCAL, ACK, 3, 4) == []


def test_client_is_left_to_a_data_plane_that_resets_it():
    resets = probed(FULLNAT)
    assert responses(resets, CLIENT, VIP, ACK, 1, 2) == []
    assert responses(resets, VIP, CLIENT, RST, 2, is_outgoing=True) == []
    resets.expire(ATTEMPT_S)
    assert resets.take_unanswered() == []


@pytest.mark.parametrize(
    ("servers", "is_reset", "unconfirmed"),
    [({}, True, 1), ({(CLIENT, VIP): "10.0.0.2"}, False, 0), ({(CLIENT, VIP): SERVER.address}, False, 1)],
)
def test_client_without_a_reset_from_the_host_is_reset_only_if_its_port_has_no_entry(servers, is_reset, unconfirmed):
    resets = probed(FULLNAT)
    responses(resets, CLIENT, VIP, ACK, 1, 2)
    resets.expire(ATTEMPT_S)
    assert resets.take_unanswered() == [FULLNAT]
    expected = [Segment(VIP, CLIENT, RST | ACK, 2, 1)] if is_reset else []
    assert [send.segment for send in resets.apply_entries([FULLNAT], servers)] == expected
    assert responses(resets, CLIENT, VIP, ACK, 1, 2) == expected
    remaining_probes(resets)
    assert (resets.take_unanswered(), resets.unconfirmed_clients) == ([], unconfirmed)


def test_client_that_reuses_its_port_during_the_listing_is_not_reset():
    resets = probed(FULLNAT)
    responses(resets, CLIENT, VIP, ACK, 1, 2)
    resets.expire(ATTEMPT_S)
    unanswered = resets.take_unanswered()
    responses(resets, CLIENT, VIP, SYN, 100)
    assert resets.apply_entries(unanswered, {}) == []


@pytest.mark.parametrize("is_listed", [False, True], ids=["during the listing", "after it"])
def test_new_connection_whose_syn_was_not_captured_gets_its_own_lookup(is_listed):
    resets = probed(FULLNAT)
    responses(resets, CLIENT, VIP, ACK, 1, 2)
    resets.expire(ATTEMPT_S)
    unanswered = resets.take_unanswered()
    if is_listed:
        assert resets.apply_entries(unanswered, {})
    assert responses(resets, CLIENT, VIP, ACK, 101, 200) == []
    resets.expire(2 * ATTEMPT_S)
    if not is_listed:
        assert resets.apply_entries(unanswered, {}) == []
    assert [send.segment for send in resets.apply_entries(resets.take_unanswered(), {})] == [
        Segment(VIP, CLIENT, RST | ACK, 200, 101)
    ]


def test_client_whose_segments_are_dropped_is_reset_until_it_reuses_its_port():
    resets = probed(replace(FULLNAT, drops_client=True))
    assert responses(resets, CLIENT, VIP, ACK, 1, 2) == [Segment(VIP, CLIENT, RST | ACK, 2, 1)]
    assert responses(resets, CLIENT, VIP, ACK, 1, 9) == [Segment(VIP, CLIENT, RST | ACK, 9, 1)]
    assert responses(resets, CLIENT, VIP, SYN, 100) == []
    assert responses(resets, CLIENT, VIP, ACK, 101, 200) == []


def test_client_of_a_moved_vip_is_reset_with_the_numbers_of_the_probed_server():
    resets = ConnectionResets(PROBE)
    resets.add(replace(FULLNAT, has_moved=True))
    assert responses(resets, SERVER, LOCAL, ACK, 1, 2) == []
    assert [send.to_server for send in resets.expire(0.0)] == [True]
    assert responses(resets, SERVER, LOCAL, ACK, 5, 2) == [Segment(VIP, CLIENT, RST | ACK, 5, 2), Segment(LOCAL, SERVER, RST, 2)]
    remaining_probes(resets)
    assert (resets.moved, resets.unconfirmed_clients, resets.unconfirmed_servers) == (1, 0, 1)


def test_dr_server_is_reset_with_the_numbers_of_the_client():
    resets = probed(DR)
    assert responses(resets, CLIENT, VIP, SYN, PROBE, is_outgoing=True) == []
    assert responses(resets, VIP, CLIENT, ACK, PROBE, PROBE, is_outgoing=True) == []
    assert responses(resets, CLIENT, VIP, ACK, 50, 2) == [Segment(CLIENT, VIP, RST, 50)]
    assert responses(resets, CLIENT, VIP, RST, PROBE) == []
    assert responses(resets, CLIENT, VIP, RST, 40) == [Segment(CLIENT, VIP, RST, 40)]
    assert [send.to_server for send in resets.expire(ATTEMPT_S)] == [True]
    assert responses(resets, CLIENT, VIP, RST, PROBE + 1) == [Segment(CLIENT, VIP, RST, PROBE + 1)]
    assert responses(resets, CLIENT, VIP, RST, 30) == []
    assert remaining_probes(resets) == []


@pytest.mark.parametrize("connection", [FULLNAT, DR])
def test_segments_of_other_connections_cause_no_reset(connection):
    resets = probed(replace(connection, drops_client=True))
    other_server = Endpoint("10.0.0.2", SERVER.port)
    for ends in ((Endpoint(CLIENT.address, 40001), VIP), (CLIENT, Endpoint(VIP.address, 81)), (other_server, LOCAL)):
        assert responses(resets, *ends, ACK, 1, 2) == []
    remaining_probes(resets)
    assert responses(resets, CLIENT, VIP, ACK, 1, 2) == []


def test_probes_are_paced_and_a_backlog_does_not_delay_a_later_connection():
    resets = ConnectionResets(PROBE)
    for port in range(1, 10 * BURST):
        resets.add(replace(DR, client=Endpoint(CLIENT.address, port)))
    assert len(resets.expire(0.0)) == 2 * BURST
    resets.add(FULLNAT)
    assert (resets.expire(BURST_S / 2), resets.deadline()) == ([], BURST_S)
    assert resets.expire(BURST_S)[0].connection is FULLNAT


def test_connection_that_is_ended_twice_is_still_reset_after_its_first_attempts_are_over():
    resets = probed(replace(FULLNAT, drops_client=True))
    responses(resets, SERVER, LOCAL, RST, 1)
    responses(resets, CLIENT, VIP, RST, 1)
    resets.add(replace(FULLNAT, drops_client=True))
    resets.expire(ATTEMPT_S)
    assert responses(resets, SERVER, LOCAL, ACK, 1, 2)
    assert responses(resets, CLIENT, VIP, ACK, 1, 2)


OTHER = Endpoint("192.0.2.80", 81)
PATTERN = EndedConnection(
    client=ANY_CLIENT, virtual=VIP, source=ANY_CLIENT, destination=VIP, server="10.0.0.1", forwarding=Forwarding.DR
)


def test_reset_from_the_service_matches_once_and_within_the_limit(monkeypatch):
    patterns = ConnectionPatterns()
    patterns.add(PATTERN, 10)
    assert not patterns.match(Segment(VIP, CLIENT, RST | ACK, 1))
    assert not patterns.match(Segment(OTHER, CLIENT, RST, 1))
    assert patterns.match(Segment(VIP, CLIENT, RST, 1)) == {replace(PATTERN, client=CLIENT, source=CLIENT)}
    assert not patterns.match(Segment(VIP, CLIENT, RST, 1))
    monkeypatch.setattr(reset_packets, "MAX_MATCHES", 1)
    assert not patterns.match(Segment(VIP, OTHER, RST, 1))


def test_pattern_expires():
    patterns = ConnectionPatterns()
    patterns.add(PATTERN, 10)
    patterns.expire(11.9)
    assert patterns.deadline() == 12
    patterns.expire(12)
    assert patterns.deadline() is None
