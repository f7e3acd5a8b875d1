"""The packets that the programs drop between a stop and the next start."""

import pytest
from scapy.layers.inet import TCP, UDP

from relevo.model import Forwarding, Protocol
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.layout import TcpState
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    LOCAL,
    NOW,
    PASS,
    SERVER,
    SERVER_PORT,
    SHOT,
    datagram,
    families,
    from_server,
    ip,
    local_port,
    reuse_server_slot,
    server,
    syn,
)


@pytest.fixture
def stop(director, monkeypatch):
    """Return a function that replaces the TC program until a deadline."""
    deadlines = director.instance.maps["restart_deadline"]

    def until(deadline):
        deadlines.update(bytes(4), deadline.to_bytes(4, "little"))
        monkeypatch.setattr(director, "_tc", director.instance.programs["relevo_tc_stopped"])

    yield until
    deadlines.update(bytes(4), bytes(4))


@families
@pytest.mark.parametrize("forwarding", [Forwarding.NAT, Forwarding.FULLNAT])
def test_only_segments_of_known_connections_are_dropped(director, stop, family, forwarding):
    director.serve(family, Protocol.TCP, server(SERVER[family], forwarding=forwarding))
    director.serve(family, Protocol.UDP)
    director.run(syn(family))
    peer, port = (CLIENT, CLIENT_PORT) if forwarding is Forwarding.NAT else (LOCAL, local_port(director.connection()))
    director.run(datagram(family))
    stop(NOW + 1)
    requests = [syn(family, flags="A"), syn(family, CLIENT_PORT + 1, flags="A"), datagram(family)]
    assert [director.run(packet)[0] for packet in requests] == [SHOT, PASS, PASS]
    replies = [
        from_server(ip(SERVER[family], peer[family]) / TCP(sport=SERVER_PORT, dport=each, flags="A")) for each in (port, 9)
    ]
    assert [director.run(packet, director.inside)[0] for packet in replies] == [SHOT, PASS]


@pytest.mark.parametrize("forwarding", [Forwarding.NAT, Forwarding.FULLNAT])
@pytest.mark.parametrize("end", ["reset before the stop", "SYN", "SYN-ACK"])
def test_new_connection_with_the_ports_of_an_entry_passes(director, stop, forwarding, end):
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=forwarding))
    director.run(syn())
    peer, port = (CLIENT, CLIENT_PORT) if forwarding is Forwarding.NAT else (LOCAL, local_port(director.connection()))

    def reply(flags):
        segment = ip(SERVER[4], peer[4]) / TCP(sport=SERVER_PORT, dport=port, flags=flags)
        return director.run(from_server(segment), director.inside)[0]

    reply("R" if end == "reset before the stop" else "A")
    stop(NOW + 1)
    if end != "reset before the stop":
        assert reply("A") == SHOT
        assert (director.run(syn())[0] if end == "SYN" else reply("SA")) == PASS
    assert (director.run(syn(flags="A"))[0], reply("A")) == (PASS, PASS)


def test_closing_the_connection_of_a_removed_server_does_not_change_the_counts_of_the_next_one(director, stop):
    key = director.serve()
    director.insert(key)
    reuse_server_slot(director, key)
    stop(NOW + 1)
    director.run(syn())
    assert director.connection().state == TcpState.CLOSE
    assert (director.server(key).active, director.server(key).inactive) == (0, 0)


def test_segments_of_a_local_server_are_dropped_but_not_its_datagrams(director, stop):
    director.insert(director.serve(4, Protocol.TCP, server(LOCAL[4])))
    director.insert(director.serve(4, Protocol.UDP, server(LOCAL[4])), TcpState.UDP, protocol=Protocol.UDP)
    stop(NOW + 1)
    program = director.instance.programs["relevo_tc_egress_stopped"]
    headers = (TCP(sport=SERVER_PORT, dport=CLIENT_PORT, flags="A"), UDP(sport=SERVER_PORT, dport=CLIENT_PORT))
    replies = [from_server(ip(LOCAL[4], CLIENT[4]) / header) for header in headers]
    assert [syscall.test_run(program, bytes(reply)).value for reply in replies] == [SHOT, PASS]


@pytest.mark.parametrize(("deadline", "verdict", "remaining"), [(7, SHOT, 7), (NOW, PASS, 0), (0, PASS, 0)])
def test_deadline_may_follow_the_wrap_around_and_is_cleared_when_it_passes(director, stop, deadline, verdict, remaining):
    director.serve()
    director.run(syn())
    stop(deadline)
    assert director.run(syn(flags="A"))[0] == verdict
    assert director.instance.maps["restart_deadline"].lookup(bytes(4)) == remaining.to_bytes(4, "little")
