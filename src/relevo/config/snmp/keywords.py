"""The SNMP keywords of ``global_defs``, ``virtual_server`` and ``real_server``.

::

    global_defs {
        enable_snmp_vrrp
        enable_snmp_checker
        enable_traps
        snmp_socket tcp:localhost:705
    }
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import flag, seconds, text
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity


def _first_socket(first: str, _: str, cursor: Cursor) -> str:
    cursor.report(
        Severity.NOTE, f"snmp_socket is already {first}: this line is ignored, as in keepalived", "remove one of the two"
    )
    return first


_INTERVAL: Final = seconds(0, 30, "an interval")
VRRP: Final = Keyword(
    "enable_snmp_vrrp", flag(), "serve the VRRP part of KEEPALIVED-MIB through the host's snmpd", target="vrrp_mib"
)
CHECKER: Final = Keyword(
    "enable_snmp_checker",
    flag(),
    "serve the virtual and real servers of KEEPALIVED-MIB through the host's snmpd",
    target="checker_mib",
)
RFC: Final = Keyword("enable_snmp_rfc", flag(), "serve VRRP-MIB (RFC 2787) and VRRPV3-MIB (RFC 6527) through the host's snmpd")
RFCV2: Final = Keyword("enable_snmp_rfcv2", flag(), "serve VRRP-MIB (RFC 2787) through the host's snmpd", target="rfc2787_mib")
RFCV3: Final = Keyword("enable_snmp_rfcv3", flag(), "serve VRRPV3-MIB (RFC 6527) through the host's snmpd", target="rfc6527_mib")
ENABLE_SNMP: Final = (VRRP, CHECKER, RFC, RFCV2, RFCV3)
"""The keywords that start the subagent."""
GLOBAL_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    VRRP,
    Keyword("enable_snmp_keepalived", flag(), "old name of enable_snmp_vrrp", sets=VRRP.key),
    CHECKER,
    RFC,
    RFCV2,
    RFCV3,
    Keyword("enable_traps", flag(), "send the SNMP traps of the enabled MIBs", target="traps"),
    Keyword("snmp_socket", text("an address"), "AgentX address of snmpd: `unix:PATH`, `tcp:HOST:PORT` or `udp:HOST:PORT`", target="socket", merge=_first_socket),
    Keyword("snmp_vs_stats_update_interval", _INTERVAL, "maximum age of the virtual server statistics that SNMP reports", target="vs_stats_interval_s"),
    Keyword("snmp_rs_stats_update_interval", _INTERVAL, "maximum age of the real server statistics that SNMP reports", target="rs_stats_interval_s", default_text="the value of `snmp_vs_stats_update_interval`"),
)  # fmt: skip
SNMP_NAME: Final = Keyword("snmp_name", text("a name"), "name of the virtual or real server in KEEPALIVED-MIB")
