"""UDP has no end, but a question has its answer: then it needs no place, no port and no share of a limit. Streams keep theirs."""

from __future__ import annotations

import pytest
from scapy.layers.inet import IP, UDP

from relevo.model import Forwarding, Protocol, Shield
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import port_from
from tests.ebpf.packets import CLIENT, ETHERNET, PORT, REDIRECT, SERVER, VIRTUAL, Director, from_client, from_server, server

DNS = 53
NAT, FULLNAT, DR = Forwarding.NAT, Forwarding.FULLNAT, Forwarding.DR
ANSWER_LIFE_S, STREAM_LIFE_S = 10, 120


def serve(director: Director, method: Forwarding = NAT, port: int = PORT, shield: Shield = Shield()) -> None:  # noqa: B008
    director.serve(4, Protocol.UDP, server(SERVER[4], forwarding=method), port=port, shield=shield)


def ask(director: Director, source: int, port: int = PORT, *, times: int = 1, answers: int = 1) -> bool:
    """Send datagrams from a client's port, and the server's answers; return whether they got through."""
    question = bytes(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4]) / UDP(sport=source, dport=port)))
    verdict, frame = [director.run(question) for _ in range(times)][-1]
    if verdict != REDIRECT:
        return False
    seen = IP(frame[ETHERNET:])
    answer = bytes(from_server(IP(src=seen.dst, dst=seen.src) / UDP(sport=seen.dport, dport=seen.sport)))
    return all(director.run(answer, director.inside)[0] == REDIRECT for _ in range(answers))


def sources(director: Director) -> set[int]:
    return {port_from(entry.client_port) for entry in director.connections()}


@pytest.mark.parametrize(("method", "answers"), [(NAT, 1), (NAT, 0), (FULLNAT, 1), (DR, 0)], ids=str)
def test_questions_make_room_in_a_full_table_and_streams_stay(director: Director, method: Forwarding, answers: int) -> None:
    director.settings.bucket_mask = 1  # sixteen slots
    serve(director, method)
    assert ask(director, 1, times=3, answers=answers)
    assert ask(director, 2, answers=0 if method is DR else 3)
    director.let_pass(STREAM_LIFE_S - 5, idle=True)
    assert all(ask(director, source, answers=answers) for source in range(100, 140))
    assert sources(director) >= ({1} if method is DR else {1, 2})


def test_the_oldest_question_goes_first(director: Director) -> None:
    director.settings.bucket_mask = 1
    serve(director)
    for source in range(100, 124):
        assert ask(director, source)
        director.let_pass(1, idle=True)
    assert sources(director) == set(range(108, 124))


def test_a_stream_makes_room_after_two_minutes_of_silence(director: Director) -> None:
    director.settings.bucket_mask = 1
    serve(director)
    assert [ask(director, source, times=3) for source in range(100, 117)] == [True] * 16 + [False]
    director.let_pass(STREAM_LIFE_S + 1, idle=True)
    assert ask(director, 1)


@pytest.mark.parametrize(("port", "times", "yields"), [(PORT, 2, True), (PORT, 3, False), (DNS, 9, True)])
def test_an_answered_question_gives_its_local_port_up(director: Director, port: int, times: int, yields: bool) -> None:
    serve(director, FULLNAT, port)
    director.settings.local_port_count = 1
    assert ask(director, 1, port, times=times)
    assert ask(director, 2, port) is yields
    assert sources(director) == {2 if yields else 1}


def test_a_question_keeps_its_local_port_while_its_answer_is_due(director: Director) -> None:
    serve(director, FULLNAT)
    director.settings.local_port_count = 1
    director.settings.hz *= 10  # a long second
    before = director.instance.reasons()[Reason.DROP_NO_LOCAL_PORT]
    assert (ask(director, 1, answers=0), ask(director, 2)) == (True, False)
    assert director.instance.reasons()[Reason.DROP_NO_LOCAL_PORT] == before + 1
    director.let_pass(1.5, idle=True)
    assert ask(director, 2)


def test_only_queries_of_dns_end_before_their_time_out(director: Director) -> None:
    """A telephone registers with two datagrams, and is called minutes later. A VPN may have the port of DNS."""
    for port in (PORT, DNS):
        serve(director, port=port)
    assert all((ask(director, 1), ask(director, 2, DNS), ask(director, 3, DNS, times=3)))
    for seconds, left in ((ANSWER_LIFE_S - 3, {1, 2, 3}), (4, {1, 3})):
        director.let_pass(seconds, idle=True)
        director.instance.sweep()
        assert sources(director) == left


@pytest.mark.parametrize(("method", "answers"), [(NAT, 1), (NAT, 2), (DR, 0)], ids=str)
def test_one_question_after_the_other_is_one_at_a_time(director: Director, method: Forwarding, answers: int) -> None:
    serve(director, method, shield=Shield(src_conn_cur=2))
    for first in (100, 200):
        director.instance.sweep()
        assert all(ask(director, source, answers=answers) for source in range(first, first + 5))


@pytest.mark.parametrize(("times", "answers", "later"), [(1, 0, True), (3, 1, False)], ids=["unanswered", "streams"])
def test_limits_count_streams_and_questions_that_wait(director: Director, times: int, answers: int, later: bool) -> None:
    serve(director, shield=Shield(src_conn_cur=2))
    assert all(ask(director, source, times=times, answers=answers) for source in (1, 2))
    director.instance.sweep()
    assert not ask(director, 3)
    director.let_pass(ANSWER_LIFE_S + 1, idle=True)
    director.instance.sweep()
    assert ask(director, 3) is later


def test_questions_make_room_among_the_local_ports_of_all_servers(director: Director) -> None:
    serve(director, FULLNAT)
    room = director.instance.maps["translations"].max_entries
    question = bytearray(bytes(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4]) / UDP(dport=PORT, chksum=0))))
    for source in range(1000, 1000 + room):
        question[ETHERNET + 20 : ETHERNET + 22] = source.to_bytes(2, "big")
        director.run(bytes(question))
    director.let_pass(2, idle=True)
    assert all(ask(director, source) for source in range(100, 120))
