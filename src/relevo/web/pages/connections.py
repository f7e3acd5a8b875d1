"""The list of connections in the data plane."""

from __future__ import annotations

from typing import Any, Final

from relevo.api import schema
from relevo.errors import ControlError
from relevo.model.service_table import ConnectionFilter
from relevo.web.daemon_client import send_request
from relevo.web.page_context import Context, Page

MAX_CONNECTIONS: Final = 200


async def connections(context: Context) -> Page:
    query: dict[str, Any] = {name: context.view.parameter(name) for name in ("client", "virtual", "server")}
    error, response = "", schema.ConnectionList()
    try:
        selection = ConnectionFilter(**query)
        selection.predicate()  # raises ``ValueError`` for an invalid address
        response = await send_request(context.daemon, schema.Connections(selection, limit=MAX_CONNECTIONS))
    except (ValueError, ControlError) as failure:
        error = str(failure)
    balancer = context.snapshot.balancer
    names = {service.endpoint: service.display_name for service in balancer.services if service.display_name}
    names |= {server.endpoint: server.display_name for server in balancer.servers if server.display_name}
    return Page("connections", context.translate("Connections"), {"error": error, "response": response, "names": names})
