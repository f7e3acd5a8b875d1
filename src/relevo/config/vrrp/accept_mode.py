"""Accept mode: whether a master accepts packets addressed to its VIPs (RFC 9568 §6.1, "Accept_Mode").

::

    global_defs {
        nftables relevo
        nftables_counters
    }
    vrrp_instance VI_1 {
        no_accept
    }

Without accept mode the node still has the VIPs, but nftables rules drop all packets to them except neighbour discovery. The
address owner always accepts packets.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, flag, integer
from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.evaluate import report_missing
from relevo.config.language.no_effect_keywords import IPTABLES
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.model.vrrp import PRIORITY_OWNER, VrrpInstance

DEFAULT_TABLE: Final = "keepalived"
"""The table of an ``nftables`` line without a name, as in keepalived."""


def _table(cursor: Cursor) -> str:
    return cursor.word() if cursor.has_more() else DEFAULT_TABLE


GLOBAL_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("nftables", Argument(_table, "[TABLE]"), "nftables table for the rules that implement `no_accept`", target="table"),
    Keyword(
        "nftables_priority",
        integer(-(2**31), 2**31 - 1, "a priority"),
        "priority of the nftables chains that implement `no_accept`",
        target="priority",
    ),
    Keyword(
        "nftables_counters", flag(), "add packet counters to the nftables rules that implement `no_accept`", target="counters"
    ),
)
ACCEPT: Final = Keyword(
    "accept", flag(), "as master, accept packets addressed to the VIPs", default_text="{}; off in strict mode"
)
INSTANCE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    ACCEPT,
    Keyword(
        "no_accept", flag(value=False), "as master, drop packets addressed to the VIPs, unless the priority is 255", sets="accept"
    ),
)


def accepts(fields: Fields, priority: int, version: int, *, strict: bool) -> bool:
    if priority == PRIORITY_OWNER:
        return True
    accept = fields.given(ACCEPT, default_of(fields.block, ACCEPT) and not strict)
    if accept and strict and version == 2:
        message = "VRRPv2 has no accept mode: in strict mode, packets to the VIPs are dropped"
        fields.report(Severity.WARNING, ACCEPT.key, message, "write version 3")
        return False
    return accept


def check_iptables_chains(defaults: Fields, instances: Iterable[VrrpInstance]) -> None:
    """Warn about ``vrrp_iptables`` if an instance drops packets. Otherwise the keyword makes no difference."""
    if IPTABLES.key in defaults.origin and not all(instance.accept for instance in instances):
        report_missing(IPTABLES, Cursor(defaults.origin[IPTABLES.key], defaults.diagnostics))
