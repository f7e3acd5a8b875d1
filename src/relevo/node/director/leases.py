"""Which virtual addresses lapse unless the director renews them: how a master yields whose daemon stands still.

Swapped out or under a debugger it can prove nothing and remove nothing, while its kernel goes on answering for the addresses. So
with ``without_proof yield`` they have a lifetime (``valid_lft``, ip-address(8)), and the kernel removes them before a backup
takes over. It is not the default: a late director loses its service, and each renewal wakes every program that watches addresses.
"""

from __future__ import annotations

from typing import Final

from relevo.node.director.network import removal, wanted_addresses
from relevo.node.director.observation import ObservedAddress, SetAddress
from relevo.node.director.situation import Situation
from relevo.wire import rtnetlink

INTERVALS: Final = 2
"""Advert intervals of a lifetime. A backup waits for three from the last advert, which may be one before the last renewal."""
SHORTEST_S: Final = 2
"""The kernel counts whole seconds, and looks once a second at most (``check_lifetime`` in net/ipv4/devinet.c)."""


def lifetimes(situation: Situation) -> dict[SetAddress, int]:
    """Return the seconds of the virtual addresses that this node has set, but for those that would take others with them."""
    world, seconds = situation.world, {}
    for instance in situation.configuration.vrrp_instances:
        for key in wanted_addresses((instance,), world).keys() & situation.addresses.placed:
            seconds[key] = max(SHORTEST_S, int(INTERVALS * instance.advert_interval_s))
    lasting = [observed for observed in world.addresses if observed.set.key not in seconds]
    return {
        observed.set: seconds[observed.set.key]
        for observed in world.addresses
        if observed.set.key in seconds and _lapses_alone(observed, lasting)
    }


def _lapses_alone(observed: ObservedAddress, lasting: list[ObservedAddress]) -> bool:
    address = observed.set
    if ":" in address.address:
        # The route of its prefix would get the lifetime too (``modify_prefix_route``), though it is the host's as well.
        return address.prefix_length == 128 or bool(address.flags & rtnetlink.NO_PREFIX_ROUTE)
    return not removal(observed, lasting).survivors
