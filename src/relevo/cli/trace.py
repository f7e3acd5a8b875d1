"""``relevo trace``: shows which server would receive a connection and why, or follows a client's connections.

::

    $ relevo trace 198.51.100.7 192.0.2.80:80
    TCP 198.51.100.7 to 192.0.2.80:80
      virtual server  TCP 192.0.2.80:80, wlc
      server          10.0.0.1:80
      reason          selected by wlc (weighted least connections)

The data plane makes the decision, using its live forwarding table. This module only formats the result, and the wording may
change: programs should use ``--json`` and the exit status.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from datetime import datetime
from functools import partial
from itertools import repeat
from operator import attrgetter
from typing import Final

import click
from msgspec.structs import replace

from relevo.api import schema
from relevo.api.client import request_daemon, snapshot_for_names
from relevo.api.schema import TraceReport
from relevo.cli.connections import labelled_endpoints
from relevo.cli.endpoint_args import EndpointType, mark_of, services_for
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.daemon.connection_log.records import Record, decode
from relevo.errors import ControlError, NoResponse
from relevo.model import Endpoint, Protocol
from relevo.model.scheduling import ALGORITHMS
from relevo.model.service_names import labelled, server_label, titled
from relevo.model.service_table import Connection, ConnectionFilter, Flow, ServiceState, Trace, TraceDecision
from relevo.model.snapshot import ServiceSnapshot, Snapshot
from relevo.observe import explain
from relevo.observe.connection_filters import EndpointArg, connection_filter, endpoints_of_service
from relevo.observe.health import MAX_LISTED
from relevo.observe.resolve_names import SubjectNames

POLL_S: Final = 1.0
"""Polling interval of ``--watch``."""


@click.command()
@click.argument("client", type=EndpointType(), metavar="CLIENT[:PORT]")
@click.argument("virtual", type=EndpointType(or_group=True), metavar="ADDRESS:PORT", required=False)
@click.option("--udp", is_flag=True, help="Trace a UDP datagram instead of a TCP connection.")
@click.option("--mark", type=click.IntRange(0, 0xFFFFFFFF), default=0, help="Trace a packet with this firewall mark.")
@click.option("-w", "--watch", is_flag=True, help="Print CLIENT's connections as they open and close, until Ctrl-C.")
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the result as JSON.")
@run_dir_option
def trace(
    client: EndpointArg, virtual: EndpointArg | str | None, udp: bool, mark: int, watch: bool, as_json: bool, run_dir: str | None
) -> None:
    """Show which real server would receive a connection, and why.

    The connection is from CLIENT to ADDRESS:PORT, which may also be any name of a virtual server. For a group, each member is
    traced. This is a dry run: no connection is opened and the scheduler does not advance, so the next real connection gets the
    server that is shown. Exit 1 if no server would receive the connection.
    """
    client_is_ipv6 = ":" in client.address
    # "mark 7" selects the service regardless of the address.
    if virtual is not None and (named_mark := mark_of(virtual, run_dir)):
        mark = named_mark
        virtual = EndpointArg("::" if client_is_ipv6 else "0.0.0.0")  # noqa: S104 - nothing listens there
    if watch and mark:
        raise click.UsageError("--watch cannot be combined with a firewall mark, because connections do not record marks")
    if virtual is None and not watch:
        raise click.UsageError("missing ADDRESS:PORT of the virtual server; only --watch works without it")
    endpoints = endpoints_of_service(virtual or EndpointArg(), services_for(run_dir, virtual))
    if udp:
        endpoints = list(dict.fromkeys(endpoint._replace(protocol=Protocol.UDP) for endpoint in endpoints))
    if watch:
        filters = [replace(connection_filter(client, endpoint, EndpointArg()), templates=False) for endpoint in endpoints]
        _watch(run_dir, filters, as_json=as_json)
        return
    # A group may contain both address families.
    reachable = [endpoint for endpoint in endpoints if (":" in endpoint.address) is client_is_ipv6]
    served = [_trace(client, endpoint, mark, run_dir, as_json=as_json) for endpoint in reachable or endpoints]
    if not all(served):
        raise SystemExit(1)


def _trace(client: EndpointArg, virtual: EndpointArg, mark: int, run_dir: str | None, *, as_json: bool) -> bool:
    """Print the trace of one connection, and return whether it would reach a server."""
    endpoints = Endpoint(client.address, client.port), Endpoint(virtual.address, virtual.port)
    try:  # validated before the request, so that a typo is a usage error
        flow = Flow(*endpoints, virtual.protocol or Protocol.TCP, mark).validated()
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    report = request_daemon(run_dir, schema.Trace(flow))
    if as_json:
        echo(json_of(report))
    else:
        echo("\n".join(lines(flow, report, request_daemon(run_dir, schema.Status()))))
    return report.trace.server is not None or bool(report.trace.candidates)


def lines(flow: Flow, report: TraceReport, snapshot: Snapshot) -> list[str]:
    """Format a trace. The report contains the data plane's decision; the snapshot adds the daemon's state."""
    rows = []
    name = f"{flow.protocol.value} {flow.virtual}"  # a service that awaits its first checks is only in the snapshot
    if report.service is not None:
        name = str(report.service.service.key)
    virtual = next(iter(titled(name, snapshot.balancer.services)), None)
    if report.service is not None:
        service, name = report.service.service, labelled(virtual.display_name if virtual else "", name)
        persistent = f", persistent {service.persistence_timeout_s} s" if service.persistence_timeout_s else ""
        rows.append(("virtual server", f"{name}, {service.scheduler}{persistent}"))
    rows += [("server", _server(report.trace, virtual)), ("reason", _reason(report, virtual))]
    if virtual is not None:
        rows += [("skipped", text) for text in _unused(virtual, snapshot.taken_at)]
    rows += [("warning", _master_elsewhere(flow.virtual.address, snapshot)), _firewall(report, snapshot)]
    client = flow.client if flow.client.port else flow.client.address
    return [f"{flow.protocol.value} {client} to {flow.virtual}", *(f"  {label:<14}  {text}" for label, text in rows if text)]


def _server(trace: Trace, virtual: ServiceSnapshot | None) -> str:
    """Return the server, or the scheduler's candidates: IPVS does not expose which server is next."""
    names = {Endpoint(real.address, real.port): real.display_name for real in (virtual.servers if virtual else ())}

    def label(server: Endpoint) -> str:
        return labelled(names.get(server, names.get(Endpoint(server.address), "")), str(server))

    if trace.server:
        return label(trace.server)
    return f"one of {', '.join(map(label, trace.candidates))}" if trace.candidates else "none"


def _reason(report: TraceReport, virtual: ServiceSnapshot | None) -> str:
    trace, service = report.trace, report.service
    remaining = "" if trace.expires_s is None else f"{trace.expires_s:.0f} s"
    match trace.by:
        case TraceDecision.CONNECTION:
            return f"existing connection; it expires after {remaining} without traffic"
        case TraceDecision.TEMPLATE:
            until = f"for {remaining}" if trace.expires_s else "while it has open connections"
            return f"persistence: the client stays on this server {until}"
        case TraceDecision.NO_SERVICE if virtual is not None and virtual.awaiting_checks:
            return "the virtual server is not accepting connections yet: waiting for the first health check results"
        case TraceDecision.NO_SERVICE:
            return "no virtual server has this address and port"
        case TraceDecision.ELSEWHERE:
            return "the VIP is on another node"
        case TraceDecision.DENIED:
            return "the client is on the deny list; remove it with relevo access forget"
        case TraceDecision.NO_SERVER:
            return _no_server_reason(service)
        case TraceDecision.SCHEDULER if virtual is not None and virtual.uses_sorry_server:
            return f"sorry server: the real servers' weight is {virtual.live_weight}, below the quorum of {virtual.quorum}"
        case TraceDecision.SCHEDULER:
            scheduler = service.service.scheduler if service else ""
            method = ALGORITHMS[scheduler].description if scheduler in ALGORITHMS else "from its internal state"
            text = f"selected by {scheduler} ({method})"
            if service and any(flag.endswith("-port") for flag in service.service.scheduler_flags):  # sh-port, mh-port
                text += "; the hash includes the client's port, so give CLIENT:PORT"
            return text if trace.server else f"{text}; IPVS does not expose which server is next"


def _no_server_reason(service: ServiceState | None) -> str:
    """Explain why no server is available. A hashing scheduler may select an unavailable server although others are up."""
    if service is None or not service.servers:
        return "the virtual server has no real server in service"
    reasons = [
        f"{state.server.endpoint} has {'reached its connection limit' if state.overloaded else 'weight 0'}"
        for state in service.servers
        if state.overloaded or not state.server.weight
    ]
    if len(reasons) == len(service.servers):
        return f"no server is available: {'; '.join(reasons)}"
    return f"{service.service.scheduler} found no server for this client: {'; '.join(reasons) or 'all are full'}"


def _unused(virtual: ServiceSnapshot, now: float) -> list[str]:
    """List the servers that are up but that this client cannot be sent to."""
    unused = [real for real in virtual.real_servers if real.unused]
    named = [f"{server_label(real)}: {explain.remarks(real, now)[-1]}" for real in unused[:MAX_LISTED]]
    more = len(unused) - len(named)
    return [*named, f"{more} more"] if more else named


def _master_elsewhere(address: str, snapshot: Snapshot) -> str:
    """Return a warning if the address is a VRRP VIP that this node does not hold."""
    if (instance := explain.inactive_instance(snapshot, address)) is None:
        return ""
    master = f"the master is {instance.master_address}" if instance.master_address else "no master is known"
    return f"the VIP is not on this node: {instance.name} is {instance.state}, {master}"


def _firewall(report: TraceReport, snapshot: Snapshot) -> tuple[str, str]:
    """Return the row for the host firewall, which filters packets first. Only recent drops make it a warning."""
    filtered = explain.firewall(snapshot.balancer, snapshot.taken_at)
    if filtered is None or report.service is None or report.trace.by is TraceDecision.CONNECTION:
        return "", ""
    return "warning" if explain.is_filtering(snapshot.balancer, snapshot.taken_at) else "note", str(filtered)


def _watch(run_dir: str | None, filters: list[ConnectionFilter], *, as_json: bool) -> None:
    """Print the existing connections, then one line for each connection that opens or closes.

    The table shows open connections, and the records of the connection log add those that were too short for a poll.
    """
    show = partial(_show_change, None if as_json else SubjectNames(snapshot_for_names(run_dir) or ()))
    predicates = [matching.predicate() for matching in filters]
    batches = _ended_connections(run_dir)
    next(batches)
    shown: dict[Flow, Connection] = {}  # as open
    known: set[Flow] = set()  # a closed connection may stay in the table
    new = "open"  # connections in the first poll were already open
    while True:
        listed = [each for matching in filters for each in request_daemon(run_dir, schema.Connections(matching)).connections]
        present = {_flow_of(connection): connection for connection in sorted(listed, key=attrgetter("client"))}
        for flow, connection in present.items():
            if flow not in known:
                show(new, connection)
                shown[flow] = connection
        known, new = set(present), "opened"
        for record in next(batches):
            client, server = record.client, record.server or Endpoint("")
            connection = Connection(protocol=record.protocol, client=client, virtual=record.service, server=server, state="CLOSE")
            if any(matches(connection) for matches in predicates):
                if shown.pop(_flow_of(connection), None) is None:
                    show(new, connection)
                show("ended", connection, record.end)
                known.add(_flow_of(connection))
        for flow in [flow for flow in shown if flow not in present]:
            show("ended", shown.pop(flow))
        time.sleep(POLL_S)


def _ended_connections(run_dir: str | None) -> Iterator[Iterable[Record]]:
    """Yield the connections that have ended since the previous item, and report every gap on standard error."""
    try:
        latest = request_daemon(run_dir, schema.Watch())
    except NoResponse:
        raise
    except ControlError as error:
        echo(f"note: the table is only polled every {POLL_S:g} s, so connections may be missing: {error}", err=True)
        yield from repeat(())
    while True:
        yield decode(latest.records)
        previous, latest = latest, request_daemon(run_dir, schema.Watch(latest.position))
        if (latest.gaps, latest.position) != (previous.gaps, previous.position + len(latest.records)):
            echo("warning: this command did not keep up, so connections may be missing", err=True)


def _flow_of(connection: Connection) -> Flow:
    return Flow(connection.client, connection.virtual, connection.protocol)


def _show_change(names: SubjectNames | None, change: str, connection: Connection, end: str | None = None) -> None:
    """Print a connection as text with the ``names``, or without them as JSON."""
    if names is None:
        echo(json_of({"at": time.time(), "what": change, "connection": connection, "end": end}))
    else:
        virtual, server = labelled_endpoints(connection, names)
        endpoints = f"{connection.client} to {virtual}, server {server if connection.server.address else 'none'}"
        echo(f"{datetime.now():%H:%M:%S}  {change:<6}  {connection.protocol.value} {endpoints}{f', {end}' if end else ''}")
