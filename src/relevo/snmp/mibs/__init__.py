"""The tables of KEEPALIVED-MIB and of the two VRRP MIBs, with the columns and values that keepalived 2.2.7 serves.

``docs/reference/keepalived-differences.md`` lists the exceptions.
"""

from __future__ import annotations

from typing import Final

from relevo.model import Configuration
from relevo.snmp.mibs import (
    keepalived_checker,
    keepalived_global,
    keepalived_routes,
    keepalived_trackers,
    keepalived_vrrp,
    rfc_vrrp,
)
from relevo.snmp.tables import Subtree

GLOBAL: Final = Subtree(keepalived_global.GLOBAL, "Keepalived", keepalived_global.TABLES)
_VRRP: Final = Subtree(
    keepalived_vrrp.VRRP, "KEEPALIVED-VRRP", (*keepalived_vrrp.TABLES, *keepalived_trackers.TABLES, *keepalived_routes.TABLES)
)
_CHECKER: Final = Subtree(keepalived_checker.CHECK, "Healthchecker", keepalived_checker.TABLES)
_RFC2787: Final = Subtree(rfc_vrrp.RFC2787, "VRRP", rfc_vrrp.RFC2787_TABLES)
_RFC6527: Final = Subtree(rfc_vrrp.RFC6527, "VRRPV3", rfc_vrrp.RFC6527_TABLES)
SUBTREES: Final = (GLOBAL, _VRRP, _CHECKER, _RFC2787, _RFC6527)


def enabled_subtrees(configuration: Configuration) -> tuple[Subtree, ...]:
    """Return the subtrees to register. An unused one is left to another daemon, as with ``--vrrp`` and ``--check``."""
    snmp = configuration.snmp
    assert snmp is not None
    has_vrrp = bool(configuration.vrrp_instances or configuration.static)
    enabled = (
        (GLOBAL, snmp.vrrp_mib or snmp.checker_mib),
        (_VRRP, snmp.vrrp_mib and has_vrrp),
        (_CHECKER, snmp.checker_mib and bool(configuration.virtual_servers)),
        (_RFC2787, snmp.rfc2787_mib and has_vrrp),
        (_RFC6527, snmp.rfc6527_mib and has_vrrp),
    )
    return tuple(subtree for subtree, is_enabled in enabled if is_enabled)
