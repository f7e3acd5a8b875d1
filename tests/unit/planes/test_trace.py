"""In the user-space data planes, a trace predicts the server that the connection then gets."""

from __future__ import annotations

import asyncio
import random

from relevo.model import Endpoint, ServiceKey
from relevo.model import Protocol as Transport
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteService,
    EditServer,
    Flow,
    ServerEntry,
    ServiceEntry,
    TraceDecision,
)
from relevo.schedulers import SCHEDULERS
from tests.scale import sized
from tests.unit.planes.tables import PlaneWithClients

CASES = sized(2000, 10_000)
PER_SERVICE = 100
KEY = ServiceKey(Transport.TCP, Endpoint("192.0.2.80", 80))


def entry(rng: random.Random, number: int) -> ServerEntry:
    return ServerEntry(
        endpoint=Endpoint(f"10.0.0.{number}", 80), weight=rng.choice((0, 1, 2, 5)), upper_threshold=rng.choice((0, 0, 6))
    )


async def run(rng: random.Random) -> dict[TraceDecision, int]:
    plane = PlaneWithClients()
    seen = dict.fromkeys(TraceDecision, 0)
    for _ in range(CASES // PER_SERVICE):
        scheduler, persistence = rng.choice(sorted(SCHEDULERS)), rng.choice((0, 0, 30))
        service = ServiceEntry(key=KEY, scheduler=scheduler, persistence_timeout_s=persistence, persistence_granularity=30)
        await plane.apply([AddService(service), *(AddServer(KEY, entry(rng, i)) for i in range(rng.randint(0, 4)))])
        for _ in range(PER_SERVICE):
            plane.now += rng.random() * 5
            client = Endpoint(f"198.51.100.{rng.randint(1, 20)}", rng.randint(1024, 1030))
            if rng.random() < 0.05 and plane.table.services[KEY].servers:
                changed = rng.choice(plane.table.services[KEY].servers).entry
                await plane.apply([EditServer(KEY, entry(rng, int(changed.endpoint.address.rpartition(".")[2])))])
            found = await plane.trace(Flow(client, KEY.endpoint))
            seen[found.by] += 1
            if client in plane.open:
                assert (found.by, found.server) == (TraceDecision.CONNECTION, plane.open[client].server.entry.endpoint)
                plane.disconnect(client)
            elif endpoint := plane.connect(KEY, client):
                assert found.server == endpoint, found
            else:
                assert (found.by, found.server) == (TraceDecision.NO_SERVER, None)
        await plane.apply([DeleteService(KEY)])
    return seen


def test_trace_matches_actual_server_in_random_cases() -> None:
    seen = asyncio.run(run(random.Random(15)))
    assert (
        min(
            seen[each]
            for each in (TraceDecision.CONNECTION, TraceDecision.TEMPLATE, TraceDecision.SCHEDULER, TraceDecision.NO_SERVER)
        )
        > CASES // 100
    ), seen
