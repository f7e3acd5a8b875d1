"""The addresses by which servers see their clients with FULLNAT, in the array ``snat_addresses``.

A server's value names its addresses by the first one and their number, so that they are in a row. Servers with the same
addresses share a row. No row is ever freed: each connection names its address by the place in the array.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from relevo.planes.ebpf.layout import address_text, packed
from relevo.planes.ebpf.syscall import Map

ADDRESS_BYTES: Final = 16


class SnatAddresses:
    """The array of an instance."""

    def __init__(self, array: Map) -> None:
        self.capacity = array.max_entries
        self._memory = array.mapped()

    def place(self, addresses: Sequence[str]) -> int | None:
        """Return the place of the first of these addresses in a row. They are added if they are new; ``None`` without room."""
        row = b"".join(map(packed, addresses))
        memory = bytes(self._memory)
        begin = memory.find(row)
        while begin % ADDRESS_BYTES and begin >= 0:  # the end of one address and the beginning of the next may look like another
            begin = memory.find(row, begin + 1)
        if begin >= 0:
            return begin // ADDRESS_BYTES
        used = -(-len(memory.rstrip(b"\0")) // ADDRESS_BYTES)  # the last address may itself end with zeros
        if used + len(addresses) > self.capacity:  # the memory is whole pages, of which the programs see the array alone
            return None
        self._memory[used * ADDRESS_BYTES : used * ADDRESS_BYTES + len(row)] = row
        return used

    def row(self, first: int, count: int) -> tuple[str, ...]:
        """Return the addresses in a row."""
        begins = range(first * ADDRESS_BYTES, (first + count) * ADDRESS_BYTES, ADDRESS_BYTES)
        return tuple(address_text(self._memory[begin : begin + ADDRESS_BYTES]) for begin in begins)
