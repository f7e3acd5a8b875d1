"""``keepalived.json``, with keepalived's keys and value types. Exporters in typed languages reject ``5.0`` for an integer."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from relevo.model import AuthenticationType, Configuration, TrackerKind, VrrpInstance
from relevo.model.snapshot import InstanceSnapshot, Snapshot, VrrpSnapshot
from relevo.model.trackers import MAX_QUORUM, ParameterMatch, TrackProcess
from relevo.observe.keepalived_dumps import STATES, Counters, address_line, command_line, has_all_addresses, paired_instances

AUTHENTICATION_TYPES: Final = {AuthenticationType.PASS: 1, AuthenticationType.AH: 2}
"""The numbers of RFC 2338 §5.3.6."""
MASKED_PASSWORD: Final = "********"  # noqa: S105 - the text that keepalived writes instead of the password


def json_dump(configuration: Configuration, snapshot: Snapshot, counters: Mapping[str, Counters]) -> str:
    """Return the content of the file: an array of instances, or with ``json_version 2`` an object that contains the array."""
    instances = [
        {"data": _instance(configuration, declared, state), "stats": counters[state.name]}
        for declared, state in paired_instances(configuration, snapshot)
    ]
    if configuration.global_defs.dumps.json_version == 1:
        return msgspec.json.encode(instances).decode()
    processes = [_process(process, snapshot.vrrp) for process in configuration.trackers.processes]
    return msgspec.json.encode({"vrrp": instances} | _present({"track_process": processes})).decode()


def _instance(configuration: Configuration, declared: VrrpInstance, state: InstanceSnapshot) -> dict[str, Any]:
    number, garp, authentication = STATES[state.state], declared.garp, declared.authentication
    commands = {script.name: command_line(script.command) for script in configuration.trackers.scripts}
    notify = {
        "script_backup": declared.notify.backup,
        "script_master": declared.notify.master,
        "script_fault": declared.notify.fault,
        "script_stop": declared.notify.stop,
        "script_deleted": declared.notify.deleted,
        "script": declared.notify.any,
        "script_master_rx_lower_pri": declared.notify.lower_priority,
    }

    def tracked(kind: TrackerKind) -> list[str]:
        return [line.name for line in declared.tracked if line.kind is kind]

    return _present(
        {
            "iname": declared.name,
            "dont_track_primary": int(not declared.track_primary),
            "skip_check_adv_addr": int(declared.skip_check_adv_addr),
            "strict_mode": int(declared.strict),
            "vmac_ifname": declared.main_link,
            "ifp_ifname": declared.main_link or declared.interface,
            "master_priority": state.master_priority if number == STATES["BACKUP"] else 0,
            "last_transition": round(state.since_at, 6),
            "garp_delay": _number(garp.delay_s),
            "garp_refresh": int(garp.refresh_s),
            "garp_rep": garp.repeat,
            "garp_refresh_rep": garp.refresh_repeat,
            "garp_lower_prio_delay": int(garp.lower_prio_delay_s),
            "garp_lower_prio_rep": garp.lower_prio_repeat,
            "lower_prio_no_advert": int(declared.lower_prio_no_advert),
            "higher_prio_send_advert": int(declared.higher_prio_send_advert),
            "vrid": declared.virtual_router_id,
            "base_priority": declared.priority,
            "effective_priority": state.priority,
            "vipset": has_all_addresses(declared, state),
            "promote_secondaries": declared.promote_secondaries,
            "adver_int": _number(declared.advert_interval_s),
            "master_adver_int": _number(state.master_interval_s),
            "accept": int(declared.accept),
            "nopreempt": not declared.preempt,
            "preempt_delay": int(declared.preempt_delay_s),
            "state": number,
            "wantstate": number,
            "version": declared.version,
            "smtp_alert": declared.smtp_alert,
            "notify_deleted": declared.notify_deleted,
            **{key: command_line(script) for key, script in notify.items() if script is not None},
            "vips": [address_line(address, declared, state) for address in declared.addresses],
            "evips": [address_line(address, declared, state) for address in declared.excluded_addresses],
            "vroutes": [str(route) for route in declared.routes],
            "vrules": [str(rule) for rule in declared.rules],
            "track_ifp": tracked(TrackerKind.INTERFACE),
            "track_script": [commands[name] for name in tracked(TrackerKind.SCRIPT)],
            "track_process": tracked(TrackerKind.PROCESS),
            "auth_type": authentication_type(declared),
            "auth_data": MASKED_PASSWORD if authentication else None,
        }
    )


def authentication_type(instance: VrrpInstance) -> int:
    return AUTHENTICATION_TYPES[instance.authentication.type] if instance.authentication else 0


def _process(process: TrackProcess, vrrp: VrrpSnapshot) -> dict[str, Any]:
    # A snapshot contains a tracker's result only under the instances that track it.
    trackers = (tracker for state in vrrp.instances for tracker in state.trackers if tracker.kind == TrackerKind.PROCESS)
    return _present(
        {
            "process": process.name,
            "parameters": " ".join(process.parameters) or None,
            "param_match": "none" if process.match is ParameterMatch.ANY else process.match.value,
            "min_processes": process.quorum,
            "max_processes": process.quorum_max if process.quorum_max < MAX_QUORUM else None,
            "current_processes": vrrp.process_counts.get(process.name),
            "have_quorum": any(tracker.value == 1 for tracker in trackers if tracker.name == process.name),
            "terminate_delay": _number(process.terminate_delay_s),
            "fork_delay": _number(process.fork_delay_s),
            "full_command": process.full_command,
        }
    )


def _number(seconds: float) -> float:
    """Return a whole number as an integer, as keepalived prints it."""
    return int(seconds) if seconds == int(seconds) else seconds


def _present(fields: dict[str, Any]) -> dict[str, Any]:
    """Omit unset values and empty lists, as keepalived does."""
    return {name: value for name, value in fields.items() if value not in (None, [])}
