"""mh: Google's Maglev consistent hashing (NSDI 2016), as the kernel implements it (net/netfilter/ipvs/ip_vs_mh.c).

Each server has its own permutation of the slots, defined by an offset and a skip, which are both hashes of its address and port.
The servers take turns to claim the next free slot in their permutation. When a server is removed, the others keep their
permutations and therefore nearly the same slots, so only a fraction of a per cent of their clients move.

The kernel's hash is the low 32 bits of SipHash-1-3 over four bytes, with two fixed keys. All nodes therefore build the same table
on any data plane, provided that the table size is the same.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle, islice
from math import gcd, isqrt
from typing import Final

from relevo.schedulers.base import Candidate, Scheduler, eligible

KEY_1: Final = 2654435761
KEY_2: Final = 2654446892
KERNEL_SIZE: Final = 4093
"""Slots of the kernel's table as distributions compile it."""
DEFAULT_SIZE: Final = 65_537
"""With 100 servers the load is even to within 1 %, and removing one moves 0.5 % of the other clients (Maglev paper §5.3)."""
MAX_TURNS_BITS: Final = 6
"""Bit width of the number of slots that a server claims per turn. Otherwise weight 65 535 would take the whole table at once."""
_MASK: Final = (1 << 64) - 1


def siphash13(key: int, value: int) -> int:
    """Return the 64-bit SipHash-1-3 of a 32-bit number, with ``key`` as both halves of the key."""
    v0, v1 = key ^ 0x736F6D6570736575, key ^ 0x646F72616E646F6D
    v2, v3 = key ^ 0x6C7967656E657261, key ^ 0x7465646279746573
    word = 4 << 56 | value  # the top byte is the length of the message
    v0, v1, v2, v3 = _round(v0, v1, v2, v3 ^ word)
    v0 ^= word
    v2 ^= 0xFF
    for _ in range(3):
        v0, v1, v2, v3 = _round(v0, v1, v2, v3)
    return v0 ^ v1 ^ v2 ^ v3


def _rotated(value: int, bits: int) -> int:
    return (value << bits | value >> (64 - bits)) & _MASK


def _round(v0: int, v1: int, v2: int, v3: int) -> tuple[int, int, int, int]:
    v0 = (v0 + v1) & _MASK
    v1 = _rotated(v1, 13) ^ v0
    v0 = _rotated(v0, 32)
    v2 = (v2 + v3) & _MASK
    v3 = _rotated(v3, 16) ^ v2
    v0 = (v0 + v3) & _MASK
    v3 = _rotated(v3, 21) ^ v0
    v2 = (v2 + v1) & _MASK
    v1 = _rotated(v1, 17) ^ v2
    v2 = _rotated(v2, 32)
    return v0, v1, v2, v3


def kernel_hash(key: int, value: int) -> int:
    """Return the kernel's hash of a 32-bit number."""
    return siphash13(key, value & 0xFFFFFFFF) & 0xFFFFFFFF


def slots_per_turn(weights: Sequence[int]) -> list[int]:
    """Return how many slots each server claims per turn: its weight divided by the greatest common divisor, at most 63.

    ``weights`` are the last non-zero weights, so that a quiesced server keeps its slots and other clients do not move.
    """
    divisor = gcd(*weights) or 1
    heaviest = max(weights, default=0) // divisor
    shift = max(0, heaviest.bit_length() - MAX_TURNS_BITS)
    return [max(1, weight // divisor >> shift) if weight else 0 for weight in weights]


def fill(hash_keys: Sequence[tuple[int, int]], weights: Sequence[int], size: int = DEFAULT_SIZE) -> list[int]:
    """Return the table: a server index for each of the ``size`` (a prime) slots, or -1 everywhere if all weights are 0.

    ``hash_keys`` are the servers' folded addresses and ports, newest first, which is the order in which the kernel assigns slots.
    """
    table = [-1] * size
    claims = slots_per_turn(weights)
    if not any(claims):
        return table
    permutations = []
    for address, port in hash_keys:
        number = address + port
        # The skip is never 0 and the size is prime, so each permutation contains every slot.
        permutations.append([kernel_hash(KEY_1, number) % size, kernel_hash(KEY_2, number) % (size - 1) + 1])
    turns = cycle([server for server, count in enumerate(claims) for _ in range(count)])
    few = isqrt(size) // 2
    for server in islice(turns, size - few):
        permutation = permutations[server]
        slot, skip = permutation
        while table[slot] >= 0:
            slot = (slot + skip) % size
        table[slot], permutation[0] = server, slot
    # The search for the last few slots would take as long as for all others. Instead, compute how far each is in the permutation.
    free = [slot for slot, owner in enumerate(table) if owner < 0]
    for server in islice(turns, few):
        start, skip = permutations[server]
        inverse = pow(skip, -1, size)
        _, slot = min(((slot - start) * inverse % size, slot) for slot in free)
        table[slot] = server
        free.remove(slot)
    return table


class MaglevHash(Scheduler):
    """Looks clients up in a Maglev table; ``mh-fallback`` hashes again when the server cannot take connections."""

    size = DEFAULT_SIZE
    batches_above = 0

    def __init__(self, flags: Sequence[str] = ()) -> None:
        super().__init__(flags)
        self._servers: list[Candidate] = []
        self._last_weights: dict[int, int] = {}
        self._table: list[int] = []

    def changed(self, servers: Sequence[Candidate], removed: Candidate | None = None) -> None:
        remaining = [server for server in servers if server is not removed]
        weights = {id(server): server.weight or self._last_weights.get(id(server), 0) for server in remaining}
        if remaining == self._servers and weights == self._last_weights:
            return  # building the table takes 0.1 s
        self._servers, self._last_weights = remaining, weights
        self._table = fill([server.hash_key for server in remaining], list(weights.values()), self.size)

    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        if not self._servers or self._table[0] < 0:
            return None
        size = len(self._table)
        value = client + (port if "mh-port" in self.flags else 0)
        first = kernel_hash(KEY_1, value) % size
        server = self._servers[self._table[first]]
        if eligible(server):
            return server
        # With no eligible server the search would try every slot in vain, which takes half a second for each connection.
        if "mh-fallback" not in self.flags or not any(map(eligible, self._servers)):
            return None
        for tried in range(size):  # as in the kernel, each attempt adds a different offset
            slot = kernel_hash(KEY_1, value + (tried + first) % size) % size
            server = self._servers[self._table[slot]]
            if eligible(server):
                return server
        return None
