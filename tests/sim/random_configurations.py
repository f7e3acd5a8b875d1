"""Random VRRP configurations, and random edits of them, for the scenarios of ``scenario_model.py``.

A configuration has up to three instances, V0 to V2, on two links. The values come from small sets, so consecutive configurations
often share an address or a VRID. Repeating a value in a ``draw.choice`` increases its probability.

All randomness comes from ``rng``, so a seed reproduces a scenario. Adding or reordering a draw changes the result of every seed.
"""

from __future__ import annotations

import random
from collections.abc import Iterable

from msgspec.structs import replace

from relevo.model import (
    Configuration,
    LinkDelay,
    Script,
    SyncGroup,
    Tracked,
    TrackerKind,
    Trackers,
    VirtualAddress,
    VirtualLink,
    VrrpInstance,
    VrrpScript,
)
from relevo.model.configuration import StaticNetwork
from relevo.model.routes import NextHop, Route, Rule
from relevo.model.vrrp import virtual_mac_address

LINKS = ("eth0", "eth1")
LOCAL_ADDRESSES = {"eth0": "10.0.0.1", "eth1": "10.0.1.1"}
"""The addresses of the host under test."""
PEER_ADDRESSES = {"eth0": "10.0.0.2", "eth1": "10.0.1.2"}
PEER_PRIORITY = 100
"""Between the host's priorities 50 and 150. A tracker weight of 60 moves either to the other side."""
SCRIPT = VrrpScript(name="chk", script=Script(("/bin/check",)))
DELAYS = (LinkDelay("eth0", 0.5, 0.3),)
MACVLAN_SHARE = 0.25
"""The share of instances with a macvlan."""
ROUTED_SHARE = 0.3
"""The share of instances with a route, and of configurations with a static network."""


def configuration(rng: random.Random) -> Configuration:
    """Return a configuration with up to three instances, of which none, all, or all but one form a sync group."""
    instances = [_instance(rng, number) for number in range(3) if rng.random() < 0.85]
    names = [instance.name for instance in instances]
    rng.shuffle(names)
    grouped = rng.choice((0, 0, len(names), len(names), max(0, len(names) - 1)))
    return Configuration(
        vrrp_instances=tuple(instances),
        sync_groups=(SyncGroup(name="G", members=tuple(sorted(names[:grouped]))),) if grouped else (),
        trackers=_trackers(instances),
        static=_static_network(rng) if rng.random() < ROUTED_SHARE else StaticNetwork(),
        link_delays=rng.choice(((), (), DELAYS)),
    )


def edited(rng: random.Random, old: Configuration) -> Configuration:
    """Return the configuration after a reload: usually a mixture of the old one and a new one, sometimes only the new one."""
    if rng.random() < 0.15:
        return configuration(rng)
    new = configuration(rng)
    new_instances = {instance.name: instance for instance in new.vrrp_instances}

    instances: dict[str, VrrpInstance] = {}
    for instance in old.vrrp_instances:
        if rng.random() < 0.9:  # otherwise the instance is deleted
            is_changed = rng.random() < 0.4
            instances[instance.name] = new_instances.get(instance.name, instance) if is_changed else instance
    for name, instance in new_instances.items():
        if name not in instances and rng.random() < 0.3:
            instances[name] = instance

    groups = []
    for group in old.sync_groups if rng.random() < 0.5 else new.sync_groups:
        members = tuple(name for name in group.members if name in instances)
        if members:
            groups.append(SyncGroup(name=group.name, members=members))

    return Configuration(
        vrrp_instances=tuple(instances[name] for name in sorted(instances)),
        sync_groups=tuple(groups),
        trackers=_trackers(instances.values()),
        static=old.static if rng.random() < 0.5 else new.static,
        link_delays=old.link_delays if rng.random() < 0.5 else new.link_delays,
    )


def peer_configuration() -> Configuration:
    """Return the peer's fixed configuration, with a competing instance for each of the VRIDs 50 to 52."""
    return Configuration(
        vrrp_instances=tuple(
            VrrpInstance(
                name=f"V{number}",
                interface=LINKS[number % 2],
                virtual_router_id=50 + number,
                priority=PEER_PRIORITY,
                addresses=(VirtualAddress(address=f"10.7.{number}.1"),),
            )
            for number in range(3)
        )
    )


def _instance(rng: random.Random, number: int) -> VrrpInstance:
    link = LINKS[number % 2]
    weight, reverse = rng.choice((0, -60, 60)), rng.random() < 0.2
    interface = Tracked(TrackerKind.INTERFACE, "eth1", weight, reverse)
    script = Tracked(TrackerKind.SCRIPT, SCRIPT.name, weight, reverse)
    tracked = rng.choice(((), (), (), (interface,), (), (script,)))
    instance = VrrpInstance(
        name=f"V{number}",
        interface=link,
        virtual_router_id=50 + number + rng.choice((0, 0, 0, 20)),  # the peer has no VRID of 70 or above
        priority=rng.choice((50, 150, 150)),
        addresses=_distinct(_address(rng, number, link) for _ in range(rng.randrange(1, 3))),
        excluded_addresses=rng.choice(((), (), (VirtualAddress(address=f"10.9.{number}.1", device=rng.choice(("", "eth1"))),))),
        track_primary=rng.random() < 0.9,
        tracked=tracked,
        starts_as_master=rng.random() < 0.2,
        source_address=rng.choice(("", "", "", LOCAL_ADDRESSES[link])),
    )
    if rng.random() < MACVLAN_SHARE:
        instance = _with_macvlan(rng, instance)
    if rng.random() < ROUTED_SHARE:
        instance = _with_routes(rng, instance, number)
    return instance


def _address(rng: random.Random, number: int, link: str) -> VirtualAddress:
    """Return one of the two VIPs of an instance, with random attributes."""
    subnet = "10.0.0" if link == "eth0" else "10.0.1"
    return VirtualAddress(
        address=f"{subnet}.{100 + 10 * number + rng.randrange(2)}",
        prefix_length=rng.choice((24, 24, 32)),
        device=rng.choice(("", "", "eth0", "eth1")),
        label=rng.choice(("", "", f"{link}:v")),
        broadcast=rng.choice(("", "", f"{subnet}.255")),
    )


def _distinct(addresses: Iterable[VirtualAddress]) -> tuple[VirtualAddress, ...]:
    return tuple(dict.fromkeys(addresses))


def _with_macvlan(rng: random.Random, instance: VrrpInstance) -> VrrpInstance:
    """Move the addresses of an instance from its interface to a macvlan, and usually its adverts too."""
    router_id, base = instance.virtual_router_id, instance.interface
    macvlan = VirtualLink(
        name=rng.choice((f"vrrp.{router_id}", f"vmac{router_id}")),
        base=base,
        hardware_address=virtual_mac_address(router_id, ipv6=False),
    )

    def moved(address: VirtualAddress) -> VirtualAddress:
        return replace(address, device=macvlan.name) if address.device in ("", base) else address

    return replace(
        instance,
        addresses=_distinct(map(moved, instance.addresses)),
        excluded_addresses=_distinct(map(moved, instance.excluded_addresses)),
        virtual_links=(macvlan,),
        advert_link=rng.choice((macvlan.name, macvlan.name, "")),
    )


def _with_routes(rng: random.Random, instance: VrrpInstance, number: int) -> VrrpInstance:
    """Add a route, whose source may be the VIP, and possibly a rule."""
    virtual = instance.addresses[0].address
    hop = NextHop(gateway=rng.choice(("10.0.0.254", "10.0.0.253")), device=rng.choice(("", instance.interface)))
    route = Route(destination=f"10.{200 + number}.0.0/16", source=rng.choice(("", virtual)), next_hops=(hop,))
    rules = rng.choice(((), (Rule(priority=1000 + number, source=f"{virtual}/32", table=7),)))
    return replace(instance, routes=(route,), rules=rules)


def _static_network(rng: random.Random) -> StaticNetwork:
    """Return an address, a route and a rule that the host has in every VRRP state."""
    address = VirtualAddress(address="10.8.0.1", device=rng.choice(LINKS))
    route = Route(destination="10.8.1.0/24", source=rng.choice(("", "10.8.0.1")), next_hops=(NextHop(device="eth0"),))
    return StaticNetwork(addresses=(address,), routes=(route,), rules=(Rule(priority=900, source="10.8.1.0/24"),))


def _trackers(instances: Iterable[VrrpInstance]) -> Trackers:
    """Declare the script if an instance tracks it."""
    used = any(tracked.kind is TrackerKind.SCRIPT for instance in instances for tracked in instance.tracked)
    return Trackers(scripts=(SCRIPT,) if used else ())
