"""What is free in the arrays that are shared with the programs: ranges of one array, and single slots of others.

Both take the lowest that was never used. Most tables have room for far more than they hold, and only the beginning of an array
that is in use has to be mapped.
"""

from __future__ import annotations

from bisect import insort
from collections import OrderedDict
from collections.abc import Collection


class Allocator:
    """Allocates the lowest range that fits. A freed one is reused only after ``reclaim``: a CPU may still be reading it."""

    def __init__(self, size: int) -> None:
        self._free: list[tuple[int, int]] = [(0, size)]
        """First entry and length of each free range, in order; no two adjoin."""
        self._pending: list[tuple[int, int]] = []

    def allocate(self, count: int) -> int | None:
        """Return the first of ``count`` adjacent entries, or ``None`` when there is no such range."""
        for index, (first, room) in enumerate(self._free):
            if room >= count:
                self._free[index : index + 1] = [(first + count, room - count)] if room > count else []
                return first
        return None

    def reserve(self, first: int, count: int) -> None:
        """Mark a range as in use. ``ValueError`` if it is not free."""
        for index, (free, room) in enumerate(self._free):
            if free <= first and first + count <= free + room:
                parts = [(free, first - free), (first + count, free + room - first - count)]
                self._free[index : index + 1] = [part for part in parts if part[1]]
                return
        raise ValueError(f"range {first}+{count} is reserved twice")

    def free(self, first: int, count: int) -> None:
        """Free a range, from the next ``reclaim`` on."""
        if count:
            self._pending.append((first, count))

    def reclaim(self) -> None:
        """Make freed ranges available, merged with adjacent ones."""
        for freed in self._pending:
            insort(self._free, freed)
        self._pending.clear()
        merged: list[tuple[int, int]] = []
        for first, room in self._free:
            if merged and sum(merged[-1]) == first:
                merged[-1] = (merged[-1][0], merged[-1][1] + room)
            else:
                merged.append((first, room))
        self._free = merged


class Numbers:
    """The free slots of an array, from ``first`` up to ``end``, but for those in ``used``.

    When each has been used once, the one that is free for the longest time is next: who had a slot may come back to it.
    """

    def __init__(self, first: int, end: int, used: Collection[int]) -> None:
        self._unused = (number for number in range(first, end) if number not in used)
        self._left = end - first - len(used)
        self._freed: OrderedDict[int, None] = OrderedDict()

    def __len__(self) -> int:
        return self._left + len(self._freed)

    def take(self) -> int:
        """Return a slot, which is in use from now on; ``IndexError`` if none is free."""
        if self._left:
            self._left -= 1
            return next(self._unused)
        if not self._freed:
            raise IndexError("no slot is free")
        return self._freed.popitem(last=False)[0]

    def give(self, number: int) -> None:
        """Return a slot that is in use no more."""
        self._freed[number] = None

    def take_again(self, number: int) -> None:
        """Take a certain slot that was given back and is still free."""
        del self._freed[number]
