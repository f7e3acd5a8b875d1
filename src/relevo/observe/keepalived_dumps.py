"""The text files that keepalived writes on a signal (keepalived(8), "SIGNALS"), in its format, for probes and exporters.

The files have keepalived's lines for the state and the main settings. Consumers parse them by words and whitespace; a test
compares them with the output of a real keepalived. ``keepalived_json`` writes the JSON file.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from relevo.model import Configuration, Script, TrackerKind, VirtualAddress, VrrpInstance, VrrpScript
from relevo.model.bfd import BfdSession
from relevo.model.services import VirtualServer
from relevo.model.snapshot import BfdSnapshot, InstanceSnapshot, ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.model.vrrp import PeerLimits
from relevo.model.vrrp_state import VrrpState
from relevo.observe.network_entries import Entry, entry_name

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
TRACKER_HEADINGS: Final = {TrackerKind.INTERFACE: "Tracked interfaces", TrackerKind.SCRIPT: "Tracked scripts"}
STATISTICS: Final = """\
VRRP Instance: {name}
  Advertisements:
    Received: {advert_rcvd}
    Sent: {advert_sent}
  Became master: {become_master}
  Released master: {release_master}
  Packet Errors:
    Length: {packet_len_err}
    TTL: {ip_ttl_err}
    Invalid Type: {invalid_type_rcvd}
    Advertisement Interval: {advert_interval_err}
    Address List: {addr_list_err}
  Authentication Errors:
    Invalid Type: {invalid_authtype}
    Type Mismatch: {authtype_mismatch}
    Failure: {auth_failure}
  Priority Zero:
    Received: {pri_zero_rcvd}
    Sent: {pri_zero_sent}
"""
"""The lines of one instance in ``keepalived.stats``."""

Counters = dict[str, int]
"""The counters of one instance, by their keys in keepalived's JSON."""


# -- keepalived.stats --------------------------------------------------------------------------------------------------


def dropped(state: InstanceSnapshot, counter: str) -> int:
    return sum(state.refused.get(reason, 0) for reason in COUNTERS[counter])


def _totals(state: InstanceSnapshot) -> Counters:
    return {
        "advert_rcvd": state.adverts_received,
        "advert_sent": state.adverts_sent,
        "become_master": state.became_master,
        "release_master": state.released_master,
        "addr_list_err": state.address_list_mismatches,
        "pri_zero_rcvd": state.priority_zero_received,
        "pri_zero_sent": state.priority_zero_sent,
        **{name: dropped(state, name) for name in COUNTERS},
    }


class Statistics:
    """keepalived's counters, which a signal can clear. Relevo's only increase, so their values at that signal are subtracted."""

    def __init__(self) -> None:
        self._cleared: dict[str, Counters] = {}
        self._pid = 0

    def clear(self, snapshot: Snapshot) -> None:
        self._pid = _vrrp_pid(snapshot)
        self._cleared |= {state.name: _totals(state) for state in snapshot.vrrp.instances}

    def counters(self, snapshot: Snapshot) -> dict[str, Counters]:
        """Return the counters of each instance since they were last cleared."""
        if _vrrp_pid(snapshot) != self._pid:  # a new process counts from zero
            self._cleared.clear()
        counters = {}
        for state in snapshot.vrrp.instances:
            totals, cleared = _totals(state), self._cleared.get(state.name, {})
            if any(totals[key] < value for key, value in cleared.items()):  # a reload has created the instance again
                cleared.clear()
            counters[state.name] = {key: total - cleared.get(key, 0) for key, total in totals.items()}
        return counters


def _vrrp_pid(snapshot: Snapshot) -> int:
    return next((worker.pid for worker in snapshot.workers if worker.role == "vrrp"), 0)


def statistics(counters: Mapping[str, Counters]) -> str:
    """Return the content of ``keepalived.stats``."""
    return "".join(STATISTICS.format(name=name, **values) for name, values in counters.items())


# -- keepalived.data, and the state dumps of keepalived's other processes ----------------------------------------------


def state_dumps(configuration: Configuration, snapshot: Snapshot) -> Iterator[tuple[str, str]]:
    """Yield a dump for each process that keepalived would run, with the suffix of its name, as in ``keepalived_check.data``."""
    sections = {"": _vrrp(configuration, snapshot), "_parent": iter(())}
    if configuration.virtual_servers:
        sections["_check"] = _services(configuration, snapshot)
    if configuration.bfd_sessions:
        sections["_bfd"] = _sessions(configuration.bfd_sessions, snapshot.vrrp.sessions)
    for suffix, lines in sections.items():
        yield suffix, "\n".join(("------< Global definitions >------", f" Router ID = {snapshot.router_id}", *lines, ""))


def paired_instances(configuration: Configuration, snapshot: Snapshot) -> Iterator[tuple[VrrpInstance, InstanceSnapshot]]:
    """Yield the configuration and state of each instance. During a reload, either may be missing."""
    declared = {instance.name: instance for instance in configuration.vrrp_instances}
    return ((declared[state.name], state) for state in snapshot.vrrp.instances if state.name in declared)


def _vrrp(configuration: Configuration, snapshot: Snapshot) -> Iterator[str]:
    instances = list(paired_instances(configuration, snapshot))
    groups = {member: group.name for group in snapshot.vrrp.groups for member in group.members}
    if instances:
        yield "------< VRRP Topology >------"
    for declared, state in instances:
        yield from _instance_state(declared, state, groups.get(declared.name, ""))
        yield from _instance_settings(declared, state)
        yield from _instance_lists(declared, state)
    if snapshot.vrrp.groups:
        yield "------< VRRP Sync groups >------"
    for group in snapshot.vrrp.groups:
        yield f" VRRP Sync Group = {group.name}, {NAMES[STATES[group.state]]}"
        yield from _listed("VRRP member instances :", group.members)
    if configuration.trackers.scripts:
        yield "------< VRRP Scripts >------"
    for script in configuration.trackers.scripts:
        yield from _script(script, snapshot.vrrp.instances)


def _instance_state(declared: VrrpInstance, state: InstanceSnapshot, group: str) -> Iterator[str]:
    name = NAMES[STATES[state.state]]
    yield f" VRRP Instance = {declared.name}"
    yield f"   VRRP Version = {declared.version}"
    if group:
        yield f"   Sync group = {group}"
    yield f"   State = {name}"
    if name == VrrpState.BACKUP:
        yield f"   Master router = {state.master_address}"
        yield f"   Master priority = {state.master_priority}"
    yield f"   Wantstate = {name}"
    seconds, _, microseconds = f"{state.since_at:.6f}".partition(".")
    clock, _, year = time.ctime(int(seconds)).rpartition(" ")
    yield f"   Last transition = {seconds}.{microseconds} ({clock}.{microseconds} {year})"
    yield f"   Interface = {declared.interface_description}"
    yield f"   Using src_ip = {state.own_address or '(none)'}{' (from configuration)' if declared.source_address else ''}"


def _instance_settings(declared: VrrpInstance, state: InstanceSnapshot) -> Iterator[str]:
    yield f"   Gratuitous ARP delay = {int(declared.garp.delay_s)}"
    yield f"   Gratuitous ARP repeat = {declared.garp.repeat}"
    yield f"   Gratuitous ARP refresh = {int(declared.garp.refresh_s)}"
    yield f"   Gratuitous ARP refresh repeat = {declared.garp.refresh_repeat}"
    yield f"   Virtual Router ID = {declared.virtual_router_id}"
    yield f"   Priority = {declared.priority}"
    yield f"   Effective priority = {state.priority}"
    yield f"   Total priority = {declared.priority + sum(tracker.contribution for tracker in state.trackers)}"
    seconds = declared.advert_interval_s
    interval = f"{seconds:.0f} sec" if declared.version == 2 else f"{seconds * 1000:.0f} milli-sec"
    yield f"   Advert interval = {interval}"
    yield f"   Accept = {'enabled' if declared.accept else 'disabled'}"
    yield f"   Preempt = {'enabled' if declared.preempt else 'disabled'}"
    if declared.preempt_delay_s:
        yield f"   Preempt delay = {declared.preempt_delay_s:g} secs"
    if declared.authentication is not None:
        yield f"   Authentication type = {'IPSEC_AH' if declared.has_ah else 'SIMPLE_PASSWORD'}"
    elif declared.version == 2:
        yield "   Authentication type = none"


def _instance_lists(declared: VrrpInstance, state: InstanceSnapshot) -> Iterator[str]:
    advertised = [address_line(address, declared, state) for address in declared.addresses]
    yield from _listed(f"Virtual IP ({len(advertised)}):", advertised)
    yield from _listed(
        "Virtual IP Excluded :", [address_line(address, declared, state) for address in declared.excluded_addresses]
    )
    limits = {limit.address: limit for limit in declared.peer_limits}
    peers = [limits.get(peer) or PeerLimits(peer) for peer in declared.unicast_peers]
    yield from _listed("Unicast Peer :", [f"{peer.address} min_ttl {peer.min_ttl} max_ttl {peer.max_ttl}" for peer in peers])
    yield from _listed("Virtual Routes :", declared.routes)
    yield from _listed("Virtual Rules :", declared.rules)
    for kind, heading in TRACKER_HEADINGS.items():
        lines = [line for line in declared.tracked if line.kind is kind]
        yield from _listed(f"{heading} :", [f"{line.name} weight {line.weight}{' reverse' * line.reverse}" for line in lines])


def _listed(heading: str, entries: Sequence[object]) -> Iterator[str]:
    if entries:
        yield f"   {heading}"
        yield from (f"     {entry}" for entry in entries)


def short_address(address: str) -> str:
    """Return ``ADDRESS/LENGTH`` as keepalived prints it: without the length of a single address."""
    return address.removesuffix("/128" if ":" in address else "/32")


def is_set(entry: Entry, state: InstanceSnapshot) -> bool:
    """Whether an instance holds one of its addresses, routes or rules, and the kernel has it."""
    return STATES[state.state] == STATES["MASTER"] and entry_name(entry, state.interface) not in state.not_set


def has_all_addresses(declared: VrrpInstance, state: InstanceSnapshot) -> bool:
    return STATES[state.state] == STATES["MASTER"] and all(is_set(address, state) for address in declared.all_addresses)


def address_line(address: VirtualAddress, declared: VrrpInstance, state: InstanceSnapshot) -> str:
    """Format a VIP: ``192.0.2.80/24 dev eth0 scope global set``."""
    words = [short_address(str(address))]
    if address.broadcast:
        words += ["brd", address.broadcast]
    words += ["dev", declared.device_description(address), "scope", address.scope or "global"]
    if address.label:
        words += ["label", address.label]
    if address.peer:
        words += ["peer", f"{address.peer}/{address.prefix_length}"]
    words += address.options
    if not address.tracked:
        words.append("no_track")
    if ":" in address.address:
        words.append("deprecated" if address.deprecated else "preferred_lft forever")
    if is_set(address, state):
        words.append("set" if declared.accept else "set nftable_set")
    return " ".join(words)


def command_line(script: Script) -> str:
    """Format a command: ``'/bin/test' '-e' '/run/up'``. A redirection such as ``</dev/tcp/HOST/PORT`` is not quoted."""
    program, *arguments = script.argv
    return " ".join((program if program.startswith(("<", ">")) else f"'{program}'", *(f"'{word}'" for word in arguments)))


def _script(script: VrrpScript, instances: Iterable[InstanceSnapshot]) -> Iterator[str]:
    # A snapshot contains a script's result only under the instances that track it.
    trackers = (tracker for state in instances for tracker in state.trackers if tracker.kind == TrackerKind.SCRIPT)
    good = any(tracker.value == 1 for tracker in trackers if tracker.name == script.name)
    yield f" VRRP Script = {script.name}"
    yield f"   Command = {command_line(script.command)}"
    yield f"   Interval = {script.interval_s:.0f} sec"
    yield f"   Timeout = {script.timeout_s:.0f} sec"
    yield f"   Rise = {script.rise}"
    yield f"   Fall = {script.fall}"
    yield f"   Status = {'GOOD' if good else 'BAD'}"
    yield "   State = idle"


def _services(configuration: Configuration, snapshot: Snapshot) -> Iterator[str]:
    # The snapshot has an entry for each member of a group, all with the same servers; keepalived lists the group once.
    states = {state.name: state for state in reversed(snapshot.balancer.services)}
    services = [(declared, states[declared.name]) for declared in configuration.virtual_servers if declared.name in states]
    yield "------< LVS Topology >------"
    for declared, state in services:
        yield from _service(declared, state)
        for server in state.real_servers:
            yield from _server(server, effective_weight(server, state.uses_sorry_server))
    checked = [(state, server) for _, state in services for server in state.real_servers if server.checks]
    if checked:
        yield "------< Health checkers >------"
    for state, server in checked:
        for check in server.checks:
            yield f" {state.name} -> [{server.address}]:{state.protocol.lower()}:{server.port}"
            yield f"   Up = {'yes' if check.up else 'no'}"
            yield f"   Has run = {'no' if check.last_at is None else 'yes'}"
            yield f"   Keepalive method = {check.kind}"


def _service(declared: VirtualServer, state: ServiceSnapshot) -> Iterator[str]:
    yield " ------< Virtual server >------"
    if declared.group:
        yield f" VS GROUP = {declared.name}"
    elif declared.mark:
        yield f" VS FWMARK = {declared.mark}"
    else:
        yield f" VS VIP = {state.address}, VPORT = {state.port}"
    yield f"   lvs_sched = {declared.scheduler}"
    if declared.persistence_timeout_s:
        yield f"   persistence timeout = {declared.persistence_timeout_s}"
    yield f"   protocol = {'none' if declared.mark else state.protocol}"
    yield f"   quorum = {declared.quorum}, hysteresis = {declared.hysteresis}"
    if declared.sorry_server is not None:
        yield f"   sorry server = {declared.sorry_server.formatted(declared.protocol)}"
    yield f"   quorum_state_up = {state.up:d}"


def effective_weight(server: ServerSnapshot, is_replaced: bool) -> int:
    """Return the weight that keepalived reports: the usual one, even if the server is down or the sorry server replaces it."""
    return server.weight if server.up and server.in_plane and not is_replaced else server.declared_weight


def _server(server: ServerSnapshot, weight: int) -> Iterator[str]:
    yield "   ------< Real server >------"
    yield f"   RIP = {server.address}, RPORT = {server.port}, WEIGHT = {weight} EFF WEIGHT = {weight}"
    yield f"   forwarding method = {server.forwarding}"
    yield f"   initial weight = {server.declared_weight}"
    yield f"   effective weight = {weight}"
    yield f"   alive = {server.up:d}"
    yield f"   num failed checkers = {sum(not check.up for check in server.checks)}"
    yield f"   RS set = {server.in_plane:d}"


def _sessions(sessions: Iterable[BfdSession], snapshots: Iterable[BfdSnapshot]) -> Iterator[str]:
    states = {snapshot.name: snapshot.state for snapshot in snapshots}
    yield "------< BFD Topology >------"
    for session in sessions:
        yield f" BFD Instance = {session.name}"
        yield f"   Neighbor IP = {session.neighbour}"
        if session.source:
            yield f"   Source IP = {session.source}"
        yield f"   Required min RX interval = {session.min_rx_s * 1e6:.0f} us"
        yield f"   Desired min TX interval = {session.min_tx_s * 1e6:.0f} us"
        yield f"   Detection multiplier = {session.multiplier}"
        if session.name in states:
            yield f"   local state = {states[session.name].title().replace('_', '')}"
