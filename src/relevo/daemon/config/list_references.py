"""Lists the interfaces, scripts and checks that a configuration references, each with its keyword path, for ``check_host``.

    vrrp_instance VI_1 {
        interface eth0                     ("vrrp_instance", "VI_1", "interface")
        notify_master /etc/master.sh       ("vrrp_instance", "VI_1", "notify_master")

``relevo.config.PositionIndex`` holds the line and column of each path. Add every new keyword that takes a script here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from relevo.host.processes.resolve_script import script_of
from relevo.model import Check, Configuration, Script, TrackerKind, VrrpInstance, VrrpNotify
from relevo.model.checks import MiscCheck

if TYPE_CHECKING:
    from relevo.config import PositionIndex

KeywordPath = tuple[str, ...]
"""A keyword path: block keywords, block names and a keyword, outermost first. It is not a file path."""

NOTIFY_KEYWORDS: Final = {"any": "notify", "lower_priority": "notify_master_rx_lower_pri"}
"""Keywords of ``VrrpNotify`` that are not ``notify_`` and the name of the field."""


class InterfaceReference(msgspec.Struct, frozen=True):
    """An interface, the block that references it, and the effect of its absence. ``path`` locates its name after ``keyword``."""

    name: str
    owner: str
    if_missing: str
    keyword: str
    path: KeywordPath


def sync_path(configuration: Configuration, positions: PositionIndex) -> KeywordPath:
    """Return the path of the keyword that declares the sync daemon: the current keyword or the deprecated one."""
    blocks = [("global_defs", ""), *(("vrrp_instance", instance.name) for instance in configuration.vrrp_instances)]
    for block in blocks:
        for keyword in ("lvs_sync_daemon", "lvs_sync_daemon_interface"):
            if positions.of(*block, keyword) != positions.of(*block):  # for a missing keyword, the block's position is returned
                return (*block, keyword)
    return ("global_defs", "lvs_sync_daemon")


def interfaces(configuration: Configuration, sync_path: KeywordPath) -> Iterator[InterfaceReference]:
    """Yield each referenced interface. ``sync_path`` locates the keyword of the sync daemon."""
    for instance in configuration.vrrp_instances:
        yield from _interfaces_of(instance)
    daemon = configuration.global_defs.lvs_sync_daemon
    if daemon is not None:
        yield InterfaceReference(
            daemon.interface, "lvs_sync_daemon", "connections are not synchronised", sync_path[-1], sync_path
        )


def _interfaces_of(instance: VrrpInstance) -> Iterator[InterfaceReference]:
    owner = f"vrrp_instance '{instance.name}'"

    def reference(name: str, subject: str, if_missing: str, keyword: str, *words: str) -> InterfaceReference:
        return InterfaceReference(name, subject, if_missing, keyword, ("vrrp_instance", instance.name, keyword, *words))

    yield reference(instance.interface, owner, "the instance stays in FAULT until the interface appears", "interface")
    for link in instance.virtual_links:
        if link.base != instance.interface:
            yield reference(link.base, f"{link.name} of {owner}", "its addresses cannot be set", "use_vmac")
    expected = {"", instance.interface, *(link.name for link in instance.virtual_links)}  # the VRRP process creates these
    blocks = {"virtual_ipaddress": instance.addresses, "virtual_ipaddress_excluded": instance.excluded_addresses}
    for keyword, addresses in blocks.items():
        for address in addresses:
            device, subject = address.device, f"address {address} of {owner}"
            if device not in expected:
                yield reference(device, subject, "the address cannot be set", keyword, str(address), device)
    for tracked in instance.tracked:
        if tracked.kind is TrackerKind.INTERFACE:
            if_missing = "the interface is treated as down; keepalived ignores the line"
            yield reference(tracked.name, f"track_interface of {owner}", if_missing, "track_interface", tracked.name)


def scripts(configuration: Configuration) -> Iterator[tuple[Script, str, KeywordPath]]:
    for script, keyword, path in _script_settings(configuration):
        if script is not None:
            yield script, keyword, path


def _script_settings(configuration: Configuration) -> Iterator[tuple[Script | None, str, KeywordPath]]:
    processes, fifos = configuration.global_defs.processes, configuration.global_defs.fifos
    for keyword, script in (
        ("startup_script", processes.startup_script),
        ("shutdown_script", processes.shutdown_script),
        ("fence_script", configuration.directors.fence),
        ("notify_fifo_script", fifos.everything.script),
        ("vrrp_notify_fifo_script", fifos.vrrp.script),
        ("lvs_notify_fifo_script", fifos.services.script),
    ):
        yield script, keyword, ("global_defs", keyword)
    if configuration.bgp is not None:
        yield configuration.bgp.notify, "notify", ("bgp", "notify")
    for tracker in configuration.trackers.scripts:
        yield tracker.script, "script", ("vrrp_script", tracker.name, "script")
    for check, path in checks(configuration):
        if isinstance(check, MiscCheck):
            yield script_of(check), "misc_path", path
    for instance in configuration.vrrp_instances:
        yield from _notify_scripts(instance.notify, "vrrp_instance", instance.name)
    for group in configuration.sync_groups:
        yield from _notify_scripts(group.notify, "vrrp_sync_group", group.name)
    for service in configuration.virtual_servers:
        of_service = ("virtual_server", service.name)
        for block in service.blocks or (service,):
            yield block.quorum_up, "quorum_up", (*of_service, "quorum_up")
            yield block.quorum_down, "quorum_down", (*of_service, "quorum_down")
        yield service.failover_up, "failover_up", (*of_service, "failover_up")
        yield service.failover_down, "failover_down", (*of_service, "failover_down")
        for source in service.discovery.sources if service.discovery is not None else ():
            yield source.command, "discover", (*of_service, "discover")
        for server in service.possible_servers:
            of_server = (*of_service, "real_server", server.endpoint.address)
            yield server.notify_up, "notify_up", (*of_server, "notify_up")
            yield server.notify_down, "notify_down", (*of_server, "notify_down")


def _notify_scripts(notify: VrrpNotify, *path: str) -> Iterator[tuple[Script | None, str, KeywordPath]]:
    for kind in notify.__struct_fields__:
        keyword = NOTIFY_KEYWORDS.get(kind, f"notify_{kind}")
        yield getattr(notify, kind), keyword, (*path, keyword)


def checks(configuration: Configuration) -> Iterator[tuple[Check, KeywordPath]]:
    """Yield each check with the path of its server, including the checks for discovered servers."""
    for service in configuration.virtual_servers:
        for server in service.possible_servers:
            for check in server.checks:
                yield check, ("virtual_server", service.name, "real_server", server.endpoint.address)
