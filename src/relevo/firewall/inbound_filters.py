"""Detects whether this host may drop incoming packets, in which case the eBPF data plane must not bypass the kernel.

Three things can drop them: an nftables chain, a legacy iptables table, and the reverse path filter. Only their existence is
checked: no rule is evaluated.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from relevo.firewall.iptables import LegacyIptables
from relevo.firewall.ruleset import list_chains
from relevo.host.network.netlink import ROUTE, dump_or_empty
from relevo.host.network.sysctl import read_value
from relevo.wire.firewall import nftables
from relevo.wire.netlink import rtnetlink_routes, rtnetlink_rules

STRICT, LOOSE = "1", "2"
"""Values of ``rp_filter`` (RFC 3704). Strict needs a return route via the ingress interface; loose needs any return route."""
_IPV4_SETTINGS: Final = Path("/proc/sys/net/ipv4/conf")


class InboundFilters:
    """Evaluates ``present`` repeatedly, and caches the results for chains and routes, of which there may be thousands.

    The owner must set ``chains_changed``, or call ``invalidate_routes``, when the kernel reports a change.
    """

    def __init__(self) -> None:
        self.chains_changed = True
        self._has_chains = False  # valid unless ``chains_changed``
        self._routes_changed = True
        self._has_reject_routes = False  # valid unless ``_routes_changed``
        self._iptables = LegacyIptables()

    def invalidate_routes(self) -> None:
        """Note that routes or policy rules have changed."""
        self._routes_changed = True

    def present(self) -> bool:
        """Return whether anything may drop incoming packets now."""
        return self._nftables_may_drop() or self._iptables.present() or self._rp_filter_may_drop()

    def _nftables_may_drop(self) -> bool:
        if self.chains_changed:
            self.chains_changed = False  # before the listing, so that a change during it is not lost
            try:
                self._has_chains = not {nftables.PREROUTING, nftables.INPUT}.isdisjoint(nftables.hooks_in_use(list_chains()))
            except OSError:  # the rules apply until they can be read
                self._has_chains = self.chains_changed = True
        return self._has_chains

    def _rp_filter_may_drop(self) -> bool:
        """Loose mode, systemd's default, drops packets only if there is a reject route for some source."""
        modes = _rp_filter_modes()
        if LOOSE in modes and self._routes_changed:
            self._routes_changed = False
            self._has_reject_routes = _any_reject_route()
        return STRICT in modes or (LOOSE in modes and self._has_reject_routes)

    def close(self) -> None:
        self._iptables.close()


def _rp_filter_modes() -> set[str]:
    """Return the effective modes: per interface, the larger of its own value and that of ``all`` (ip-sysctl.rst)."""
    values = {}
    try:
        interfaces = os.listdir(_IPV4_SETTINGS)
    except OSError:  # a container can hide the sysctls
        return set()
    for interface in interfaces:
        with contextlib.suppress(OSError):  # the interface has just gone
            values[interface] = read_value(f"{_IPV4_SETTINGS}/{interface}/rp_filter")
    general = values.get("all", "0")
    return {max(value, general) for name, value in values.items() if name not in ("all", "default", "lo")}


def _any_reject_route() -> bool:
    """Whether any IPv4 route or policy rule is ``blackhole``, ``unreachable`` or ``prohibit``."""
    requests: list[Callable[[int], bytes]] = [partial(rtnetlink_rules.list_rules, ipv6=False)]
    requests += [partial(rtnetlink_routes.list_reject_routes, kind=kind) for kind in rtnetlink_routes.REJECT_TYPES]
    return any(rtnetlink_routes.is_reject_type(reply) for request in requests for reply in dump_or_empty(ROUTE, request))
