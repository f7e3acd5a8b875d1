"""The dump files that keepalived writes on a signal (keepalived(8), "SIGNALS"), in its format, for probes and exporters.

The lines follow keepalived 2.2.7 (``vrrp_data.c``, ``vrrp_print.c``, ``vrrp_json.c``) wherever Relevo has the data. Consumers
parse them by words and whitespace; a test compares them with the output of a real keepalived.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from relevo.model import Configuration, VirtualAddress, VrrpInstance, VrrpScript
from relevo.observe.snapshot import InstanceSnapshot, Snapshot

STATES: Final = {"INIT": 0, "BACKUP": 1, "MASTER": 2, "FAULT": 3, "LEAVING": 2, "HANDING_OVER": 2}
"""keepalived's number for each VRRP state. An instance that is stepping down still holds its VIPs."""
NAMES: Final = ("INIT", "BACKUP", "MASTER", "FAULT")
"""keepalived's state names, by number."""
COUNTERS: Final = {
    "packet_len_err": ("truncated", "length"),
    "advert_interval_err": ("interval",),
    "ip_ttl_err": ("ttl",),
    "invalid_type_rcvd": ("type",),
    "invalid_authtype": ("authentication_type",),
    "authtype_mismatch": (),
    "auth_failure": ("authentication", "sequence_number"),
}
"""keepalived's counters of dropped adverts, and the rejection reasons that each one includes."""


def dropped(state: InstanceSnapshot, counter: str) -> int:
    return sum(state.refused.get(reason, 0) for reason in COUNTERS[counter])


def _paired(configuration: Configuration, snapshot: Snapshot) -> Iterator[tuple[VrrpInstance, InstanceSnapshot]]:
    """Yield the configuration and state of each instance. During a reload, either may be missing."""
    declared = {instance.name: instance for instance in configuration.vrrp_instances}
    return ((declared[state.name], state) for state in snapshot.director.instances if state.name in declared)


def data(configuration: Configuration, snapshot: Snapshot) -> str:
    """Return the content of ``keepalived.data``."""
    lines = ["------< Global definitions >------", f" Router ID = {snapshot.router_id}"]
    instances = list(_paired(configuration, snapshot))
    if instances:
        lines.append("------< VRRP Topology >------")
    for declared, state in instances:
        lines += _instance(declared, state)
    if snapshot.director.groups:
        lines.append("------< VRRP Sync groups >------")
    for group in snapshot.director.groups:
        lines += [f" VRRP Sync Group = {group.name}, {NAMES[STATES[group.state]]}", "   VRRP member instances :"]
        lines += [f"     {name}" for name in group.members]
    if configuration.trackers.scripts:
        lines.append("------< VRRP Scripts >------")
    for script in configuration.trackers.scripts:
        lines += _script(script, snapshot.director.instances)
    return "".join(f"{line}\n" for line in lines)


def _instance(declared: VrrpInstance, state: InstanceSnapshot) -> Iterator[str]:
    name = NAMES[STATES[state.state]]
    yield f" VRRP Instance = {declared.name}"
    yield f"   VRRP Version = {declared.version}"
    yield f"   State = {name}"
    if name == "BACKUP":
        yield f"   Master router = {state.master_address}"
        yield f"   Master priority = {state.master_priority}"
    yield f"   Wantstate = {name}"
    yield f"   Last transition = {state.since_at:.6f} ({time.ctime(state.since_at)})"
    yield f"   Interface = {declared.interface}"
    yield f"   Using src_ip = {state.own_address or '(none)'}"
    yield f"   Gratuitous ARP delay = {declared.garp.delay_s:.0f}"
    yield f"   Gratuitous ARP repeat = {declared.garp.repeat}"
    yield f"   Gratuitous ARP refresh = {declared.garp.refresh_s:.0f}"
    yield f"   Gratuitous ARP refresh repeat = {declared.garp.refresh_repeat}"
    yield f"   Virtual Router ID = {declared.virtual_router_id}"
    yield f"   Priority = {declared.priority}"
    yield f"   Effective priority = {state.priority}"
    seconds = declared.advert_interval_s
    interval = f"{seconds:.0f} sec" if declared.version == 2 else f"{seconds * 1000:.0f} milli-sec"
    yield f"   Advert interval = {interval}"
    yield f"   Accept = {'enabled' if declared.accept else 'disabled'}"
    yield f"   Preempt = {'enabled' if declared.preempt else 'disabled'}"
    if declared.addresses:
        yield f"   Virtual IP ({len(declared.addresses)}):"
        yield from (f"     {_address(address, declared, state)}" for address in declared.addresses)
    if declared.excluded_addresses:
        yield "   Virtual IP Excluded :"
        yield from (f"     {_address(address, declared, state)}" for address in declared.excluded_addresses)
    if declared.unicast_peers:
        yield "   Unicast Peer :"
        yield from (f"     {peer}" for peer in declared.unicast_peers)
    if declared.routes:
        yield "   Virtual Routes :"
        yield from (f"     {route}" for route in declared.routes)


def _address(address: VirtualAddress, declared: VrrpInstance, state: InstanceSnapshot) -> str:
    """Format a VIP: ``192.0.2.80/24 dev eth0 scope global set``."""
    ipv6 = ":" in address.address
    is_host = address.prefix_length == (128 if ipv6 else 32)
    words = [address.address if is_host else str(address)]
    words += ["dev", address.device or declared.interface, "scope", address.scope or "global"]
    if address.label:
        words += ["label", address.label]
    if ipv6:
        words.append("deprecated" if address.deprecated else "preferred_lft forever")
    if STATES[state.state] == STATES["MASTER"]:  # the address is on its interface
        words.append("set")
    return " ".join(words)


def _script(script: VrrpScript, instances: Iterable[InstanceSnapshot]) -> Iterator[str]:
    # A snapshot contains a script's result only under the instances that track it.
    trackers = (tracker for state in instances for tracker in state.trackers if tracker.kind == "script")
    good = any(tracker.value == 1 for tracker in trackers if tracker.name == script.name)
    yield f" VRRP Script = {script.name}"
    yield f"   Command = {' '.join(script.script.argv)}"
    yield f"   Interval = {script.interval_s:.0f} sec"
    yield f"   Timeout = {script.timeout_s:.0f} sec"
    yield f"   Rise = {script.rise}"
    yield f"   Fall = {script.fall}"
    yield f"   Status = {'GOOD' if good else 'BAD'}"
    yield "   State = idle"


def statistics(snapshot: Snapshot) -> str:
    """Return the content of ``keepalived.stats``."""
    lines: list[str] = []
    for state in snapshot.director.instances:
        lines += [
            f"VRRP Instance: {state.name}",
            "  Advertisements:",
            f"    Received: {state.adverts_received}",
            f"    Sent: {state.adverts_sent}",
            f"  Became master: {state.became_master}",
            f"  Released master: {state.released_master}",
            "  Packet Errors:",
            f"    Length: {dropped(state, 'packet_len_err')}",
            f"    TTL: {dropped(state, 'ip_ttl_err')}",
            f"    Invalid Type: {dropped(state, 'invalid_type_rcvd')}",
            f"    Advertisement Interval: {dropped(state, 'advert_interval_err')}",
            f"    Address List: {state.address_list_mismatches}",
            "  Authentication Errors:",
            f"    Invalid Type: {dropped(state, 'invalid_authtype')}",
            f"    Type Mismatch: {dropped(state, 'authtype_mismatch')}",
            f"    Failure: {dropped(state, 'auth_failure')}",
            "  Priority Zero:",
            f"    Received: {state.priority_zero_received}",
            f"    Sent: {state.priority_zero_sent}",
        ]
    return "".join(f"{line}\n" for line in lines)


def as_json(configuration: Configuration, snapshot: Snapshot) -> bytes:
    """Return the content of ``keepalived.json``."""
    return msgspec.json.encode([_json(declared, state) for declared, state in _paired(configuration, snapshot)])


def _json(declared: VrrpInstance, state: InstanceSnapshot) -> dict[str, Any]:
    number = STATES[state.state]
    fields = {
        "iname": declared.name,
        "dont_track_primary": int(not declared.track_primary),
        "ifp_ifname": declared.interface,
        "master_priority": state.master_priority if number == STATES["BACKUP"] else 0,
        "last_transition": state.since_at,
        "garp_delay": declared.garp.delay_s,
        "garp_refresh": int(declared.garp.refresh_s),
        "garp_rep": declared.garp.repeat,
        "garp_refresh_rep": declared.garp.refresh_repeat,
        "garp_lower_prio_delay": int(declared.garp.lower_prio_delay_s),
        "garp_lower_prio_rep": declared.garp.lower_prio_repeat,
        "vrid": declared.virtual_router_id,
        "base_priority": declared.priority,
        "effective_priority": state.priority,
        "vipset": number == STATES["MASTER"],
        "adver_int": declared.advert_interval_s,
        "accept": int(declared.accept),
        "nopreempt": not declared.preempt,
        "state": number,
        "wantstate": number,
        "version": declared.version,
        "smtp_alert": declared.smtp_alert,
        "notify_deleted": declared.notify_deleted,
        "vips": [_address(address, declared, state) for address in declared.addresses],
        "evips": [_address(address, declared, state) for address in declared.excluded_addresses],
        "vroutes": [str(route) for route in declared.routes],
        "vrules": [str(rule) for rule in declared.rules],
        "track_script": [tracker.name for tracker in state.trackers if tracker.kind == "script"],
    }
    counters = {
        "advert_rcvd": state.adverts_received,
        "advert_sent": state.adverts_sent,
        "become_master": state.became_master,
        "release_master": state.released_master,
        "addr_list_err": state.address_list_mismatches,
        "pri_zero_rcvd": state.priority_zero_received,
        "pri_zero_sent": state.priority_zero_sent,
        **{name: dropped(state, name) for name in COUNTERS},
    }
    # keepalived omits empty lists.
    return {"data": {name: value for name, value in fields.items() if value != []}, "stats": counters}
