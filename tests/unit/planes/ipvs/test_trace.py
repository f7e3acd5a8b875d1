"""Predicting the decision of IPVS, in the cases where the service table alone is misleading."""

from __future__ import annotations

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import (
    Connection,
    Flow,
    ServerEntry,
    ServerState,
    ServiceEntry,
    ServiceState,
    Trace,
    TraceDecision,
)
from relevo.planes.ipvs.convert import connection_of
from relevo.planes.ipvs.trace import trace
from relevo.wire.ipvs_proc import read_connections

CLIENT = Endpoint("198.51.100.7", 40_000)
WEB, FTP = (ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", port)) for port in (80, 21))
HERE, GONE = Endpoint("10.0.0.1", 80), Endpoint("10.0.0.9", 80)


def service(key: ServiceKey = WEB, *, weight: int = 1, scheduler: str = "wlc") -> ServiceState:
    entry = ServiceEntry(key=key, scheduler=scheduler, persistence_timeout_s=60, persistence_granularity=24)
    other = ServerState(server=ServerEntry(endpoint=Endpoint("10.0.0.2", 80), weight=100))
    return ServiceState(service=entry, servers=(ServerState(server=ServerEntry(endpoint=HERE, weight=weight)), other))


def connection(
    server: Endpoint = HERE, state: str = "ESTABLISHED", *, virtual: Endpoint = WEB.endpoint, template: bool = False
) -> Connection:
    client = Endpoint("198.51.100.0", 0) if template else CLIENT
    return Connection(
        protocol=Protocol.TCP, client=client, virtual=virtual, server=server, state=state, expires_s=30.0, template=template
    )


def traced(state: ServiceState, *connections: Connection, keeps_quiesced: bool = True) -> Trace:
    return trace(Flow(CLIENT, state.service.key.endpoint), [state], connections, keeps_quiesced=keeps_quiesced)


@pytest.mark.parametrize(
    ("found", "by"),
    [
        (connection(), TraceDecision.CONNECTION),
        (connection(state="TIME_WAIT"), TraceDecision.SCHEDULER),
        (connection(GONE), TraceDecision.NO_SERVER),
        (connection(template=True), TraceDecision.TEMPLATE),
        (connection(GONE, template=True), TraceDecision.SCHEDULER),
    ],
)
def test_entry_is_used_only_if_the_kernel_would_use_it(found: Connection, by: TraceDecision) -> None:
    assert traced(service(), found).by is by


def test_template_of_quiesced_server_depends_on_sysctl() -> None:
    template = connection(template=True)
    assert traced(service(weight=0), template).by is TraceDecision.TEMPLATE
    assert traced(service(weight=0), template, keeps_quiesced=False).by is TraceDecision.SCHEDULER


def test_ftp_templates_apply_to_every_port() -> None:
    assert traced(service(FTP), connection(virtual=Endpoint("192.0.2.80", 0), template=True)).by is TraceDecision.TEMPLATE


def test_fwmark_template_is_found_for_ipv4_and_ipv6() -> None:
    lines = [
        "IP  C6336400 0000 00000007 0000 0A000001 0050 NONE          30\n",
        "IP  [2001:0db8:0000:0000:0000:0000:0000:0000] 0000 [0000:0007:0000:0000:0000:0000:0000:0000] 0000 "
        "[fd00:0000:0000:0000:0000:0000:0000:0001] 0050 NONE          30\n",
    ]
    assert [found.mark for line in read_connections(["titles\n", *lines]) if (found := connection_of(line))] == [7, 7]


def test_stateful_scheduler_returns_all_candidates() -> None:
    found = traced(service(scheduler="rr"))
    assert (found.server, set(found.candidates)) == (None, {HERE, Endpoint("10.0.0.2", 80)})
