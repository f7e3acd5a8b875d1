"""Allocates the slots of the eBPF array ``servers``. A generation number distinguishes successive users of one slot.

A connection refers to its server by slot and generation. For each packet, the programs compare that generation with the slot's.
If they differ, the server was removed. Changing one number therefore ends all connections of a server, however many there are:

    generation   owner of the slot           connections that were created in generation 2
    2            server A                    continue
    3            none: A was removed         are orphaned; this slot's counters are still updated when they end
    2            A, added again              continue
    4            B, added instead            are orphaned permanently

A free slot is reused as late as possible, so that a server whose health check fails briefly gets its own slot back.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from relevo.model import Endpoint, Forwarding, ServiceKey
from relevo.model.port_ranges import equivalent_endpoints
from relevo.model.service_table import ServerEntry
from relevo.planes.ebpf.layout import BUCKET_SLOTS, NO_INDEX, ServerValue
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import FORWARDINGS, Server
from relevo.planes.ebpf.shared_arrays import MmapArray, SlotAllocator, clear_value

FIRST: Final = 1
"""Slot 0 means "no server" to the programs."""

_ServerKey = tuple[ServiceKey, Endpoint]
"""The identity of a server: one endpoint may be in many services."""


class ServerSlots:
    def __init__(self, instance: Instance) -> None:
        self._maps = instance.maps
        self._connections = instance.connection_table
        self._values = MmapArray(instance.maps["servers"], ServerValue)
        self._free = SlotAllocator(FIRST, self.capacity, ())
        self._freed: dict[_ServerKey, dict[int, Endpoint]] = {}  # a removed server's slots and their endpoints, until reused
        self._last_owner: dict[int, _ServerKey] = {}  # the inverse

    def __getitem__(self, number: int) -> ServerValue:
        return self._values[number]

    @property
    def capacity(self) -> int:
        return self._maps["servers"].max_entries

    @property
    def is_full(self) -> bool:
        return not self._free

    def extend(self) -> None:
        """Add the slots of an array that has been resized."""
        self._free.extend(self.capacity)

    def inherited(self, listed: set[int]) -> list[int]:
        """Return the slots of a previous daemon that have connections, but are neither ``listed`` by a service nor removed."""
        return [
            number
            for number, copy in self._values.copies()
            if (copy.active or copy.inactive) and not (copy.generation & 1 or copy.is_retained or number in listed)
        ]

    def adopt(self, used: set[int]) -> None:
        """Take over the array of a previous daemon, in which the slots in ``used`` are occupied."""
        self._free = SlotAllocator(FIRST, self.capacity, used)
        for number, copy in self._values.copies():
            if copy.is_retained:  # the new daemon cannot identify a retained server, so it would never end its connections
                self._values[number].generation += 1
                self._values[number].is_retained = False

    def allocate(self, key: ServiceKey, entry: ServerEntry) -> tuple[int, ServerValue]:
        """Return a slot for a server, and the slot's memory, cleared except for its generation and counters."""
        for number, endpoint in self._slots_of(key, entry):
            if endpoint == entry.endpoint:
                return number, self._reallocate(number)
        return self._allocate_new()

    def reallocate_inherited(self, key: ServiceKey, entry: ServerEntry) -> Iterator[tuple[Endpoint, int, ServerValue]]:
        """After ``allocate``, give a returning server its other slots that still have connections."""
        for number, endpoint in self._slots_of(key, entry):
            if self._values[number].active or self._values[number].inactive:
                yield endpoint, number, self._reallocate(number)

    def _slots_of(self, key: ServiceKey, entry: ServerEntry) -> list[tuple[int, Endpoint]]:
        """Return a removed server's slots, the last one first. Its connections' flags require the same forwarding method."""
        slots = reversed(self._freed.get((key, entry.endpoint), {}).items())
        return [slot for slot in slots if self._values[slot[0]].forwarding == FORWARDINGS[entry.forwarding]]

    def _reallocate(self, number: int) -> ServerValue:
        """Give a returning server its old slot and generation. Connections that had no packet in the meantime continue."""
        self._free.reallocate(number)
        self._forget_owner(number)
        value = self._values[number]
        counters = value.active, value.inactive, value.templates
        _clear(value, value.generation - 1)
        value.active, value.inactive, value.templates = counters
        return value

    def _allocate_new(self) -> tuple[int, ServerValue]:
        number = self._free.allocate()
        value = self._values[number]
        if number in self._last_owner:
            self._forget_owner(number)
        if value.forwarding == FORWARDINGS[Forwarding.FULLNAT]:
            self._release_ports(number, value)
        # A slot in use has an even generation. A free one is even too if it is new, or the daemon was killed during a removal.
        _clear(value, value.generation + 1 if value.generation & 1 else value.generation + 2)
        return number, value

    def release(self, key: ServiceKey, server: Server) -> None:
        """Free a server's slots, which orphans its connections."""
        for slot in reversed(server.slots()):
            slot.value.generation += 1
            slot.value.weight = slot.value.is_retained = 0
            self._free.release(slot.number)
            self._set_owner(slot.number, slot.entry.endpoint, (key, server.entry.endpoint))

    def orphaned(self, server: _ServerKey) -> list[int]:
        """Return the slots of a removed server that still have connections."""
        return [number for number in self._freed.get(server, ()) if self._values[number].active or self._values[number].inactive]

    def hand_over(self, successors: Mapping[ServiceKey, ServiceKey]) -> None:
        """Keep the slots of the removed servers of replaced services for their return to a successor."""
        for number, (key, server) in list(self._last_owner.items()):
            if successor := successors.get(key):
                *_, equivalent = equivalent_endpoints(server, key, successor)
                self._set_owner(number, self._forget_owner(number), (successor, equivalent))

    def _set_owner(self, number: int, endpoint: Endpoint, owner: _ServerKey) -> None:
        self._freed.setdefault(owner, {})[number] = endpoint
        self._last_owner[number] = owner

    def _forget_owner(self, number: int) -> Endpoint:
        owner = self._last_owner.pop(number)
        endpoint = self._freed[owner].pop(number)
        if not self._freed[owner]:
            del self._freed[owner]
        return endpoint

    def _release_ports(self, number: int, value: ServerValue) -> None:
        """Free the FULLNAT ports that connections to the slot's previous server have reserved.

        The programs cannot do this later, because they find a port by the server address in the slot, which is about to change.
        """
        translations = self._maps["translations"]
        remote = bytes(value.address.bytes)
        for key in list(translations.keys()):  # a copy, because the kernel restarts the iteration after a deleted key
            slot = int.from_bytes(translations.lookup(key) or NO_INDEX.to_bytes(4, "little"), "little")
            if key[: len(remote)] != remote or slot == NO_INDEX:
                continue
            if self._connections.bucket(slot // BUCKET_SLOTS).slot[slot % BUCKET_SLOTS].server == number:
                translations.delete(key)


def _clear(value: ServerValue, generation: int) -> None:
    clear_value(value)
    value.generation = generation
