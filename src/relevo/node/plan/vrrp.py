"""Describes the effect of a reload on the VRRP engine, as steps::

    add address 10.0.0.10/24 dev eth0
    remove address 10.0.0.9/24 dev eth0 (it becomes unreachable unless another node takes it over)
    change priority V: 100 → 90

An effect appears in plans when it has a ``case`` here. Adverts and gratuitous ARP have none, as they follow from the states.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import deepcopy

from relevo.model.plan import Do, Step
from relevo.node.vrrp.effects import (
    AddAddress,
    AddLink,
    AddRoute,
    ClosePort,
    Effect,
    GroupChanged,
    InstanceChanged,
    OpenPort,
    PortSpec,
    RemoveAddress,
    RemoveLink,
    RemoveRoute,
)
from relevo.node.vrrp.engine import Director, assume_success
from relevo.node.vrrp.inputs import Configure, SetAddress, World


class DirectorBefore:
    """The VRRP engine's state before a reload: the master instances, and the priorities."""

    def __init__(self, director: Director) -> None:
        self.masters = {name for name, router in director.routers.items() if router.machine.has_addresses}
        self.priorities = {name: router.machine.priority for name, router in director.routers.items()}
        self.world = director.world


def rehearse_director(director: Director, reload: Configure, now: float) -> list[Step]:
    """Return the steps that ``director`` would take to apply a configuration, without modifying it."""
    shared = {id(value): value for value in (director.world, director.configuration)}  # large, and never changed
    copy = deepcopy(director, shared)
    effects = assume_success(copy, copy.receive(reload, now), now)
    return director_steps(DirectorBefore(director), effects, copy)


def director_steps(before: DirectorBefore, effects: Sequence[Effect], director: Director) -> list[Step]:
    """Describe the ``effects`` of a reload; ``director`` is in its new state."""
    added = {effect.address.address for effect in effects if isinstance(effect, AddAddress)}
    described = (_director_step(before, effect, added, director.world) for effect in effects)
    steps = [step for step in described if step is not None]
    for name, router in director.routers.items():
        former, present = before.priorities.get(name), router.machine.priority
        if former not in (None, present):  # a new instance has no previous priority
            steps.append(Step(Do.CHANGE_PRIORITY, name, f"{former} → {present}"))
    return steps


def _director_step(before: DirectorBefore, effect: Effect, added: set[str], world: World) -> Step | None:
    """Describe one effect. ``added`` are the addresses that the same reload adds, and ``world`` is the network after it."""
    match effect:
        case OpenPort(router=name, spec=spec):
            return Step(Do.OPEN_SOCKET, name, _spec_text(spec))
        case ClosePort(router=name):
            return Step(Do.CLOSE_SOCKET, name)
        case AddLink(link=link):
            return Step(Do.ADD_LINK, link.name, f"{link.kind} on {link.base}")
        case RemoveLink(name=name):
            return Step(Do.REMOVE_LINK, name)
        case AddAddress(address=address):
            return Step(Do.ADD_ADDRESS, _address_text(address, (world, before.world)))
        case RemoveAddress(address=address):
            moves = address.address in added  # to another interface, or with different attributes
            breaks = "" if moves else "it becomes unreachable unless another node takes it over"
            return Step(Do.REMOVE_ADDRESS, _address_text(address, (before.world, world)), "", breaks)
        case AddRoute(entry=entry):
            return Step(Do.ADD_ROUTE, str(entry))
        case RemoveRoute(entry=entry):
            return Step(Do.REMOVE_ROUTE, str(entry))
        case InstanceChanged(name=name, state=state, reason=reason):
            gives_up = name in before.masters and state != "MASTER"
            breaks = "no node is master until another takes over" if gives_up else ""
            return Step(Do.CHANGE_STATE, name, f"{state}: {reason}", breaks)
        case GroupChanged(name=name, state=state):
            return Step(Do.CHANGE_GROUP, name, state)
    return None


def _spec_text(spec: PortSpec) -> str:
    if spec.udp_port:
        return f"UDP port {spec.udp_port} at {spec.source}"
    to = f"multicast {spec.group}" if spec.group else "unicast"
    return f"{to} from {spec.source}" + (f" on {spec.link.name}" if spec.link is not None else "")


def _address_text(address: SetAddress, worlds: Iterable[World]) -> str:
    names = (link.name for world in worlds for link in world.links.values() if link.index == address.index)
    return f"{address.address}/{address.prefix_length} dev {next(names, f'index {address.index}')}"
