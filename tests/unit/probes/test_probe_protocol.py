"""Every kind of network check has an exchange. A quoted reply is short and printable, and has no part of a secret."""

from typing import get_args

import pytest

from relevo.model.checks import ProbeCheck
from relevo.probes import probe_protocol
from relevo.probes.probe_protocol import WITHHELD, load_probes, quote_reply


@pytest.mark.parametrize(
    ("reply", "quoted"),
    [
        (b"x" * 161, "x" * 160),
        (b" (23456)\r\n", "(23456)"),
        (b"(234567)", WITHHELD),
        (b"pw, p", WITHHELD),
        (b"x" * 158 + b"12345678", WITHHELD),
        (b"a\x1bb", r"a\x1bb"),
    ],
)
def test_160_bytes_are_quoted_without_six_consecutive_bytes_of_a_secret(reply, quoted):
    assert quote_reply(reply, [b"pw 12345678"]) == quoted


def test_reply_does_not_reveal_that_a_password_begins_with_the_name_of_the_database():
    reply = b"Table 'ldirectordb.connectioncheck' doesn't exist"
    assert quote_reply(reply, [b"ldirectorpassword"], b"ldirectordb") == reply.decode()
    assert quote_reply(reply, [b"ldirectorpassword"]) == WITHHELD
    assert quote_reply(b"unknown 'ldirectorpassword'", [b"ldirectorpassword"], b"ldirectordb") == WITHHELD


def test_binary_request_withholds_only_a_reply_that_repeats_it():
    bind = bytes.fromhex("300c020101600702010304008000")
    assert (quote_reply(b"0 disallowed", [bind]), quote_reply(bind[:8], [bind])) == ("0 disallowed", WITHHELD)


def test_every_network_check_has_an_exchange():
    load_probes(get_args(ProbeCheck))
    assert set(probe_protocol._EXCHANGES) == set(get_args(ProbeCheck))
