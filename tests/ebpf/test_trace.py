"""``relevo trace`` on the eBPF data plane predicts the server of a connection and changes no state."""

from __future__ import annotations

import random

from scapy.layers.inet import TCP, UDP

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import DeleteService, Flow, TraceDecision
from relevo.planes.ebpf.map_entries import SCHEDULER_NUMBERS
from relevo.planes.ebpf.plane import trace
from tests.ebpf.packets import CLIENT, FAMILIES, SERVER, VIRTUAL, Director, from_client, ip, selected_server, server
from tests.scale import sized

CASES = sized(2000, 10_000)
PER_SERVICE = 100
WITH_SERVER = (TraceDecision.CONNECTION, TraceDecision.TEMPLATE, TraceDecision.SCHEDULER)


def serve(director: Director, rng: random.Random) -> tuple[int, ServiceKey]:
    """Add a service with random servers, with or without persistence."""
    family, protocol = rng.choice(FAMILIES), rng.choice((Protocol.TCP, Protocol.UDP))
    servers = [
        server(
            f"{SERVER[family][:-2]}{11 + i}",
            weight=rng.choice((0, 1, 1, 2, 3, 10)),
            upper_threshold=rng.choice((0, 0, 0, 12)),
        )
        for i in range(rng.randint(1, 4))
    ]
    persistence = rng.choice((0, 0, 60))
    key = director.serve(
        family,
        protocol,
        *servers,
        port=rng.choice((0, 80)) if persistence else 80,
        scheduler=rng.choice(sorted(SCHEDULER_NUMBERS)),
        persistence_timeout_s=persistence,
        persistence_granularity=(24 if family == 4 else 112),
    )
    return family, key


def test_trace_predicts_the_server_in_random_cases(director: Director) -> None:
    rng = random.Random(15)
    seen: dict[TraceDecision, int] = dict.fromkeys(TraceDecision, 0)
    for _ in range(CASES // PER_SERVICE):
        family, key = serve(director, rng)
        for _ in range(PER_SERVICE):
            client = f"{CLIENT[family][:-1]}{rng.randint(2, 9)}"
            port, virtual_port = rng.randint(1024, 1060), rng.choice((80, 80, 80, 81))
            found = trace(
                director.instance,
                director.table,
                Flow(Endpoint(client, port), Endpoint(VIRTUAL[family], virtual_port), key.protocol),
            )
            seen[found.by] += 1
            transport = (
                TCP(sport=port, dport=virtual_port, flags="S")
                if key.protocol is Protocol.TCP
                else UDP(sport=port, dport=virtual_port)
            )
            selected = selected_server(director, from_client(ip(client, VIRTUAL[family]) / transport))
            assert selected == (found.server.address if found.server else ""), found
            assert (found.server is not None) == (found.by in WITH_SERVER)
            assert (found.service == key) == (found.by is not TraceDecision.NO_SERVICE)
        director.delete_all()
        director.apply(DeleteService(key))
    assert min(seen[each] for each in (*WITH_SERVER, TraceDecision.NO_SERVICE, TraceDecision.NO_SERVER)) > CASES // 100, seen


def test_a_trace_changes_nothing(director: Director) -> None:
    key = director.serve(4, Protocol.TCP, *(server(f"10.2.0.{11 + i}", weight=i + 1) for i in range(3)), scheduler="wrr")
    flow = Flow(Endpoint(CLIENT[4], 40_000), key.endpoint)
    before = bytes(director.service(key))
    assert len({trace(director.instance, director.table, flow) for _ in range(5)}) == 1
    assert bytes(director.service(key)) == before
    assert director.entries() == []


def test_vip_on_another_node_is_traced_as_elsewhere(director: Director) -> None:
    key = director.serve(4)
    director.table.close_addresses({VIRTUAL[4]})
    assert trace(director.instance, director.table, Flow(Endpoint(CLIENT[4], 1), key.endpoint)).by is TraceDecision.ELSEWHERE
