"""The VRRP process's part of ``no_accept``: keeps its VIPs in the sets of ``firewall.no_accept_rules``.

Errors are ignored here. They mean that the rules are missing, which the supervisor reports.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable
from functools import cached_property
from typing import Final

from relevo.firewall import no_accept_rules
from relevo.host.network.netlink import NETFILTER, NetlinkSocket
from relevo.model import Configuration
from relevo.node.vrrp.effects import AddAddress, Effect
from relevo.node.vrrp.engine import VrrpEngine
from relevo.node.vrrp.shared_context import addresses_of

RENEWAL_INTERVAL_S: Final = no_accept_rules.HELD_TIMEOUT_S / 3
MAX_RENEWAL_DELAY_S: Final = 2.0
"""A renewal waits this long for the next advert, so that it rarely needs a wake-up of its own."""


class NoAcceptSets:
    def __init__(self) -> None:
        self.deadline: float | None = None
        """The latest time at which ``renew`` must be called."""
        self._renew_at = -math.inf
        self._configuration: Configuration | None = None  # at the last renewal

    def add(self, configuration: Configuration, effects: Iterable[Effect]) -> None:
        """Drop the packets of the ``no_accept`` VIPs that ``effects`` are about to add."""
        added = {effect.address.address for effect in effects if isinstance(effect, AddAddress)}
        if not added:
            return
        with contextlib.suppress(OSError):
            for address in added & configuration.no_accept_addresses():
                no_accept_rules.drop_at_once(self._nftables, configuration.global_defs.firewall, address)

    def renew(self, engine: VrrpEngine, now: float) -> None:
        """Keep dropping the packets of the ``no_accept`` VIPs that this node has."""
        configuration = engine.configuration
        if now < self._renew_at and configuration is self._configuration:
            return
        self._configuration, self._renew_at = configuration, now + RENEWAL_INTERVAL_S
        addresses = configuration.no_accept_addresses()
        self.deadline = self._renew_at + MAX_RENEWAL_DELAY_S if addresses else None
        holders = (router for router in engine.routers.values() if engine.virtual_routers.has_addresses(router))
        if addresses and (held := addresses & addresses_of(holders)):
            with contextlib.suppress(OSError):
                no_accept_rules.keep_dropping(self._nftables, configuration.global_defs.firewall, held)

    @cached_property
    def _nftables(self) -> NetlinkSocket:
        return NetlinkSocket(NETFILTER)  # stays open, because closing it waits for the kernel
