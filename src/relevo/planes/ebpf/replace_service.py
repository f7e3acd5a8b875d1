"""Transfers the connections and persistence templates of a deleted service to the services that now have its ports.

This happens when a reload resizes a port range, and when a range replaces the services of ``separate_ports``. A
connection refers to a server slot, and cannot be changed safely while the programs read it. The old slots therefore stay in use:
the successor's server *inherits* them, keeps them in its own state, and frees each when its last connection has ended.
"""

from __future__ import annotations

from collections.abc import Container

from relevo.planes.ebpf.layout import Connection, ConnectionFlag, jiffies_of, signed
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import Server, Service

SuccessorServers = dict[Server, tuple[Service, Server]]
"""For each server of a deleted service: the successor and its server that inherit the slot."""


def copy_templates(instance: Instance, successor_servers: SuccessorServers, added: Container[Service]) -> list[int]:
    """Copy the templates of deleted services to their ``added`` successors; return the slots of the obsolete originals.

    If a client had templates for several ports, the most recent one is copied.
    """
    by_slot = {
        (slot.number, slot.value.generation): successor_server
        for server, successor_server in successor_servers.items()
        for slot in server.slots()
        if slot.value.templates
    }
    if not by_slot:  # reading the table takes up to a second
        return []
    now, hz = instance.jiffies(), instance.settings.hz
    copies: dict[tuple[int, bytes], Connection] = {}
    obsolete = []
    for place, template in instance.entries():
        if not template.flags & ConnectionFlag.TEMPLATE or (template.server, template.generation) not in by_slot:
            continue
        if template.flags & ConnectionFlag.GROUP:  # it already applies to the successor
            continue
        service, server = by_slot[template.server, template.generation]
        timeout = jiffies_of(service.entry.persistence_timeout_s, hz) if service in added else 0
        remaining = timeout if template.control else min(timeout, signed(template.expires - now))
        if template.virtual_port != service.value.port or remaining <= 0:  # otherwise a copy overwrites it
            obsolete.append(place)
        client = service.number, bytes(template.client.bytes)
        if remaining > (copies[client].expires if client in copies else 0):
            copies[client] = Connection(
                client=template.client,
                virtual=template.virtual,
                virtual_port=service.value.port,
                protocol=template.protocol,
                flags=template.flags,
                server=server.number,
                generation=server.value.generation,
                expires=remaining,
            )
    reused = {place for _, place in instance.insert([bytes(copy) for copy in copies.values()])}
    return [place for place in obsolete if place not in reused]
