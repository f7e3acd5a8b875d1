"""Determines whether real servers are idle or in service, for ``relevo server --wait``.

The connection table alone cannot show that a server is idle. With DR and TUN the node sees only the client's FIN, so a finished
connection and a half-closed download are both in FIN_WAIT for two minutes. A UDP flow has no end at all. Such entries are
``unconfirmed``: the caller watches the traffic counters of the servers, which the ACKs of a download keep increasing.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from relevo.model import Forwarding, Protocol, ServerOverride
from relevo.model.plane_name import PlaneName
from relevo.model.server_activity import ServerActivity
from relevo.model.service_names import served_ports, server_label, service_label
from relevo.model.service_table import ConnectionFilter
from relevo.model.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import vips_of
from relevo.observe.remaining_capacity import overridden_servers

AWAITS_SERVER_FIN: Final = "CLOSE_WAIT"
"""The client has closed its side, and the server has not. The state occurs only if the replies pass through the node."""
AWAITS_SERVER_FIN_S: Final = 60.0
"""The timeout of that state in IPVS. After this time without traffic, no such entry is left."""
LIVE_INACTIVE_STATES: Final = {"TCP": (AWAITS_SERVER_FIN, "FIN_WAIT"), "UDP": ("UDP",)}
"""Inactive states in which data can still arrive, by protocol. In the others, such as TIME_WAIT, an entry only expires."""


class ActivityReader:
    """Reads the activity of the overridden servers in two steps: the caller counts the entries that match each of the
    ``filters``, and passes the counts to ``activity``.

    With ``whole_cluster``, the connections of a backup are unconfirmed: they are copies, and the master counts the originals.
    """

    def __init__(self, snapshot: Snapshot, overrides: Iterable[ServerOverride], *, whole_cluster: bool = False) -> None:
        self._snapshot = snapshot
        self._active: list[tuple[ServiceSnapshot, ServerSnapshot]] = []
        self._standby: list[tuple[ServiceSnapshot, ServerSnapshot]] = []
        for service, server in overridden_servers(snapshot, overrides):
            (self._standby if whole_cluster and _is_standby(service, snapshot) else self._active).append((service, server))

    def filters(self) -> Iterator[ConnectionFilter]:
        """Yield the filters for the inactive entries. Each scans the whole table, so none is used while the result is clear."""
        if any(server.established or server.gets_connections for _, server in self._active):
            return
        for service, server in self._active:
            if not server.inactive or not self._is_scanned(server):
                continue
            # DNS has a TCP and a UDP service on the same address and port; count them separately. A firewall mark covers both.
            protocols = LIVE_INACTIVE_STATES if service.mark else (service.protocol,)
            states = [state for protocol in protocols for state in LIVE_INACTIVE_STATES.get(protocol, ())]
            for port, last_port in served_ports(service, self._snapshot.balancer.services):
                for state in states:
                    yield ConnectionFilter(
                        virtual="" if service.mark else service.address,
                        virtual_port=port,
                        virtual_last_port=last_port,
                        server=server.address,
                        server_port=server.port,
                        state=state,
                        templates=False,
                    )

    def _is_scanned(self, server: ServerSnapshot) -> bool:
        return not self._is_one_way(server) and not self._snapshot.balancer.slow_listing

    def _may_await_fin(self) -> bool:
        """Whether an entry in ``AWAITS_SERVER_FIN`` may exist that no scan has counted."""
        if not self._snapshot.balancer.slow_listing:
            return False
        with_tcp = (server for service, server in self._active if service.mark or service.protocol == Protocol.TCP)
        return any(server.inactive and not self._is_one_way(server) for server in with_tcp)

    def _is_one_way(self, server: ServerSnapshot) -> bool:
        """Whether the replies bypass the node. No state then shows that the server has closed, so a scan would not help."""
        return server.forwarding in (Forwarding.DR, Forwarding.TUN) and self._snapshot.balancer.plane != PlaneName.PROXY

    def activity(self, counts: Mapping[ConnectionFilter, int]) -> ServerActivity:
        if unknown := self._snapshot.counters_error:
            return ServerActivity(unknown)
        servers = [*self._active, *self._standby]
        awaiting_fin = sum(count for matching, count in counts.items() if matching.state == AWAITS_SERVER_FIN)
        half_open = sum(server.active - server.established for _, server in self._active)
        unscanned = sum(server.inactive for _, server in self._active if not self._is_scanned(server))
        copies = sum(server.active + server.inactive for _, server in self._standby)
        # The results of suspended checks cannot change until the node becomes master.
        checked = [(service, real) for service, real in self._standby if not any(check.suspended for check in real.checks)]
        not_serving = (
            f"{_label(service, server)}: {reason}"
            for service, server in (*self._active, *checked)
            if (reason := _not_serving_reason(server))
        )
        in_use = sum(server.established for _, server in self._active) + awaiting_fin
        unconfirmed = sum(counts.values()) - awaiting_fin + half_open + unscanned
        if self._snapshot.balancer.counters_frozen:  # only its expiry then shows that an entry is unused
            in_use, unconfirmed = in_use + unconfirmed, 0
        return ServerActivity(
            open=in_use,
            unconfirmed=unconfirmed + copies,
            traffic=sum(real.packets_in + real.packets_out + real.bytes_in + real.bytes_out for _, real in servers),
            accepting=next((_label(service, real) for service, real in servers if real.gets_connections), ""),
            not_serving=next(not_serving, "") if servers else "the server is no longer configured",
            silence_s=AWAITS_SERVER_FIN_S if self._may_await_fin() else 0.0,
            counters_frozen=self._snapshot.balancer.counters_frozen and bool(self._active),
        )


def _label(service: ServiceSnapshot, server: ServerSnapshot) -> str:
    return f"{server_label(server)} of {service_label(service)}"


def _is_standby(service: ServiceSnapshot, snapshot: Snapshot) -> bool:
    """Whether VRRP has placed the VIP of a service on another node. A firewall mark service may use any VIP."""
    instances = [instance for instance in snapshot.vrrp.instances if service.mark or service.address in vips_of((instance,))]
    return bool(instances) and all(instance.state in (VrrpState.BACKUP, VrrpState.FAULT) for instance in instances)


def _not_serving_reason(server: ServerSnapshot) -> str:
    """Return why a server is not in service. A failed check counts even while retries keep the server in the table."""
    if server.is_in_reserve:
        return ""
    for check in server.checks:
        if check.awaited:
            return f"{check.kind} has no result yet"
        if (check.failures or not check.up) and not (check.other_role or server.last_node):
            return f"{check.kind}: {check.last_result}"
    is_spare = server.up and not server.declared_weight and not server.override  # configured with weight 0
    if server.gets_connections or is_spare:
        return ""
    return f"it is set to {server.override}" if server.override else str(server.unused or "it is down")
