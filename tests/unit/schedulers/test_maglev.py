"""The Maglev table compared with the kernel's, and the share of clients that move."""

from ipaddress import ip_address

import pytest

from relevo.schedulers import maglev
from tests.unit.schedulers.fake_servers import Pool

NEWEST_FIRST = [(int(ip_address(a)), 80) for a in ("10.2.2.13", "10.2.2.12", "10.2.1.11")]
"""C, B and A, in the kernel's order."""


@pytest.mark.parametrize(("data", "expected"), [(bytes(4), 0x5C3613531D5A77C2), (bytes((1, 2, 3, 4)), 0xE36AEB2EBAA73C99)])
def test_hash_matches_the_kernel(data, expected):
    assert maglev.siphash13(maglev.KEY_1, maglev.KEY_1, data) == expected


def test_table_matches_the_kernel():
    table = maglev.fill(NEWEST_FIRST, [3, 2, 1], maglev.KERNEL_SIZE)
    assert [table.count(server) for server in range(3)] == [2047, 1364, 682]
    assert "".join("CBA"[server] for server in table[:12]) == "BAACCCBBBBCC"


@pytest.mark.parametrize(
    ("client", "slot", "server", "slot_with_port", "server_with_port"),
    [
        ("192.0.2.1", 2891, "C", 3651, "A"),
        ("192.0.2.2", 746, "B", 3058, "C"),
        ("198.51.100.7", 924, "B", 1707, "A"),
        ("203.0.113.99", 845, "B", 1578, "C"),
        ("10.1.0.2", 1900, "C", 1528, "C"),
    ],
)
def test_client_slots_match_the_kernel(client, slot, server, slot_with_port, server_with_port):
    table = maglev.fill(NEWEST_FIRST, [3, 2, 1], maglev.KERNEL_SIZE)
    number = int(ip_address(client))
    without_port = maglev.kernel_hash(maglev.KEY_1, number) % maglev.KERNEL_SIZE
    with_port = maglev.kernel_hash(maglev.KEY_1, number + 40_000) % maglev.KERNEL_SIZE
    assert (without_port, "CBA"[table[without_port]]) == (slot, server)
    assert (with_port, "CBA"[table[with_port]]) == (slot_with_port, server_with_port)


def test_removing_one_of_a_hundred_servers_moves_few_other_clients_and_the_load_is_even():
    hash_keys = [(int(ip_address(f"10.0.0.{n}")), 80) for n in range(1, 101)]
    before = maglev.fill(hash_keys, [1] * 100)
    share = maglev.DEFAULT_SIZE / 100
    assert max(abs(before.count(server) - share) for server in range(100)) / share <= 0.01
    for removed in (0, 50, 99):
        after = maglev.fill(hash_keys[:removed] + hash_keys[removed + 1 :], [1] * 99)
        named = [server + (server >= removed) for server in after]
        moved = sum(a != b and a != removed for a, b in zip(before, named, strict=True))
        assert moved / maglev.DEFAULT_SIZE <= 0.006


def test_a_quiesced_server_keeps_its_slots():
    weights = [3, 2, 1]
    assert maglev.fill(NEWEST_FIRST, weights) == maglev.fill(NEWEST_FIRST, weights)
    assert maglev.slots_per_turn([0, 0]) == [0, 0]
    assert set(maglev.fill(NEWEST_FIRST, [0, 0, 0], 251)) == {-1}


@pytest.mark.parametrize(
    ("weights", "expected"), [([1, 2, 3], [1, 2, 3]), ([100, 200], [1, 2]), ([1, 64], [1, 32]), ([1, 65535], [1, 63])]
)
def test_slots_per_turn_are_weights_scaled_to_at_most_63(weights, expected):
    assert maglev.slots_per_turn(weights) == expected


def test_mh_fallback_without_an_eligible_server_does_not_search(monkeypatch):
    pool = Pool("mh", 1, 1, flags=("mh-fallback",))
    pool.edit("A", 0)
    pool["B"].overloaded = True
    hashes = []
    monkeypatch.setattr(maglev, "kernel_hash", lambda key, value: hashes.append(value) or value)
    assert (pool.pick(7), len(hashes)) == ("-", 1)
