"""Which addresses on interfaces this node has set, and the operations that are due."""

from __future__ import annotations

from collections.abc import Iterable

from relevo.model import VrrpInstance
from relevo.node.director.effects import AddAddress
from relevo.node.director.network import Operation, left_over, reconcile, set_for_owners, wanted_addresses
from relevo.node.director.observation import AddressKey, OperationFailed, SetAddress, World
from relevo.node.director.refusals import Refusals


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
        """Return the operations that set the addresses of ``active`` instances and remove the other ones of ``instances``.

        Both are compared with the world as it is, and not with what was ordered: another program may have changed it.
        """
        wanted = wanted_addresses(active, world)
        declared = left_over(instances, world)
        # An address that is wanted and exists already belongs to this node from now on, also after a reload.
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
        """Record that the kernel refused an operation, for a retry."""
        if refusal.adding:
            self.placed.discard(refusal.address.key)
        else:
            self.placed.add(refusal.address.key)
        self.refused.add(refusal.address, refusal.reason, now)
