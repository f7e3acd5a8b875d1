"""The state of a service and of its servers in every view, from a simulated balancer. ``view_states.txt`` is the expected table.

Slashes separate the values of a service or a server, such as state, servers up and all servers; spaces separate the servers.
After an intended change, ``python -m tests.unit.observe.test_view_states`` prints the new table; review the diff.
"""

import json
import re
import sys
from pathlib import Path

import pytest
from msgspec.structs import astuple, replace

from relevo.cli.status_summary import summary_lines
from relevo.cli.top.table import rows_of
from relevo.fsm.reporting import RaiseProblem
from relevo.model import ServerMode, ServerOverride
from relevo.model.plane_state import Handshakes
from relevo.model.problem_kinds import Kind, Level
from relevo.model.subject import Subject, SubjectKind
from relevo.node.balancer.inputs import CountersRead, UseOverrides
from relevo.node.problem_registry import ProblemRegistry
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.explain import explain
from relevo.observe.health import health_of
from relevo.observe.keepalived_dumps import state_dumps
from relevo.observe.service_problems import with_critical_problems
from relevo.web.prometheus_metrics import exposition
from tests.sim.service_host import ServiceHost
from tests.unit.node.balancer.scenario import NAME, REFUSES, WORKS, at
from tests.unit.observe.snapshots import node
from tests.unit.snmp.sample_node import SampleNode
from tests.unit.views import get_json, page, status_of, text_of

DRAIN, MAINT, SORRY = (ServerMode.DRAIN,), (ServerMode.MAINT,), "sorry_server 10.0.0.9 80"
STATES = {
    "healthy": {},
    "one check fails": {"dead": [2]},
    "both checks fail": {"dead": [1, 2]},
    "one fails, inhibited": {"dead": [2], "lines": "inhibit_on_failure"},
    "one has weight 0": {"weights": [2, 0]},
    "one set to weight 7": {"overrides": [(ServerMode.WEIGHT, 7)]},
    "one drained": {"overrides": [DRAIN]},
    "one drained and fails": {"overrides": [DRAIN], "dead": [1]},
    "one in maintenance": {"overrides": [MAINT]},
    "both drained": {"overrides": [DRAIN, DRAIN]},
    "quorum not met": {"dead": [2], "lines": "quorum 4"},
    "sorry, both fail": {"dead": [1, 2], "lines": SORRY},
    "sorry, one passes": {"dead": [2], "lines": f"quorum 4\n{SORRY}"},
    "sorry, inhibited": {"lines": f"{SORRY}\nsorry_server_inhibit"},
    "kept in service": {"dead": [1, 2], "lines": "max_unavailable 50%"},
    "handshakes fail": {"refuses": [1]},
    "one threshold reached": {"full": [1]},
    "thresholds reached": {"full": [1, 2]},
    "port taken": {"listen_error": "Address already in use"},
    "clients not served": {"raised": Kind.CLIENTS_NOT_SERVED},
    "all clients denied": {"balancer": {"all_clients_denied": ("IPv4",)}},
    "data plane failed": {"balancer": {"plane_error": "the maps are gone"}},
    "sorry, inhibited, in use": {"dead": [2], "lines": f"quorum 4\n{SORRY}\ninhibit_on_failure"},
    "before the first check": {"readings": 1},
    "waits for checks": {"readings": 1, "lines": "alpha\nwait_for_checks"},
}


def simulate(
    lines="", weights=(2, 3), dead=(), overrides=(), refuses=(), full=(), listen_error="", readings=5, raised=None, balancer=None
):
    """Return the SNMP agent's node and the snapshot. ``dead``, ``refuses`` and ``full`` list servers by their number."""
    servers = "".join(f"real_server 10.0.0.{n} 80 {{\nweight {w}\nTCP_CHECK {{\n}}\n}}\n" for n, w in enumerate(weights, 1))
    service = f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\ndelay_loop 2\n{lines}\n{servers}}}"
    agent = SampleNode(f"global_defs {{\nenable_snmp_checker\n}}\n{service}")
    host, registry = ServiceHost(lambda check: check.connect not in map(at, dead)), ProblemRegistry()
    host.balancer.receive(UseOverrides([ServerOverride(NAME, str(at(n)), *mode) for n, mode in enumerate(overrides, 1)]), 0.0)
    host.configure(agent.configuration)

    def counted(state, reading):
        handshakes = astuple(REFUSES if state.server.endpoint in map(at, refuses) else WORKS)
        overloaded = state.server.endpoint in map(at, full)
        return replace(state, handshakes=Handshakes(*(reading * count for count in handshakes)), overloaded=overloaded)

    for reading in range(readings):
        host.run(5.0 * reading)
        refused = {"no_destination": reading} if len(full) == len(weights) else {}
        table = {
            key: replace(
                state, servers=tuple(counted(s, reading) for s in state.servers), refused=refused, listen_error=listen_error
            )
            for key, state in host.table.items()
        }
        for report in host.balancer.receive(CountersRead(tuple(table.values())), host.now):
            registry.receive("balancer", report, host.now)
    if raised:
        owner = Subject(SubjectKind.SERVICE, "TCP 192.0.2.1:80")
        registry.receive("balancer", RaiseProblem(raised, owner.name, "no reply", Level.CRITICAL, owners=(owner,)), host.now)
    services = ServiceView(host.balancer, table, 0.0, host.now).services()
    snapshot = node(*services, balancer=balancer, raised_problems=tuple(registry.active()), taken_at=host.now)
    return agent, with_critical_problems(snapshot)


def row_of(state):
    """Return the values that each view shows: first those of the service, then those of each server."""
    agent, snapshot = simulate(**STATES[state])

    def found(pattern, text):
        return ["/".join(match.groups()) for match in re.finditer(pattern, text, re.S)]

    def metrics(*names):
        return map("/".join, zip(*(found(rf"\nrelevo_{name}{{.*?}} (\d+)", exported) for name in names), strict=True))

    def snmp(*names):
        return ["/".join(map(str, row)).replace("None", "-") for row in zip(*map(columns.get, names), strict=True)]

    text, overview, columns = status_of(snapshot), page(snapshot), agent.columns(snapshot)
    (decoded,) = json.loads(status_of(snapshot, "-j"))["balancer"]["services"]
    (api,) = get_json("/services", snapshot)["services"]
    dump = dict(state_dumps(agent.configuration, snapshot))["_check"]
    exported = exposition(snapshot, keepalived=False).decode()
    values = {
        "state": [state],
        "health": [f"{problem.level}:{problem.kind}" for problem in health_of(snapshot).problems],
        "status": found(r"wlc: ([A-Z ]+) for [^\n]*, (\d)/(\d) servers up", text),
        "summary": found(r"(\d) of 1 services are up (\d) of (\d) servers", " ".join(summary_lines(snapshot))),
        "plugin": found(r"RELEVO (\w+) .* services_up=(\d);;;0;1 servers_up=(\d);;;0;(\d)", status_of(snapshot, "--plugin")),
        "-j up/problem": [f"{decoded['up']}/{decoded['critical_problem']}"],
        "explain": found(r"^([A-Z]+)", str(explain(snapshot, "192.0.2.1:80")[0][1][0])),
        "API": [f"{api['state']}/{api['servers_up']}/{api['servers']}"],
        "dashboard": found(r'data-key="TCP 192.*?"badge \w+">(\w+)<.*?(\d)/(\d) up', overview),
        "tile": found(r"Servers up (\d)/(\d) Virtual servers up: (\d)/1", text_of(overview)),
        "available/servers": metrics("service_available", "service_servers_up", "service_servers"),
        "up/sorry/weight": metrics("service_up", "service_sorry", "service_weight"),
        "SNMP": snmp(*(f"virtualServer{name}" for name in ("Status", "QuorumStatus", "RealServersUp", "RealServersTotal"))),
        "dump": found(r"quorum_state_up = (\d)", dump),
        "servers: status": found(r"\n  10\.\S+ +(\w+) +(\d)", text),
        "top": [row.state for row in rows_of(snapshot)],
        "API rows": [f"{row['state']}/{row['weight']}" for row in get_json("/servers", snapshot)["servers"]],
        "dashboard rows": found(r'<tr data-key="10\..*?"badge \w+">(\w+)<', page(snapshot, "/service?name=192.0.2.1&sort=name")),
        "up/weight": metrics("server_up", "server_weight"),
        "SNMP status/weight/failed": snmp("realServerStatus", "realServerWeight", "realServerFailedChecks"),
        "dump weight/alive/failed/set": found(r"effective weight = (\d)\s+alive = (\d)\D+(\d)\s+RS set = (\d)", dump),
    }
    return {title: " ".join(cells) for title, cells in values.items()}


@pytest.mark.parametrize("state", STATES)
def test_every_view_shows_the_state(state):
    rows = [map(str.strip, line.split("|")) for line in Path(__file__).with_name("view_states.txt").read_text().splitlines()]
    titles = list(rows[0])
    row = row_of(state)
    assert [row] == [dict(zip(titles, (name, *cells), strict=True)) for name, *cells in rows[1:] if name == state]
    assert_views_agree(row)


def assert_views_agree(row):
    """The expected table cannot record a disagreement. SNMP and the dumps are left out, because they follow keepalived."""
    shown = row["status"].replace("SORRY SERVER", "SORRY")
    state, up, total = shown.split("/")
    is_up = str(int(state == "UP"))
    assert (state == "UP") == ("critical" not in row["health"] and "starting" not in row["health"])
    assert row["-j up/problem"].partition("/")[2] == "".join(re.findall(r"critical:(\w+)", row["health"]))
    assert row["explain"] == state
    assert row["API"] == shown.replace("CRITICAL", "DOWN")  # the released API has no other value for it
    assert row["dashboard"].replace("DEGRADED", "UP").replace("STARTING", "DOWN") == shown
    assert row["summary"] == row["plugin"].partition("/")[2] == row["available/servers"] == f"{is_up}/{up}/{total}"
    assert row["tile"] == f"{up}/{total}/{is_up}"
    assert row["servers: status"] == row["API rows"]
    assert row["top"] == re.sub(r"/\d+", "", row["API rows"])


if __name__ == "__main__":
    rows = [[*row_of("healthy")], *([*row_of(state).values()] for state in STATES)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    sys.stdout.writelines(" | ".join(map(str.ljust, row, widths)).rstrip() + "\n" for row in rows)
