"""``relevo trace``: which server a connection would get, and why; or the connections of a client as they come and go.

::

    $ relevo trace 198.51.100.7 192.0.2.80:80
    TCP 198.51.100.7 to 192.0.2.80:80
      virtual server  TCP 192.0.2.80:80, wlc
      server          10.0.0.1:80
      why             the choice of wlc: the fewest connections for its weight

The data plane decides, by the table that it forwards with. This module only words its answer, and may word it otherwise: programs
take ``--json`` and the exit status.
"""

from __future__ import annotations

import time
from datetime import datetime
from operator import attrgetter
from typing import Final

import click
from msgspec.structs import replace

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.api.schema import TraceReport
from relevo.cli.endpoint_args import End, EndType, mark_of, virtual_ends
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.model import Endpoint, Protocol
from relevo.model.service_table import Connection, ConnectionFilter, Flow, ServiceState, Trace, Traced
from relevo.observe import explain
from relevo.observe.service_names import is_same, title
from relevo.observe.snapshot import ServiceSnapshot, Snapshot

EVERY_S: Final = 1.0
"""Between two looks at the connections of a client. A connection that comes and goes in between is not seen."""
HOW: Final = {
    "rr": "each in turn",
    "wrr": "each in turn, by weight",
    "lc": "the fewest connections",
    "wlc": "the fewest connections for its weight",
    "sed": "the fewest open connections for its weight",
    "nq": "an idle server, else the fewest open connections for its weight",
    "fo": "the greatest weight",
    "ovf": "the greatest weight with room",
    "sh": "by the client's address",
    "dh": "by the virtual address",
    "mh": "by the client's address",
}
"""What each scheduler looks for."""


@click.command()
@click.argument("client", type=EndType(), metavar="CLIENT[:PORT]")
@click.argument("virtual", type=EndType(or_group=True), metavar="ADDRESS:PORT", required=False)
@click.option("--udp", is_flag=True, help="A datagram, not a TCP connection.")
@click.option("--mark", type=click.IntRange(0, 0xFFFFFFFF), default=0, help="With this firewall mark.")
@click.option("-w", "--watch", is_flag=True, help="Show CLIENT's connections as they come and go, until Ctrl-C.")
@click.option("-j", "--json", "as_json", is_flag=True, help="As JSON.")
@run_dir_option
def trace(client: End, virtual: End | str | None, udp: bool, mark: int, watch: bool, as_json: bool, run_dir: str | None) -> None:
    """Say which server a connection from CLIENT to ADDRESS:PORT would get now, and why.

    In place of ADDRESS:PORT may stand any name of a virtual server; of a group, each member is traced. Nothing is opened, and
    nobody's turn is taken: the next connection gets what this says. Exit 1 if it would get no server.
    """
    client_is_ipv6 = ":" in client.address
    if virtual is not None and (named_mark := mark_of(virtual)):  # "mark 7" chooses the service, whatever the address is
        mark = named_mark
        virtual = End("::" if client_is_ipv6 else "0.0.0.0")  # noqa: S104 - nothing listens there
    if watch and mark:
        raise click.UsageError("connections have no mark that --watch could look for")
    if virtual is None and not watch:
        raise click.UsageError("add the ADDRESS:PORT that the client connects to, or --watch")
    ends = virtual_ends(virtual or End(), run_dir)
    if udp:
        ends = list(dict.fromkeys(end._replace(protocol=Protocol.UDP) for end in ends))
    if watch:
        of_client = ConnectionFilter(client=client.address, client_port=client.port, templates=False)
        filters = [replace(of_client, protocol=end.protocol, virtual=end.address, virtual_port=end.port) for end in ends]
        _watch(run_dir, filters, as_json=as_json)
        return
    reachable = [end for end in ends if (":" in end.address) is client_is_ipv6]  # a group may have both versions
    served = [_trace(client, end, mark, run_dir, as_json=as_json) for end in reachable or ends]
    if not all(served):
        raise SystemExit(1)


def _trace(client: End, virtual: End, mark: int, run_dir: str | None, *, as_json: bool) -> bool:
    """Print where one connection would go; return whether that is a server."""
    ends = Endpoint(client.address, client.port), Endpoint(virtual.address, virtual.port)
    try:  # before the daemon is asked: a misprint is wrong usage, and no answer about a connection
        flow = Flow(*ends, virtual.protocol or Protocol.TCP, mark).checked()
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    report = ask_daemon(run_dir, schema.Trace(flow))
    if as_json:
        echo(json_of(report))
    else:
        echo("\n".join(lines(flow, report, ask_daemon(run_dir, schema.Status()))))
    return report.trace.server is not None or bool(report.trace.candidates)


def lines(flow: Flow, report: TraceReport, snapshot: Snapshot) -> list[str]:
    """Return the answer for people. The report has what the plane decides; the snapshot adds what only the daemon knows."""
    rows = []
    name = f"{flow.protocol.value} {flow.virtual}"  # one that waits for its checks is in the snapshot, and not in the plane
    if report.service is not None:
        service = report.service.service
        name = str(service.key)
        persistent = f", persistent {service.persistence_timeout_s} s" if service.persistence_timeout_s else ""
        rows.append(("virtual server", f"{name}, {service.scheduler}{persistent}"))
    virtual = next((service for service in snapshot.balancer.services if is_same(name, title(service))), None)
    rows += [("server", _server(report.trace)), ("why", _why(report, virtual))]
    if virtual is not None:
        rows += [("not used", text) for text in _unused(virtual, snapshot.taken_at)]
    rows += [("but", _master_elsewhere(flow.virtual.address, snapshot)), _firewall(report, snapshot)]
    client = flow.client if flow.client.port else flow.client.address
    return [f"{flow.protocol.value} {client} to {flow.virtual}", *(f"  {label:<14}  {text}" for label, text in rows if text)]


def _server(trace: Trace) -> str:
    """Name the server, or those of which the scheduler picks one: the kernel's IPVS does not show whose turn it is."""
    if trace.server:
        return str(trace.server)
    return f"one of {', '.join(map(str, trace.candidates))}" if trace.candidates else "none"


def _why(report: TraceReport, virtual: ServiceSnapshot | None) -> str:
    trace, service = report.trace, report.service
    remaining = "" if trace.expires_s is None else f"{trace.expires_s:.0f} s"
    match trace.by:
        case Traced.CONNECTION:
            return f"this connection exists; it is kept for {remaining} without a packet"
        case Traced.TEMPLATE:
            until = f"for {remaining}" if trace.expires_s else "while it has connections there"
            return f"persistence: the client was there before, and goes there again {until}"
        case Traced.NO_SERVICE if virtual is not None and virtual.waits:
            return "the virtual server takes no connections yet: it waits for the first results of its checks"
        case Traced.NO_SERVICE:
            return "no virtual server has this address and port"
        case Traced.ELSEWHERE:
            return "another node has the address"
        case Traced.DENIED:
            return "the client is denied: relevo access forget ends that"
        case Traced.NO_SERVER:
            return _why_none(service)
        case Traced.SCHEDULER if virtual is not None and virtual.uses_sorry_server:
            return f"this is the sorry server: the servers have weight {virtual.live_weight}, the quorum is {virtual.quorum}"
        case Traced.SCHEDULER:
            scheduler = service.service.scheduler if service else ""
            text = f"the choice of {scheduler}: {HOW.get(scheduler, 'its own state')}"
            if service and any(flag.endswith("-port") for flag in service.service.scheduler_flags):  # sh-port, mh-port
                text += " and port, so name the client's port too"
            return text if trace.server else f"{text}; the kernel does not say which it will be"


def _why_none(service: ServiceState | None) -> str:
    """Say which servers take no connections; a scheduler that looks at the client may insist on one of them."""
    if service is None or not service.servers:
        return "the virtual server has no server"
    reasons = [
        f"{state.server.endpoint} has {'as many connections as it may' if state.overloaded else 'weight 0'}"
        for state in service.servers
        if state.overloaded or not state.server.weight
    ]
    if len(reasons) == len(service.servers):
        return f"no server takes connections: {'; '.join(reasons)}"
    return f"{service.service.scheduler} finds none for this client: {'; '.join(reasons) or 'all are full'}"


def _unused(virtual: ServiceSnapshot, now: float) -> list[str]:
    """Name the servers that are up, and that the client cannot get."""
    unused = [real for real in virtual.real_servers if real.unused]
    named = [f"{real.endpoint}: {explain.remarks(real, now)[-1]}" for real in unused[: explain.MAX_NAMED]]
    more = len(unused) - len(named)
    return [*named, f"{more} more"] if more else named


def _master_elsewhere(address: str, snapshot: Snapshot) -> str:
    """Say who has the address if VRRP moves it and it is not here."""
    if (instance := explain.moved_elsewhere(snapshot, address)) is None:
        return ""
    master = f"the master is {instance.master_address}" if instance.master_address else "no master is heard"
    return f"the address is not on this node: {instance.name} is {instance.state}, {master}"


def _firewall(report: TraceReport, snapshot: Snapshot) -> tuple[str, str]:
    """Return the row of the host's firewall, which decides first. Only recent drops speak against the server that is named."""
    filtered = explain.firewall(snapshot.balancer, snapshot.taken_at)
    if filtered is None or report.service is None or report.trace.by is Traced.CONNECTION:
        return "", ""
    return "but" if explain.is_filtering(snapshot.balancer, snapshot.taken_at) else "note", str(filtered)


def _watch(run_dir: str | None, filters: list[ConnectionFilter], *, as_json: bool) -> None:
    """Print the connections that there are, then what is new and what has gone, a line each."""
    former: dict[tuple[Protocol, Endpoint, Endpoint], Connection] = {}
    new = "open"  # those of the first look were opened at some time before
    while True:
        present = {
            (connection.protocol, connection.client, connection.virtual): connection
            for matching in filters
            for connection in ask_daemon(run_dir, schema.Connections(matching)).connections
        }
        _show_changes("ended", [former[key] for key in former.keys() - present.keys()], as_json=as_json)
        _show_changes(new, [present[key] for key in present.keys() - former.keys()], as_json=as_json)
        former, new = present, "opened"
        time.sleep(EVERY_S)


def _show_changes(change: str, connections: list[Connection], *, as_json: bool) -> None:
    for connection in sorted(connections, key=attrgetter("client")):
        if as_json:
            echo(json_of({"at": time.time(), "what": change, "connection": connection}))
        else:
            ends = f"{connection.client} to {connection.virtual}, server {connection.server}"
            echo(f"{datetime.now():%H:%M:%S}  {change:<6}  {connection.protocol.value} {ends}")
