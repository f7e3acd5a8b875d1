"""Sets the grace period in which the programs drop TCP segments of unknown connections (``bpf/sync_grace.h``)."""

from __future__ import annotations

from typing import Final

from relevo.model import Endpoint, Forwarding, Protocol
from relevo.planes.ebpf.layout import EndpointKey, SettingFlag, SyncGrace, packed, port_to_network
from relevo.planes.ebpf.loaded_instance import Instance
from relevo.planes.ebpf.table import Table
from relevo.planes.sync_transitions import Phase

GRACE_S: Final = {
    Phase.STEADY: 0.1,  # less than TCP's retransmission timeout; the end of a short partition is not announced
    Phase.STANDBY: 1.0,  # the interval of the hellos with which the nodes find each other again
    Phase.TRANSFER: 5.0,
}


class GracePeriod:
    """The grace period of one instance. It is off until ``set_phase`` is called."""

    def __init__(self, instance: Instance, table: Table) -> None:
        self._instance, self._table = instance, table
        self._phase: Phase | None = None
        self._nat_servers: set[Endpoint] | None = None  # as in the map; ``None`` while it has those of a previous worker

    def set_phase(self, phase: Phase) -> None:
        if phase is self._phase:
            return
        self._phase, instance = phase, self._instance
        instance.maps["sync_grace"].update(bytes(4), bytes(SyncGrace(jiffies=round(GRACE_S[phase] * instance.settings.hz))))
        instance.set_flag(SettingFlag.SYNC_GRACE, on=True)
        instance.set_flag(SettingFlag.SYNC_GRACE_REPLIES, on=phase is not Phase.STEADY)  # routed traffic is otherwise untouched

    def update_servers(self) -> None:
        """Write the table's NAT servers to the map by which the programs recognise their replies."""
        servers = {
            server.entry.endpoint
            for key, service in self._table.services.items()
            if key.protocol is Protocol.TCP or key.mark
            for server in service.all_servers()
            if server.entry.forwarding is Forwarding.NAT
        }
        listed = self._instance.maps["nat_servers"]
        if self._nat_servers is None:
            removed, added = set(listed.keys()) - set(map(_key, servers)), servers
        else:
            removed, added = set(map(_key, self._nat_servers - servers)), servers - self._nat_servers
        for key in removed:
            listed.delete(key)
        for server in added:
            listed.update(_key(server), b"\1")
        self._nat_servers = servers


def _key(endpoint: Endpoint) -> bytes:
    key = EndpointKey(port=port_to_network(endpoint.port))
    key.address.bytes[:] = packed(endpoint.address)
    return bytes(key)
