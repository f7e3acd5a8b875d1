"""The eBPF service table stays consistent for the programs while it changes."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from relevo.model import Endpoint, FloodProtectionSettings, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    ServerEntry,
    ServiceEntry,
)
from relevo.planes.ebpf.layout import SchedulerNumber
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import HASH_SCHEDULERS
from relevo.planes.ebpf.table import NO_SPACE, Table
from relevo.planes.interface import Refused
from relevo.planes.refusals import Kind, Refusal
from relevo.schedulers import maglev
from tests.unit.planes.ebpf.maps import instance

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", 80))
SERVER = ServerEntry(endpoint=Endpoint("10.0.0.11", 8080))


@pytest.fixture
def memory() -> Iterator[Instance]:
    fake = instance()
    yield fake
    fake.close()


def table_of(memory: Instance) -> Table:
    return Table(memory, lambda address: "10.0.0.1", maglev_size=251)


@pytest.mark.parametrize("scheduler", ["mh", "rr"])
def test_hash_scheduler_is_activated_only_after_its_table_is_written(
    memory: Instance, monkeypatch: pytest.MonkeyPatch, scheduler: str
) -> None:
    """Filling a hash table takes 0.1 s, during which every new client would otherwise be refused."""
    table, fill, observed = table_of(memory), maglev.fill, []
    table.apply([AddService(ServiceEntry(key=KEY, scheduler="rr")), AddServer(KEY, SERVER)])
    value = table.services[KEY].value

    def recording_fill(*arguments: object) -> list[int]:
        observed.append(value.scheduler not in HASH_SCHEDULERS or value.table != 0)
        return fill(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(maglev, "fill", recording_fill)
    table.apply([EditService(ServiceEntry(key=KEY, scheduler="mh"))])
    assert observed == [True]
    assert (value.scheduler, value.table & 0xFFFFFFFF) == (SchedulerNumber.MH, 251)
    table.apply([EditService(ServiceEntry(key=KEY, scheduler=scheduler))])
    assert (value.scheduler, value.table == 0) == (SchedulerNumber[scheduler.upper()], scheduler == "rr")


def test_adoption_keeps_scheduler_of_service_without_servers(memory: Instance) -> None:
    wanted = ServiceEntry(key=KEY, scheduler="sh")
    table_of(memory).apply([AddService(wanted)])
    assert [state.service for state in table_of(memory).observe()] == [wanted]


def fullnat(last: int, *local_addresses: str) -> AddServer:
    endpoint = Endpoint(f"10.0.0.{last}", 8080)
    return AddServer(KEY, ServerEntry(endpoint=endpoint, forwarding=Forwarding.FULLNAT, local_addresses=local_addresses))


def test_fullnat_server_is_refused_when_snat_array_is_full() -> None:
    """The array fills only half of its page, and the programs cannot read the other half."""
    memory = instance(snat_addresses=128)
    table = table_of(memory)
    pool = [f"10.9.0.{last}" for last in range(1, 129)]
    full, own = fullnat(12, *pool), fullnat(13)
    assert table.apply([AddService(ServiceEntry(key=KEY)), full, own]) == [
        Refused(own, Refusal(Kind.TOO_MANY_LOCAL_ADDRESSES, limit=128))
    ]
    memory.close()


def test_fullnat_server_never_uses_snat_address_of_another_pool(memory: Instance, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node's address changes while the array is full."""
    table = table_of(memory)
    pool = [f"10.9.0.{last}" for last in range(1, 256)]
    assert table.apply([AddService(ServiceEntry(key=KEY)), fullnat(12)]) == []
    assert table.snat_addresses.find_or_add(pool) == 1
    monkeypatch.setattr(table, "_source_towards", lambda address: "10.0.0.2")
    table.refresh_addresses()
    assert table.services[KEY].servers[0].value.snat_count == 0


def published_server_count(table: Table, key: ServiceKey) -> int:
    """Return the number of servers in a service's published list."""
    return int(table.services[key].value.server_list & 0xFFFFFFFF)


def test_hash_table_that_does_not_fit_does_not_affect_other_services() -> None:
    memory = instance(server_lists=600)
    table = table_of(memory)
    keys = [ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", port)) for port in range(1, 5)]
    hashed, last = keys[:3], keys[3]  # only two of the three hash tables fit
    services = [AddService(ServiceEntry(key=key, scheduler="rr" if key is last else "mh")) for key in keys]
    assert table.apply([*services, *(AddServer(key, SERVER) for key in keys)]) == []
    assert [state.listen_error for state in table.observe()] == ["", "", NO_SPACE, ""]
    assert [published_server_count(table, key) for key in keys] == [1, 1, 0, 1]
    table.apply([DeleteServer(hashed[2], SERVER.endpoint), DeleteServer(last, SERVER.endpoint)])
    assert published_server_count(table, last) == 0
    assert table.apply([DeleteService(hashed[0]), AddServer(hashed[2], SERVER)]) == []
    assert published_server_count(table, hashed[2]) == 1
    assert not any(state.listen_error for state in table.observe())
    memory.close()


def test_updating_several_hash_tables_needs_space_for_only_one_extra() -> None:
    memory = instance(server_lists=800)
    table = table_of(memory)
    keys = [ServiceKey(Protocol.TCP, Endpoint("192.0.2.1", port)) for port in (80, 443)]
    for server in (SERVER, fullnat(12).server):
        services = [AddService(ServiceEntry(key=key, scheduler="mh")) for key in keys if key not in table.services]
        assert table.apply([*services, *(AddServer(key, server) for key in keys)]) == []
    assert [published_server_count(table, key) for key in keys] == [2, 2]
    memory.close()


KEYS = [
    *(ServiceKey(Protocol.TCP, Endpoint(address, port)) for address in ("192.0.2.1", "2001:db8::1") for port in (80, 443)),
    ServiceKey.of_mark(7),
]


def random_operation(rng: random.Random) -> Operation:
    key = rng.choice(KEYS)
    service = ServiceEntry(
        key=key,
        scheduler=rng.choice(["rr", "wrr", "wlc", "sh", "dh", "mh"]),
        persistence_timeout_s=rng.choice([0, 60]),
        persistence_granularity=128 if key.is_ipv6 else 24,
        flood_protection=rng.choice(
            [FloodProtectionSettings(), FloodProtectionSettings(syn_challenge=5), FloodProtectionSettings(src_conn_cur=9)]
        ),
    )
    forwarding = rng.choice(list(Forwarding))
    server = ServerEntry(
        endpoint=Endpoint(f"{'fd00::' if key.is_ipv6 else '10.0.0.'}{rng.randrange(11, 16)}", 8080),
        weight=rng.randrange(4),
        forwarding=forwarding,
        local_addresses=("10.0.0.200", "10.0.0.201") if forwarding is Forwarding.FULLNAT and rng.random() < 0.5 else (),
    )
    return rng.choice(
        [
            *[AddService(service), DeleteService(key), EditService(service)],
            *[AddServer(key, server)] * 4,
            *[EditServer(key, server), DeleteServer(key, server.endpoint)],
        ]
    )


@pytest.mark.parametrize("seed", range(5))
def test_adoption_restores_table_after_random_operations(memory: Instance, seed: int) -> None:
    """After any sequence of changes, no two services share a list range, and the table reads back as it was configured."""
    rng, table = random.Random(seed), table_of(memory)
    for _ in range(60):
        table.apply([random_operation(rng) for _ in range(rng.randrange(1, 9))])
        before = {state.service.key: state for state in table.observe()}
        if rng.random() < 0.3:
            table = table_of(memory)  # adoption reserves each list's range, and fails if two services share one
            assert {state.service.key: state for state in table.observe()} == before
        for service in table.services.values():
            assert published_server_count(table, service.entry.key) == len(service.servers)


def test_server_of_other_ip_version_is_refused_for_nat_and_accepted_for_tunnel(memory: Instance) -> None:
    translated, wrapped = (
        AddServer(KEY, ServerEntry(endpoint=Endpoint("2001:db8::1", 80), forwarding=kind))
        for kind in (Forwarding.NAT, Forwarding.TUN)
    )
    refused = table_of(memory).apply([AddService(ServiceEntry(key=KEY)), translated, wrapped])
    assert refused == [Refused(translated, Refusal(Kind.NO_TRANSLATION))]


def test_adoption_ends_connections_of_retained_server(memory: Instance) -> None:
    table = table_of(memory)
    table.apply([AddService(ServiceEntry(key=KEY)), AddServer(KEY, SERVER)])
    value = table.services[KEY].servers[0].value
    generation = value.generation
    table.apply([DeleteServer(KEY, SERVER.endpoint)], frozenset({(KEY, SERVER.endpoint)}))
    assert (value.generation, value.weight) == (generation, 0)
    table_of(memory)
    assert value.generation != generation


def test_hash_table_is_replaced_in_place_when_second_copy_does_not_fit() -> None:
    memory = instance(server_lists=300)
    table = table_of(memory)
    table.apply([AddService(ServiceEntry(key=KEY, scheduler="mh")), AddServer(KEY, SERVER)])
    assert table.apply([AddServer(KEY, fullnat(12).server)]) == []
    assert published_server_count(table, KEY) == 2
    assert table.services[KEY].value.table
    memory.close()


def test_service_that_does_not_fit_is_reported_until_space_is_freed() -> None:
    memory = instance(server_lists=300)
    table, later = table_of(memory), ServiceKey.of_mark(7)
    table.apply([AddService(ServiceEntry(key=KEY, scheduler="rr")), AddServer(KEY, SERVER)])
    table.apply([AddService(ServiceEntry(key=later, scheduler="mh")), AddServer(later, SERVER)])
    table.apply([EditService(ServiceEntry(key=KEY, scheduler="mh"))])
    assert (table.has_unpublished, [state.listen_error for state in table.observe()]) == (True, [NO_SPACE, ""])
    table.apply([EditService(ServiceEntry(key=later, scheduler="rr"))])
    assert (table.has_unpublished, published_server_count(table, KEY)) == (False, 1)
    memory.close()
