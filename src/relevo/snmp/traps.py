"""Formats the node's events as keepalived's traps. The variables of a trap are columns of the MIB tables."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from relevo.fsm.events import QuorumChanged, ServerChanged
from relevo.model import Configuration, Protocol, VirtualServer
from relevo.model.snapshot import InstanceSnapshot
from relevo.model.snmp import ServerSettings
from relevo.model.vrrp_state import VrrpState
from relevo.node.balancer.effects import ServerFound
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged
from relevo.observe.keepalived_dumps import STATES
from relevo.snmp.mibs import keepalived_global, keepalived_vrrp, rfc_vrrp
from relevo.snmp.mibs.keepalived_checker import CHECK, PROTOCOLS, SERVERS, SERVICES, ServerRow, ServiceRow
from relevo.snmp.mibs.keepalived_vrrp import GROUPS, INSTANCES, VRRP, InstanceRow
from relevo.snmp.mibs.rfc_vrrp import RFC2787, RFC6527, V2_OPERATIONS, V3_OPERATIONS, V3_STATISTICS
from relevo.snmp.mibs.values import INTEGER, packed, truth
from relevo.snmp.node_state import NodeState
from relevo.snmp.tables import SCALAR
from relevo.wire.agentx import Oid, Syntax, VarBind
from relevo.wire.vrrp import AdvertDropReason

_TRAP_OID: Final = (1, 3, 6, 1, 6, 3, 1, 1, 4, 1, 0)
"""``snmpTrapOID.0``, the variable that identifies a trap."""
_STATES: Final = {**STATES, "STOP": 5, "DELETED": 6}
_QUORUM_STOPPING: Final = 3
_AUTHENTICATION_ERRORS: Final[Mapping[str, int]] = {
    AdvertDropReason.AUTHENTICATION_TYPE: 2,
    AdvertDropReason.AUTHENTICATION: 3,
    AdvertDropReason.SEQUENCE_NUMBER: 3,
}
"""``vrrpTrapAuthErrorType`` by the reason for a dropped advert: a type mismatch, or a failure."""
_SERVICE_COLUMNS: Final = ("Type", "NameOfGroup", "FwMark", "AddrType", "Address", "Port")
_NO_SETTINGS: Final = ServerSettings(name="")

Trap = Sequence[VarBind]


class ServicesStopped(msgspec.Struct, frozen=True, tag=True):
    """The daemon has stopped, and its virtual servers no longer forward traffic."""


class AdvertsSampled(msgspec.Struct, frozen=True):
    """It is time to compare the counters of dropped adverts. The VRRP process sends no event for each of those adverts."""


Event = InstanceChanged | GroupChanged | ServerChanged | ServerFound | QuorumChanged | ServicesStopped | AdvertsSampled


def _trap(oid: Oid, *variables: VarBind) -> Trap:
    return [VarBind(_TRAP_OID, Syntax.OID, oid), *(variable for variable in variables if variable.value is not None)]


class TrapBuilder:
    """Builds the traps for each event. A state that a restarted worker merely repeats causes no trap.

    A trap of a server includes the number of servers that were up at the time of its event, so the builder follows the events
    instead of reading the latest snapshot.
    """

    def __init__(self, node: NodeState) -> None:
        self._node = node
        self._configuration = Configuration()
        self._states: dict[tuple[type, str], object] = {}  # the last state of each instance, group and quorum
        self._live_servers: dict[str, set[str]] = {}  # by service; missing until a snapshot has included the service
        self._dropped: dict[str, Mapping[str, int]] = {}  # the counters of dropped adverts at the last sample, by instance
        self._rfc_rows: dict[str, tuple[Oid, InstanceRow]] = {}  # by instance
        self.configure()

    def configure(self) -> None:
        """Adopt the node's configuration. Removed objects are kept until the next call, because their last events follow."""
        previous, current = self._configuration, self._node.configuration
        self._configuration = current
        self._instances = {instance.name: instance for file in (previous, current) for instance in file.vrrp_instances}
        self._services = {service.name: service for file in (previous, current) for service in file.virtual_servers}
        self._servers = {
            (service.name, server.endpoint.formatted(service.protocol)): server
            for service in (*previous.virtual_servers, *current.virtual_servers)
            for server in service.real_servers
        }
        self._settings = {each.name: each for file in (previous, current) if file.snmp for each in file.snmp.servers}
        names = {*self._instances, *self._services, *(group.name for file in (previous, current) for group in file.sync_groups)}
        self._states = {key: state for key, state in self._states.items() if key[1] in names}
        self._live_servers = {name: live for name, live in self._live_servers.items() if name in self._services}

    # -- the snapshots that events need ------------------------------------------------------------------------

    def needs_vrrp_snapshot(self, event: Event) -> bool:
        snmp = self._node.snmp
        is_new_master = isinstance(event, InstanceChanged) and event.state == VrrpState.MASTER
        return (snmp.rfc2787_mib or snmp.rfc6527_mib) and (is_new_master or isinstance(event, AdvertsSampled))

    def load_vrrp_snapshot(self) -> None:
        self._rfc_rows = {row.instance.name: (index, row) for index, row in rfc_vrrp.rfc6527_rows(self._node).items()}

    @property
    def needs_server_states(self) -> bool:
        """Whether ``load_server_states`` has not seen every virtual server yet."""
        services = self._configuration.virtual_servers
        return self._node.snmp.checker_mib and any(service.name not in self._live_servers for service in services)

    def load_server_states(self, pending: Sequence[Event]) -> None:
        """Take the live servers of new services from the snapshot, as they were before the ``pending`` events."""
        loaded: dict[str, set[str]] = {}
        for snapshot in self._node.balancer.latest.snapshot.services:
            service = self._services.get(snapshot.name)
            if service is not None and service.name not in self._live_servers and service.name not in loaded:
                live = {(server.address, server.port) for server in snapshot.real_servers if server.up}
                inherited_port = 0 if snapshot.last_port else snapshot.port
                loaded[service.name] = {
                    server.endpoint.formatted(service.protocol)
                    for server in service.real_servers
                    if (server.endpoint.address, server.endpoint.port or inherited_port) in live
                }
        for event in reversed(pending):
            if isinstance(event, ServerChanged) and event.service in loaded:
                _set_live(loaded[event.service], event.server, not event.up)
        self._live_servers |= loaded

    # -- traps -------------------------------------------------------------------------------------------------

    def traps(self, event: Event) -> Iterator[Trap]:
        match event:
            case InstanceChanged(name=name, state=state) if self._is_new(event, name, state):
                yield from self._instance_traps(name, state)
            case GroupChanged(name=name, state=state) if self._is_new(event, name, state) and self._node.snmp.vrrp_mib:
                variables = VarBind((*GROUPS.oid, 2), Syntax.STRING, name), VarBind((*GROUPS.oid, 3), INTEGER, _STATES[state])
                yield _trap((*VRRP, 10, 0, 1), *variables, self._router_id())
            case AdvertsSampled():
                yield from self._dropped_advert_traps()
            case ServerChanged() | ServerFound() | QuorumChanged() | ServicesStopped() if self._node.snmp.checker_mib:
                yield from self._checker_traps(event)

    def _is_new(self, event: Event, name: str, state: object) -> bool:
        previous, self._states[type(event), name] = self._states.get((type(event), name)), state
        return previous != state

    def _router_id(self) -> VarBind:
        return keepalived_global.SCALARS.variable("routerId", self._node, SCALAR)

    def _instance_traps(self, name: str, state: str) -> Iterator[Trap]:
        snmp, instance = self._node.snmp, self._instances.get(name)
        if instance is None:
            return
        if snmp.vrrp_mib:
            reported = "FAULT" if state == "DELETED" and not instance.notify_deleted else state
            yield _trap(
                (*VRRP, 10, 0, 2),
                VarBind((*INSTANCES.oid, 2), Syntax.STRING, name),
                VarBind((*INSTANCES.oid, 4), INTEGER, _STATES[reported]),
                VarBind((*INSTANCES.oid, 5), INTEGER, keepalived_vrrp.initial_state(instance)),
                self._router_id(),
            )
        if state != VrrpState.MASTER or name not in self._rfc_rows:
            return
        index, row = self._rfc_rows[name]
        address = rfc_vrrp.own_address(row)  # the snapshot may already show a later master
        if snmp.rfc2787_mib and rfc_vrrp.is_in_rfc2787(instance):
            yield _trap((*RFC2787, 0, 1), V2_OPERATIONS.variable("vrrpOperMasterIpAddr", row, index[:2])._replace(value=address))
        if snmp.rfc6527_mib:
            master = V3_OPERATIONS.variable("vrrpv3OperationsMasterIpAddr", row, index)._replace(value=address)
            yield _trap((*RFC6527, 0, 1), master, V3_STATISTICS.variable("vrrpv3StatisticsNewMasterReason", row, index))

    def _dropped_advert_traps(self) -> Iterator[Trap]:
        """Yield one trap for each instance and kind of error whose counter has increased since the last sample."""
        snmp = self._node.snmp
        for name, (index, row) in self._rfc_rows.items():
            earlier, self._dropped[name] = self._dropped.get(name, {}), row.snapshot.refused
            for reason in (reason for reason, count in row.snapshot.refused.items() if count > earlier.get(reason, 0)):
                if snmp.rfc6527_mib and reason in rfc_vrrp.PROTOCOL_ERRORS:
                    error = VarBind((*V3_STATISTICS.oid, 6, *index), INTEGER, rfc_vrrp.PROTOCOL_ERRORS[reason])
                    yield _trap((*RFC6527, 0, 2), error)
                elif snmp.rfc2787_mib and reason in _AUTHENTICATION_ERRORS and rfc_vrrp.is_in_rfc2787(row.instance):
                    source = VarBind((*RFC2787, 1, 5, *index[:2]), Syntax.IP_ADDRESS, _last_sender(row.snapshot))
                    error = VarBind((*RFC2787, 1, 6, *index[:2]), INTEGER, _AUTHENTICATION_ERRORS[reason])
                    yield _trap((*RFC2787, 0, 2), source, error)

    def _checker_traps(self, event: ServerChanged | ServerFound | QuorumChanged | ServicesStopped) -> Iterator[Trap]:
        if isinstance(event, ServicesStopped):
            for service in self._configuration.virtual_servers:
                for name in (server.endpoint.formatted(service.protocol) for server in service.real_servers):
                    if name in self._live_servers.get(service.name, ()):
                        yield self._server_trap(service, name, up=False)
                yield self._quorum_trap(service, _QUORUM_STOPPING)
        elif event.service not in self._services:
            return
        elif isinstance(event, QuorumChanged):
            if self._is_new(event, event.service, event.up):
                yield self._quorum_trap(self._services[event.service], truth(event.up))
        elif (event.service, event.server) in self._servers:
            yield self._server_trap(self._services[event.service], event.server, up=isinstance(event, ServerFound) or event.up)

    def _server_trap(self, service: VirtualServer, name: str, *, up: bool) -> Trap:
        if service.name in self._live_servers:
            _set_live(self._live_servers[service.name], name, up)
        real = self._servers[service.name, name]
        row = ServerRow(server=real, settings=self._settings.get(f"{service.name} {real.endpoint}", _NO_SETTINGS))
        server = (SERVERS.variable(f"realServer{column}", row) for column in ("AddrType", "Address", "Port"))
        status = VarBind((*SERVERS.oid, 6), INTEGER, truth(up))
        return _trap((*CHECK, 5, 0, 1), *server, status, *_service_variables(service), *self._totals(service))

    def _quorum_trap(self, service: VirtualServer, status: int) -> Trap:
        quorum = VarBind((*SERVICES.oid, 23), INTEGER, status), VarBind((*SERVICES.oid, 22), Syntax.GAUGE32, service.quorum)
        return _trap((*CHECK, 5, 0, 2), *_service_variables(service), *quorum, *self._totals(service))

    def _totals(self, service: VirtualServer) -> Iterable[VarBind]:
        """The number of live servers is omitted while it is unknown."""
        live = self._live_servers.get(service.name)
        return (
            VarBind((*SERVICES.oid, 21), Syntax.GAUGE32, None if live is None else len(live)),
            VarBind((*SERVICES.oid, 20), Syntax.GAUGE32, len(service.real_servers)),
            self._router_id(),
        )


def _service_variables(service: VirtualServer) -> Iterator[VarBind]:
    """Yield the variables that identify a virtual server. A trap has the address type only together with an address."""
    row = ServiceRow(service=service, settings=_NO_SETTINGS)
    for column in _SERVICE_COLUMNS:
        if column != "AddrType" or row.single_endpoint:
            yield SERVICES.variable(f"virtualServer{column}", row)
    yield VarBind((*SERVICES.oid, 8), INTEGER, PROTOCOLS[Protocol.UDP if service.mark else service.protocol])  # as in keepalived


def _set_live(live: set[str], server: str, up: bool) -> None:
    if up:
        live.add(server)
    else:
        live.discard(server)


def _last_sender(snapshot: InstanceSnapshot) -> bytes | None:
    return None if snapshot.dropped is None else packed(snapshot.dropped.source)
