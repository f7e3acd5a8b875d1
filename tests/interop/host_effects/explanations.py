"""Assigns each difference to the extension that explains it.

Invariant: an extension explains a difference only if ``allowed_extensions`` gives it for the node's file, and its trigger holds
in that phase. An extension without an entry in ``EXPLAINS`` is not triggered on these sites, so it explains nothing.
"""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from relevo.config.compile import compile_text
from relevo.model.extensions import Extension, allowed_extensions
from tests.interop.host_effects import packets
from tests.interop.host_effects.differences import Difference, differences_of
from tests.interop.host_effects.known_differences import is_failure_of_keepalived, is_omission
from tests.interop.host_effects.node_state import FIRST_LINUX_WITH_TCX
from tests.interop.host_effects.observations import Comparison, Kind
from tests.interop.host_effects.phases import OPERATOR_NODE, OPERATOR_SYSCTLS, Phase, Role
from tests.interop.host_effects.run_site import DIRECTORY
from tests.interop.host_effects.sites import RARELY_CHECKED_PORT

OWN: Final = "Relevo's own files and processes"
OMITTED: Final = "effects of keepalived that Relevo omits"
KEEPALIVED_FAILS: Final = "sysctls that keepalived fails to set on this kernel"
UNDECLARED: Final = "UNDECLARED"
MAX_FILTER_S: Final = 10.0
"""The longest time that counts as "a few seconds"."""
OBSERVER_PROGRAMS: Final = ("relevo_in", "relevo_out")
"""These only read packets. Any other program is assumed to drop some."""
SYNC_GROUP: Final = "224.0.0.81 on eth0"
RUNNING: Final = (Role.MASTER, Role.BACKUP, Role.TAKES_OVER, Role.SUCCEEDS_CRASHED_MASTER, Role.STEPS_DOWN)
WITH_EARLY_CHECKS: Final = (Phase.BLOCKED_CLIENT, Phase.FAILED_SERVER)
"""The reaction to the last failed handshakes falls into the next phase."""
WITH_PATH_CHECKS: Final = (*WITH_EARLY_CHECKS, Phase.CLEARED_TABLES, Phase.CHANGED_SYSCTLS)
"""The clients of a service count as failing for 30 s after their last attempt."""


@dataclass(frozen=True)
class Case:
    """A difference, and the kernel on which it occurred."""

    difference: Difference
    has_tcx: bool

    def adds(self, kind: Kind, *names: str) -> bool:
        """Whether Relevo has an item of this kind that keepalived lacks. Without names, any name matches."""
        return self.difference.is_addition and self._is_about(kind, names)

    def sends(self, *classes: str) -> bool:
        return self._is_about(Kind.PACKETS, classes)

    def _is_about(self, kind: Kind, names: tuple[str, ...]) -> bool:
        return self.difference.kind is kind and (not names or self.difference.name in names)

    @property
    def is_running(self) -> bool:
        """Whether the daemon was running at the time of the difference."""
        if self.difference.role is Role.STOPS:
            return not self.difference.lasts
        return self.difference.role in RUNNING

    @property
    def is_running_or_killed(self) -> bool:
        """A killed daemon cannot undo its settings. They may stay until ``relevo stop``, if they drop no packets."""
        return self.is_running or self.difference.role is Role.KILLED

    @property
    def was_master(self) -> bool:
        """Whether the daemon was master at some time in the phase."""
        return self.is_running and self.difference.role is not Role.BACKUP


def _sets_sysctl(extension: Extension, case: Case) -> bool:
    difference = case.difference
    names = [name.replace("PARENT", "eth0") for name in extension.declaration.sysctls]
    if difference.kind is not Kind.SYSCTL or difference.name not in names or difference.relevo is None:
        return False
    belongs_to_operator = difference.node == OPERATOR_NODE and difference.name in OPERATOR_SYSCTLS
    if belongs_to_operator and difference.phase in (Phase.CHANGED_SYSCTLS, Phase.SIGTERM):  # until the next start
        return False
    return case.is_running_or_killed


def _parent_arp_announce(case: Case) -> bool:
    difference = case.difference
    replaces_arp_filter = difference.name == "net.ipv4.conf.eth0.arp_filter" and difference.relevo is None
    if replaces_arp_filter:  # keepalived sets it only when it creates a macvlan, not when it adopts Relevo's
        return case.is_running_or_killed or difference.role is Role.CLEANED
    return _sets_sysctl(Extension.PARENT_ARP_ANNOUNCE, case)


def _vip_probes(case: Case) -> bool:
    return case.sends(packets.VIP_PROBE) and case.was_master


def _peer_probes(case: Case) -> bool:
    after_crash = case.difference.phase in (Phase.KILLED_MASTER, Phase.REPLACED_MASTER)
    return case.sends(packets.PEER_PROBE) and case.was_master and after_crash


def _realtime_priority(case: Case) -> bool:
    return case.adds(Kind.SCHEDULING, "SCHED_RR priority 1 nice 0") and case.is_running


def _early_checks(case: Case) -> bool:
    is_early_check = case.sends(f"{packets.CONNECTION} {RARELY_CHECKED_PORT}")
    return is_early_check and case.was_master and case.difference.phase in WITH_EARLY_CHECKS


def _path_checks(case: Case) -> bool:
    """The services of these sites are mostly idle, so any dropped packet starts a capture in the supervisor."""
    if case.adds(Kind.PACKET_SOCKET, "of relevo"):
        return case.was_master
    is_path_check = case.sends(packets.RAW_SYN, packets.RAW_RESET, packets.RAW_UNREACHABLE)
    return is_path_check and case.was_master and case.difference.phase in WITH_PATH_CHECKS


def _handshake_observer(case: Case) -> bool:
    if not case.is_running:
        return False
    if case.adds(Kind.PACKET_SOCKET, "of relevo-balancer"):
        is_behind_reset_filter = case.difference.role is Role.TAKES_OVER
        return not case.has_tcx or is_behind_reset_filter
    return case.adds(Kind.TCX_PROGRAM) and _is_observer(case.difference)


def _is_observer(difference: Difference) -> bool:
    return difference.name.split()[-1] in OBSERVER_PROGRAMS


def _service_restoration(case: Case) -> bool:
    if not case.adds(Kind.IPVS_SERVICE) or case.difference.phase is not Phase.CLEARED_TABLES:
        return False
    return case.difference.role is Role.MASTER


def _entry_expiry(case: Case) -> bool:
    """Without ``lvs_sync_daemon``, a temporary daemon receives the messages."""
    is_receiver = case.adds(Kind.SYNC_DAEMON, "backup on lo") and not case.difference.lasts
    return is_receiver and case.difference.phase in (Phase.FAILED_SERVER, Phase.SIGTERM)


def _handover(case: Case) -> bool:
    if case.sends(packets.SYNC_MESSAGE, packets.SYNC_NOTICE):
        return case.is_running_or_killed  # ``sync_threshold`` also changes what the kernel sends
    if case.adds(Kind.SYNC_DAEMON, "backup on eth0") or case.adds(Kind.MULTICAST_GROUP, SYNC_GROUP):
        return case.is_running_or_killed
    return _sets_sysctl(Extension.HANDOVER, case)


def _is_brief_and_in_takeover(difference: Difference) -> bool:
    return difference.role is Role.TAKES_OVER and difference.seen_for_s is not None and difference.seen_for_s <= MAX_FILTER_S


def _reset_filter(case: Case) -> bool:
    if not _is_brief_and_in_takeover(case.difference) or _is_observer(case.difference):
        return False
    return case.adds(Kind.TCX_PROGRAM if case.has_tcx else Kind.TC_FILTER)


def _reset_filter_qdisc(case: Case) -> bool:
    if case.has_tcx or not _is_brief_and_in_takeover(case.difference):
        return False
    return case.adds(Kind.QDISC, "eth0 clsact", "eth1 clsact")


def _restart_placeholder(case: Case) -> bool:
    is_placeholder = case.adds(Kind.IPVS_SERVICE, "198.19.255.253:9 protocol 6")
    return is_placeholder and case.difference.role is Role.STOPS


EXPLAINS: Final[dict[Extension, Callable[[Case], bool]]] = {
    Extension.VIP_PROBES: _vip_probes,
    Extension.PEER_PROBES: _peer_probes,
    Extension.PARENT_ARP_ANNOUNCE: _parent_arp_announce,
    Extension.REALTIME_PRIORITY: _realtime_priority,
    Extension.EARLY_CHECKS: _early_checks,
    Extension.PATH_CHECKS: _path_checks,
    Extension.HANDSHAKE_OBSERVER: _handshake_observer,
    Extension.SERVICE_RESTORATION: _service_restoration,
    Extension.ENTRY_EXPIRY: _entry_expiry,
    Extension.PORT_REUSE: functools.partial(_sets_sysctl, Extension.PORT_REUSE),
    Extension.HANDOVER: _handover,
    Extension.RESET_FILTER: _reset_filter,
    Extension.RESET_FILTER_QDISC: _reset_filter_qdisc,
    Extension.RESTART_PLACEHOLDER: _restart_placeholder,
}


def _is_own(case: Case) -> bool:
    """The VRRP process has a socket that receives the ARP packets of other hosts, in order to report address conflicts."""
    difference = case.difference
    if case.adds(Kind.PROCESS) or case.adds(Kind.PACKET_SOCKET, "of relevo-vrrp"):
        return case.is_running
    directories = tuple(f"{DIRECTORY}/{difference.node}/{name}/" for name in ("run", "state"))
    return case.adds(Kind.FILE) and difference.name.startswith(directories)


@functools.cache
def _allowed(text: str) -> list[Extension]:
    return allowed_extensions(compile_text(text, "keepalived.conf").configuration, "ipvs")


def explain(comparison: Comparison, difference: Difference) -> str:
    """Return the name of an extension, or one of the other explanations of this module."""
    case = Case(difference, has_tcx=comparison.linux >= FIRST_LINUX_WITH_TCX)
    if _is_own(case):
        return OWN
    for extension in _allowed(comparison.relevo.configurations[difference.node]):
        if extension in EXPLAINS and EXPLAINS[extension](case):
            return extension.name
    if is_omission(comparison, difference):
        return OMITTED
    if is_failure_of_keepalived(comparison, difference):
        return KEEPALIVED_FAILS
    return UNDECLARED


def by_explanation(comparisons: Iterable[Comparison]) -> dict[str, list[Difference]]:
    groups = defaultdict(list)
    for comparison in comparisons:
        for difference in differences_of(comparison):
            groups[explain(comparison, difference)].append(difference)
    return dict(groups)


def describe(differences: Iterable[Difference]) -> str:
    """Return each distinct difference of a node once, with the phases in which it occurs."""
    phases = defaultdict(list)
    for each in differences:
        phases[f"{each.site} {each.node}: {each.describe()}"].append(each.phase.title)
    return "\n".join(f"  {text}\n      {'; '.join(titles)}" for text, titles in phases.items())
