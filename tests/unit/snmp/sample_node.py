"""A node with one VRRP instance and one virtual server, whose snapshots a test can replace."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from relevo.config import compile_text
from relevo.errors import NoResponse
from relevo.model import Configuration
from relevo.model.link import Link
from relevo.model.snapshot import BalancerSnapshot, Snapshot, TrackerSnapshot, VrrpSnapshot
from relevo.snmp.mibs import SUBTREES
from relevo.snmp.node_state import CachedSnapshot, NodeState, Sample
from tests.unit.observe import snapshots

FILE = """
global_defs {
    router_id lb1
    enable_snmp_vrrp
    enable_snmp_checker
    enable_snmp_rfc
    enable_traps
}
vrrp_instance VI_1 {
    interface eth0
    virtual_router_id 51
    virtual_ipaddress {
        192.0.2.80
    }
}
virtual_server 192.0.2.80 80 {
    protocol TCP
    real_server 10.0.0.1 80 {
    }
    real_server 10.0.0.2 80 {
        uthreshold 9
    }
}
"""
SERVICE = "[192.0.2.80]:tcp:80"
FIRST, SECOND = "[10.0.0.1]:tcp:80", "[10.0.0.2]:tcp:80"


def compiled(text: str = FILE) -> Configuration:
    return compile_text(text, "file").configuration


def vrrp_snapshot(state: str = "MASTER", **fields: Any) -> VrrpSnapshot:
    common = {"reason": "", "since_at": 0.0, "priority": 100, "base_priority": 100, "addresses": ("192.0.2.80/32",)}
    return VrrpSnapshot(instances=(snapshots.instance(state=state, **common, **fields),))


def balancer_snapshot(up: tuple[bool, ...] = (True, True), **counters: int) -> BalancerSnapshot:
    servers = (snapshots.server(n, up=is_up, in_plane=is_up, since_at=0.0, **counters) for n, is_up in enumerate(up, 1))
    return BalancerSnapshot(services=(snapshots.service(*servers, scheduler="wlc", since_at=0.0),))


class SampleNode(NodeState):
    """The next refreshes return ``next_vrrp`` and ``next_balancer``. ``fetched`` lists the refreshes."""

    def __init__(self, text: str = FILE) -> None:
        self.next_vrrp, self.next_balancer = vrrp_snapshot(), balancer_snapshot()
        self.fetched: list[str] = []
        self.unresponsive = ""
        vrrp, balancer = CachedSnapshot(self._vrrp, VrrpSnapshot()), CachedSnapshot(self._balancer, BalancerSnapshot())
        super().__init__(compiled(text), vrrp, balancer, lambda name: Link(name, 2, True))

    def report_configuration(self) -> None:
        """Make the next snapshots include every instance, tracker and server of the configuration."""
        (instance,), (service,) = vrrp_snapshot().instances, balancer_snapshot().services
        instances, services = [], []
        for declared in self.configuration.vrrp_instances:
            trackers = tuple(TrackerSnapshot(kind=each.kind, name=each.name, weight=each.weight) for each in declared.tracked)
            instances.append(replace(instance, name=declared.name, trackers=trackers))
        for virtual in self.configuration.virtual_servers:
            for port in {key.endpoint.port for key in virtual.keys}:
                endpoints = (real.endpoint for real in virtual.real_servers)
                servers = tuple(replace(service.servers[0], address=each.address, port=each.port or port) for each in endpoints)
                services.append(replace(service, name=virtual.name, group=virtual.group, port=port, servers=servers))
        self.next_vrrp, self.next_balancer = VrrpSnapshot(instances=tuple(instances)), BalancerSnapshot(services=tuple(services))

    def columns(self, snapshot: Snapshot) -> dict[str, list[Any]]:
        """Return the values of each column by its name."""
        self.vrrp.latest, self.balancer.latest = Sample(snapshot.vrrp, 1.0), Sample(snapshot.balancer, 1.0)
        tables = [(table.columns, table.rows(self).values()) for subtree in SUBTREES for table in subtree.tables]
        return {column.name: [column.read(row) for row in rows] for columns, rows in tables for column in columns}

    async def _vrrp(self) -> VrrpSnapshot:
        return self._fetch("vrrp", self.next_vrrp)

    async def _balancer(self) -> BalancerSnapshot:
        return self._fetch("balancer", self.next_balancer)

    def _fetch(self, process: str, snapshot: Any) -> Any:
        self.fetched.append(process)
        if process == self.unresponsive:
            raise NoResponse(f"the {process} process does not respond")
        return snapshot
