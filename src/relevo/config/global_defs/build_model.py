"""Builds the model of ``global_defs``: identity, alerts, and daemon-wide settings."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

import msgspec

from relevo.config.global_defs.data_plane import SYNC_KEY
from relevo.config.global_defs.keywords import (
    DIRECTORS,
    DIRECTORS_KEY,
    ENABLE_SCRIPT_SECURITY,
    FENCE_SCRIPT,
    FENCE_TIMEOUT,
    HEARTBEAT_TIMEOUT,
    NO_QUORUM_POLICY,
    SCRIPT_TIMEOUT,
    SCRIPT_USER,
    WITNESS,
)
from relevo.config.global_defs.mail import mail_settings
from relevo.config.global_defs.process import fifos, processes
from relevo.config.language.block_values import Fields
from relevo.config.services.checkers.misc import MISC_CHECK
from relevo.config.services.checks import CHECKS
from relevo.config.services.group_persistence import mark_chain
from relevo.config.services.keywords import REAL_SERVERS, SERVICES
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.trackers.scripts import SCRIPTS
from relevo.config.vrrp.address_provider import ADDRESS_PROVIDER
from relevo.config.vrrp.keywords import INSTANCES, PREEMPT_WHEN_SYNCED, RESET_CONNECTIONS
from relevo.config.vrrp.sync_groups import SYNC_GROUPS
from relevo.model import GlobalDefs, Script, SyncDaemon
from relevo.model.configuration import Directors, DumpFiles, Firewall, TimeoutAction
from relevo.model.process import NotifyFifo, ReloadSettings


def global_defs(root: Fields, defaults: Fields, daemon: SyncDaemon | None, instances: Sequence[Fields]) -> GlobalDefs:
    """Build the model's ``global_defs``. ``daemon`` is the connection sync, from ``global_defs`` or from an instance."""
    identity = defaults.given(SCRIPT_USER)
    if identity is not None:
        _check_script_user_order(defaults)
    _check_reset_connections(defaults, instances)
    key_file = defaults.given(SYNC_KEY, "")
    if daemon is None or not key_file:
        _check_preempt_when_synced(instances)
    else:
        daemon = msgspec.structs.replace(daemon, key_file=key_file)
    return defaults.into(
        GlobalDefs,
        mail=mail_settings(defaults),
        lvs_sync_daemon=daemon,
        processes=processes(root, defaults),
        fifos=fifos(defaults),
        reload=defaults.into(ReloadSettings),
        dumps=defaults.into(DumpFiles),
        directors=_directors(defaults),
        firewall=defaults.into(Firewall),
        mark_chain=mark_chain(defaults),
        **_script_timeout(defaults.given(SCRIPT_TIMEOUT)),
        **({} if identity is None else {"script_user": identity[0], "script_group": identity[1]}),
    )


def _check_script_user_order(defaults: Fields) -> None:
    """Report each script and FIFO above ``script_user`` that has no user of its own."""
    for key in takewhile(lambda key: key != SCRIPT_USER.key, defaults.origin):
        value = defaults.get(key)
        if isinstance(value, Script | NotifyFifo) and not value.user and key != FENCE_SCRIPT.key:
            message = f"script_user also applies to {key}; keepalived applies it only to later lines"
            defaults.report(Severity.NOTE, key, message, "add the intended user to this line, or move script_user above it")


def _script_timeout(timeout_s: float | None) -> dict[str, object]:
    """Return the fields that ``script_timeout`` sets. The value 0 leaves the default timeout, which still limits fencing."""
    if timeout_s is None:
        return {}
    if not timeout_s:
        return {"script_timeout_action": TimeoutAction.NONE}
    return {"script_timeout_s": timeout_s, "script_timeout_action": TimeoutAction.TERMINATE}


def _directors(defaults: Fields) -> Directors:
    """Build ``Directors``, and warn about related keywords that have no effect."""
    directors = Directors(
        tuple(dict.fromkeys(defaults.given(DIRECTORS, ()))),  # a duplicate must not count twice for a majority
        defaults.given(DIRECTORS_KEY, ""),
        defaults.given(WITNESS, ()),
        defaults.given(NO_QUORUM_POLICY, False),
        defaults.given(FENCE_SCRIPT),
        defaults.given(HEARTBEAT_TIMEOUT),
    )
    if not directors.addresses:
        for keyword in (WITNESS, NO_QUORUM_POLICY, FENCE_SCRIPT, FENCE_TIMEOUT, HEARTBEAT_TIMEOUT):
            if defaults.given(keyword):
                message = f"{keyword.key} has no effect without directors"
                defaults.report(Severity.WARNING, keyword.key, message, "add 'directors' with the addresses of all nodes")
    elif directors.yields_without_quorum and not directors.witnesses and len(directors.addresses) < 3:
        message = "no_quorum_policy yield is ignored for two nodes without a witness: if one failed, the other would yield"
        defaults.report(Severity.WARNING, NO_QUORUM_POLICY.key, message, "add a witness, such as the clients' router")
    return directors


def _check_preempt_when_synced(instances: Sequence[Fields]) -> None:
    """Warn about ``preempt_when_synced``: without a key, a node cannot determine whether connection sync is complete."""
    for fields in instances:
        if fields.given(PREEMPT_WHEN_SYNCED) is not None:
            message = (
                "preempt_when_synced requires lvs_sync_daemon and lvs_sync_key: without them it always waits for the full timeout"
            )
            fields.report(Severity.WARNING, PREEMPT_WHEN_SYNCED.key, message, "add both keywords to global_defs")


def _check_reset_connections(defaults: Fields, instances: Sequence[Fields]) -> None:
    """Warn if the master cannot share its connections, because only authenticated peers accept them."""
    if defaults.given(DIRECTORS) and defaults.given(DIRECTORS_KEY):
        return
    for fields in instances:
        if fields.given(RESET_CONNECTIONS):
            message = "reset_connections needs directors and directors_key to reset the clients of a master that has crashed"
            fields.report(Severity.WARNING, RESET_CONNECTIONS.key, message, "add both keywords to global_defs")


def check_script_security(root: Fields, defaults: Fields) -> None:
    """Warn once that scripts run without ``enable_script_security`` (keepalived's status 6)."""
    if defaults.given(ENABLE_SCRIPT_SECURITY):
        return
    blocks: list[Fields] = [
        fields for keyword_def in (INSTANCES, SYNC_GROUPS, SERVICES, SCRIPTS) for fields in root.given(keyword_def, [])
    ]
    servers = [server for fields in blocks for server in fields.given(REAL_SERVERS, [])]
    commands = [check for owner in (*blocks, *servers) for check in owner.get(CHECKS, ()) if check.block is MISC_CHECK]
    providers = [fields[ADDRESS_PROVIDER.key] for fields in blocks if ADDRESS_PROVIDER.key in fields]
    first = _first_script((*blocks, *servers, *providers, *commands, defaults))
    if first is not None:
        message = "scripts run without enable_script_security: any user who can modify a script can gain root"
        hint = "add enable_script_security and script_user to global_defs"
        root.diagnostics.add(Severity.SECURITY, first.position(), message, hint, first.keyword)


def _first_script(blocks: Sequence[Fields]) -> Statement | None:
    return next((fields.origin[name] for fields in blocks for name, value in fields.items() if isinstance(value, Script)), None)
