"""Removes everything from a configuration that has effects outside the lab, so that test failures raise no real alarms.

A network namespace confines packets but not scripts: a script could restart a service on the local host, or pass an email to
its ``sendmail``. The lab therefore never runs a program named in a file, on any backend. ``adapt_config`` then points the
remaining settings at the lab's own hosts.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv6Address
from typing import Final

import msgspec

from relevo.config import compile_text
from relevo.config.language.keyword_reference import blocks
from relevo.config.text.diagnostics import Diagnostics
from relevo.config.text.parse_tree import Statement, parse
from relevo.config.tools.text_edits import Edits
from relevo.errors import LabError
from relevo.lab.networks import name_pending_interfaces
from relevo.model.checks import PROBE_TYPES, DatabaseCheck

EXTERNAL_KEYWORDS: Final = {
    "": "web net_namespace",
    "global_defs": (
        "webhook smtp_security smtp_user smtp_password fence_timeout witness no_quorum_policy connection_log "
        "notify_fifo vrrp_notify_fifo lvs_notify_fifo script_user "
        "reload_time_file reload_file reload_check_config config_save_dir state_dump_file stats_dump_file json_dump_file"
    ),
    "vrrp_instance": "address_provider",
    "track_file": "init_file",
    "vrrp_track_file": "init_file",
    "virtual_server": "discover",
    "url": "header_file",
    "TCP_CHECK": "send_file",
}
"""Keywords, by block, that depend on other systems or users, or write files that a real daemon on this host may use."""
SCRIPT_KEYWORDS: Final = {
    block.name: " ".join(keyword.name for keyword in block.keywords if keyword.argument.is_script)
    for block in blocks()
    if block.name != "vrrp_script"  # ``adapt_config`` replaces the command of a tracker
}
"""Keywords, by block, that run programs."""
SITE_KEYWORDS: Final = {
    "vrrp_instance": "track_bfd",
    "vrrp_sync_group": "track_bfd",
    "url": "digest regex regex_no_match regex_options regex_stack regex_min_offset regex_max_offset method body",
    "TCP_CHECK": "send send_hex expect expect_hex expect_regex tls verify sni_name",
    "virtual_server": "single_writer backup_real_server failover_threshold",
}
"""Keywords, by block, that the drill cannot test, because the lab lacks the site's routers, web pages and server roles."""
NAMESPACE_ONLY_KEYWORDS: Final = {
    "": "static_ipaddress static_routes static_rules",
    "global_defs": "lvs_flush lvs_flush_on_stop lvs_flush_onstop lvs_timeouts lvs_sysctls vrrp_strict directors",
    "vrrp_instance": "virtual_routes virtual_rules use_vmac use_vmac_addr use_ipvlan vrf no_accept strict_mode",
}
"""Keywords, by block, that need a namespace: they change routes, interfaces, the firewall or IPVS, or name local addresses."""
LIMIT_KEYWORDS: Final = {"virtual_server": "src_conn_rate src_conn_cur src_ipmask", "real_server": "uthreshold lthreshold"}
"""Keywords, by block, that would refuse the drill's probes: one client opens 200 connections per second to time a failover."""
_DATABASE_CHECKS: Final = {kind.__struct_config__.tag: kind for kind in PROBE_TYPES if issubclass(kind, DatabaseCheck)}


class SanitisedConfig(msgspec.Struct, frozen=True):
    """The configuration text that the lab runs, and the keywords that were removed from it."""

    text: str
    removed: frozenset[str]


def sanitise(text: str, *, has_namespace: bool, keeps_limits: bool = True) -> SanitisedConfig:
    """Sanitise a text that has no includes. ``has_namespace`` is true if the director has its own network namespace."""
    tree = parse(text, "", lambda pattern, including: [], Diagnostics())
    sanitiser = _Sanitiser(Edits(tree.sources[""]), has_namespace, keeps_limits)
    interfaces = name_pending_interfaces(compile_text(text, "").configuration)
    for statement in tree.statements:
        sanitiser.visit(statement, "", tcp=False)
        if statement.keyword == "vrrp_instance" and statement.args and statement.args[0] in interfaces:
            sanitiser.edits.insert(statement, (f"interface {interfaces[statement.args[0]]}",))
    return SanitisedConfig(sanitiser.edits.apply(), frozenset(sanitiser.removed))


class _Sanitiser:
    def __init__(self, edits: Edits, has_namespace: bool, keeps_limits: bool) -> None:
        self.edits = edits
        self.removed: set[str] = set()
        self._has_namespace = has_namespace
        self._tables: list[Mapping[str, str]] = [EXTERNAL_KEYWORDS, SCRIPT_KEYWORDS, SITE_KEYWORDS]
        if not has_namespace:
            self._tables.append(NAMESPACE_ONLY_KEYWORDS)
        if not keeps_limits:
            self._tables.append(LIMIT_KEYWORDS)

    def visit(self, statement: Statement, block: str, *, tcp: bool) -> None:
        if self._has_external_effect(statement, block):
            self.edits.remove(statement)
            self.removed.add(statement.keyword)
        elif block == "vrrp_script":  # ``adapt_config`` replaces its command or check
            return
        elif statement.keyword == "MISC_CHECK":
            self._replace_check(statement, "misc_path", ("misc_path", "misc_timeout", "misc_dynamic", "user"), tcp=tcp)
        elif statement.keyword == "DNS_CHECK":
            self._replace_check(statement, statement.keyword, ("name", "type"), tcp=tcp)
        elif statement.keyword in _DATABASE_CHECKS:
            names = [setting.name for setting in _DATABASE_CHECKS[statement.keyword].settings]
            self._replace_check(statement, statement.keyword, (*names, *(f"{name}_file" for name in names)), tcp=True)
        else:
            if not self._has_namespace and statement.keyword != "smtp_server":  # smtp_server is always redirected to an inbox
                _reject_ipv6(statement)
            tcp = tcp or any(
                inner.keyword == "protocol" and "TCP" in map(str.upper, inner.args) for inner in statement.block or ()
            )
            for inner in statement.block or ():
                self.visit(inner, statement.keyword, tcp=tcp)

    def _has_external_effect(self, statement: Statement, block: str) -> bool:
        if (block, statement.keyword) == ("", "bgp"):  # the lab provides a router and its own BIRD only for announcements
            return not any(inner.keyword in ("announce", "group") for inner in statement.block or ())
        return any(statement.keyword in table.get(block, "").split() for table in self._tables)

    def _replace_check(self, check: Statement, reported: str, own_keywords: tuple[str, ...], *, tcp: bool) -> None:
        """Replace a check by a check of the port with the same timing.

        The drill needs a check that detects failures, but the lab runs no scripts, and has neither DNS servers nor databases.
        """
        self.removed.add(reported)
        self.edits.replace_word(check, 0, "TCP_CHECK" if tcp else "UDP_CHECK")
        for inner in check.block or ():
            if inner.keyword in own_keywords:
                self.edits.remove(inner)


def _reject_ipv6(statement: Statement) -> None:
    """Reject an IPv6 address: the loopback backend cannot remap it, so packets would reach the real host."""
    for word in (statement.keyword, *statement.args):
        try:
            address = IPv6Address(word.partition("/")[0])
        except ValueError:
            continue
        if not (address.is_loopback or address.is_unspecified or address.is_multicast):
            message = f"cannot use {address} on the loopback backend: only IPv4 is remapped, so packets would reach the real host"
            raise LabError(message, hint="remove the line with this address")
