"""Maps each model field to its impact rule. A field that is not listed, including a new one, has unknown impact.

A type that has rules is compared field by field. The rule of a field of such a type applies when a value is added or removed.
"""

from __future__ import annotations

from typing import Final

from relevo.model import checks as check
from relevo.model.configuration import Configuration, Directors, DumpFiles, GlobalDefs, Mail
from relevo.model.process import ReloadSettings
from relevo.model.reason import Why
from relevo.model.reload_plan import Certainty
from relevo.model.services import RealServer, VirtualServer
from relevo.model.trackers import Trackers
from relevo.model.vrrp import Authentication, SyncGroup, VrrpInstance, VrrpNotify
from relevo.model.web import Web
from relevo.observe.reload_impact import checks, routers, services
from relevo.observe.reload_impact.change import Rule, always, no_impact

script: Final = always(Certainty.NOT_KNOWN, Why.SCRIPT_NOT_RUN)
access: Final = always(Certainty.NOT_KNOWN, Why.CHANGES_ACCESS)
web: Final = always(Certainty.HARMLESS, Why.WEB_RESTARTS)
synchronisation: Final = always(Certainty.NOT_KNOWN, Why.SYNC_MUST_AGREE)
directors: Final = always(Certainty.NOT_KNOWN, Why.DIRECTORS_MUST_AGREE)


def _all(rule: Rule, fields: str) -> dict[str, Rule]:
    return dict.fromkeys(fields.split(), rule)


def _trial_rules(fields: str = "") -> dict[str, Rule]:
    return _all(checks.covered_by_trial, f"connect connect_timeout_s bind device fwmark proxy_protocol {fields}")


RULES: Final[dict[type, dict[str, Rule]]] = {
    Configuration: {
        "vrrp_instances": routers.added_or_removed,
        "bfd_sessions": routers.tracked,
        "virtual_servers": services.service_added_or_removed,
        "tls": checks.covered_by_trial,
        "web": web,
        "snmp": no_impact,
    },
    GlobalDefs: {
        **_all(no_impact, "router_id no_email_faults no_checker_emails log_unknown_vrids"),
        **_all(script, "script_user script_group script_timeout_s enable_script_security"),
        **_all(access, "deny_file allow_file"),
        "lvs_sync_daemon": synchronisation,
    },
    Mail: _all(no_impact, "recipients sender server connect_timeout_s helo_name security user password_file webhook"),
    DumpFiles: _all(no_impact, "state stats json"),
    ReloadSettings: _all(no_impact, "time_file repeat marker"),
    Directors: _all(directors, "addresses key_file witnesses yields_without_proof fence heartbeat_timeout_s"),
    Web: _all(web, "listen sockets certificate key read_token write_token host_names keepalived_metrics"),
    # -- VRRP
    VrrpInstance: {
        **_all(routers.election, "priority preempt preempt_delay_s preempt_when_synced_s"),
        **_all(no_impact, "starts_as_master smtp_alert promote_secondaries"),
        **_all(always(Certainty.NOT_KNOWN, Why.ADDRESSES_MUST_AGREE), "addresses excluded_addresses"),
        "advert_interval_s": routers.interval,
        **_all(routers.tracked, "tracked preempt_failing_master"),
        "interface": routers.must_match("interface"),
        "virtual_router_id": routers.must_match("virtual_router_id"),
        "version": routers.must_match("version"),
        "authentication": routers.must_match("auth_type, auth_pass"),
        "auth_hmac": routers.must_match("auth_hmac"),
        "source_address": routers.must_match("unicast_src_ip, unicast_peer"),
        "unicast_peers": routers.must_match("unicast_peer"),
        "check_unicast_src": routers.must_match("unicast_src_ip, unicast_peer"),
        "multicast_group": routers.must_match("mcast_dst_ip"),
        "transport": routers.must_match("vrrp_transport"),
        "checksum_with_pseudo_header": routers.must_match("v3_checksum_as_v2"),
        "old_unicast_checksum": routers.must_match("old_unicast_checksum"),
        **_all(routers.must_match("unicast_ttl, min_ttl, max_ttl"), "unicast_ttl peer_limits"),
    },
    Authentication: {"type": routers.must_match("auth_type"), "password": routers.must_match("auth_pass")},
    VrrpNotify: _all(script, "master backup fault stop any deleted lower_priority"),
    SyncGroup: {"smtp_alert": no_impact},
    Trackers: _all(routers.tracked, "scripts files processes"),
    # -- services
    VirtualServer: {
        "real_servers": services.server_added_or_removed,
        "scheduler": services.scheduler,
        **_all(services.moves_clients, "persistence_timeout_s persistence_granularity"),
        **_all(services.table_only, "quorum hysteresis"),
        **_all(services.default_forwarding, "forwarding tunnel"),
        "delay_loop_s": services.inherited,
        **_all(script, "quorum_up quorum_down"),
        "shield": access,
        "smtp_alert": no_impact,
    },
    RealServer: {
        "weight": services.weight,
        "checks": checks.added_or_removed,
        "forwarding": services.method,
        "tunnel": services.forwarding,
        **_all(script, "notify_up notify_down"),
        "smtp_alert": no_impact,
    },
    check.CheckTiming: _all(checks.covered_by_trial, "delay_loop_s retry delay_before_retry_s warmup_s alpha log_all_failures"),
    check.TcpCheck: _trial_rules(),
    check.PingCheck: _trial_rules(),
    check.HttpCheck: _trial_rules("urls enable_sni sni_name verify http_protocol virtualhost"),
    check.SmtpCheck: _trial_rules("helo_name"),
    check.DnsCheck: _trial_rules("domain record_type"),
    check.UdpCheck: _trial_rules("payload require_reply reply ignored min_reply_length max_reply_length"),
    check.AgentCheck: _trial_rules("send"),
    check.MiscCheck: _all(checks.covered_by_trial, "script timeout_s dynamic"),
}

FILE_RULES: Final[dict[str, Rule]] = {
    "web": web,
    "mail": no_impact,
    "SSL": checks.covered_by_trial,
    "access": access,
    "auth_hmac": routers.must_match("auth_hmac"),
    "lvs_sync_key": synchronisation,
    "directors_key": directors,
}
"""Rules for changed content of a file that the configuration refers to, by the file's purpose."""
