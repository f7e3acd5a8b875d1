"""The ``global`` subtree of KEEPALIVED-MIB: the version, the router ID, email settings and a few global switches."""

from __future__ import annotations

from typing import Any, Final

from relevo import KEEPALIVED_VERSION, __version__
from relevo.model import Endpoint, Mail
from relevo.snmp.mibs.values import GAUGE, INTEGER, KEEPALIVED, STRING, address_type, numbered, packed, truth
from relevo.snmp.node_state import NodeState
from relevo.snmp.tables import SCALAR, Column, Source, Table
from relevo.wire.agentx import Oid

GLOBAL: Final = (*KEEPALIVED, 1)
_NO_SERVER: Final = Endpoint("0.0.0.0")  # noqa: S104 - not a bind address
_NO_SERVER_TYPE: Final = 2
"""Without ``smtp_server``, keepalived reports the type IPv6 for that address."""
_HOST_NAME_TYPE: Final = 16
_UNSET: Final = 3
_LINKBEAT_NETLINK: Final = 1
_FLUSH_VS: Final = 3


def scalars(state: NodeState) -> dict[Oid, NodeState]:
    return {SCALAR: state}


def _mail(state: NodeState) -> Mail:
    return state.configuration.global_defs.mail


def _server(state: NodeState) -> Endpoint:
    return _mail(state).server or _NO_SERVER


def _server_type(state: NodeState) -> int | None:
    server = _mail(state).server
    return _NO_SERVER_TYPE if server is None else address_type(server.address) if packed(server.address) else _HOST_NAME_TYPE


def _sender(state: NodeState) -> str | None:
    return _mail(state).sender or (state.default_sender if _mail(state).server else "") or None


def _timeout(state: NodeState) -> int:
    return 0 if _mail(state).server is None else int(_mail(state).connect_timeout_s)


def _switch(value: bool | None) -> int:
    return _UNSET if value is None else truth(value)


def _flush_on_stop(state: NodeState) -> int:
    return _FLUSH_VS if state.snmp.flushes_own_services else truth(state.configuration.global_defs.lvs_flush_on_stop)


SCALARS: Final = Table[NodeState](GLOBAL, Source.CONFIGURATION, scalars, (
    Column(1, "version", STRING, lambda _: f"Keepalived v{KEEPALIVED_VERSION} (Relevo {__version__} in its place)"),
    Column(2, "routerId", STRING, lambda state: state.router_id),
    Column(4, "trapEnable", INTEGER, lambda state: truth(state.snmp.traps)),
    Column(5, "linkBeat", INTEGER, lambda _: _LINKBEAT_NETLINK),
    Column(6, "lvsFlush", INTEGER, lambda state: truth(state.configuration.global_defs.lvs_flush)),
    Column(7, "ipvs64BitStats", INTEGER, lambda _: truth(True)),
    Column(8, "netNamespace", STRING, lambda state: state.configuration.global_defs.processes.net_namespace),
    Column(9, "dbus", INTEGER, lambda state: truth(state.configuration.global_defs.enable_dbus)),
    Column(10, "dynamicInterfaces", INTEGER, lambda state: truth(state.snmp.dynamic_interfaces)),
    Column(11, "lvsFlushOnStop", INTEGER, _flush_on_stop),
    Column(12, "v3ChecksumAsV2", INTEGER, lambda state: truth(state.snmp.checksum_as_v2)),
))  # fmt: skip
TABLES: Final[tuple[Table[Any], ...]] = (
    SCALARS,
    Table[NodeState]((*GLOBAL, 3), Source.CONFIGURATION, scalars, (
        Column(1, "smtpServerAddressType", INTEGER, _server_type),
        Column(2, "smtpServerAddress", STRING, lambda state: packed(_server(state).address) or _server(state).address),
        Column(3, "smtpServerTimeout", GAUGE, _timeout),
        Column(4, "emailFrom", STRING, _sender),
        Column(6, "smtpServerPort", GAUGE, lambda state: _server(state).port),
        Column(7, "smtpEmailFaults", INTEGER, lambda state: truth(not state.configuration.global_defs.no_email_faults)),
        Column(8, "smtpEmailSmtpAlert", INTEGER, lambda state: _switch(state.snmp.smtp_alert)),
        Column(9, "smtpEmailSmtpAlertVrrp", INTEGER, lambda state: _switch(state.snmp.smtp_alert_vrrp)),
        Column(10, "smtpEmailSmtpAlertChecker", INTEGER, lambda state: _switch(state.snmp.smtp_alert_checker)),
    )),
    Table[str]((*GLOBAL, 3, 5, 1), Source.CONFIGURATION, lambda state: numbered(_mail(state).recipients), (
        Column(2, "emailAddress", STRING, lambda recipient: recipient),
    )),
)  # fmt: skip
