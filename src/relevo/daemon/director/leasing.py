"""Renews the lifetimes of virtual addresses. ``relevo.node.director.leases`` says which have one, and why."""

from __future__ import annotations

from collections.abc import Callable

from relevo.errors import HostError
from relevo.host.network.addresses import AddressTable
from relevo.machines.said import Hold, Said
from relevo.model.problems import Kind
from relevo.node.director.director import Director
from relevo.node.director.observation import SetAddress


class Leasing:
    """Keeps the kernel's lifetimes as the director wants them. What fails goes to ``say``."""

    def __init__(self, table: AddressTable, say: Callable[[Said], None]) -> None:
        self.deadline: float | None = None
        """When ``follow`` must be called at the latest."""
        self._table = table
        self._say = say
        self._given: dict[SetAddress, int] = {}

    def follow(self, director: Director, now: float) -> None:
        """Renew what is due. The kernel tells of each renewal as of a change, which must not lead to the next one."""
        lifetimes = director.lifetimes
        if lifetimes == self._given and (self.deadline is None or now < self.deadline):
            return
        # Only those that are still there: to renew a missing address is to add it.
        lasting = (self._given.keys() - lifetimes.keys()) & {observed.set for observed in director.world.addresses}
        for address in (*lifetimes, *lasting):
            try:
                self._table.renew(address, lifetimes.get(address))
            except HostError as error:
                subject = f"lifetime of {address.address}"
                self._say(Hold(Kind.KERNEL_REFUSES, subject, str(error), lasts_s=lifetimes.get(address) or self._given[address]))
        self._given = lifetimes
        self.deadline = now + min(lifetimes.values()) / 2 if lifetimes else None
