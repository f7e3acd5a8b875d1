"""Tells the programs of IPsec policies: packets to a network that one of them guards go through the kernel's stack."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from ipaddress import IPv4Network, IPv6Network
from typing import Final

from relevo.host.network.changes import Changes
from relevo.host.network.netlink import XFRM, ask_once
from relevo.planes.ebpf.layout import mapped
from relevo.planes.ebpf.syscall import Map
from relevo.wire import xfrm

_LISTED: Final = b"\1\0\0\0"
"""The value of every network: the programs only look whether there is one."""


class Policies:
    """The map ``policies``, in step with those of this network namespace. ``neighbours`` are the programs' cached routes."""

    def __init__(self, policies: Map, neighbours: Map) -> None:
        self._policies, self._neighbours = policies, neighbours
        self._changes = Changes(XFRM, xfrm.POLICY_CHANGES, self._read)

    def follow(self) -> None:
        """Follow the policies while the running loop runs."""
        self._changes.follow()

    def _read(self) -> None:
        with contextlib.suppress(OSError):  # a kernel may be without IPsec
            self._store(xfrm.guarded_networks(ask_once(XFRM, xfrm.list_policies)))

    def _store(self, networks: Iterable[IPv4Network | IPv6Network]) -> None:
        guarded = {_key(network) for network in networks}
        present = set(self._policies.keys())
        for key in present - guarded:
            self._policies.delete(key)
        for key in guarded - present:
            self._policies.update(key, _LISTED)
        if guarded != present:  # what the programs remember for a tenth of a second would leave in clear
            for place in range(self._neighbours.max_entries):
                self._neighbours.update(place.to_bytes(4, "little"), bytes(self._neighbours.value_size))

    def close(self) -> None:
        """Stop following the policies."""
        self._changes.close()


def _key(network: IPv4Network | IPv6Network) -> bytes:
    """Return ``struct policy_key``."""
    bits = network.prefixlen + (96 if network.version == 4 else 0)
    return bits.to_bytes(4, "little") + mapped(network.network_address.packed)
