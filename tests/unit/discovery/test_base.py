"""Sanitising of discovery results and error texts before they are sent to the supervisor."""

import h11
import msgspec
import pytest

from relevo.daemon.discovery.messages import FromWorker, SourceAnswer
from relevo.discovery.base import LONGEST_REFUSAL, MAX_TEXT, _error_message, checked, reason_of, weighted
from relevo.model.discovery import FoundServer, Source, SourceKind
from relevo.node.discovery.found_servers import MAX_FOUND, normal
from relevo.wire.framing import decoder

SOURCE = Source(kind=SourceKind.HTTP, at="http://192.0.2.1/")


@pytest.mark.parametrize(
    ("odd", "shown"),
    [
        (FoundServer("10.0.0.1", 10**30), f"10.0.0.1:{10**30}"),
        (FoundServer("10.0.0.1", 80, 1.5), "10.0.0.1:80 1.5"),
        (FoundServer("10.0.0.1", 80, True), "10.0.0.1:80 True"),
        (FoundServer(None, 80), "None:80"),
        (FoundServer(["10.0.0.1"], 80), "['10.0.0.1']:80"),
        (FoundServer("\ud800\n", 80), "\\ud800\\n:80"),
        (FoundServer("2001:db8:", 80), "[2001:db8:]:80"),
    ],
)
def test_invalid_server_is_serialisable_and_identifiable(odd, shown):
    good = FoundServer("10.0.0.2", 80, 5)
    answer = checked((odd, good))
    assert answer == (FoundServer(shown), good)
    assert decoder(FromWorker)(msgspec.msgpack.encode(SourceAnswer(SOURCE, answer))).servers == answer
    assert normal(answer[0]) is None


def test_error_text_is_one_encodable_line():
    assert checked("'\ud800'\nis invalid: Größe") == "'\\ud800'\\nis invalid: Größe"
    assert len(checked("x" * 10**6)) == MAX_TEXT


def test_too_many_servers_is_an_error():
    answer = [FoundServer(f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}") for n in range(MAX_FOUND + 1)]
    assert checked(tuple(answer)) == f"the source lists {MAX_FOUND + 1} servers, but the maximum is {MAX_FOUND}"
    assert len(checked((*answer[1:], answer[1]))) == MAX_FOUND, "duplicates are counted once"


@pytest.mark.parametrize(
    ("weights", "usual", "expected"),
    [((1, 1), 1, (None, None)), ((0, 0), 0, (None, None)), ((1, 3), 1, (1, 3)), ((0, 5), 0, (1, 5)), ((None, 5), 1, (1, 5))],
)
def test_default_weights_defer_to_the_configuration_and_weight_0_becomes_1(weights, usual, expected):
    servers = [FoundServer(f"10.0.0.{n}", 80, weight) for n, weight in enumerate(weights)]
    assert tuple(each.weight for each in weighted(servers, usual)) == expected


def test_invalid_token_is_not_leaked_in_the_error_text():
    with pytest.raises(h11.LocalProtocolError) as failure:
        h11.Request(method="GET", target="/", headers=[("Host", "x"), ("Authorization", "Bearer se\ncret")])
    assert reason_of(failure.value) == "cannot send the request: invalid URL or token"


def test_deeply_nested_error_body_is_treated_as_text():
    assert _error_message(b"[" * LONGEST_REFUSAL) == "[" * LONGEST_REFUSAL
