"""The source addresses that FULLNAT uses towards real servers, in the array ``snat_addresses``.

A server refers to its addresses by first index and count, so they must be contiguous. Servers with the same addresses share a
range. Ranges are never freed, because each connection refers to its address by array index.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from relevo.planes.ebpf.layout import address_text, packed
from relevo.planes.ebpf.syscall import Map

ADDRESS_BYTES: Final = 16


class SnatAddresses:
    def __init__(self, array: Map) -> None:
        self._array = array
        self.remap()

    def remap(self) -> None:
        """Map the array, also after a larger one has replaced it."""
        self.capacity = self._array.max_entries
        self._memory = self._array.mapped()

    @property
    def used(self) -> int:
        return -(-len(bytes(self._memory).rstrip(b"\0")) // ADDRESS_BYTES)  # the last address may itself end with zeros

    def find_or_add(self, addresses: Sequence[str]) -> int | None:
        """Return the first index of a range with these addresses, adding them if necessary; ``None`` if the array is full."""
        row = b"".join(map(packed, addresses))
        memory = bytes(self._memory)
        begin = memory.find(row)
        while begin % ADDRESS_BYTES and begin >= 0:  # skip matches that straddle two addresses
            begin = memory.find(row, begin + 1)
        if begin >= 0:
            return begin // ADDRESS_BYTES
        used = self.used
        if used + len(addresses) > self.capacity:  # the mapping is whole pages, so it may be larger than the array
            return None
        self._memory[used * ADDRESS_BYTES : used * ADDRESS_BYTES + len(row)] = row
        return used

    def read_range(self, first: int, count: int) -> tuple[str, ...]:
        offsets = range(first * ADDRESS_BYTES, (first + count) * ADDRESS_BYTES, ADDRESS_BYTES)
        return tuple(address_text(self._memory[begin : begin + ADDRESS_BYTES]) for begin in offsets)
