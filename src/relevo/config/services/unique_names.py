"""Rejects each ``name`` of a virtual or real server that would be ambiguous in a command. The first use of a name keeps it.

A name belongs to one virtual server, or to one host. A host may have its name in several virtual servers, so that
``relevo server all web1 drain`` drains it everywhere. Commands ignore case, and so does this check.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from relevo.config.language.block_values import Fields
from relevo.config.services.keywords import REAL_SERVERS, SERVER_NAME, SERVICE_NAME, endpoint_of
from relevo.config.text.diagnostics import Severity
from relevo.model import RealServer, VirtualServer
from relevo.model.vrrp import SyncGroup, VrrpInstance


def with_unique_names(
    services: Sequence[VirtualServer], blocks: Sequence[Fields], instances: Sequence[VrrpInstance], groups: Sequence[SyncGroup]
) -> tuple[VirtualServer, ...]:
    """Return the services without their ambiguous names. ``blocks`` are all ``virtual_server`` blocks."""
    owners = {service.group.lower(): f"virtual_server_group {service.group}" for service in services if service.group}
    owners |= {group.name.lower(): f"vrrp_sync_group {group.name}" for group in groups}
    owners |= {instance.name.lower(): f"vrrp_instance {instance.name}" for instance in instances}
    names = _Names(owners, blocks)
    return tuple(map(names.checked, services))


class _Names:
    """The names that are in use. ``owners`` describes the owner of each name, which is in lower case."""

    def __init__(self, owners: dict[str, str], blocks: Sequence[Fields]) -> None:
        self._owners = owners
        self._blocks: dict[tuple[str, str], list[Fields]] = {}  # by name and, for a real server, address; in file order
        for service in blocks:
            if name := service.given(SERVICE_NAME):
                self._blocks.setdefault((name, ""), []).append(service)
            for server in service.given(REAL_SERVERS, []):
                if name := server.given(SERVER_NAME):
                    self._blocks.setdefault((name, endpoint_of(server).address), []).append(server)

    def checked(self, service: VirtualServer) -> VirtualServer:
        if not self._blocks:  # the usual case
            return service
        if name := service.display_name:
            owner = self._owners.get(name.lower())
            if owner == f"virtual_server_group {service.group}":  # a service may have the name of its own group
                owner = None
            self._owners[name.lower()] = owner or f"virtual server {service.label}"
            if not self._accept(name, "", owner):
                service = replace(service, display_name="")
        return replace(service, real_servers=tuple(self._checked_servers(service)))

    def _checked_servers(self, service: VirtualServer) -> Iterator[RealServer]:
        in_service: dict[str, str] = {}
        for server in service.real_servers:
            name, address = server.display_name, server.endpoint.address
            if not name:
                yield server
                continue
            host = self._owners.setdefault(name.lower(), f"real server {address}")
            owner = in_service.get(name.lower()) if host == f"real server {address}" else host
            if self._accept(name, address, owner):
                in_service[name.lower()] = f"real server {server.endpoint} of this virtual server"
                yield server
            else:
                yield replace(server, display_name="")

    def _accept(self, name: str, address: str, other_owner: str | None) -> bool:
        """Process the next use of a name. If the name has another owner, report that and return False."""
        block = self._blocks[name, address].pop(0)
        if other_owner is not None:
            message = f"duplicate name '{name}': it already belongs to {other_owner}, and is ignored here"
            block.report(Severity.ERROR, (SERVER_NAME if address else SERVICE_NAME).key, message, "choose another name")
        return other_owner is None
