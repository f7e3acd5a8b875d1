"""The grace period of connection sync: segments of unknown connections are dropped for a limited time instead of being reset."""

from __future__ import annotations

import pytest
from scapy.layers.inet import TCP

from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import TcpState
from relevo.planes.ebpf.sync.sync_import import GRACE_S, GracePeriod, SyncImport
from relevo.planes.sync_transitions import Phase
from tests.ebpf.packets import (
    CLIENT_PORT,
    LOCAL,
    PASS,
    REDIRECT,
    SHOT,
    XDP_PASS,
    Director,
    server_segment,
    syn,
)
from tests.ebpf.sync_entries import entry, families, receive


def begin(director: Director, phase: Phase = Phase.TRANSFER) -> GracePeriod:
    grace = GracePeriod(director.instance, director.table)
    grace.update_servers()
    grace.set_phase(phase)
    return grace


def wait(director: Director, seconds: float) -> None:
    director.age("unknown_clients", 0, round(seconds * director.settings.hz))


@families
@pytest.mark.parametrize("phase", Phase)
def test_unknown_segment_is_dropped_until_the_grace_period_ends(director: Director, phase: Phase, family: int) -> None:
    director.serve(family)
    begin(director, phase)
    assert director.tc(syn(family, flags="PA")).reasons == {Reason.DROP_AWAITING_SYNC: 1}
    wait(director, GRACE_S[phase] + 0.01)
    assert director.tc(syn(family, flags="PA")).reasons == {Reason.PASS_NO_CONNECTION: 1}
    assert director.tc(syn(family, CLIENT_PORT + 1, flags="PA")).verdict == SHOT, "each connection has its own period"


def test_grace_period_is_extended_when_a_transfer_starts(director: Director) -> None:
    director.serve()
    grace = begin(director, Phase.STEADY)
    director.tc(syn(flags="PA"))
    wait(director, 0.2)
    grace.set_phase(Phase.TRANSFER)
    assert director.tc(syn(flags="PA")).verdict == SHOT


def test_retransmission_is_forwarded_once_the_connection_is_imported(director: Director) -> None:
    director.serve()
    begin(director)
    assert director.tc(syn(flags="PA")).verdict == SHOT
    receive(SyncImport(director.instance, director.table), [entry()], 0.0)
    assert director.tc(syn(flags="PA")).verdict == REDIRECT


def test_later_connection_from_the_same_port_has_its_own_period(director: Director) -> None:
    director.serve()
    begin(director)
    segment = syn(flags="PA")
    director.tc(segment)
    wait(director, 10)
    verdicts = []
    for step in (3_000_000, 3_000_000, 100_000_000):
        segment[TCP].seq += step
        verdicts.append(director.tc(segment).verdict)
    assert verdicts == [PASS, PASS, SHOT]


@pytest.mark.parametrize(("flags", "verdict"), [("S", REDIRECT), ("R", PASS), ("RA", PASS)])
def test_new_connections_and_resets_are_not_delayed(director: Director, flags: str, verdict: int) -> None:
    director.serve()
    begin(director)
    assert director.tc(syn(flags=flags)).verdict == verdict


def test_segment_of_an_outdated_entry_does_not_reach_its_server_in_the_grace_period(director: Director) -> None:
    key = director.serve()
    begin(director)
    director.insert(key, TcpState.TIME_WAIT, expires_s=100)
    assert director.xdp(syn(flags="PA")).verdict == XDP_PASS
    assert director.tc(syn(flags="PA")).verdict == SHOT
    wait(director, 10)
    assert director.tc(syn(flags="PA")).verdict == REDIRECT


def test_last_ack_of_a_connection_that_has_just_closed_is_forwarded(director: Director) -> None:
    key = director.serve()
    begin(director)
    director.insert(key, TcpState.TIME_WAIT, expires_s=120)
    assert director.tc(syn(flags="A")).verdict == REDIRECT


@families
def test_untranslated_reply_of_a_nat_server_is_dropped_until_the_grace_period_ends(director: Director, family: int) -> None:
    director.serve(family)
    begin(director, Phase.STANDBY)
    assert director.tc(server_segment(family), director.inside).verdict == SHOT
    wait(director, 10)
    assert director.tc(server_segment(family), director.inside).verdict == PASS


def test_other_traffic_of_a_nat_server_is_not_delayed(director: Director) -> None:
    director.serve()
    grace = begin(director, Phase.STEADY)
    assert director.tc(server_segment(), director.inside).verdict == PASS, "a master that expects no transfer"
    grace.set_phase(Phase.TRANSFER)
    assert director.tc(server_segment(port=22), director.inside).verdict == PASS, "another port"
    assert director.tc(server_segment(to=LOCAL[4]), director.inside).verdict == PASS, "a health check"
    routed = [director.tc(server_segment(flags=flags), director.inside).verdict for flags in ("SA", "PA")]
    assert routed == [PASS, PASS], "a connection to the server's own address"


def test_reset_of_a_server_that_lacks_the_connection_is_dropped_until_the_grace_period_ends(director: Director) -> None:
    director.insert(director.serve())
    begin(director, Phase.STANDBY)
    assert director.tc(server_segment(flags="R"), director.inside).verdict == SHOT
    assert director.connection().state == TcpState.ESTABLISHED
    wait(director, 10)
    assert director.tc(server_segment(flags="R"), director.inside).verdict == REDIRECT


@pytest.mark.parametrize(("phase", "flags"), [(Phase.STEADY, "R"), (Phase.TRANSFER, "RA")])
def test_other_resets_of_a_server_are_forwarded_at_once(director: Director, phase: Phase, flags: str) -> None:
    director.insert(director.serve())
    begin(director, phase)
    assert director.tc(server_segment(flags=flags), director.inside).verdict == REDIRECT
