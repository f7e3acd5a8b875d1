"""The state that the components of the VRRP engine share, and rate limits for their warnings."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from relevo.fsm.faults import Fault
from relevo.fsm.reporting import Hold, Incident
from relevo.model import Configuration, VrrpInstance
from relevo.model.problems import Kind, Mishap
from relevo.node.vrrp.effects import AddAddress, Effect
from relevo.node.vrrp.inputs import AddressKey, OperationFailed, SetAddress, World
from relevo.node.vrrp.links import Links
from relevo.node.vrrp.netlink_retry import Refusals
from relevo.node.vrrp.reconcile_addresses import Operation, left_over, reconcile, set_for_owners, wanted_addresses
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.tracker_values import Sources

MAX_WARNED: Final = 4096
"""Maximum number of warning keys. Beyond it, new warnings are dropped, because packets can create unlimited keys."""


class Situation:
    """The configuration, the network, the routers, the tracker values, and the addresses and links that this node has set.

    ``world`` is the last observed network state, with all operations requested since then assumed to have succeeded, because the
    next decision must not wait for the kernel. If the kernel rejects an operation, the state is corrected when the error arrives.
    """

    def __init__(self, world: World, sources: Sources, placed: Iterable[AddressKey]) -> None:
        self.configuration = Configuration()
        self.world = world
        self.routers: dict[str, Router] = {}
        self.sources = sources
        self.addresses = Addresses(placed)
        self.links = Links()
        self.faults: tuple[Fault, ...] = ()
        """The node-wide faults, which apply to every router."""
        self.stopping = False
        self.unsettled = False
        """Whether something has changed on which faults, sockets or addresses depend.

        An advert usually changes none of that, and a node with a thousand routers receives thousands per second. This flag avoids
        re-evaluating every router after each one.
        """
        self._warned: dict[tuple[str, str], str] = {}
        self._held_until: dict[tuple[Kind, str], float] = {}  # until when a problem need not be raised again

    def virtual(self) -> frozenset[str]:
        """Return every configured VIP."""
        return addresses_of(self.routers.values())

    def warn_once(self, key: tuple[str, str], text: str, kind: Mishap) -> list[Effect]:
        """Return an incident, unless the last one of this ``key`` had the same text."""
        if self._warned.get(key) == text or (key not in self._warned and len(self._warned) >= MAX_WARNED):
            return []
        self._warned[key] = text
        return [Incident(text, kind=kind)]

    def hold(self, condition: Hold, now: float) -> list[Effect]:
        """Return a problem with a lifetime, unless it was raised recently: each of a thousand packets may trigger it."""
        assert condition.lasts_s is not None
        key = condition.kind, condition.subject
        if now < self._held_until.get(key, now):
            return []
        if len(self._held_until) >= MAX_WARNED:
            self._held_until.clear()
        self._held_until[key] = now + condition.lasts_s / 4
        return [condition]


def addresses_of(routers: Iterable[Router]) -> frozenset[str]:
    """Return the VIPs of these routers, including those that adverts do not list."""
    instances = (router.instance for router in routers)
    return frozenset(virtual.address for instance in instances for virtual in (*instance.addresses, *instance.excluded_addresses))


# Address ownership: the addresses that this node has set on interfaces, and the operations that are due.


class Addresses:
    """``placed`` are the keys of addresses that this node or its predecessor has set and not removed."""

    def __init__(self, placed: Iterable[AddressKey] = ()) -> None:
        self.placed: set[AddressKey] = set(placed)
        self.lost: set[AddressKey] = set()
        self.refused: Refusals[SetAddress] = Refusals()

    def observe(self, world: World) -> None:
        """Compare with the addresses that exist now. A missing one was removed by another program."""
        present = {observed.set.key for observed in world.addresses}
        self.lost = self.placed - present
        self.placed &= present
        self.refused.retry()

    def operations(self, world: World, active: list[VrrpInstance], instances: list[VrrpInstance]) -> list[Operation]:
        """Return the operations that add the addresses of ``active`` instances and remove those of the other ``instances``.

        They are computed from the observed network, not from earlier requests, because another program may have changed it.
        """
        wanted = wanted_addresses(active, world)
        declared = left_over(instances, world)
        # A desired address that already exists is owned by this node from now on, also after a reload.
        existing = {observed.set.key for observed in world.addresses}
        self.placed |= {key for key in existing & wanted.keys() if key[:2] in declared} | set_for_owners(instances, world)
        operations = reconcile(wanted, world, self.placed, declared)
        return [operation for operation in operations if operation.address not in self.refused]

    def done(self, operation: Operation) -> None:
        """Assume that an operation succeeds; ``refuse`` corrects that."""
        if isinstance(operation, AddAddress):
            self.placed.add(operation.address.key)
        else:
            self.placed.discard(operation.address.key)

    def refuse(self, refusal: OperationFailed, now: float) -> None:
        """Record that the kernel rejected an operation, for a retry."""
        if refusal.adding:
            self.placed.discard(refusal.address.key)
        else:
            self.placed.add(refusal.address.key)
        self.refused.add(refusal.address, refusal.reason, now)
