"""The macvlans and ipvlans of instances: which of them exist, and which are up.

A link exists as long as its instance, and is up only while the instance has its addresses. Nothing then leaves a backup with the
hardware address of the virtual router, which would make switches send it the master's packets: not even the membership reports
that the kernel sends by itself, which keepalived keeps back by nftables.

Adverts come in by the interface itself, also those of another master, which have the hardware address of our own macvlan: in mode
VEPA, as here, they do; a private macvlan, as keepalived's, gets them in place of its interface.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from relevo.machines.faults import Fault, FaultKind
from relevo.model import LinkKind, VirtualLink, VrrpInstance
from relevo.node.director.effects import AddLink, LowerLink, RaiseLink, RemoveLink
from relevo.node.director.observation import Link, LinkFailed, World
from relevo.node.director.refusals import Refusals
from relevo.wire import rtnetlink

Operation = AddLink | RaiseLink | LowerLink | RemoveLink

_KINDS: Final = frozenset(LinkKind)


class Links:
    """``made`` are the names of the links that this node has made or taken over."""

    def __init__(self) -> None:
        self.made: set[str] = set()
        self.refused: Refusals[str] = Refusals()
        self._not_raised: set[str] = set()  # those that the kernel refuses to set up
        self._asked: set[str] = set()  # those with an order to the kernel whose outcome has not been seen yet

    def observe(self) -> None:
        """Take note that the network has changed: what was refused is tried again, and what was asked for may be there."""
        self._asked.clear()
        self.refused.retry()

    def refuse(self, refusal: LinkFailed, now: float) -> None:
        """Record that the kernel refused an operation, for a retry."""
        self._asked.discard(refusal.name)
        if refusal.raising:
            self._not_raised.add(refusal.name)
        self.refused.add(refusal.name, refusal.reason, now)

    def operations(self, world: World, wanted: Mapping[str, tuple[VirtualLink, bool]]) -> list[Operation]:
        """Return the operations from the observed to the ``wanted`` links, by name, each with whether it is to be up."""
        operations: list[Operation] = []
        for name, (link, up) in wanted.items():
            if name not in self._asked and name not in self.refused:
                operations += self._match(link, world.links.get(name), world.links.get(link.base), up=up)
                self.made.add(name)
        for name in sorted(self.made - wanted.keys()):
            present = world.links.get(name)
            if present is not None and present.kind in _KINDS:  # else somebody has given its name to another interface
                operations.append(RemoveLink(name, present.index))
            self.made.discard(name)
            self._forget(name)
        return operations

    def _forget(self, name: str) -> None:
        """Forget what the kernel has refused for a link."""
        self.refused.reasons.pop(name, None)
        self._not_raised.discard(name)

    def _match(self, link: VirtualLink, present: Link | None, base: Link | None, *, up: bool) -> list[Operation]:
        """Return the operation that a link needs, if any."""
        name = link.name
        if present is None:
            operations: list[Operation] = [] if base is None else [AddLink(link, base.index)]
        elif present.kind not in _KINDS:
            return []  # it is not ours: the instance has a fault
        elif base is None or not is_same(link, present, base):  # its interface was renamed, or the file names another one
            operations = [RemoveLink(name, present.index)]
        elif present.raised or name not in self._not_raised:
            self._forget(name)
            return [] if present.raised is up else [(RaiseLink if up else LowerLink)(name, present.index)]
        else:
            operations = [RaiseLink(name, present.index)]  # try it now: the instance must not become master only to fail again
        self._asked.update(name for _ in operations)
        return operations

    def faults(self, instance: VrrpInstance, world: World) -> list[Fault]:
        """Return why an instance cannot have its links. One that is being made is no fault yet."""
        faults = []
        for link in instance.virtual_links:
            present, base = world.links.get(link.name), world.links.get(link.base)
            if base is None:
                continue  # the missing interface is a fault itself
            if link.name in self.refused.reasons:
                faults.append(Fault(FaultKind.LINK, self.refused.reasons[link.name]))
            elif present is not None and not is_same(link, present, base) and present.kind not in _KINDS:
                text = f"interface {link.name} is there already, and is no {link.kind} of ours"
                faults.append(Fault(FaultKind.LINK, text))
        return faults


def is_same(link: VirtualLink, present: Link, base: Link) -> bool:
    """Whether an interface is the link that an instance wants."""
    address = bytes.fromhex(link.hardware_address.replace(":", ""))
    mode = rtnetlink.MACVLAN_VEPA if link.kind is LinkKind.MACVLAN else 0
    standing = (link.kind, base.index, mode)
    return (present.kind, present.base, present.mode) == standing and (not address or present.hardware_address == address)


def wanted_links(instances: Iterable[tuple[VrrpInstance, bool]]) -> dict[str, tuple[VirtualLink, bool]]:
    """Return the links of instances by name, each with whether its instance has its addresses now."""
    return {link.name: (link, up) for instance, up in instances for link in instance.virtual_links}


def expected_after(world: World, operation: Operation) -> World:
    """Return the assumed state after an operation, until the next observation. A new link is unknown until it is seen."""
    match operation:
        case RaiseLink(name=name) | LowerLink(name=name):
            raised, present = isinstance(operation, RaiseLink), world.links[name]
            carrier = any(base.up for base in world.links.values() if base.index == present.base)
            links = {**world.links, name: replace(present, raised=raised, up=raised and carrier)}
        case RemoveLink(name=name):
            links = {other: link for other, link in world.links.items() if other != name}
        case AddLink():
            return world
    return replace(world, links=links)
