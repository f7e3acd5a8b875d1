"""The roles of the nodes, as one node knows them."""

import pytest

from relevo.model.plane_state import SyncState
from relevo.model.problem_kinds import Kind
from relevo.model.readiness import MAX_NAME
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import (
    BgpRouteSnapshot,
    BgpSnapshot,
    TrafficRates,
    UnreachableDirectorSnapshot,
    VrrpSnapshot,
    WorkerSnapshot,
)
from relevo.non_utf8 import truncate
from relevo.observe.cluster_nodes import cluster_nodes
from tests.unit.observe.hello_snapshots import PEER, SILENT, hellos
from tests.unit.observe.snapshots import BEHIND, MISSING, NOW, instance, node, router, server, service

IN_FAULT = Reason(ReasonKind.SUBJECT, ("VI_1", Reason(ReasonKind.OF, (Reason(Kind.INSTANCE_FAULT.value), "eth0 is down"))))
UNNAMED = UnreachableDirectorSnapshot(address=PEER, since_at=0)
NO_VRRP = {"vrrp": VrrpSnapshot()}
BACKUP_OF_PEER = router(state="BACKUP", master_address=PEER)


def with_route(*, announced):
    return BgpSnapshot(routes=(BgpRouteSnapshot(prefix="192.0.2.80/32", announced=announced, since_at=0),))


CASES = {
    "healthy pair": (node(balancer=hellos(why=Reason(ReasonKind.OF, ("x", "y"))), **router()), "MASTER lb2:BACKUP"),
    "peer in FAULT state": (node(balancer=hellos(why=IN_FAULT), **router()), "MASTER lb2:FAULT"),
    "split brain": (node(balancer=hellos(masters=("VI_1",)), **router()), "MASTER lb2:MASTER"),
    "hello from before the takeover": (
        node(balancer=hellos(masters=("VI_1",)), **router(since_at=NOW + 1)),
        "MASTER lb2:UNKNOWN",
    ),
    "crashed master": (node(balancer=hellos(masters=("VI_1",)) | SILENT, **router()), "MASTER lb2:UNREACHABLE"),
    "peer of the first release": (node(balancer=hellos(level=""), **router()), "MASTER lb2:UNKNOWN"),
    "adverts without hellos": (node(balancer=SILENT, **BACKUP_OF_PEER), "BACKUP lb2:MASTER"),
    "no directors": (node(**BACKUP_OF_PEER), f"BACKUP {PEER}:MASTER"),
    "hellos from another address": (
        node(balancer=hellos(address="10.9.0.2", masters=("VI_1",)), **BACKUP_OF_PEER),
        "BACKUP lb2:MASTER",
    ),
    "BGP": (node(balancer=hellos(routes=1), bgp=with_route(announced=False), **NO_VRRP), "STANDBY lb2:ACTIVE"),
    "peer without routes": (node(balancer=hellos(), bgp=with_route(announced=True), **NO_VRRP), "ACTIVE lb2:STANDBY"),
    "sync peer": (node(balancer={"sync": SyncState(directors=(BEHIND,))}, **router(state="FAULT")), f"FAULT {PEER}:UNKNOWN"),
    "unicast peer": (node(vrrp=VrrpSnapshot(missing_peers=(MISSING,))), f"ACTIVE {PEER}:UNREACHABLE"),
    "starting": (node(balancer=SILENT, **router(state="INIT")), "UNKNOWN lb2:UNREACHABLE"),
    "silent peer without a name": (node(balancer={"unreachable_directors": (UNNAMED,)}), f"MASTER {PEER}:UNREACHABLE"),
    "single node": (node(service(server(1)), **NO_VRRP), "ACTIVE"),
    "unresponsive VRRP process": (
        node(workers=(WorkerSnapshot(role="vrrp", pid=1, restarts=0, since_at=0, answered=False),), **NO_VRRP),
        "UNKNOWN",
    ),
}


@pytest.mark.parametrize(("snapshot", "expected"), CASES.values(), ids=CASES)
def test_each_known_node_is_listed_once_with_its_role(snapshot, expected):
    local, *peers = cluster_nodes(snapshot)
    assert " ".join([local.role, *(f"{peer.name}:{peer.role}" for peer in peers)]) == expected


def test_nodes_have_their_instances_times_and_rates():
    instances = instance(), instance(name="B", since_at=NOW), instance(name="C", state="BACKUP", master_address=PEER)
    own = {"rates": TrafficRates(connections=7, refused=1)}
    states = hellos(rate=3.0) | own, hellos(rate_known=False, masters=("C", "D")) | own, {}
    for state, expected in zip(states, ((7, ("C",), 3), (7, ("C", "D"), None), (None, ("C",), None)), strict=True):
        local, peer = cluster_nodes(node(balancer=state, vrrp=VrrpSnapshot(instances=instances)))
        assert (local.is_local, peer.is_local, local.masters, local.since_at) == (True, False, ("VI_1", "B"), NOW)
        assert (local.rate, peer.masters, peer.rate) == expected


def test_long_instance_name_matches_in_full_and_as_truncated_in_hellos():
    name = "x" * (MAX_NAME + 1)
    nodes = cluster_nodes(node(balancer=hellos(masters=(truncate(name, MAX_NAME),)), **router(name=name)))
    assert [each.is_master_of(name) for each in nodes] == [True, True]
