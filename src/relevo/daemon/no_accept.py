"""The supervisor's part of ``no_accept``: keeps its rules (``firewall.no_accept_rules``) installed."""

from __future__ import annotations

import asyncio
from typing import Final

from relevo.daemon.component import Component, Daemon
from relevo.firewall import no_accept_rules
from relevo.fsm.reporting import Incident, raise_or_clear
from relevo.host.network.netlink import NETFILTER, NetlinkSocket
from relevo.host.network.netlink_monitor import NetlinkMonitor
from relevo.model import ServiceKey
from relevo.model.configuration import Firewall as FirewallSettings
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.subject import SubjectKind, owners
from relevo.node.vrrp.effects import LocalAddresses
from relevo.planes import registry
from relevo.wire.firewall import nftables

VERIFY_DELAY_S: Final = 0.2
"""Delay between an nftables change and the check of Relevo's rules. It limits the rate of repairs."""
_RESTORED: Final = "no_accept: another program removed or replaced the nftables rules: restored them"


class Firewall(Component):
    """Drops packets for the addresses of ``no_accept`` instances while they are on this node."""

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._local: frozenset[str] = frozenset()
        self._dropped: frozenset[str] = frozenset()
        self._absent: frozenset[str] = frozenset()  # those of ``_dropped`` that are on another node
        self._stopped = False
        self._proxied: frozenset[ServiceKey] = frozenset()
        self._settings = FirewallSettings()  # the settings of the installed rules
        self._failed = False  # the rules may be missing
        self._changing = asyncio.Lock()
        self._changes = NetlinkMonitor(NETFILTER, nftables.CHANGES, self._verify_soon)
        self._verify_pending = False
        self._handles: list[int] = []  # of the installed rules; empty until their first check
        self._nftables: NetlinkSocket | None = None  # stays open, because closing it waits for the kernel

    async def open(self) -> None:
        await self._update_rules()  # before the VRRP process can add a VIP

    def start(self) -> None:
        self.daemon.start_task(self._update_rules(), "firewall")

    def receive(self, event: object) -> None:
        if isinstance(event, LocalAddresses):
            self._local = event.addresses
            self.daemon.start_task(self._update_rules(), "firewall")

    async def shutdown(self) -> None:
        self._stopped = True
        await self._update_rules()
        if self._nftables is not None:
            self._nftables.close()

    def _verify_soon(self) -> None:
        if not self._verify_pending:
            self._verify_pending = True
            self.daemon.start_task(self._verify(), "firewall")

    async def _verify(self) -> None:
        """Restore rules that another program has removed, such as a reload of the host's firewall."""
        await asyncio.sleep(VERIFY_DELAY_S)
        async with self._changing:
            self._verify_pending = False
            if not self._dropped:
                return
            try:
                self._nftables = self._nftables or NetlinkSocket(NETFILTER)
                handles = no_accept_rules.installed_handles(self._nftables, self._settings)
            except OSError as error:
                self._failed = True
                self._report_problem(f"cannot read the nftables rules: {error}")
                return
            self._handles = self._handles or handles
            if handles and handles == self._handles and not self._failed:
                return
            was_in_effect, self._failed = not self._failed, True
        await self._update_rules()
        if was_in_effect and not self._failed:
            self.report(Incident(_RESTORED, kind=IncidentKind.RESTORED))

    async def _update_rules(self) -> None:
        """Update the rules to match the VIPs that are currently on this node."""
        async with self._changing:  # read the addresses under the lock, so that a delayed call applies the latest
            addresses = frozenset() if self._stopped else self.daemon.configuration.no_accept_addresses()
            absent = addresses - self._local
            proxied = self._proxied_services(addresses)
            settings, previous = self.daemon.configuration.global_defs.firewall, self._settings
            is_unchanged = (addresses, proxied) == (self._dropped, self._proxied) and (settings == previous or not addresses)
            if is_unchanged and absent == self._absent and not self._failed:
                return
            problems = [await no_accept_rules.apply(settings, addresses, proxied, absent)]
            if self._dropped and settings.table != previous.table:  # remove the old table last, so that no packet slips through
                problems.append(await no_accept_rules.apply(previous, frozenset()))
            problem = "; ".join(filter(None, problems))
            self._dropped, self._proxied, self._settings, self._absent = addresses, proxied, settings, absent
            self._failed = bool(problem and addresses)  # retried at the next reload or change of the firewall
            self._handles = []
            if addresses:
                self._changes.subscribe()
            else:
                self._changes.close()
            self._report_problem(problem if self._failed else "")
            if problem and not addresses:
                self.report(Incident(f"no_accept: {problem}", kind=IncidentKind.CONTINUED))

    def _report_problem(self, problem: str) -> None:
        vips = owners(SubjectKind.ADDRESS, *sorted(self._dropped))
        self.report(raise_or_clear(Kind.NOT_IN_EFFECT, "no_accept", problem, owners=vips))

    def _proxied_services(self, addresses: frozenset[str]) -> frozenset[ServiceKey]:
        """Return the services at ``addresses`` that need an exception: a data plane in the kernel runs before the rules."""
        if not addresses or not registry.needs_process(self.daemon.plane.name):
            return frozenset()
        services = registry.adapt(self.daemon.plane.name, self.daemon.configuration).virtual_servers
        keys = (key for service in services for key in service.keys)
        return frozenset(key for key in keys if key.endpoint.address in addresses and key.endpoint.port)
