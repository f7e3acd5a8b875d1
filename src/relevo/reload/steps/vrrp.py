"""Describes the effect of a reload on the VRRP engine, as steps::

    add address 10.0.0.10/24 dev eth0
    remove address 10.0.0.9/24 dev eth0 (it becomes unreachable unless another node takes it over)
    change priority V: 100 → 90

An effect appears in plans when it has a ``case`` here. Adverts and gratuitous ARP have none, as they follow from the states.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import deepcopy

from relevo.model.reload import Step, StepAction
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import (
    AddAddress,
    AddLink,
    AddRoute,
    CloseSocket,
    Effect,
    GroupChanged,
    InstanceChanged,
    OpenSocket,
    RemoveAddress,
    RemoveLink,
    RemoveRoute,
    SocketSpec,
)
from relevo.node.vrrp.engine import VrrpEngine, assume_success
from relevo.node.vrrp.inputs import Configure, InterfaceAddress, NetworkState


class EngineBefore:
    """The VRRP engine's state before a reload: the master instances, and the priorities."""

    def __init__(self, engine: VrrpEngine) -> None:
        self.masters = {name for name, router in engine.routers.items() if router.machine.has_addresses}
        self.priorities = {name: router.machine.priority for name, router in engine.routers.items()}
        self.network = engine.network


def dry_run_vrrp(engine: VrrpEngine, reload: Configure, now: float) -> list[Step]:
    """Return the steps that ``engine`` would take to apply a configuration, without modifying it."""
    shared = {id(value): value for value in (engine.network, engine.configuration)}  # large, and never changed
    copy = deepcopy(engine, shared)
    effects = assume_success(copy, copy.receive(reload, now), now)
    return vrrp_steps(EngineBefore(engine), effects, copy)


def vrrp_steps(before: EngineBefore, effects: Sequence[Effect], engine: VrrpEngine) -> list[Step]:
    """Describe the ``effects`` of a reload; ``engine`` is in its new state."""
    added = {effect.address.address for effect in effects if isinstance(effect, AddAddress)}
    described = (_vrrp_step(before, effect, added, engine.network) for effect in effects)
    steps = [step for step in described if step is not None]
    for name, router in engine.routers.items():
        previous, current = before.priorities.get(name), router.machine.priority
        if previous not in (None, current):  # a new instance has no previous priority
            steps.append(Step(StepAction.CHANGE_PRIORITY, name, f"{previous} → {current}"))
    return steps


def _vrrp_step(before: EngineBefore, effect: Effect, added: set[str], network: NetworkState) -> Step | None:
    """Describe one effect. ``added`` are the addresses that the same reload adds, and ``network`` is the network after it."""
    match effect:
        case OpenSocket(router=name, spec=spec):
            return Step(StepAction.OPEN_SOCKET, name, _spec_text(spec))
        case CloseSocket(router=name):
            return Step(StepAction.CLOSE_SOCKET, name)
        case AddLink(link=link):
            return Step(StepAction.MAKE_INTERFACE, link.name, f"{link.kind} on {link.base}")
        case RemoveLink(name=name):
            return Step(StepAction.REMOVE_INTERFACE, name)
        case AddAddress(address=address):
            return Step(StepAction.ADD_ADDRESS, _address_text(address, (network, before.network)))
        case RemoveAddress(address=address):
            moves = address.address in added  # to another interface, or with different attributes
            breaks = "" if moves else "it becomes unreachable unless another node takes it over"
            return Step(StepAction.REMOVE_ADDRESS, _address_text(address, (before.network, network)), "", breaks)
        case AddRoute(entry=entry):
            return Step(StepAction.ADD_ROUTE, str(entry))
        case RemoveRoute(entry=entry):
            return Step(StepAction.REMOVE_ROUTE, str(entry))
        case InstanceChanged(name=name, state=state, reason=reason):
            steps_down = name in before.masters and state != VrrpState.MASTER
            breaks = "no node is master until another takes over" if steps_down else ""
            return Step(StepAction.CHANGE_STATE, name, f"{state}: {reason}", breaks)
        case GroupChanged(name=name, state=state):
            return Step(StepAction.CHANGE_GROUP, name, state)
    return None


def _spec_text(spec: SocketSpec) -> str:
    if spec.udp_port:
        return f"UDP port {spec.udp_port} at {spec.source}"
    to = f"multicast {spec.group}" if spec.group else "unicast"
    return f"{to} from {spec.source}" + (f" on {spec.link.name}" if spec.link is not None else "")


def _address_text(address: InterfaceAddress, networks: Iterable[NetworkState]) -> str:
    names = (link.name for network in networks for link in network.links.values() if link.index == address.index)
    return f"{address.address}/{address.prefix_length} dev {next(names, f'index {address.index}')}"
