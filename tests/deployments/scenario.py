"""Selects the options and events for each deployment and data plane."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Final

from tests.deployments.deployments import DEPLOYMENTS, NODE_EVENTS, POOL_EVENTS
from tests.deployments.mistakes.judge import Selection
from tests.deployments.options import OPTIONS
from tests.deployments.outages import visible_outages

PLANES: Final = ("ipvs", "ebpf", "proxy", "none")
"""The deployment without virtual servers has the data plane "none"."""
OUTAGES_PER_SITE: Final = {"ipvs": 10, "ebpf": 9, "proxy": 8}
"""All sites together have 200 outages, 80 of them on ``ipvs``."""
FIREWALLS: Final = ("firewalld", "ufw")
ALWAYS_BEHIND_FIREWALLD: Final = (("web", "ipvs"), ("nat", "ipvs"))
"""A small run has DR and NAT on real IPVS behind firewalld, whichever other options it has."""
OUTAGE_OPTIONS: Final = ("sync", "heartbeats", "vmac", "firewall", "no_timestamps")


@dataclass(frozen=True)
class Scenario:
    deployment: str
    plane: str
    events: tuple[str, ...]
    """The names of functions in ``events``, ``faults``, ``outages``, ``pools``, ``repairs`` or ``switchovers``."""
    options: tuple[str, ...] = ()
    """The names of options and of bystanders."""
    linux: str = ""
    """The version of a user-mode kernel. By default, ``ipvs`` runs on 6.1, and the other data planes on the host's kernel."""
    without_repairs: bool = False
    """Whether the daemons run with their automatic repairs disabled, as a reference."""
    keepalived: bool = False
    """Whether the nodes run keepalived, as a reference."""
    firewall: str = "firewalld"
    """The program that generates the rules of the option ``firewall``."""
    mistakes: Selection | None = None
    """The generated mistakes to apply after the events."""
    release: str = ""
    """The commit that the nodes run instead of the working tree."""

    @property
    def user_mode_kernel(self) -> str:
        linux = self.linux or DEPLOYMENTS[self.deployment].linux
        if self.plane == "ipvs":
            return linux or "6.1"
        return linux

    def has(self, option: str) -> bool:
        return option in self.options or option in DEPLOYMENTS[self.deployment].options

    def arguments(self) -> list[str]:
        """Return the arguments with which ``python -m tests.deployments`` runs this scenario."""
        linux = [f"--linux={self.linux}"] if self.linux else []
        keepalived = ["--keepalived"] if self.keepalived else []
        firewall = [f"--firewall={self.firewall}"] if self.has("firewall") else []
        options = [f"+{option}" for option in self.options]
        return [self.deployment, self.plane, *self.events, *options, *linux, *keepalived, *firewall]


def generate(seed: int, *, full: bool) -> list[Scenario]:
    """Return a scenario for each deployment on each of its data planes.

    The options are divided into three groups, and the scenarios omit one group in turn. Two options are in at most two groups, so
    any three consecutive scenarios have every pair. A full scenario has all events and repeats one; the others have the two
    events that are least used on their data plane so far.
    """
    scenarios = []
    for plane in PLANES:
        rng = Random(f"{plane} {seed}")
        shuffled = rng.sample(list(OPTIONS), len(OPTIONS))
        names = [name for name, deployment in DEPLOYMENTS.items() if plane in deployment.planes and deployment.is_generated]
        names = [name for name in names if full or not DEPLOYMENTS[name].is_full_only]
        used: list[str] = []
        for number, name in enumerate(names):
            omitted = shuffled[number % 3 :: 3]
            events = rng.sample(DEPLOYMENTS[name].events, len(DEPLOYMENTS[name].events))
            if full:
                events.append(events[0])
            else:
                events = sorted(events, key=used.count)[:2]
            used += events
            firewall = FIREWALLS[(seed + number) % len(FIREWALLS)]
            if not full and (name, plane) in ALWAYS_BEHIND_FIREWALLD:
                firewall = "firewalld"
                omitted = [option for option in omitted if option != "firewall"]
            options = tuple(option for option in OPTIONS if option not in omitted)
            scenarios.append(Scenario(name, plane, tuple(events), options, firewall=firewall))
    return scenarios


def with_outages(seed: int) -> list[Scenario]:
    """Return a scenario for each deployment on each data plane, with each of its outages in a random order, and some repeated."""
    scenarios = []
    for name, deployment in DEPLOYMENTS.items():
        for plane in deployment.planes:
            if plane == "none" or not deployment.is_generated:
                continue
            rng = Random(f"outages {name} {plane} {seed}")
            events = visible_outages(name, plane)
            events += rng.choices(events, k=OUTAGES_PER_SITE[plane] - len(events))
            rng.shuffle(events)
            options = tuple(option for option in OUTAGE_OPTIONS if rng.random() < 0.5)
            scenarios.append(
                Scenario(name, plane, ("monitor_and_blocked_client", *events), options, firewall=rng.choice(FIREWALLS))
            )
    return scenarios


def _with_fault(deployment: str, fault: str, *options: str, planes: tuple[str, ...] = ()) -> list[Scenario]:
    return [Scenario(deployment, plane, (fault,), options) for plane in planes or DEPLOYMENTS[deployment].planes]


ROUTINE_WORK: Final = ("large_pool", "full_server", "planned_failover", "password_rotation", "patroni_restart")
FAULT_SCENARIOS: Final = (
    *(Scenario("postgres", plane, ROUTINE_WORK, ("sync",)) for plane in DEPLOYMENTS["postgres"].planes),
    *_with_fault("postgres", "pgbouncer_pause"),
    *_with_fault("postgres", "compared_switchovers"),
    *_with_fault("web", "mass_reset", planes=("ebpf",)),
    *_with_fault("web", "large_table"),
    *_with_fault("web", "missing_vip", "no_timestamps"),
    *_with_fault("web", "duplicate_vip"),
    *_with_fault("web", "closed_backup", "heartbeats"),
    *_with_fault("web", "reboot_in_maintenance", "heartbeats", "sync"),
    *_with_fault("web", "deleted_servers", planes=("ipvs",)),
    *_with_fault("web", "data_plane_change", planes=("ipvs",)),
    *_with_fault("nat", "lost_route"),
    *_with_fault("nat", "proxy_header_expected"),
    *_with_fault("nat", "published_port"),
    *_with_fault("nat", "forward_policy", planes=("ipvs",)),
    *_with_fault("api", "maintenance_with_local_sessions"),
    *_with_fault("dns", "firewall_reload", planes=("ipvs",)),
    *_with_fault("dns", "full_conntrack_table", planes=("ipvs",)),
    *_with_fault("dns", "lost_udp_replies", planes=("ipvs", "proxy")),
    *_with_fault("dns", "host_off_with_udp_check"),
    *_with_fault("nat", "blocked_stranger"),
    *_with_fault("redis", "password_change"),
    *_with_fault("redis", "readable_password_file"),
    *_with_fault("redis", "full_writer_beside_outdated_primary"),
    *_with_fault("redis", "isolated_backup"),
    *_with_fault("haproxy", "hung_vrrp_process"),
    *_with_fault("nat", "sessions_during_handover", "sync", "heartbeats", planes=("ipvs",)),
    *_with_fault("nat", "sessions_during_handover", "sync", planes=("ebpf",)),
)


ROUTED: Final = ("direct_connections", "foreign_service")
SHORT_BYSTANDER_SCENARIOS: Final = (
    Scenario("nat", "ipvs", ("tc_changes", "planned_failover"), (*ROUTED, "tc_tcx"), "recent"),
    Scenario("dr-nodes", "ipvs", ("planned_failover",), ("closing_server", "tc_clsact")),
    Scenario("routers", "none", ("planned_failover",)),
)
"""Together they have every bystander, and install every form of tc while the daemons run."""
TC_EVENTS: Final = ("restart", "backup_restart", "tc_changes", "planned_failover", "backup_restart", "node_crash")
"""The master changes and a daemon stops, both with a form of tc that is older than the daemon and with one that is newer."""
ALL_EVENTS: Final = (*TC_EVENTS, *(event for event in POOL_EVENTS if event not in TC_EVENTS))
BYSTANDER_SCENARIOS: Final = (
    Scenario("nat", "ipvs", ALL_EVENTS, (*ROUTED, "tc_clsact")),
    Scenario("nat", "ipvs", TC_EVENTS, (*ROUTED, "heartbeats", "vmac", "tc_policer"), "recent"),
    Scenario("nat", "ipvs", ALL_EVENTS, (*ROUTED, "tc_ingress"), "recent"),
    Scenario("nat-fwmark", "ipvs", TC_EVENTS, (*ROUTED, "tc_policer")),
    Scenario("web", "ipvs", TC_EVENTS, (*ROUTED, "tc_ingress")),
    Scenario("web", "ipvs", TC_EVENTS, (*ROUTED, "sync", "tc_clsact"), "recent"),
    Scenario("dr-nodes", "ipvs", ALL_EVENTS, ("closing_server", "tc_tcx"), "recent"),
    Scenario("dr-nodes", "ipvs", NODE_EVENTS, ("closing_server",)),
    Scenario("routers", "none", (*NODE_EVENTS, "backup_restart")),
)
"""Every form of tc occurs on Linux 6.1 and on the recent kernel, except that 6.1 has no tcx."""
RELEVO_ONLY: Final = ("drain", "maintenance", "heartbeats")
"""The events and options that need a command or a keyword of Relevo."""


def with_keepalived() -> list[Scenario]:
    """Return the scenarios with bystanders, as far as keepalived can run them."""
    scenarios = []
    for scenario in BYSTANDER_SCENARIOS:
        events = tuple(event for event in scenario.events if event not in RELEVO_ONLY)
        options = tuple(option for option in scenario.options if option not in RELEVO_ONLY)
        scenarios.append(replace(scenario, events=events, options=options, keepalived=True))
    return scenarios
