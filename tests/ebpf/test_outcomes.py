"""The eBPF programs count how the attempts of clients end."""

import asyncio

import pytest
from scapy.layers.inet import TCP, UDP

from relevo.model import Forwarding, Protocol
from relevo.model.plane_state import ClientOutcomes
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    SERVER,
    SERVER_PORT,
    datagram,
    families,
    from_server,
    ip,
    server,
    syn,
)


def state(director):
    return asyncio.run(director.plane.observe())[0]


def play(director, script, family=4):
    """Run segments with these flags. Those of the server begin with "<", and end with "+" if they have data."""
    for word in script.split():
        if not word.startswith("<"):
            director.run(syn(family, flags=word))
            continue
        header = TCP(sport=SERVER_PORT, dport=CLIENT_PORT, flags=word.strip("<+"), options=[("Timestamp", (1, 2))])
        frame = from_server(ip(SERVER[family], CLIENT[family]) / header / (b"x" * word.endswith("+")))
        director.run(frame, director.inside)


@families
@pytest.mark.parametrize(
    ("script", "completed", "without_data"),
    [
        ("S <SA S <SA", 0, 0),
        ("S <RA A", 0, 0),
        ("S <SA RA RA", 1, 0),
        ("S <SA A <A <FA <FA", 1, 1),
        ("S <SA A <R", 1, 1),
        ("S <SA A <FA+", 1, 0),
        ("S <SA A <A+ <FA", 1, 0),
        ("S <SA A FA <FA", 1, 0),
        ("S <SA A A A A A A A A <A <FA", 1, 0),
    ],
)
def test_outcome_of_a_nat_connection_is_counted_once(director, family, script, completed, without_data):
    director.serve(family, Protocol.TCP, server(SERVER[family]))
    play(director, script, family)
    after = state(director)
    assert (after.clients.arrived, after.clients.completed, after.servers[0].ended_without_data) == (1, completed, without_data)


def test_reused_port_with_dr_is_another_attempt_and_its_failure_is_that_of_a_known_client(director):
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.DR))
    play(director, "S A FA S A FA S")
    director.run(syn(client="10.7.9.8"))
    director.advance_time(3.1, idle=True)
    after = state(director)
    assert (after.clients, after.servers[0].ended_without_data) == (ClientOutcomes(4, 4, 2, known_failed=1), None)


@families
def test_udp_flow_is_completed_by_its_first_reply(director, family):
    director.serve(family, Protocol.UDP, server(SERVER[family]))
    for port in (1001, 1001, 1002):
        director.run(datagram(family, port))
        director.run(from_server(ip(SERVER[family], CLIENT[family]) / UDP(sport=SERVER_PORT, dport=1001)), director.inside)
    assert state(director).clients == ClientOutcomes(2, 2, 1, replies=3)
