"""Finds and removes what a daemon has left in the kernel: after SIGTERM, ``relevo stop --keep-plane``, or a crash.

The run directory identifies the daemon, so the objects of other programs and of other Relevo daemons are never touched:

    ebpf      everything in its pin directory, and the tc filters that run those programs
    ipvs      the objects in its ``IpvsRecord``, and those that ``IpvsPlane.remove`` of a new instance finds by name
    vrrp      the objects in its ``VrrpRecord``, and the macvlans and interface settings of the VRRP process
    sysctls   those in its records of ``original_settings`` that still have its values

Each removal is idempotent and deletes its record last, so the next attempt completes an interrupted one. The functions block,
and raise ``PlaneError`` or ``OSError`` on failure, or ``OwnedByKeepalived`` after they have removed everything else.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from relevo.errors import HostError, OwnedByKeepalived, PlaneError
from relevo.host.network import link_settings, original_settings, sysctl
from relevo.host.processes.running_keepalived import keepalived_pid
from relevo.model import Configuration
from relevo.model.plane_name import PlaneName
from relevo.planes import registry
from relevo.planes.ephemeral_ports import EphemeralPorts
from relevo.planes.leftover_records import IpvsRecord, read_ipvs_record, read_vrrp_record, write_ipvs_record, write_vrrp_record

OWNERS: Final = (link_settings.RECORD_OWNER, *registry.KERNEL_PLANES, original_settings.SUPERVISOR)
"""The VIPs are first: without its services, a node that still has a VIP refuses the clients that reach it."""
IPVS_TABLE: Final = Path("/proc/thread-self/net/ip_vs")


def exist(runtime: Path, owner: str) -> bool:
    """Whether one of ``OWNERS`` has left anything."""
    if owner == PlaneName.EBPF and os.path.exists(registry.pin_directory(runtime)):
        return True
    if owner == PlaneName.IPVS and read_ipvs_record(runtime):
        return True
    if owner == link_settings.RECORD_OWNER and read_vrrp_record(runtime) is not None:
        return True
    return original_settings.has_changes(original_settings.record_path(runtime, owner))


def remove(runtime: Path, owner: str, *, keep_connections: bool = False) -> None:
    """Remove everything that one of ``OWNERS`` has left. The process must have no event loop and no open record."""
    with _restoring_settings(original_settings.record_path(runtime, owner)):
        if owner == PlaneName.EBPF:
            remove_pinned(registry.pin_directory(runtime), keep_connections=keep_connections)
        elif owner == link_settings.RECORD_OWNER:
            _remove_macvlans()
        elif owner == PlaneName.IPVS:
            _remove_ipvs_additions(runtime)
    if owner == PlaneName.IPVS:  # last, because it refuses beside keepalived
        remove_from_ipvs(runtime, kept=IpvsRecord())
    elif owner == link_settings.RECORD_OWNER:
        _remove_vips(runtime)


def _remove_vips(runtime: Path) -> None:
    """Remove the virtual rules, routes and addresses. A running keepalived has adopted or removed them."""
    from relevo.host.network.addresses import AddressTable
    from relevo.host.network.routes import RouteTable
    from relevo.node.vrrp.effects import RemoveRoute

    record = read_vrrp_record(runtime)
    if record is None:
        return
    if (pid := keepalived_pid()) is not None:
        _remove_no_accept_table(record.no_accept_table)
        write_vrrp_record(runtime, None)
        raise OwnedByKeepalived(f"keepalived (pid {pid}) is running, so its VIPs and routes stay")
    try:
        with contextlib.closing(RouteTable()) as routes, contextlib.closing(AddressTable()) as addresses:
            for rule in record.rules:
                routes.execute(RemoveRoute(rule))
            for route in record.routes:
                routes.execute(RemoveRoute(route))
            addresses.remove_all(record.addresses)
    except HostError as error:
        raise OSError(str(error)) from error
    _remove_no_accept_table(record.no_accept_table)  # after the VIPs, which would otherwise accept packets
    write_vrrp_record(runtime, None)


def _remove_no_accept_table(name: str) -> None:
    """Remove the table, if any. keepalived's tables have other families than ``inet``, so an equal name is harmless."""
    from relevo.firewall import no_accept_rules

    if name:
        no_accept_rules.remove_table(name)


def _remove_macvlans() -> None:
    """Remove the macvlans with their VIPs, and restore the settings of the host's interfaces."""
    from relevo.host.network.virtual_links import VirtualLinks

    try:
        with contextlib.closing(VirtualLinks()) as links, contextlib.closing(link_settings.LinkSettings()) as settings:
            beside_keepalived = keepalived_pid() is not None
            links.remove_recorded(beside_keepalived=beside_keepalived)
            settings.release(beside_keepalived=beside_keepalived)
    except HostError as error:
        raise OSError(str(error)) from error


def _remove_ipvs_additions(runtime: Path) -> None:
    """Remove the filters, rules, routes and settings. Of these, keepalived sets only the timeouts, to the same values."""
    from relevo.planes.ipvs.timeouts import abandon_timeouts

    if keepalived_pid() is not None:
        abandon_timeouts()
    asyncio.run(registry.make(PlaneName.IPVS, runtime, Configuration()).remove())


def remove_pinned(pins: Path, *, keep_connections: bool = False) -> None:
    """Detach the programs of the eBPF instance at ``pins``, and remove it unless ``keep_connections``."""
    from relevo.planes.ebpf.attach import remove_filters
    from relevo.planes.ebpf.loader.loaded_instance import LINKS
    from relevo.planes.ebpf.loader.pins import remove_pins

    remove_filters(pins)
    remove_pins(pins / LINKS)
    if not keep_connections:
        remove_pins(pins)
    if (pins / LINKS).exists():
        raise PlaneError(f"cannot delete {pins / LINKS}")


def remove_from_ipvs(runtime: Path, kept: IpvsRecord) -> None:
    """Remove the recorded objects, except for those that the new daemon adopts."""
    from relevo.planes.ipvs import leftovers

    if obsolete := read_ipvs_record(runtime) - kept:
        leftovers.remove(obsolete)
        write_ipvs_record(runtime, kept)


def has_ipvs_services(record: IpvsRecord) -> bool:
    """Whether the kernel has one of the record's services. This loads no module."""
    if not IPVS_TABLE.exists():
        return False
    from relevo.planes.ipvs import leftovers, unavailable_reason

    return not unavailable_reason() and not record.services.isdisjoint(leftovers.present_services())


@contextlib.contextmanager
def _restoring_settings(record: Path) -> Iterator[None]:
    try:
        if original_settings.has_changes(record):
            original_settings.open_record(record)
        yield
        EphemeralPorts().restore()
        sysctl.restore_recorded()
    finally:
        original_settings.close_record()
