"""Table rows and plots for the dashboard's templates, built from the snapshot and the last hour of counters.

Counting, sorting and paging are done here, so that templates only do layout. A row keeps its source snapshot as ``of``, for
fields that are shown unchanged. Sentences and reasons stay structured, so that the page can translate them.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import Final
from urllib.parse import urlencode

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from relevo.model.active_problem import Condition
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, Why
from relevo.observe import explain
from relevo.observe.explain import Sentence
from relevo.observe.health import NodeHealth
from relevo.observe.rate_history import Sample
from relevo.observe.service_names import title
from relevo.observe.snapshot import InstanceSnapshot, ServerSnapshot, ServiceSnapshot, Snapshot

PER_PAGE: Final = 100
"""Rows of a long table on one page."""


# -- tables -----------------------------------------------------------------------------------------------------------


class InstanceRow(msgspec.Struct, frozen=True):
    """A VRRP instance, with the sentences that explain its state."""

    of: InstanceSnapshot
    sentences: list[Sentence]


class NodeRow(msgspec.Struct, frozen=True):
    """A node of the cluster, with the status that it reports. ``silent_since`` is set if it is unreachable."""

    name: str
    address: str
    state: str
    said: Reason | str = ""
    more: int = 0
    """Number of problems in addition to the reported one."""
    masters: tuple[str, ...] = ()
    rate: float | None = None
    differs: bool = False
    silent_since: float | None = None


class ServiceRow(msgspec.Struct, frozen=True):
    of: ServiceSnapshot
    title: str
    state: str
    up: int
    total: int
    active: int
    rate: Plot | None
    """``None`` if no counters are kept for the virtual server."""

    @property
    def link(self) -> str:
        return f"/service?{urlencode({'name': self.title})}"


class ServerRow(msgspec.Struct, frozen=True):
    of: ServerSnapshot
    service: ServiceRow
    state: str
    result: Reason | str

    @property
    def address(self) -> str:
        return self.of.endpoint

    @property
    def link(self) -> str:
        return f"/server?{urlencode({'service': self.service.title, 'name': self.address})}"


class Page(msgspec.Struct, frozen=True):
    """One page of real servers; ``number`` counts from 1."""

    rows: list[ServerRow]
    number: int
    pages: int
    total: int


def routers(snapshot: Snapshot) -> list[InstanceRow]:
    """Return every VRRP instance. The first sentence is omitted, because the table has columns for it."""
    return [InstanceRow(router, list(explain.instance(router, snapshot))[1:]) for router in snapshot.director.instances]


def directors(snapshot: Snapshot, health: NodeHealth) -> list[NodeRow]:
    """Return the nodes of the cluster, this one first; an empty list if no peers are configured."""
    if not snapshot.balancer.directors:
        return []
    own, *others = snapshot.balancer.directors
    # This node's own report is a few seconds old, and would contradict the current problems on the same page.
    worst = health.problems[0].sentence if health.problems else UNSET
    own = replace(own, level=health.level, problems=len(health.problems), worst=str(worst or ""), why=worst)
    reachable = [
        NodeRow(
            name=director.name,
            address=director.address,
            state=director.level.upper() or "REACHABLE",  # an older release does not report its health
            said=director.why or director.worst,
            more=max(0, director.problems - 1),
            masters=director.masters,
            rate=director.rate if director.rate_known else None,
            differs=director.services != own.services,
        )
        for director in (own, *others)
    ]
    unreachable = [
        NodeRow(name=director.name, address=director.address, state="UNREACHABLE", silent_since=director.since_at)
        for director in snapshot.balancer.silent_directors
    ]
    return [*reachable, *unreachable]


def others(snapshot: Snapshot) -> dict[str, list[str]]:
    """Return the other known nodes: the detected masters, and the connection sync peers."""
    peers: dict[str, list[str]] = {}
    for router in snapshot.director.instances:
        if router.state != "MASTER" and router.master_address:
            peers.setdefault(router.master_address, []).append(f"MASTER {router.name} ({router.master_priority})")
    sync = snapshot.balancer.sync
    for peer in sync.directors if sync is not None else ():
        peers.setdefault(peer.address, []).append(f"sync {peer.state}")
    return peers


def services(snapshot: Snapshot, rates: dict[str, list[Sample]]) -> list[ServiceRow]:
    return [service(virtual, rates.get(title(virtual), [])) for virtual in snapshot.balancer.services]


def service(virtual: ServiceSnapshot, samples: Sequence[Sample]) -> ServiceRow:
    servers = virtual.real_servers
    return ServiceRow(
        of=virtual,
        title=title(virtual),
        state=explain.state_of_service(virtual),
        up=sum(real.gets_connections for real in servers),
        total=len(servers),
        active=sum(real.established for real in virtual.servers),
        rate=sparkline(samples) if samples else None,
    )


def worst_first(rows: list[ServiceRow]) -> list[ServiceRow]:
    """Sort virtual servers by severity. Healthy ones keep the order of the configuration file."""
    return sorted(rows, key=lambda row: (row.state == "UP", row.up >= row.total))


def server(real: ServerSnapshot, service_row: ServiceRow, now: float) -> ServerRow:
    """Return the row of a real server, with its override and why it is unused, or else its check result."""
    remarks = tuple(explain.remarks(real, now))
    result = Reason(Why.EACH, remarks) if remarks else explain.worst_check(real) or ""
    return ServerRow(real, service_row, explain.state_of_server(real), result)


def servers(service_row: ServiceRow, number: int, text: str, now: float) -> Page:
    """Return one page of a service's servers with ``text`` in their address, state or reason, those out of service first."""
    rows = [server(real, service_row, now) for real in service_row.of.servers]
    rows = [row for row in rows if text.lower() in f"{row.address} {row.state} {row.result}".lower()]
    rows.sort(key=lambda row: row.state == "UP")
    pages = max(1, math.ceil(len(rows) / PER_PAGE))
    number = min(max(1, number), pages)  # the number of pages may have shrunk
    return Page(rows[(number - 1) * PER_PAGE : number * PER_PAGE], number, pages, len(rows))


def link_to(problem: Condition) -> str:
    """Return the URL of a problem's subject, or an empty string if it has no page."""
    match problem.kind:
        case Kind.SERVICE_DOWN | Kind.SERVICE_ON_SORRY_SERVER | Kind.SERVERS_DOWN | Kind.UNDER_ATTACK | Kind.SOURCES_LIMITED:
            return f"/service?{urlencode({'name': problem.subject})}"
        case Kind.INSTANCE_FAULT | Kind.TRACKER_FAILS | Kind.TWO_MASTERS:
            return "/#instances"
        case _:
            return ""


# -- plots ------------------------------------------------------------------------------------------------------------

WIDTH, HEIGHT = 360, 48
"""Size of a plot, in the units of its ``viewBox`` (``macros.html``)."""
MIN_SPAN_S: Final = 600.0
"""Minimum time span of a plot, so that the daemon's first minute is not stretched over the full width."""
POINTS: Final = 30
"""Number of points in a sparkline."""
POINT_S, LATER_POINT_S = 20, 120
"""Seconds per point. A sparkline covers ten minutes at first, and an hour once there are more samples."""


class Plot(msgspec.Struct, frozen=True):
    """A rate over the last hour as an SVG path, with its current and peak values per second."""

    path: str
    last: float
    peak: float


EMPTY_PLOT: Final = Plot("", 0.0, 0.0)


def plot(samples: Sequence[Sample], field: str) -> Plot:
    """Draw the rate of a counter."""
    rates = _rates(samples, field)
    if not rates:
        return EMPTY_PLOT
    now, last = rates[-1]
    peak = max(rate for _, rate in rates)
    units_per_s = WIDTH / max(MIN_SPAN_S, now - samples[0].at)
    points = (f"{WIDTH - (now - at) * units_per_s:.1f},{_y(rate, peak):.1f}" for at, rate in rates)
    return Plot("M" + "L".join(points), last, peak)


def sparkline(samples: Sequence[Sample]) -> Plot:
    """Draw the connection rate with few points, for a table with hundreds of plots.

    Browsers receive only changes (``live_updates``). Each point is the mean of a whole time step and has integer coordinates, so
    a plot stays the same until the next step is complete.
    """
    rates = _rates(samples, "connections")
    if not rates:
        return EMPTY_PLOT
    now, last = rates[-1]
    step = POINT_S if now - rates[0][0] <= POINTS * POINT_S else LATER_POINT_S
    by_age: dict[int, list[float]] = {}  # by age in steps; the step of age 0 is incomplete
    for at, rate in rates:
        by_age.setdefault(int(now // step - at // step), []).append(rate)
    means = {age: sum(steps) / len(steps) for age, steps in by_age.items() if 0 < age <= POINTS}
    peak = max(means.values(), default=0.0)
    points = (f"{WIDTH - (age - 1) * WIDTH // POINTS},{round(_y(mean, peak))}" for age, mean in means.items())
    return Plot("M" + "L".join(points) if means else "", last, peak)


def _rates(samples: Sequence[Sample], field: str) -> list[tuple[float, float]]:
    """Return the rate of a counter at each sample time. A counter that decreased was reset, and restarts from 0."""
    rates = []
    for previous, later in pairwise(samples):
        count, seconds = getattr(later, field), later.at - previous.at
        increase = count - getattr(previous, field)
        if increase < 0:
            increase = count
        rates.append((later.at, increase / seconds if seconds > 0 else 0.0))  # a clock may be set back
    return rates


def _y(rate: float, peak: float) -> float:
    """Return the height of a rate in a plot. SVG counts from the top, and the line needs one unit at each edge."""
    scale = (HEIGHT - 2) / (peak or 1)
    return HEIGHT - 1 - rate * scale
