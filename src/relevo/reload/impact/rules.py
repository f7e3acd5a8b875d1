"""Maps each model field to its impact rule. A field that is not listed, including a new one, has unknown impact.

A field that holds a script needs no entry: ``rule_for`` recognises it by its type.
A type that has rules is compared field by field. The rule of a field of such a type applies when a value is added or removed.
The settings on which the nodes must agree come from ``model.peer_compatibility``; a more specific rule takes precedence.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.model import checks as check
from relevo.model.configuration import Configuration, Directors, DumpFiles, GlobalDefs, Mail
from relevo.model.connection_log import ConnectionLog
from relevo.model.peer_compatibility import DIRECTORS_SETTINGS, INSTANCE_SETTINGS
from relevo.model.process import ReloadSettings
from relevo.model.reason import ReasonKind
from relevo.model.reload import Impact
from relevo.model.script import script_fields
from relevo.model.services import RealServer, VirtualServer
from relevo.model.trackers import Trackers
from relevo.model.vrrp import Authentication, SyncGroup, VrrpInstance, VrrpNotify
from relevo.model.web import Web
from relevo.reload.impact import checks, routers, services
from relevo.reload.impact.change import Rule, always, no_impact, unknown_impact

script: Final = always(Impact.NOT_KNOWN, ReasonKind.SCRIPT_NOT_RUN)
access: Final = always(Impact.NOT_KNOWN, ReasonKind.CHANGES_ACCESS)
web: Final = always(Impact.HARMLESS, ReasonKind.WEB_RESTARTS)
synchronisation: Final = always(Impact.NOT_KNOWN, ReasonKind.SYNC_MUST_AGREE)
directors: Final = always(Impact.NOT_KNOWN, ReasonKind.DIRECTORS_MUST_AGREE)
keys: Final = always(Impact.NOT_KNOWN, ReasonKind.KEYS_MUST_AGREE)


def _all(rule: Rule, fields: str) -> dict[str, Rule]:
    return dict.fromkeys(fields.split(), rule)


def _must_agree(block: type[msgspec.Struct]) -> dict[str, Rule]:
    """Return a rule for each field of an instance, or of a block in it, on which the nodes must agree."""
    keywords: dict[str, dict[str, None]] = {}  # ordered sets
    for setting in INSTANCE_SETTINGS:
        for field in filter(block.__struct_fields__.__contains__, setting.fields.split()):
            keywords.setdefault(field, {}).update(dict.fromkeys(setting.keywords.split(", ")))
    return {field: routers.must_match(", ".join(names)) for field, names in keywords.items()}


def _trial_rules(*kinds: type[msgspec.Struct]) -> dict[type, dict[str, Rule]]:
    return {kind: dict.fromkeys(kind.__struct_fields__, checks.covered_by_trial) for kind in kinds}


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
        **_all(no_impact, "router_id no_email_faults no_checker_emails log_unknown_vrids connection_log"),
        **_all(no_impact, "enable_dbus dbus_service_name dbus_no_interface_name"),
        **_all(script, "script_user script_group script_timeout_s script_timeout_action enable_script_security"),
        "fence_timeout_s": directors,
        "secondary_key_file": keys,
        **_all(access, "deny_file allow_file"),
        "lvs_sync_daemon": synchronisation,
    },
    Mail: _all(no_impact, "recipients sender server connect_timeout_s helo_name security user password_file webhook"),
    ConnectionLog: _all(no_impact, "destination format"),
    DumpFiles: _all(no_impact, "state stats json json_version use_instance"),
    ReloadSettings: _all(no_impact, "time_file repeat marker"),
    Directors: _all(directors, " ".join(setting.fields for setting in DIRECTORS_SETTINGS)) | {"key_file": keys},
    Web: _all(web, "listen sockets certificate key read_token write_token host_names keepalived_metrics"),
    # -- VRRP
    VrrpInstance: {
        **_must_agree(VrrpInstance),
        **_all(routers.election, "priority preempt preempt_delay_s preempt_when_synced_s"),
        **_all(no_impact, "interface_omitted starts_as_master smtp_alert promote_secondaries ignored_trackers reset_connections"),
        **_all(always(Impact.NOT_KNOWN, ReasonKind.ADDRESSES_MUST_AGREE), "addresses excluded_addresses"),
        **_all(no_impact, "tolerates_silence has_keyed_sync"),
        "advert_interval_s": routers.interval,
        "tracked": routers.tracking,
        "preempt_failing_master": routers.tracked,
    },
    Authentication: _must_agree(Authentication),
    VrrpNotify: {},
    SyncGroup: {"smtp_alert": no_impact},
    Trackers: _all(routers.tracked, "scripts processes") | {"files": routers.tracking},
    # -- services
    VirtualServer: {
        "real_servers": services.server_added_or_removed,
        "scheduler": services.scheduler,
        **_all(services.moves_clients, "persistence_timeout_s persistence_granularity persistence_netmask persistence_engine"),
        **_all(services.table_only, "quorum hysteresis failover_threshold"),
        "single_writer": always(Impact.NOT_KNOWN, ReasonKind.WRITER_RULE),
        **_all(services.default_forwarding, "forwarding tunnel"),
        "delay_loop_s": checks.covered_by_trial,  # the checks inherit it
        "flood_protection": access,
        **_all(no_impact, "display_name smtp_alert passive_check reset_connections"),
        "port_ranges": services.derived,
    },
    RealServer: {
        "weight": services.weight,
        **_all(services.moves_clients, "backup backup_block"),
        "checks": checks.added_or_removed,
        "forwarding": services.method,
        "tunnel": services.forwarding,
        **_all(no_impact, "display_name written_port smtp_alert"),
    },
    **_trial_rules(check.CheckTiming, check.MiscCheck, *check.PROBE_TYPES),
}

FILE_RULES: Final[dict[str, Rule]] = {
    "web": web,
    "mail": no_impact,
    "SSL": checks.covered_by_trial,
    "checks": checks.covered_by_trial,
    "access": access,
    "auth_hmac": routers.must_match("auth_hmac"),
    "lvs_sync_key": synchronisation,
    "directors_key": keys,
    "secondary_key": keys,
}
"""Rules for changed content of a file that the configuration refers to, by the file's purpose."""


def rule_for(block: type[msgspec.Struct], field: str) -> Rule:
    default = script if field in script_fields(block) else unknown_impact
    return RULES[block].get(field, default)
