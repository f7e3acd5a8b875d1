"""The dashboard's pages: the section templates of each, and the values that fill them. This module does no I/O.

    GET /service?name=TCP+192.0.2.80%3A80
        View("/service", (("name", "TCP 192.0.2.80:80"),), "en", may_change=True)
        PAGES["/service"].parts     service.html, find.html, servers.html, latest.html
        PAGES["/service"].content   the heading, and the values for these templates

A new page needs a row in ``PAGES``, a function here, and its templates. It gets live updates automatically.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta, timezone
from typing import Any, Final, NamedTuple

from relevo.model import Endpoint, Protocol
from relevo.observe import explain
from relevo.observe.event_history import Event
from relevo.observe.health import NodeHealth, health_of
from relevo.observe.parse_time import period
from relevo.observe.problem_grouping import truncate_fairly
from relevo.observe.rate_history import Sample
from relevo.observe.service_names import title, titled
from relevo.observe.snapshot import Snapshot
from relevo.observe.snapshot_filter import event_filter, select
from relevo.web import view_models
from relevo.web.event_cache import MAX_CACHED_EVENTS
from relevo.web.i18n import translate
from relevo.web.topology_diagram import topology

LATEST_EVENTS: Final = 12
"""Number of events at the end of a page."""
MAX_LISTED: Final = 50
"""Maximum number of problems on the overview, and of search results of each type."""
PLOTS: Final = (("New connections", "connections", False), ("Bytes in", "bytes_in", True), ("Bytes out", "bytes_out", True))
"""The plots of a virtual server: the label, the counter, and whether it counts bytes."""


class View(NamedTuple):
    """A page as one user requests it. Users with equal views share the rendered sections."""

    path: str
    query: tuple[tuple[str, str], ...]
    language: str
    may_change: bool

    def parameter(self, name: str) -> str:
        """Return a query parameter, or an empty string if it is missing."""
        return dict(self.query).get(name, "")


class NotFound(Exception):
    """The object that a page shows does not exist."""


class State(NamedTuple):
    """The data from which pages are rendered."""

    snapshot: Snapshot
    rates: dict[str, list[Sample]]
    events: list[Event]


Content = tuple[str, dict[str, Any]]
"""The heading of a page, and the values of its templates."""


def _overview(view: View, state: State) -> Content:
    snapshot = state.snapshot
    health = health_of(snapshot)
    values = {
        **_problems_of(health, MAX_LISTED),
        "directors": view_models.directors(snapshot, health),
        "routers": view_models.routers(snapshot),
        "routes": [(route, list(explain.route(route, snapshot.taken_at))) for route in snapshot.bgp.routes],
        "services": view_models.worst_first(view_models.services(snapshot, state.rates)),
        "others": view_models.others(snapshot),
        "events": state.events[: -LATEST_EVENTS - 1 : -1],
    }
    return translate("Overview", view.language), values


def _problems(view: View, state: State) -> Content:
    health = health_of(state.snapshot)
    return translate("Problems", view.language), _problems_of(health, len(health.problems))


def _problems_of(health: NodeHealth, limit: int) -> dict[str, Any]:
    return {
        "verdict": health,
        "problems": [(problem, view_models.link_to(problem)) for problem in truncate_fairly(health.problems, limit)],
    }


def _service(view: View, state: State) -> Content:
    service, now = _service_of(state, view.parameter("name")), state.snapshot.taken_at
    samples, page = state.rates.get(service.title, []), view.parameter("page")
    number = int(page) if page.isdecimal() and len(page) < 9 else 1  # int() rejects numbers with thousands of digits
    values = {
        "service": service,
        "sentences": [
            *explain.service(service.of, state.snapshot.balancer, now),
            *explain.not_master_here(state.snapshot, service.of),
        ],
        "plots": [
            (translate(label, view.language), view_models.plot(samples, field), in_bytes)
            for label, field, in_bytes in PLOTS
            if field != "bytes_out" or service.of.replies_measured
        ],
        "page": view_models.servers(service, number, view.parameter("find"), now),
        "kept": {"name": view.parameter("name")},
        "events": [event for event in reversed(state.events) if event.name == service.of.name][:LATEST_EVENTS],
    }
    return service.title, values


def _server(view: View, state: State) -> Content:
    service, now = _service_of(state, view.parameter("service")), state.snapshot.taken_at
    server = next((server for server in service.of.servers if server.endpoint == view.parameter("name")), None)
    if server is None:
        raise NotFound(view.parameter("name"))
    declared = (Endpoint(server.address, server.port), Endpoint(server.address))  # the second applies if no port is configured
    names = {endpoint.formatted(Protocol(service.of.protocol)) for endpoint in declared}
    events = [event for event in reversed(state.events) if event.name == service.of.name and event.server in names]
    sentences = [*explain.server(server, now), *explain.not_master_here(state.snapshot, service.of)]
    return server.endpoint, {
        "server": view_models.server(server, service, now),
        "sentences": sentences,
        "events": events[:LATEST_EVENTS],
    }


def _service_of(state: State, name: str) -> view_models.ServiceRow:
    """Return a virtual server by its title, or by the name used in logs and emails."""
    services = state.snapshot.balancer.services
    matching = [service for service in services if service.name == name] + titled(name, services)
    if not matching:
        raise NotFound(name)
    # Exact matches come first, because IPv4 and IPv6 services with the same mark share their other names.
    service = min(matching, key=lambda service: name not in (service.name, title(service)))
    return view_models.service(service, state.rates.get(title(service), []))


def _search(view: View, state: State) -> Content:
    text, now = view.parameter("find"), state.snapshot.taken_at
    selected = select(state.snapshot, text) if text else None
    services = selected.balancer.services if selected else ()
    whole = {title(service): service for service in state.snapshot.balancer.services}
    # If ``select`` has omitted servers of a service, the search has matched the remaining ones, and not the service.
    narrowed = [service for service in services if len(service.servers) < len(whole[title(service)].servers)]
    servers = [
        view_models.server(real, view_models.service(service, ()), now) for service in narrowed for real in service.servers
    ]
    values = {
        "instances": selected.director.instances if selected else (),
        "services": view_models.worst_first([view_models.service(whole[title(service)], ()) for service in services])[
            :MAX_LISTED
        ],
        "servers": servers[:MAX_LISTED],
        "events": _search_events(text, state)[:MAX_LISTED],
        "most": MAX_LISTED,
    }
    return f"{translate('Search', view.language)}: {text}", values


def _search_events(text: str, state: State) -> list[Event]:
    """Return the events that contain a text, or concern an object that has it as an alias; the latest first."""
    lower, matches = text.lower(), event_filter(state.snapshot, [text])
    return [
        event
        for event in reversed(state.events)
        if lower in f"{event.name} {event.server} {event.state} {event.reason}".lower() or matches(event)
    ]


def _events(view: View, state: State) -> Content:
    since, until = view.parameter("since"), view.parameter("until")
    offset_minutes = view.parameter("zone")  # east of Greenwich
    zone = timezone(timedelta(minutes=int(offset_minutes))) if re.fullmatch(r"-?[0-9]{1,3}", offset_minutes) else None
    values: dict[str, Any] = {"since": since, "until": until, "mistake": "", "events": [], "incomplete": False}
    try:
        interval = period(since, until, state.snapshot.taken_at, zone)
    except ValueError as error:
        values["mistake"] = str(error)
    else:
        values["events"] = [event for event in _search_events(view.parameter("find"), state) if interval.contains(event.at)]
        values["incomplete"] = len(state.events) >= MAX_CACHED_EVENTS and interval.since_at < state.events[0].at
    return translate("Events", view.language), values


def _topology(view: View, state: State) -> Content:
    return translate("Topology", view.language), {"wiring": topology(state.snapshot)}


class PageType(NamedTuple):
    """A page type: its section templates, and the function that provides their values."""

    parts: tuple[str, ...]
    content: Callable[[View, State], Content]


PAGES: Final = {
    "/": PageType(("verdict", "cluster", "instances", "services", "routes", "latest", "node"), _overview),
    "/problems": PageType(("verdict",), _problems),
    "/search": PageType(("found", "latest"), _search),
    "/service": PageType(("service", "find", "servers", "latest"), _service),
    "/server": PageType(("server", "latest"), _server),
    "/events": PageType(("period", "latest"), _events),
    "/wiring": PageType(("wiring",), _topology),
}
