"""sh, compared with picks recorded from a kernel and with a model of how it fills and scans its buckets."""

from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.schedulers import destination_hash
from relevo.schedulers.source_hash import BITS, BUCKETS, hash32
from tests.unit.schedulers.fake_servers import Pool

# reference kernel: A 10.2.1.11 w1, B 10.2.2.12 w2, C 10.2.2.13 w3; client, bucket and server, the same with port 40000
VECTORS = [
    ("192.0.2.1", 50, "C", 214, "B"),
    ("192.0.2.2", 148, "B", 56, "C"),
    ("198.51.100.7", 171, "B", 79, "C"),
    ("203.0.113.99", 160, "B", 68, "C"),
    ("10.1.0.2", 15, "B", 179, "A"),
]


@pytest.mark.parametrize(("address", "bucket", "server", "port_bucket", "port_server"), VECTORS)
def test_picks_match_vectors_from_a_real_kernel(address, bucket, server, port_bucket, port_server):
    client = int(ip_address(address))
    assert hash32(client, BITS) == bucket
    assert Pool("sh", 1, 2, 3).pick(client, 40000) == server
    assert hash32(client + 40000, BITS) == port_bucket
    assert Pool("sh", 1, 2, 3, flags=("sh-port",)).pick(client, 40000) == port_server


def test_port_is_hashed_only_with_sh_port():
    pool = Pool("sh", 1, 1, 1)
    assert len({pool.pick(7, port) for port in range(100)}) == 1
    pool = Pool("sh", 1, 1, 1, flags=("sh-port",))
    assert {pool.pick(7, port) for port in range(100)} == set("ABC")


def test_address_and_port_are_added_within_32_bits():
    pool = Pool("sh", 1, 2, 3, flags=("sh-port",))
    assert pool.pick(0xFFFFFFFF, 3) == pool.pick(2, 0)


def test_servers_fill_the_buckets_by_weight_in_list_order():
    pool = Pool("sh", 1, 2, 3)
    filled = "".join(server.name for server in pool.scheduler._buckets)
    assert filled == ("CCCBBA" * 43)[:BUCKETS]


def test_destination_hash_repeats_the_servers_in_list_order():
    assert ("".join(destination_hash.fill("CBA")), destination_hash.fill("")) == (("CBA" * 86)[:256], [])


def test_a_server_of_weight_0_still_fills_a_bucket_and_refuses_its_clients():
    pool = Pool("sh", 1, 0)
    picks = [pool.pick(client) for client in range(1000)]
    assert set(picks) == {"A", "-"}
    assert 400 < picks.count("-") < 600


def test_servers_beyond_a_total_weight_of_256_get_no_bucket():
    pool = Pool("sh", 1, 1, 300)
    assert {pool.pick(client) for client in range(2000)} == {"C"}


def test_an_overloaded_server_refuses_its_clients():
    pool = Pool("sh", 1, 2, 3)
    pool["C"].overloaded = True
    assert pool.pick(int(ip_address("192.0.2.1"))) == "-"
    assert pool.pick(int(ip_address("192.0.2.2"))) == "B"


def test_sh_fallback_moves_only_the_clients_of_the_overloaded_server():
    before, pool = Pool("sh", 1, 2, 3), Pool("sh", 1, 2, 3, flags=("sh-fallback",))
    pool["C"].overloaded = True
    for client in range(1000):
        assert pool.pick(client) == before.pick(client) if before.pick(client) != "C" else pool.pick(client) in "AB"


def test_with_sh_fallback_and_no_server_left_clients_are_refused():
    pool = Pool("sh", 1, 1, flags=("sh-fallback",))
    pool["A"].overloaded = pool["B"].overloaded = True
    assert pool.pick(7) == "-"


@pytest.mark.parametrize("change", [lambda f: f.add("D", 2), lambda f: f.edit("A", 4), lambda f: f.remove("B")])
def test_table_is_rebuilt_on_every_change(change):
    pool = Pool("sh", 1, 2, 3)
    change(pool)
    assert [s.name for s in pool.scheduler._buckets] == model([(s.name, s.weight) for s in pool.servers])


def model(servers):
    """Fill the table as the kernel does: bucket by bucket, staying with a server until its weight is used up."""
    buckets, at, used = [], 0, 0
    for _ in range(256):
        name, weight = servers[at]
        buckets.append(name)
        used += 1
        if used >= weight:
            at, used = (at + 1) % len(servers), 0
    return buckets


def walk(first, fallback):
    """Return the buckets that are tried, in order."""
    return [first, *((2 * first + k) % 256 for k in range(256))] if fallback else [first]


@pytest.mark.parametrize("fallback", [True, False])
@pytest.mark.parametrize("weights", [(1, 0, 2, 3), (0, 0, 1, 5, 0, 2), (4, 0, 90, 0, 7), (0, 0)])
def test_fallback_order_matches_the_kernel(weights, fallback):
    pool = Pool("sh", *weights, flags=("sh-fallback",) if fallback else ())
    buckets = model([(s.name, s.weight) for s in pool.servers])
    for client in range(600):
        tried = walk(hash32(client, BITS), fallback)
        assert pool.pick(client) == next((buckets[at] for at in tried if pool[buckets[at]].weight), "-")


@given(st.lists(st.integers(0, 90), min_size=1, max_size=8), st.integers(0, 2**32 - 1), st.integers(0, 65535), st.booleans())
def test_picks_agree_with_a_model_of_the_kernel(weights, client, port, fallback):
    pool = Pool("sh", *weights, flags=("sh-port", "sh-fallback") if fallback else ("sh-port",))
    buckets = model([(s.name, s.weight) for s in pool.servers])
    first = (((client + port) * 0x61C88647) % 2**32) // 2**24
    expected = next((buckets[at] for at in walk(first, fallback) if pool[buckets[at]].weight), "-")
    assert pool.pick(client, port) == expected
