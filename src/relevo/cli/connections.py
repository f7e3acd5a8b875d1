"""``relevo connections``: lists or drops connections of the data plane.

The daemon applies the filter, so that a large table is never sent in full. A filter holds one VIP, so a group needs one request
per member, and the replies are merged here.
"""

from __future__ import annotations

import click
from msgspec.structs import replace

from relevo.api import schema
from relevo.api.client import request_daemon, snapshot_for_names
from relevo.cli.endpoint_args import EndpointType, services_for
from relevo.cli.options import run_dir_option
from relevo.cli.output import aligned, echo, json_of
from relevo.model import Endpoint, Protocol
from relevo.model.service_names import labelled
from relevo.model.service_table import Connection, ConnectionFilter
from relevo.model.subject import Subject, SubjectKind
from relevo.observe.connection_filters import EndpointArg, connection_filter, endpoints_of_server, endpoints_of_service
from relevo.observe.resolve_names import SubjectNames

_TITLES = ("Pro", "Expires", "State", "Client", "Virtual", "Server")


@click.command()
@click.option("--client", type=EndpointType(), default=EndpointArg(), help="Match this client address, network or port.")
@click.option("--virtual", type=EndpointType(or_group=True), default=EndpointArg(), help="Match this VIP, port or name.")
@click.option("--server", type=EndpointType(or_group=True), default=EndpointArg(), help="Match this real server or name.")
@click.option("--tcp", "protocol", flag_value="TCP", help="Match TCP connections only.")
@click.option("--udp", "protocol", flag_value="UDP", help="Match UDP flows only.")
@click.option("--state", default="", metavar="STATE", help="Match this connection state, such as ESTABLISHED.")
@click.option(
    "--templates/--no-templates", default=None, help="Match only persistence templates, or exclude them [default: include them]."
)
@click.option("--limit", default=10_000, show_default=True, help="Maximum number of connections to list; 0 for no limit.")
@click.option("--count", is_flag=True, help="Print only the number of connections.")
@click.option("--drop", "--end", "drop", is_flag=True, help="Drop the matching connections from the table.")
@click.option("--all", "everything", is_flag=True, help="Allow --drop without a filter, which drops every connection.")
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the result as JSON.")
@run_dir_option
def connections(
    client: EndpointArg,
    virtual: EndpointArg | str,
    server: EndpointArg | str,
    protocol: str | None,
    state: str,
    templates: bool | None,
    limit: int,
    count: bool,
    drop: bool,
    everything: bool,
    as_json: bool,
    run_dir: str | None,
) -> None:
    """List or drop entries of the connection table.

    A connection must match all the given filters. A persistence template is shown as a connection from port 0. With --drop,
    the client and the server of a TCP connection both receive a reset.
    """
    services = services_for(run_dir, virtual, server)
    filters = [
        replace(connection_filter(client, endpoint, real), state=state.upper(), templates=templates)
        for endpoint in endpoints_of_service(virtual, services)
        for real in endpoints_of_server(server, services)
    ]
    if protocol:
        filters = [replace(matching, protocol=Protocol(protocol)) for matching in filters]
    if drop and not everything and ConnectionFilter() in filters:  # an empty filter matches all
        raise click.UsageError("--drop without a filter would drop every connection: add --all to confirm")
    # The reply contains the total, so a limit of 1 is enough for counting; a limit of 0 would list everything.
    limit = 1 if count else max(0, limit)
    replies = [
        request_daemon(run_dir, schema.Connections(matching, limit=limit, drop=drop)) for matching in dict.fromkeys(filters)
    ]
    listed = [connection for reply in replies for connection in reply.connections]
    reply = schema.ConnectionList(sum(reply.total for reply in replies), listed[: limit or None])
    _show(reply, run_dir, drop=drop, count=count, as_json=as_json)


def _show(reply: schema.ConnectionList, run_dir: str | None, *, drop: bool, count: bool, as_json: bool) -> None:
    if drop:
        echo(json_of({"dropped": reply.total}) if as_json else f"{reply.total} dropped")
    elif count:
        echo(json_of({"total": reply.total}) if as_json else reply.total)
    elif as_json:
        echo(json_of({"total": reply.total, "connections": reply.connections}))
    else:
        for line in listing(reply.connections, SubjectNames(snapshot_for_names(run_dir) or ())):
            echo(line)
        if reply.total > len(reply.connections):
            echo(f"{reply.total - len(reply.connections)} more not shown; use --limit 0 to list all", err=True)


def listing(connections: list[Connection], names: SubjectNames) -> list[str]:
    return aligned([_TITLES, *(_row(connection, names) for connection in connections)])


def _row(connection: Connection, names: SubjectNames) -> tuple[str, ...]:
    expires = "-"
    if connection.expires_s is not None:
        minutes, seconds = divmod(int(connection.expires_s), 60)
        expires = f"{minutes}:{seconds:02}"
    protocol = "-" if connection.mark else connection.protocol.value  # a firewall mark template has no protocol
    return (protocol, expires, connection.state, str(connection.client), *labelled_endpoints(connection, names))


def labelled_endpoints(connection: Connection, names: SubjectNames) -> tuple[str, str]:
    """Return the virtual and the real server of a connection, with their names."""
    virtual = f"mark {connection.mark}" if connection.mark else str(connection.virtual)
    service, server = virtual if connection.mark else f"{connection.protocol.value} {virtual}", connection.server
    # A connection to a port range or a firewall mark does not identify its service, whose servers may have no port.
    candidates = ((str(server), service), (str(server), ""), (str(Endpoint(server.address)), ""))
    name = next(filter(None, (names.of(Subject(SubjectKind.SERVER, *candidate)) for candidate in candidates)), "")
    return labelled(names.of(Subject(SubjectKind.SERVICE, service)), virtual), labelled(name, str(server))
