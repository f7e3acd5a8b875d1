"""Finds the values whose addresses lie in a network, such as the services of an announced prefix, by binary search."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from typing import Generic, TypeVar

T = TypeVar("T")


class AddressIndex(Generic[T]):
    """Pairs of an address and a value, sorted by IP version and address. A value may be listed under several addresses."""

    def __init__(self, pairs: Iterable[tuple[str, T]] = ()) -> None:
        entries = [(ip_address(address), value) for address, value in pairs]
        entries.sort(key=lambda entry: (entry[0].version, int(entry[0])))  # the values need not be comparable
        self._keys = [(address.version, int(address)) for address, _ in entries]
        self._values = [value for _, value in entries]

    def within(self, prefix: str) -> list[T]:
        """Return the values with an address in the network ``prefix``, in the order of the addresses."""
        network = ip_network(prefix)
        first = bisect_left(self._keys, (network.version, int(network.network_address)))
        last = bisect_right(self._keys, (network.version, int(network.broadcast_address)))
        return self._values[first:last]
