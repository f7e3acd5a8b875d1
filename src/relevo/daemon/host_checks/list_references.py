"""Lists the interfaces, scripts and checks that a configuration references, each with its keyword path, for ``check_host``.

    vrrp_instance VI_1 {
        interface eth0                     ("vrrp_instance", "VI_1", "interface")
        notify_master /etc/master.sh       ("vrrp_instance", "VI_1", "notify_master")

``relevo.config.PositionIndex`` holds the line and column of each path. The scripts of a block are found by the type of
its fields, so only a new kind of block needs a line here.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from relevo.host.processes.script_security import script_of
from relevo.model import Check, Configuration, Script, TrackerKind, VrrpInstance
from relevo.model.checks import MiscCheck
from relevo.model.script import script_fields
from relevo.model.services import QuorumBlock, VirtualServer

if TYPE_CHECKING:
    from relevo.config import PositionIndex

KeywordPath = tuple[str, ...]
"""A keyword path: block keywords, block names and a keyword, outermost first. It is not a file path."""

_IRREGULAR_KEYWORDS: Final = {
    "any": "notify",
    "lower_priority": "notify_master_rx_lower_pri",
    "fence": "fence_script",
    "command": "discover",
}
"""The script keywords that are not named after their field, by field. The names of these fields are part of released JSON."""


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
    """Yield each script with its keyword and path."""
    defaults = configuration.global_defs
    for block in (defaults, defaults.processes, configuration.directors):
        yield from _scripts_of(block, ("global_defs",))
    for fifo, prefix in ((defaults.fifos.everything, ""), (defaults.fifos.vrrp, "vrrp_"), (defaults.fifos.services, "lvs_")):
        yield from _scripts_of(fifo, ("global_defs",), f"{prefix}notify_fifo_")
    if configuration.bgp is not None:
        yield from _scripts_of(configuration.bgp, ("bgp",))
    for tracker in configuration.trackers.scripts:
        if tracker.script is not None:
            yield tracker.script, "script", ("vrrp_script", tracker.name, "script")
    for check, path in checks(configuration):
        if isinstance(check, MiscCheck):
            yield script_of(check), "misc_path", path
    for instance in configuration.vrrp_instances:
        yield from _scripts_of(instance.notify, ("vrrp_instance", instance.name), "notify_")
        if instance.address_provider is not None:
            yield from _scripts_of(instance.address_provider, ("vrrp_instance", instance.name, "address_provider"))
    for group in configuration.sync_groups:
        yield from _scripts_of(group.notify, ("vrrp_sync_group", group.name), "notify_")
    for service in configuration.virtual_servers:
        yield from _service_scripts(service)


def _service_scripts(service: VirtualServer) -> Iterator[tuple[Script, str, KeywordPath]]:
    of_service = ("virtual_server", service.name)
    for block in service.blocks:
        yield from _scripts_of(block, of_service)
    replaced_by_blocks = script_fields(QuorumBlock) if service.blocks else ()
    for script, keyword, path in _scripts_of(service, of_service):
        if keyword not in replaced_by_blocks:
            yield script, keyword, path
    for source in service.discovery.sources if service.discovery is not None else ():
        yield from _scripts_of(source, of_service)
    for server in service.possible_servers:
        yield from _scripts_of(server, (*of_service, "real_server", server.endpoint.address))


def _scripts_of(block: msgspec.Struct, path: KeywordPath, prefix: str = "") -> Iterator[tuple[Script, str, KeywordPath]]:
    """Yield the optional scripts that a block has. Their keywords are ``prefix`` and the name of the field."""
    for field in script_fields(type(block)):
        script = getattr(block, field)
        if script is not None:
            keyword = _IRREGULAR_KEYWORDS.get(field, prefix + field)
            yield script, keyword, (*path, keyword)


def checks(configuration: Configuration) -> Iterator[tuple[Check, KeywordPath]]:
    """Yield each check with the path of its tracker or server, including the checks for discovered servers."""
    for tracker in configuration.trackers.scripts:
        if tracker.check is not None:
            yield tracker.check, ("vrrp_script", tracker.name, tracker.check.name)
    for service in configuration.virtual_servers:
        for server in service.possible_servers:
            for check in server.checks:
                yield check, ("virtual_server", service.name, "real_server", server.endpoint.address)
