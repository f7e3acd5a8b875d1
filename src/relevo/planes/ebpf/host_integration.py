"""Sets up the host for the eBPF data plane, and keeps that setup current while the host changes:

    attach             attaches the programs to every interface
    netfilter          lets the firewall filter new connections
    IpsecPolicies      sends packets to IPsec-protected networks through the kernel's stack
    loopback_sysctls   sets the sysctls of ``lo`` that the programs need
    SourcePorts        gives FULLNAT source ports that neither the kernel nor a service uses
    EphemeralPorts     keeps the kernel from using served ports for its own connections

The kernel announces most changes by netlink. ``refresh`` runs every few seconds to detect the others, such as iptables rules.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable
from ipaddress import IPv4Network, IPv6Network
from typing import Final

from relevo.host.network.netlink import ROUTE, XFRM, request_once
from relevo.host.network.netlink_monitor import NetlinkMonitor
from relevo.model import Protocol
from relevo.planes.ebpf import fullnat_sources, loopback_sysctls
from relevo.planes.ebpf.attach import Attacher
from relevo.planes.ebpf.fullnat_sources import SourcePorts
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import key_of
from relevo.planes.ebpf.netfilter import NetfilterProgram
from relevo.planes.ebpf.syscall import Map, as_plane_error
from relevo.planes.ebpf.table import Table
from relevo.planes.ephemeral_ports import EphemeralPorts
from relevo.planes.interface import PlaneEvent
from relevo.planes.run_in_thread import in_thread
from relevo.wire.netlink import xfrm

# Multicast groups of rtnetlink.
LINK_CHANGES: Final = 0x1  # RTMGRP_LINK
ADDRESS_CHANGES: Final = 0x10 | 0x40 | 0x100 | 0x400  # RTMGRP_IPV4_IFADDR, IPV4_ROUTE, IPV6_IFADDR, IPV6_ROUTE


class HostIntegration:
    """The host setup of an instance. Callers of ``refresh`` and ``configure`` hold ``lock``. Events go to ``report``."""

    def __init__(
        self, instance: Instance, table: Table, hooks: str, lock: asyncio.Lock, report: Callable[[list[PlaneEvent]], None]
    ) -> None:
        self._instance = instance
        self._table = table
        self._lock = lock
        self._report = report
        self._last_events: list[PlaneEvent] = []  # from the last ``configure``
        self.attacher = Attacher(instance, hooks)
        self._netfilter = NetfilterProgram(instance)
        self._policies = IpsecPolicies(instance.maps["policies"], instance.maps["neighbours"])
        self._source_validation = loopback_sysctls.SourceValidation()
        self._route_lookups = loopback_sysctls.RouteLookups()
        self._source_ports = SourcePorts(instance)
        self._kernel_ports = EphemeralPorts()
        self._addresses = NetlinkMonitor(ROUTE, ADDRESS_CHANGES, self._on_address_change)
        self._addresses_changed = False
        self._links = NetlinkMonitor(ROUTE, LINK_CHANGES, self._on_link_change)
        self._links_changed = False
        self._attach_task: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        """Update the pins, the host's settings, the attachments, and the node addresses that the table uses."""
        self._restore_pins()
        await self.configure()  # before attaching: the choice of hooks depends on ``NetfilterProgram.attach_error``
        self._links.subscribe()
        await self._attach()
        if self._addresses_changed:
            self._addresses_changed = False
            await in_thread(self._table.refresh_addresses)
            self._report(await self._prepare_local_servers())

    def _restore_pins(self) -> None:
        """Raise ``PlaneError`` only if forwarding has stopped. A rebuild would kill the process that still has the maps open."""
        try:
            if self._instance.restore_pins():
                self._report([PlaneEvent(f"ebpf: pins in {self._instance.path} were removed; pinned them again", restored=True)])
        except OSError as error:
            failure = f"cannot restore the pins in {self._instance.path}"
            if not self.attacher.is_attached():
                raise as_plane_error(failure, error) from error
            text = f"{failure}: {error.strerror}; forwarding continues, but would not survive a restart of the balancer"
            self._report([PlaneEvent(text, subject="pins")])

    async def configure(self) -> None:
        """Apply the host settings that the table requires, and subscribe to the host's changes."""
        self._policies.monitor()
        self._addresses.subscribe()
        self._source_validation.relax()
        families = self._table.families()
        events = self._route_lookups.enable(families)
        events += await self._netfilter.update(marks=self._table.has_marks, ipv6=6 in families)
        events += await self._prepare_local_servers()
        events += self._separate_ports()
        # A problem (``subject``) is reported for as long as it lasts; a plain log line is reported once.
        self._report([event for event in events if event.subject or event.restored or event not in self._last_events])
        self._last_events = events

    async def _prepare_local_servers(self) -> list[PlaneEvent]:
        """The setup stays when a server is removed, because a failed server usually returns."""
        addresses = self._table.local_server_addresses()
        if addresses and not self.attacher.needs_egress:
            self.attacher.needs_egress = True
            await self._attach()
        if any(address.startswith("127.") for address in addresses):
            return self._source_validation.accept_loopback_destinations()
        return []

    def _separate_ports(self) -> list[PlaneEvent]:
        """Keep the served ports, FULLNAT's source ports and the kernel's ephemeral ports apart."""
        events, services = [], self._table.services
        if sources := self._table.fullnat_addresses():
            ports, event = fullnat_sources.claim_ports(self._kernel_ports)
            self._source_ports.update(ports, (key for key in services if key.endpoint.address in sources and not key.mark))
            events += [event] if event is not None else []
        # In a service for many ports, the programs recognise the replies to a connected socket, and so to all TCP sockets.
        keys = (key for key in services if key.protocol is Protocol.UDP or (key.endpoint.port and not key.last_port))
        servers = (server.entry.endpoint.address for service in services.values() for server in service.servers)
        return events + self._kernel_ports.exclude_services(keys, servers)

    def _on_address_change(self) -> None:
        self._addresses_changed = True

    def _on_link_change(self) -> None:
        """Attach without waiting for ``refresh``: the connections of a recreated interface stall until it has the program."""
        self._links_changed = True
        if self._attach_task is None or self._attach_task.done():
            self._attach_task = asyncio.create_task(self._attach_while_changing())

    async def _attach_while_changing(self) -> None:
        while self._links_changed:
            async with self._lock:
                started = time.monotonic()
                if self._links_changed:  # ``refresh`` may have attached while this task waited for the lock
                    with contextlib.suppress(OSError):  # the next ``refresh`` gets the same error and raises it
                        await self._attach()
            await asyncio.sleep(time.monotonic() - started)  # under container churn, hold the lock at most half the time

    async def _attach(self) -> None:
        self._links_changed = False
        self._report(await in_thread(self._audit))

    def reattach(self) -> None:
        """Attach the instance's new programs at the hooks whose links cannot be updated. This blocks: run it in a thread."""
        self._netfilter.follow_program()
        self.attacher.follow_programs()
        self._report(self._audit())

    def _audit(self) -> list[PlaneEvent]:
        # Without the netfilter program, only ``tc`` filters can set firewall marks, so they must run before Relevo's filter.
        after_tc_filters = self._table.has_marks and bool(self._netfilter.attach_error)
        return self.attacher.audit(after_tc_filters=after_tc_filters)

    async def _stop_attaching(self) -> None:
        self._links.close()
        if self._attach_task is not None and self._attach_task.cancel():
            await asyncio.wait({self._attach_task})

    async def close(self) -> None:
        """Stop monitoring the host. The programs stay attached, and the sysctls stay set."""
        await self._stop_attaching()
        self._netfilter.close()
        self._policies.close()
        self._addresses.close()

    async def tear_down(self, *, may_restart: bool) -> None:
        """Stop monitoring the host, restore its sysctls, and detach all programs, as in ``Attacher.detach``."""
        await self._stop_attaching()
        self._netfilter.detach()
        await self.close()
        self._source_validation.restore()
        self._kernel_ports.restore()
        self._route_lookups.restore()
        await in_thread(lambda: self.attacher.detach(may_restart=may_restart))


# IPsec policies: the programs send packets to a protected network through the kernel's stack.


_PRESENT: Final = b"\1\0\0\0"
"""The value of every entry. The programs only test whether an entry exists."""


class IpsecPolicies:
    """Mirrors this network namespace's IPsec policies in the map ``policies``. ``neighbours`` is the programs' route cache."""

    def __init__(self, policies: Map, neighbours: Map) -> None:
        self._policies, self._neighbours = policies, neighbours
        self._changes = NetlinkMonitor(XFRM, xfrm.POLICY_CHANGES, self._read)

    def monitor(self) -> None:
        self._changes.subscribe()

    def _read(self) -> None:
        with contextlib.suppress(OSError):  # the kernel may have no IPsec support
            self._store(xfrm.protected_networks(request_once(XFRM, xfrm.list_policies)))

    def _store(self, networks: Iterable[IPv4Network | IPv6Network]) -> None:
        protected = {key_of(str(network).encode()) for network in networks}
        present = set(self._policies.keys())
        for key in present - protected:
            self._policies.delete(key)
        for key in protected - present:
            self._policies.update(key, _PRESENT)
        if protected != present:  # flush the route cache, or packets would leave unencrypted for up to 0.1 s
            for index in range(self._neighbours.max_entries):
                self._neighbours.update(index.to_bytes(4, "little"), bytes(self._neighbours.value_size))

    def close(self) -> None:
        self._changes.close()
