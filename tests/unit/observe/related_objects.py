"""Builds the snapshot of a node with instances, services, trackers and routes that depend on each other."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from relevo.model.snapshot import (
    BfdSnapshot,
    BgpRouteSnapshot,
    BgpSnapshot,
    CheckSnapshot,
    GroupSnapshot,
    Snapshot,
    TrackerSnapshot,
    VrrpSnapshot,
)
from tests.unit.observe.snapshots import NOW, PEER, instance, node, server, service

SCRIPT = TrackerSnapshot(kind="script", name="chk", weight=5, value=1)
MISC = CheckSnapshot(kind="MISC_CHECK", target="/bin/probe", up=True, state="up")
ROUTE = BgpRouteSnapshot(prefix="198.51.100.1/32", announced=True, since_at=NOW)
LB2 = replace(PEER, name="lb2", address="192.0.2.2")


def cluster(*, vi_1: Any = (), shop: Any = (), web1: Any = (), balancer: Any = (), vrrp: Any = (), **changes: Any) -> Snapshot:
    """Return a healthy node, with changes to some objects. The ``BYSTANDERS`` share nothing with them."""
    session = TrackerSnapshot(kind="bfd", name="uplink", weight=5, value=1)
    instances = (
        replace(instance(trackers=(SCRIPT, session)), **dict(vi_1)),
        instance(name="VI_2", addresses=("192.0.2.81/24",), trackers=(SCRIPT,)),
        instance(name="VI_3", addresses=("203.0.113.80/24",), own_address="203.0.113.1"),
    )
    groups = (GroupSnapshot(name="G", state="MASTER", members=("VI_1", "VI_2")),)
    sessions = (BfdSnapshot(name="uplink", neighbour="192.0.2.254", state="Up", reason="", since_at=NOW, detection_s=1.0),)
    servers = replace(server(1, display_name="web1", checks=(MISC,)), **dict(web1)), server(2)
    return node(
        replace(service(*servers, display_name="shop"), **dict(shop)),
        service(server(7, display_name="mx1"), name="[2001:db8::1]:tcp:80", address="2001:db8::1", display_name="mail"),
        balancer={"directors": (PEER, LB2), **dict(balancer)},
        vrrp=VrrpSnapshot(instances=instances, groups=groups, sessions=sessions, **dict(vrrp)),
        **{"bgp": BgpSnapshot(daemon="bird", routes=(ROUTE,)), **changes},
    )
