"""The SYN challenge: which clients are challenged, which responses are valid, and which clients pass afterwards."""

from __future__ import annotations

import random
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether
from scapy.packet import Packet, Raw

from relevo.model import FloodProtectionSettings, Forwarding, Protocol
from relevo.model.plane_state import FloodProtectionState
from relevo.model.service_table import EditService, ServiceEntry
from relevo.planes.ebpf import flood_protection
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.flood_protection import KEY_LIFETIME_S
from relevo.planes.ebpf.layout import SettingFlag
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    GATEWAY_MAC,
    INSIDE_MAC,
    OUTSIDE_MAC,
    PASS,
    PORT,
    REDIRECT,
    SERVER,
    SERVER_MAC,
    VIRTUAL,
    XDP_PASS,
    XDP_TX,
    Director,
    Outcome,
    checksums_are_valid,
    families,
    from_client,
    ip,
    server,
    syn,
)

ALWAYS = FloodProtectionSettings(syn_challenge=0)
GUESSES = 10_000
"""GUESSES of bpf/syn_challenge.h."""
LOOPBACK = 1


@pytest.fixture(autouse=True)
def fixed_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """A challenge has at most 16 bits, so with random keys a wrong response would occasionally be correct."""
    monkeypatch.setattr(flood_protection, "secrets", SimpleNamespace(randbits=random.Random(0).getrandbits))


def segment(family: int = 4, port: int = CLIENT_PORT, **fields: object) -> Packet:
    return from_client(ip(CLIENT[family], VIRTUAL[family]) / TCP(sport=port, dport=PORT, **fields))


def assert_challenge(outcome: Outcome, family: int = 4) -> Packet:
    """Assert that the outcome is a SYN challenge, and return its TCP header."""
    assert (outcome.verdict, outcome.reasons) == (REDIRECT, {Reason.REFUSED_UNVERIFIED: 1})
    assert checksums_are_valid(outcome.packet)
    reply = (IP if family == 4 else IPv6)(outcome.packet)
    assert (reply.src, reply.dst) == (VIRTUAL[family], CLIENT[family])
    assert (reply[TCP].flags, reply[TCP].sport, reply[TCP].dport) == ("SA", PORT, CLIENT_PORT)
    return reply[TCP]


def pass_challenge(director: Director, family: int = 4) -> None:
    number = assert_challenge(director.tc(syn(family)), family).ack
    assert director.tc(segment(family, flags="R", seq=number)).reasons == {Reason.DROP_CHALLENGE_RESET: 1}


@families
@pytest.mark.parametrize("method", list(Forwarding), ids=lambda method: method.value)
def test_unverified_client_uses_no_entry_and_passes_after_the_challenge(
    director: Director, family: int, method: Forwarding
) -> None:
    key = director.serve(family, Protocol.TCP, server(SERVER[family], forwarding=method), flood_protection=ALWAYS)
    pass_challenge(director, family)
    assert director.entries() == []
    assert director.run(syn(family))[0] == REDIRECT
    assert len(director.connections()) == 1
    state = director.flood_protection(key)
    assert (state.up, state.asked, state.proven) == (True, 1, 1)


@families
def test_challenge_is_shorter_than_the_syn_and_acknowledges_a_lower_number(director: Director, family: int) -> None:
    director.serve(family, Protocol.TCP, flood_protection=ALWAYS)
    for sequence in (0, 1, 1000, 0x7FFFFFFF, 0xFFFF0000, 0xFFFFFFFF):
        request = segment(family, flags="S", seq=sequence, options=[("MSS", 1460), ("WScale", 7)]) / Raw(b"fast open")
        outcome = director.tc(request)
        assert len(outcome.frame) < len(bytes(request))
        below = (sequence - assert_challenge(outcome, family).ack) & 0xFFFFFFFF
        assert below < 1 << 16  # netfilter and pf accept a difference of up to 66 000


@pytest.fixture
def xdp_interface(director: Director) -> Iterator[int]:
    """The outside interface with XDP attached."""
    with director.with_xdp():
        yield director.outside


@families
def test_xdp_challenges_like_tc_and_passes_other_segments_to_tc(director: Director, xdp_interface: int, family: int) -> None:
    key = director.serve(family, flood_protection=FloodProtectionSettings(syn_challenge=5))
    request = segment(family, flags="S", seq=77, options=[("MSS", 1460), ("WScale", 7)])
    assert director.xdp(request, xdp_interface).verdict == XDP_PASS  # the SYN challenge is not active yet
    for port in range(7):
        director.run(segment(family, port=1000 + port, flags="S"))
    assert director.flood_protection(key).up
    by_tc, by_xdp = director.tc(request), director.xdp(request, xdp_interface)
    assert (by_xdp.verdict, by_xdp.reasons) == (XDP_TX, {Reason.REFUSED_UNVERIFIED: 1})
    assert by_xdp.frame == by_tc.frame + by_xdp.frame[len(by_tc.frame) :]
    assert len(by_xdp.frame) == max(60, len(by_tc.frame))
    assert director.flood_protection(key).asked == 4
    for packet in (
        segment(family, flags="R", seq=assert_challenge(by_tc, family).ack),
        segment(family, flags="SA"),
        segment(family, flags="A"),
    ):
        assert director.xdp(packet, xdp_interface).verdict == XDP_PASS
    pass_challenge(director, family)
    assert director.xdp(request, xdp_interface).verdict == XDP_PASS


def test_xdp_challenges_only_after_tc_has_on_the_same_interface(director: Director, xdp_interface: int) -> None:
    """The NIC may have stripped a VLAN tag. Such frames reach TC through the VLAN interface, or not at all."""
    director.serve(flood_protection=ALWAYS)
    assert director.xdp(syn(), xdp_interface).verdict == XDP_PASS
    director.run(Ether(src=GATEWAY_MAC, dst=INSIDE_MAC) / syn()[IP], director.inside)
    assert director.xdp(syn(), xdp_interface).verdict == XDP_PASS
    assert_challenge(director.tc(syn()))
    assert director.xdp(syn(client="10.7.0.77"), xdp_interface).verdict == XDP_TX
    assert director.xdp(Ether(src=SERVER_MAC, dst=OUTSIDE_MAC) / syn()[IP], xdp_interface).verdict == XDP_PASS
    director.age("neighbours", 36, director.settings.hz)
    assert director.xdp(syn(), xdp_interface).verdict == XDP_PASS


def test_verification_stays_expired_after_a_month(director: Director) -> None:
    director.serve(flood_protection=ALWAYS)
    pass_challenge(director)
    director.age("proofs", 0, 30 * 86_400 * 1000)
    assert_challenge(director.tc(syn()))


def test_only_the_correct_number_from_the_correct_port_verifies(director: Director) -> None:
    director.serve(flood_protection=ALWAYS)
    number = assert_challenge(director.tc(syn())).ack
    for wrong in (
        segment(flags="R", seq=number + 1),
        segment(port=CLIENT_PORT + 1, flags="R", seq=number),
        segment(flags="RA", seq=number, ack=1),
        segment(flags="A", seq=1001, ack=number),
    ):
        outcome = director.tc(wrong)
        assert (outcome.verdict, outcome.reasons) == (PASS, {Reason.PASS_NO_CONNECTION: 1})
    assert_challenge(director.tc(syn()))


@pytest.mark.parametrize("wrong", [False, True], ids=["client", "guesser"])
def test_two_correct_responses_are_required_during_a_guessing_attack(director: Director, wrong: bool) -> None:
    """Both numbers are close to the client's sequence number, so that its router accepts them."""
    key = director.serve(flood_protection=ALWAYS)
    guessed = director.instance.maps["guessed"]

    def reset(number: int) -> dict[Reason, int]:
        frame = bytes(segment(flags="R", seq=number))
        guessed.update(bytes(4), (director.instance.jiffies() << 32 | GUESSES).to_bytes(8, "little"))
        reasons = director.tc(frame).reasons
        guessed.update(bytes(4), bytes(8))
        return reasons

    first = assert_challenge(director.tc(syn())).ack
    assert reset(first) == reset(first) == {Reason.DROP_CHALLENGE_RESET: 1}
    second = assert_challenge(director.tc(syn())).ack
    assert all((syn().seq - number) & 0xFFFFFFFF < 1 << 16 for number in (first, second))
    if wrong:
        assert reset(second ^ 1) == reset(second) == {Reason.PASS_NO_CONNECTION: 1}
    else:
        assert reset(second) == {Reason.DROP_CHALLENGE_RESET: 1}
    director.run(syn())
    assert len(director.connections()) == director.flood_protection(key).proven == (not wrong)


def test_syn_ack_is_not_challenged(director: Director) -> None:
    """Otherwise two nodes with the SYN challenge would reply to each other in a loop."""
    director.serve(flood_protection=ALWAYS)
    assert director.tc(syn(flags="SA")).reasons == {Reason.PASS_NO_CONNECTION: 1}


def test_ipv6_clients_are_verified_per_64_prefix(director: Director) -> None:
    director.serve(6, flood_protection=ALWAYS)
    pass_challenge(director, 6)
    assert director.run(syn(6, client="fd00:7::77"))[0] == REDIRECT
    assert len(director.connections()) == 1
    assert director.tc(syn(6, client="fd00:8::2")).reasons == {Reason.REFUSED_UNVERIFIED: 1}


def test_challenge_activates_above_the_rate_and_deactivates_a_minute_later(director: Director) -> None:
    key = director.serve(flood_protection=FloodProtectionSettings(syn_challenge=5))
    for port in range(5):
        director.run(syn(port=1000 + port))
    assert len(director.connections()) == 5
    assert not director.flood_protection(key).up
    assert_challenge(director.tc(syn()))
    state = director.flood_protection(key)
    assert state.up
    assert state.since_at == director.flood_protection(key).since_at
    challenge = director.table._flood_protection._challenges[director.table.services[key].number]
    challenge.until = (director.instance.jiffies() - 1) & 0xFFFFFFFF
    assert not director.flood_protection(key).up
    challenge.began = (challenge.began - 2 * director.settings.hz) & 0xFFFFFFFF
    director.run(syn(port=2000))
    assert len(director.connections()) == 6


ADMITTED_COPY = b"\2\0\0\0\0\0" + b"\2\5relv"
"""The MAC addresses of a packet copy that the firewall has accepted (``bpf/loopback.h``)."""


def test_packet_that_passes_the_firewall_is_counted_once(director: Director) -> None:
    key = director.serve(flood_protection=FloodProtectionSettings(syn_challenge=5))
    director.settings.flags |= SettingFlag.FILTERS
    for port in range(5):
        assert director.tc(syn(port=1000 + port)).reasons == {Reason.PASS_FILTERS: 1}
        director.run(ADMITTED_COPY + bytes(syn(port=1000 + port))[12:], LOOPBACK)
    assert len(director.connections()) == 5
    assert not director.flood_protection(key).up
    assert_challenge(director.tc(syn()))


def test_editing_the_challenge_resets_it_and_removing_it_disables_it(director: Director) -> None:
    key = director.serve(flood_protection=ALWAYS)
    assert_challenge(director.tc(syn()))
    director.apply(EditService(ServiceEntry(key=key, flood_protection=FloodProtectionSettings(syn_challenge=1000))))
    assert director.flood_protection(key) == FloodProtectionState(up=False, above=1000)
    director.apply(EditService(ServiceEntry(key=key)))
    assert director.run(syn())[0] == REDIRECT
    assert len(director.connections()) == 1


def test_the_key_changes_every_hour(director: Director, monkeypatch: pytest.MonkeyPatch) -> None:
    director.serve(flood_protection=ALWAYS)
    protection = director.table._flood_protection
    before = bytes(protection._keys)
    protection.rotate_keys()
    assert bytes(protection._keys) == before != bytes(16)
    assert protection._rotated_at is not None
    protection._rotated_at -= KEY_LIFETIME_S
    protection.rotate_keys()
    assert bytes(protection._keys) != before
