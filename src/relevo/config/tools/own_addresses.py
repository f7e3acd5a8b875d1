"""Addresses that a file takes for those of its own node: that node has them, and no other does."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address

import msgspec

from relevo.model import Configuration
from relevo.model.checks import NetworkCheck


class OwnAddress(msgspec.Struct, frozen=True):
    """An address, the keyword that names it, what happens on a node that lacks it, and the path of its place."""

    address: str
    keyword: str
    without: str
    path: tuple[str, ...]


def own_addresses(configuration: Configuration) -> list[OwnAddress]:
    """Return each once for a keyword. Virtual addresses are not among them, nor those that every machine has."""
    virtual = virtual_addresses(configuration)
    first: dict[tuple[str, str], OwnAddress] = {}
    for own in _named(configuration):
        first.setdefault((own.keyword, own.address), own)
    return [own for own in first.values() if own.address not in virtual and is_of_one_node(own.address)]


def virtual_addresses(configuration: Configuration) -> set[str]:
    """Return the addresses that go from node to node, or that all nodes serve at once."""
    instances = configuration.vrrp_instances
    moving = {virtual.address for instance in instances for virtual in (*instance.addresses, *instance.excluded_addresses)}
    announced = (key.endpoint.address for service in configuration.virtual_servers for key in service.keys)
    return moving.union(announced) if configuration.bgp is not None else moving


def is_of_one_node(word: str) -> bool:
    """Whether a word is an address, and none that every machine has."""
    try:
        address = ip_address(word)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_unspecified)


def _named(configuration: Configuration) -> Iterator[OwnAddress]:
    for endpoint in configuration.web.listen if configuration.web is not None else ():
        without = "dashboard, API and metrics answer nobody there"
        yield OwnAddress(endpoint.address.partition("%")[0], "listen", without, ("web", "listen", endpoint.address))
    for instance in configuration.vrrp_instances:
        keyword = "unicast_src_ip" if instance.unicast_peers else "mcast_src_ip"
        path: tuple[str, ...] = ("vrrp_instance", instance.name, "unicast_src_ip")  # the place of both spellings
        yield OwnAddress(instance.source_address, keyword, f"'{instance.name}' stays in FAULT", path)
    for session in configuration.bfd_sessions:
        yield OwnAddress(session.source, "source_ip", "the session stays down", ("bfd_instance", session.name, "source_ip"))
    for service in configuration.virtual_servers:
        for server in service.possible_servers:
            for check in server.checks:
                if isinstance(check, NetworkCheck) and check.bind is not None:
                    path = ("virtual_server", service.name, "real_server", server.endpoint.address)
                    yield OwnAddress(check.bind.address, "bindto", "the checks from there fail", path)
