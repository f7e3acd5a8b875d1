"""Limits the rate of all ARP and neighbour discovery packets that this node originates, because switches limit it too.

Each physical interface, or each ``garp_group``, has one pace for ARP and one for neighbour discovery. All instances share it,
and a macvlan or ipvlan shares that of its base.

    traffic         with a configured interval                                  without one
    ANNOUNCEMENT    is sent first                                               no limit
    HEARTBEAT       waits for at most ``MAX_WAIT_INTERVALS`` of announcements   no limit
    BACKGROUND      uses the remaining time, within ``MAX_BACKGROUND_PER_S``    ``MAX_BACKGROUND_PER_S``

Invariants: every packet with a limit is sent only after ``reserve`` has allowed it, and a refused probe never counts as
unanswered. Announcements are first because the engine runs their timers first.
"""

from __future__ import annotations

import enum
import math
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Final

from relevo.model import Configuration, GarpPace
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.router import Router

MAX_BACKGROUND_PER_S: Final = 5
"""ARP inspection commonly disables a switch port above 15 packets per second, and the kernel's own ARP counts too."""
MAX_WAIT_INTERVALS: Final = 3
"""The announcements of many VIPs can take minutes, and the results of the probes for ``directors`` must not be that old."""

PaceKey = tuple[str, bool]
"""A physical interface, or the first one of its ``garp_group``, and whether the packets are IPv6."""


class Traffic(enum.IntEnum):
    """The purposes of packets, in order of precedence."""

    ANNOUNCEMENT = enum.auto()
    HEARTBEAT = enum.auto()
    """The packets on which the decisions of ``directors`` depend."""
    BACKGROUND = enum.auto()
    """The probes that no keyword has requested. Their results are only reported."""


class _History:
    """The recent packets of one pace."""

    def __init__(self) -> None:
        self.sent_at = -math.inf
        self.background_sent_at = deque([-math.inf] * MAX_BACKGROUND_PER_S, maxlen=MAX_BACKGROUND_PER_S)
        self.heartbeat_waits_since = math.inf


class ArpPace:
    def __init__(self) -> None:
        self._bases: dict[str, str] = {}  # by the name of a macvlan or ipvlan
        self._groups: dict[str, GarpPace] = {}  # by interface
        self._default = GarpPace()
        self._histories: dict[PaceKey, _History] = {}

    def configure(self, configuration: Configuration) -> None:
        links = (link for instance in configuration.vrrp_instances for link in instance.virtual_links)
        self._bases = {link.name: link.base for link in links}
        self._groups = {interface: pace for pace in configuration.garp_paces for interface in pace.interfaces}
        self._default = next((pace for pace in configuration.garp_paces if not pace.interfaces), GarpPace())

    def key(self, interface: str, address: str) -> PaceKey:
        """Return the pace that applies to a packet for ``address`` on ``interface``."""
        base = self._bases.get(interface, interface)
        group = self._groups.get(base)
        return base if group is None else group.interfaces[0], ":" in address

    def interval_s(self, key: PaceKey) -> float:
        """Return the configured interval between two packets; 0 if there is none."""
        interface, is_ipv6 = key
        pace = self._groups.get(interface, self._default)
        return pace.gna_interval_s if is_ipv6 else pace.interval_s

    def reserve(self, key: PaceKey, traffic: Traffic, routers: Mapping[str, Router], now: float) -> float | None:
        """Count a packet that is sent now, and return ``None``; or refuse it, and return when to try again."""
        if key not in self._histories:
            self._histories[key] = _History()
        history, interval_s = self._histories[key], self.interval_s(key)
        free_at = history.sent_at + interval_s
        if traffic is Traffic.BACKGROUND:
            free_at = max(free_at, history.background_sent_at[0] + 1.0)
        if now < free_at:
            if traffic is Traffic.HEARTBEAT:
                history.heartbeat_waits_since = min(history.heartbeat_waits_since, now)
            return free_at
        if traffic is Traffic.ANNOUNCEMENT:
            if interval_s and now >= history.heartbeat_waits_since + MAX_WAIT_INTERVALS * interval_s:
                history.heartbeat_waits_since = math.inf  # only once, because that packet may no longer be needed
                return now + interval_s
        elif interval_s and self._would_delay_takeover(key, routers.values(), now):
            return now + interval_s
        history.sent_at = now
        if traffic is Traffic.HEARTBEAT:
            history.heartbeat_waits_since = math.inf
        if traffic is Traffic.BACKGROUND:
            history.background_sent_at.append(now)
        return None

    def _would_delay_takeover(self, key: PaceKey, routers: Iterable[Router], now: float) -> bool:
        """Whether a router is about to announce its VIPs at this pace, and would have to wait for a probe that is sent now."""
        interval_s = self.interval_s(key)
        for router in routers:
            if _takes_over_within(router, interval_s, now):
                instance = router.instance
                if any(self.key(vip.device or instance.interface, vip.address) == key for vip in instance.all_addresses):
                    return True
        return False


def _takes_over_within(router: Router, seconds: float, now: float) -> bool:
    machine = router.machine
    if machine.state is VrrpState.MASTER:
        return machine.since == now  # its first announcement follows in the next step
    if machine.state is not VrrpState.BACKUP:
        return False
    # The master-down timer is always this close if the adverts are frequent. Probes would then never be sent.
    if seconds >= machine.master_down_s() - machine.master_interval_s:
        return False
    due = machine.deadline()
    return due is not None and due < now + seconds
