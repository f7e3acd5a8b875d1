"""The list of connections in the data plane."""

from __future__ import annotations

from typing import Final, cast

from relevo.api import schema
from relevo.errors import ControlError
from relevo.observe import connection_filters as filters
from relevo.web.daemon_client import send_request
from relevo.web.page_context import Context, Page

MAX_CONNECTIONS: Final = 200
MAX_FILTERS: Final = 32
"""Maximum number of addresses and ports that the names in one query stand for. Each is one scan of the connection table."""


async def connections(context: Context) -> Page:
    try:
        error, response = "", await _matching(context)
    except (ValueError, ControlError) as failure:
        error, response = str(failure), schema.ConnectionList()
    balancer = context.snapshot.balancer
    names = {service.endpoint: service.display_name for service in balancer.services if service.display_name}
    names |= {server.endpoint: server.display_name for server in balancer.servers if server.display_name}
    return Page("connections", context.translate("Connections"), {"error": error, "response": response, "names": names})


async def _matching(context: Context) -> schema.ConnectionList:
    view, services = context.view, context.snapshot.require("balancer").balancer.services
    client = cast(filters.EndpointArg, filters.parse_endpoint(view.parameter("client")))
    virtuals = filters.endpoints_of_service(filters.parse_endpoint(view.parameter("virtual"), or_name=True), services)
    servers = filters.endpoints_of_server(filters.parse_endpoint(view.parameter("server"), or_name=True), services)
    if len(virtuals) * len(servers) > MAX_FILTERS:
        raise ValueError(context.translate("The names stand for too many addresses and ports. Enter one address."))
    selections = dict.fromkeys(filters.connection_filter(client, virtual, server) for virtual in virtuals for server in servers)
    replies = [await send_request(context.daemon, schema.Connections(each, limit=MAX_CONNECTIONS)) for each in selections]
    listed = [connection for reply in replies for connection in reply.connections]
    return schema.ConnectionList(sum(reply.total for reply in replies), listed[:MAX_CONNECTIONS])
