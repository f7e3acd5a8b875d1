"""Advert floods on a socket: which senders are still read, and for how long."""

from __future__ import annotations

import pytest

from relevo.fsm.reporting import ClearProblem
from relevo.model import Configuration, VrrpTransport
from relevo.model.problem_kinds import Kind
from relevo.model.vrrp_state import VrrpState
from relevo.node.socket_flood_guard import MAX_SENDERS, QUIET_S, SENDER_EXPIRY_S, SENDER_PER_S, USELESS_PER_S, FloodGuard
from relevo.node.vrrp.effects import LimitSenders
from relevo.node.vrrp.inputs import Configure, PacketReceived, SocketOpened
from relevo.wire.vrrp import Envelope
from tests.unit.node.vrrp.simulated_host import PEER, configuration_of, instance, machine, receive_advert, started, texts, wait

MASTER, ROUTER = "10.0.0.2", "10.0.0.3"
FLOOD_CLEARED = f"Problem cleared: V {Kind.ADVERTS_FLOOD.sentence}"


def flood(guard: FloodGuard, count: int, at: float, *, sender: str = "") -> bool:
    """Feed useless packets within a tenth of a second; return whether the last one changed anything."""
    changed = False
    for n in range(count):
        source = sender or f"10.9.{n // 250 % 250}.{n % 250}"
        changed = guard.count_packet(source, useful=False, trusted=lambda: (MASTER,), now=at + n / count / 10)
    return changed


def test_useful_adverts_are_not_a_flood() -> None:
    guard = FloodGuard()
    assert not any(guard.count_packet(f"10.0.0.{n % 20}", useful=True, trusted=tuple, now=n / 1500) for n in range(10_000))
    assert guard.deadline is None


@pytest.mark.parametrize(
    ("expected_per_s", "useful", "per_s"),
    [
        (0.0, False, USELESS_PER_S - 10),
        (1000.0, False, 1000),  # five hundred routers, whose lower-priority master sends until they take over
        (1000.0, True, SENDER_PER_S + 900),
    ],
)
def test_packets_below_the_threshold_plus_the_expected_rate_are_not_a_flood(expected_per_s, useful, per_s) -> None:
    guard = FloodGuard(expected_per_s)
    assert not any(guard.count_packet(ROUTER, useful=useful, trusted=tuple, now=n / per_s) for n in range(9000))


def test_trusted_and_known_senders_are_read_during_a_flood() -> None:
    guard = FloodGuard()
    guard.count_packet(ROUTER, useful=True, trusted=lambda: (MASTER,), now=1.0)
    assert flood(guard, USELESS_PER_S, 2.0) is False
    assert guard.count_packet("10.9.9.9", useful=False, trusted=lambda: (MASTER,), now=2.2)
    assert guard.limited_to == (MASTER, ROUTER)
    assert guard.deadline == 2.2 + QUIET_S


def test_known_senders_do_not_displace_trusted_ones() -> None:
    guard = FloodGuard()
    trusted = {f"192.0.2.{n}" for n in range(MAX_SENDERS + 5)}
    for n in range(MAX_SENDERS):
        guard.count_packet(f"10.0.0.{n}", useful=True, trusted=lambda: trusted, now=1.0)
    flood(guard, USELESS_PER_S, 1.1)
    assert guard.count_packet("10.9.9.9", useful=False, trusted=lambda: trusted, now=1.3)
    assert trusted <= {*guard.limited_to}


def test_new_sender_is_read_after_its_first_valid_advert() -> None:
    guard = FloodGuard()
    flood(guard, USELESS_PER_S + 1, 1.0)
    assert guard.limited_to == (MASTER,)
    assert guard.count_packet(ROUTER, useful=True, trusted=lambda: (MASTER,), now=3.0)
    assert guard.limited_to == (MASTER, ROUTER)
    assert not guard.count_packet(ROUTER, useful=True, trusted=lambda: (MASTER,), now=3.1)


def test_silent_sender_expires() -> None:
    guard = FloodGuard()
    guard.count_packet(ROUTER, useful=True, trusted=lambda: (MASTER,), now=1.0)
    flood(guard, USELESS_PER_S + 1, 2.0)
    assert guard.count_packet("10.9.9.9", useful=False, trusted=lambda: (MASTER,), now=3.0 + SENDER_EXPIRY_S)
    assert guard.limited_to == (MASTER,)


def test_excessive_valid_adverts_from_one_sender_are_a_flood() -> None:
    guard = FloodGuard()
    for n in range(SENDER_PER_S + 1):
        guard.count_packet(ROUTER, useful=True, trusted=lambda: (MASTER,), now=1.0 + n / 10_000)
    assert guard.limited_to == (MASTER,)


def test_the_flood_ends_after_a_time_without_a_useless_packet() -> None:
    guard = FloodGuard()
    flood(guard, USELESS_PER_S + 1, 1.0)
    guard.count_packet("10.9.9.9", useful=False, trusted=lambda: (MASTER,), now=5.0)
    assert not guard.expire(1.0 + QUIET_S)
    assert guard.expire(5.0 + QUIET_S)
    assert guard.limited_to is None
    assert flood(guard, USELESS_PER_S + 1, 20.0), "a second flood is detected too"


def test_memory_is_bounded_with_unlimited_senders() -> None:
    guard = FloodGuard()
    for n in range(100_000):
        guard.count_packet(f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}", useful=True, trusted=tuple, now=n / 400)
    assert len(guard._known) <= MAX_SENDERS
    assert len(guard._by_sender) <= USELESS_PER_S
    flood(guard, 100_000, 300.0)
    assert len(guard._by_sender) <= USELESS_PER_S + 1


# -- the VRRP engine during a flood --------------------------------------------------------------------------------------


def forge(host, count, *, priority=50, vrid=51, seconds=1.0):
    """Send adverts from ``count`` forged senders within ``seconds``, in addition to the peer's advert every second."""
    for n in range(count):
        receive_advert(host, priority, source=f"10.9.{n // 250 % 250}.{n % 250 + 1}", vrid=vrid)
        wait(host, seconds / count)


def test_flooded_backup_stays_backup_and_receives_its_master():
    host = started(instance(priority=100), settle=0.5)
    receive_advert(host, 200)
    for _ in range(20):
        forge(host, 3000, vrid=77)
        receive_advert(host, 200)
    assert machine(host).state is VrrpState.BACKUP
    assert machine(host).master_address == PEER
    flood = [line for line in texts(host) if "flood" in line]
    assert flood == [
        f"V is receiving a flood of VRRP adverts: last sender 10.9.2.3; reading only known senders ({PEER}) and 1 in "
        "1024 other packets"
    ]
    wait(host, 2.0)
    receive_advert(host, 200)
    for _ in range(12):
        wait(host, 1.0)
        receive_advert(host, 200)
    assert [line for line in texts(host) if "flood" in line][1:] == [FLOOD_CLEARED]
    assert machine(host).state is VrrpState.BACKUP


def test_adverts_of_a_followed_lower_priority_master_do_not_prolong_a_flood():
    host = started(instance(priority=100, preempt=False), settle=0.5)
    receive_advert(host, 50)
    forge(host, 2000, vrid=77)
    for _ in range(12):
        receive_advert(host, 50)
        wait(host, 1.0)
    assert machine(host).state is VrrpState.BACKUP
    assert texts(host)[-1] == FLOOD_CLEARED


def test_flooded_master_steps_down_for_a_sampled_higher_priority_advert():
    host = started(instance(priority=100))
    assert machine(host).state is VrrpState.MASTER
    forge(host, 2000)
    assert any("flood" in line for line in texts(host))
    for n in range(2000):
        for last in (n, n + 1):  # three packets per round, so that the sample is not always the same one
            receive_advert(host, 50, source=f"10.8.{last // 250}.{last % 250 + 1}")
        receive_advert(host, 200)
    assert machine(host).state is VrrpState.BACKUP
    assert machine(host).master_address == PEER


def test_flood_is_detected_again_after_the_socket_is_reopened():
    host = started(instance(priority=100), settle=0.5)
    forge(host, 2000, vrid=77)
    for group in ("224.0.0.19", "224.0.0.18"):
        host.reload(configuration_of(instance(priority=100, multicast_group=group)))
    wait(host, 1.5)
    forge(host, 2000, vrid=77)
    assert len([line for line in texts(host) if line.startswith("V is receiving a flood")]) == 2


def test_shared_filter_is_removed_after_its_first_router_is_deleted():
    shared = {"source_address": "10.0.0.1", "unicast_peers": (PEER,), "transport": VrrpTransport(udp_port=1985)}
    both = [instance(name, virtual_router_id=vrid, addresses=(), **shared) for name, vrid in (("A", 51), ("B", 52))]
    director = started(*both, settle=0.5).engine
    packet = PacketReceived(frozenset(("A", "B")), bytes([0x31, 77, 1, 0, 0, 1, 0, 0]), Envelope("10.0.0.77", "10.0.0.1"))
    for n in range(USELESS_PER_S + 5):
        effects = director.receive(packet, 10.0 + n / 10_000)
    assert [effect for effect in effects if isinstance(effect, LimitSenders)] == [LimitSenders("A", (PEER,))]
    director.receive(Configure(configuration_of(both[1]), director.network), 11.0)
    effects = director.expire(30.0)
    assert [effect for effect in effects if isinstance(effect, LimitSenders)] == [LimitSenders("B", None)]
    assert director.receiver.floods.guards.keys() == {frozenset(("A", "B"))}
    director.receive(Configure(Configuration(), director.network), 31.0)
    director.expire(40.0)
    assert not director.receiver.floods.guards


def test_flood_on_a_closed_socket_is_cleared_without_a_filter_change():
    director = started(instance(), settle=0.5).engine
    packet = PacketReceived(frozenset(("V",)), bytes([0x31, 77, 1, 0, 0, 1, 0, 0]), Envelope("10.0.0.77", "224.0.0.18", 255))
    for n in range(USELESS_PER_S + 5):
        director.receive(packet, 10.0 + n / 10_000)
    director.receive(Configure(Configuration(), director.network), 11.0)
    assert director.expire(30.0) == [ClearProblem(Kind.ADVERTS_FLOOD, "V")]
    assert not director.receiver.floods.guards


def test_shared_filter_is_removed_when_a_router_reopens_the_socket():
    director = started(instance(), settle=0.5).engine
    packet = PacketReceived(frozenset(("V",)), bytes([0x31, 77, 1, 0, 0, 1, 0, 0]), Envelope("10.0.0.77", "224.0.0.18", 255))
    for n in range(USELESS_PER_S + 5):
        director.receive(packet, 10.0 + n / 10_000)
    assert LimitSenders("V", None) in director.receive(SocketOpened("V"), 11.0)
    assert LimitSenders("V", None) not in director.receive(SocketOpened("V"), 11.0)
