"""The selection of the virtual servers that fit into a data plane, and the sizes to which the eBPF maps grow."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model import Configuration, Endpoint, Forwarding, Protocol, RealServer, VirtualServer
from relevo.model.services import FloodProtectionSettings
from relevo.planes.capacity import Resource, find_oversized
from relevo.planes.ebpf.loader.map_sizes import MAX_LIST_ENTRIES, Sizes, grown_sizes, resources_of, sizes_for
from relevo.schedulers.maglev import DEFAULT_SIZE

SERVERS = Resource(10, lambda service: len(service.real_servers), "too many servers")


def service(port: int, servers: int, scheduler: str = "rr") -> VirtualServer:
    pool = tuple(RealServer(endpoint=Endpoint("10.0.0.1", 1 + number)) for number in range(servers))
    return VirtualServer(endpoint=Endpoint("192.0.2.1", port), protocol=Protocol.TCP, scheduler=scheduler, real_servers=pool)


def oversized_ports(services: list[VirtualServer], *present: VirtualServer) -> list[int]:
    return [key.endpoint.port for key in find_oversized(services, {each.keys[0] for each in present}, [SERVERS])]


def test_new_service_cannot_displace_a_running_one_or_block_a_smaller_one() -> None:
    services = [service(1, 7), service(2, 6), service(3, 4)]
    assert oversized_ports(services, services[1]) == [1]


def test_running_service_that_has_grown_is_the_one_that_does_not_fit() -> None:
    services = [service(1, 9), service(2, 2), service(3, 2)]
    assert oversized_ports(services, *services) == [1]


def grown(count: int, servers: int, scheduler: str, *, lists_full: bool = False, current: Sizes | None = None) -> Sizes:
    configuration = Configuration(virtual_servers=(service(1, servers, scheduler),) * count)
    return grown_sizes(current or Sizes(), configuration, DEFAULT_SIZE, 0, lists_full)


def test_only_the_maps_that_are_nearly_full_grow_and_only_once() -> None:
    assert grown(2, 2, "mh") == Sizes()
    assert grown(20, 2, "mh") == Sizes(server_lists=2 * 20 * (DEFAULT_SIZE + 3))
    assert grown(500, 1, "rr") == Sizes(services=1000)
    assert grown(4, 3999, "rr") == Sizes(servers=32_000)
    assert grown(4, 3999, "rr", current=Sizes(servers=32_000)) == Sizes(servers=32_000)
    assert grown(1, 1, "rr", lists_full=True) == Sizes(server_lists=2 * Sizes().server_lists)


def test_maps_of_fullnat_and_flood_protection_grow_when_a_service_needs_them() -> None:
    nat, fullnat = service(1, 2), replace(service(2, 2), forwarding=Forwarding.FULLNAT)
    protected = replace(nat, flood_protection=FloodProtectionSettings(syn_challenge=0))
    for each, sizes in ((nat, Sizes()), (fullnat, Sizes(translations=524_288)), (protected, Sizes(clients=65_536))):
        configuration = Configuration(virtual_servers=(each,))
        assert sizes_for(configuration) == grown_sizes(Sizes(), configuration, DEFAULT_SIZE, 0, False) == sizes
        waiting = find_oversized([nat, fullnat], (), resources_of(sizes, DEFAULT_SIZE))
        assert tuple(waiting) == (() if each is fullnat else fullnat.keys)


def test_hash_tables_beyond_the_limit_of_growth_do_not_fit() -> None:
    sizes = grown(1000, 2, "mh")
    assert sizes.server_lists == MAX_LIST_ENTRIES
    oversized = find_oversized([service(port, 2, "mh") for port in range(1, 1001)], (), resources_of(sizes, DEFAULT_SIZE))
    assert min(key.endpoint.port for key in oversized) == 960
