"""The Maglev table compared with the kernel's, and the share of clients that move."""

from ipaddress import ip_address
from itertools import count, cycle, islice

import pytest

from relevo.schedulers import maglev
from tests.unit.schedulers.fake_servers import Backend, Pool

NEWEST_FIRST = [(int(ip_address(a)), 80) for a in ("10.2.2.13", "10.2.2.12", "10.2.1.11")]
"""C, B and A, in the kernel's order."""


@pytest.mark.parametrize(("value", "expected"), [(0, 0x5C3613531D5A77C2), (0x04030201, 0xE36AEB2EBAA73C99)])
def test_hash_matches_the_kernel(value, expected):
    assert maglev.siphash13(maglev.KEY_1, value) == expected


def kernel_pool(*flags):
    """Return the servers of ``NEWEST_FIRST``, with the weights 3, 2 and 1, and a table of the kernel's size."""
    pool = Pool("mh", flags=flags)
    pool.scheduler.size = maglev.KERNEL_SIZE
    pool.servers = [Backend(name, weight, hash_key=key) for name, weight, key in zip("CBA", (3, 2, 1), NEWEST_FIRST, strict=True)]
    pool.scheduler.changed(pool.servers)
    return pool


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
    number = int(ip_address(client))
    assert (slot_of(number), kernel_pool().pick(number, 40_000)) == (slot, server)
    assert (slot_of(number + 40_000), kernel_pool("mh-port").pick(number, 40_000)) == (slot_with_port, server_with_port)


def slot_of(value):
    return maglev.kernel_hash(maglev.KEY_1, value) % maglev.KERNEL_SIZE


@pytest.mark.parametrize("size", [251, 509, maglev.KERNEL_SIZE])
def test_each_server_claims_the_next_free_slot_of_its_permutation(size):
    """``fill`` uses a faster method for the last slots."""
    table, hashes = (
        {},
        [[maglev.kernel_hash(key, sum(server)) for key in (maglev.KEY_1, maglev.KEY_2)] for server in NEWEST_FIRST],
    )
    permutations = [count(offset, skip % (size - 1) + 1) for offset, skip in hashes]
    for server in islice(cycle([0, 0, 0, 1, 1, 2]), size):
        table[next(slot % size for slot in permutations[server] if slot % size not in table)] = server
    assert maglev.fill(NEWEST_FIRST, [3, 2, 1], size) == [table[slot] for slot in range(size)]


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


@pytest.mark.parametrize("flags", [(), ("mh-fallback",)])
def test_quiesced_server_keeps_its_slots_and_only_mh_fallback_serves_its_clients(flags):
    pool, table = kernel_pool(*flags), maglev.fill(NEWEST_FIRST, [3, 2, 1], maglev.KERNEL_SIZE)
    pool.edit("C", 0)
    for client in range(100):
        first = slot_of(client)
        retries = [slot_of(client + (first + n) % maglev.KERNEL_SIZE) for n in range(20 * len(flags))]
        assert pool.pick(client) == next(("CBA"[table[slot]] for slot in (first, *retries) if table[slot]), "-")


def test_table_has_no_server_if_all_weights_are_0():
    assert maglev.fill(NEWEST_FIRST, [0, 0, 0], 251) == [-1] * 251


def test_table_is_rebuilt_only_if_a_server_or_a_weight_has_changed(monkeypatch):
    pool, built = kernel_pool(), []
    monkeypatch.setattr(maglev, "fill", lambda keys, weights, size: built.append(weights))
    for weight in (1, 0, 5):
        pool.edit("A", weight)
    pool.servers.reverse()
    pool.edit("A", 5)
    pool.add("D", 0)
    assert built == [[3, 2, 5], [5, 2, 3], [0, 5, 2, 3]]


@pytest.mark.parametrize(
    ("weights", "expected"),
    [([0, 0], [0, 0]), ([0, 2, 3], [0, 2, 3]), ([100, 200], [1, 2]), ([1, 64], [1, 32]), ([1, 65535], [1, 63])],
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
