"""Where a connection would go: the look-ups and the scheduler of the programs, run on a packet that nobody sent."""

from __future__ import annotations

from relevo.errors import PlaneError
from relevo.model.table import Flow, Trace, Traced
from relevo.planes.ebpf import requests
from relevo.planes.ebpf.entries import PROTOCOLS
from relevo.planes.ebpf.instance import Instance
from relevo.planes.ebpf.layout import packed, port_to
from relevo.planes.ebpf.table import Table


def trace(instance: Instance, table: Table, flow: Flow) -> Trace:
    """Run ``relevo_trace``, and name the service and the server that it finds by number."""
    if flow.protocol not in PROTOCOLS:
        return Trace(by=Traced.NO_SERVICE)
    request = requests.TraceRequest(
        protocol=PROTOCOLS[flow.protocol],
        family=6 if ":" in flow.virtual.address else 4,
        client_port=port_to(flow.client.port),
        virtual_port=port_to(flow.virtual.port),
        mark=flow.mark,
    )
    request.client.bytes[:] = packed(flow.client.address)
    request.virtual.bytes[:] = packed(flow.virtual.address)
    answer = instance.trace(request)
    by = Traced[requests.Traced(answer.traced).name]
    key = next((key for key, service in table.services.items() if service.number == answer.service), None)
    if by not in (Traced.CONNECTION, Traced.TEMPLATE, Traced.SCHEDULER):
        return Trace(by=by, service=key)
    servers = table.server_numbers()
    if answer.server not in servers:
        raise PlaneError("the table of the ebpf plane has changed meanwhile: ask again")
    _, server, _ = servers[answer.server]
    left_s = None if by is Traced.SCHEDULER else answer.left / instance.settings.hz
    return Trace(by=by, service=key, server=server.endpoint, expires_s=left_s)
