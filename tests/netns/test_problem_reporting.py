"""Each failure is reported consistently by status, health, metrics, Prometheus, the dashboard, explain, events and the peer."""

from __future__ import annotations

import html
import json
import os
import re
import signal
import sys
import urllib.request
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from urllib.error import HTTPError, URLError

import pytest

from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import REPORTED_AS_STATE_CHANGES, Kind
from relevo.observe.health import health_of
from tests.netns.conftest import FILES, StartExample
from tests.netns.example_cluster import WEB_URL, start_prometheus
from tests.netns.failure_scenarios import KEY, SCENARIOS, Scenario, ScenarioRig, adverts_lost_one_way, host_down_and_four_problems
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.namespaces]

RULES = Path(__file__).parents[2] / "packaging" / "monitoring" / "alerts.yml"
PROMETHEUS = """
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: relevo
    static_configs: [{targets: ["127.0.0.1:9165"]}]
"""
LIMIT_S = 40


@pytest.fixture
def testbed(ebpf: None, start_example: StartExample, tmp_path: Path) -> ScenarioRig:
    """The two-node NAT example with connection sync, heartbeats, a dashboard on each node, and Prometheus on the first."""
    written = []
    for number, file in enumerate(map(Path, FILES)):
        for name in (f"sync-{number}", "directors"):
            (tmp_path / f"{name}.key").write_text(KEY)
            (tmp_path / f"{name}.key").chmod(0o600)
        head = f"""global_defs {{
    data_plane ebpf
    lvs_sync_daemon eth0 VI_1
    lvs_sync_key file:{tmp_path}/sync-{number}.key
    directors 192.168.6.250 192.168.6.251
    directors_key file:{tmp_path}/directors.key"""
        text = file.read_text().replace("    lvs_sync_daemon eth0 VI_1\n", "").replace("global_defs {", head, 1)
        (tmp_path / file.name).write_text(text + "web {\n    listen 127.0.0.1\n}\n")
        written.append(str(tmp_path / file.name))
    cluster = start_example(tuple(written), speed_up=5.0)
    (tmp_path / "alerts.yml").write_text(re.sub(r"\n +for: .*", "", RULES.read_text()))
    start_prometheus(cluster, cluster.topology.directors[0], tmp_path, PROMETHEUS)
    made = ScenarioRig(cluster, tmp_path)
    wait_until(lambda: prometheus_is_ready(made), 30, "Prometheus is ready")
    return made


def prometheus_is_ready(testbed: ScenarioRig) -> bool:
    try:
        return get(testbed, "http://127.0.0.1:9090/-/ready")[0] == HTTPStatus.OK
    except URLError:
        return False


def get(testbed: ScenarioRig, url: str) -> tuple[int, str]:
    with testbed.cluster.backend.inside(testbed.directors[0]):
        try:
            with urllib.request.urlopen(url, timeout=10) as answer:
                return answer.status, answer.read().decode()
        except HTTPError as error:
            return error.code, error.read().decode()


def kinds(testbed: ScenarioRig) -> set[Kind]:
    return {each.kind for each in problems(testbed)}


def alerts(testbed: ScenarioRig, kind: Kind | None = None) -> set[str]:
    """Return the firing alerts, except those whose ``kind`` label differs from ``kind``."""
    found = json.loads(get(testbed, "http://127.0.0.1:9090/api/v1/alerts")[1])["data"]["alerts"]
    firing = [alert["labels"] for alert in found if alert["state"] == "firing"]
    return {labels["alertname"] for labels in firing if kind is None or labels.get("kind", kind) == kind}


def scrape_count(testbed: ScenarioRig) -> int:
    """Return how often Prometheus has scraped the director in the last minute."""
    found = json.loads(get(testbed, "http://127.0.0.1:9090/api/v1/query?query=count_over_time(relevo_build_info[1m])")[1])
    return sum(int(each["value"][1]) for each in found["data"]["result"])


ROW = "{:<24} {:<9} {:<5} {:<7} {:<24} {:<22} {:<10} {}\n"
SCENARIO_FILTER = os.environ.get("RELEVO_SITUATIONS", "")
"""A regular expression that selects the scenarios to run."""


def test_every_output_reports_the_same_problem(testbed: ScenarioRig) -> None:
    """With ``-s``, the test prints a table of the results."""
    sys.stdout.write("\n" + ROW.format("scenario", "status", "exit", "health", "metric", "alert", "peer", "page, explain"))
    for name, scenario in SCENARIOS.items():
        if re.search(SCENARIO_FILTER, name):
            wait_until_healthy(testbed)
            with scenario.setup(testbed):
                wait_until(lambda kind=scenario.kind: kind is None or kind in kinds(testbed), LIMIT_S, name)
                sys.stdout.write(ROW.format(name, *check_outputs(testbed, scenario)))
                sys.stdout.flush()
    wait_until_healthy(testbed)


def wait_until_healthy(testbed: ScenarioRig) -> None:
    """Wait until all problems are cleared. A failure lists those that remain."""
    with suppress(AssertionError):
        wait_until(lambda: not problems(testbed), LIMIT_S, "all is well")
    assert [str(problem) for problem in problems(testbed)] == []


def test_host_down_in_500_services_hides_none_of_four_other_problems(testbed: ScenarioRig) -> None:
    expected = {Kind.FIFO_FAILS, Kind.CHECK_NOT_RUN, Kind.TRACKER_FAILS, Kind.ALERTS_STUCK, Kind.SERVERS_DOWN}
    expected.add(Kind.DIRECTORS_DIFFER)  # only this node has the failing check and tracker
    with host_down_and_four_problems(testbed):
        wait_until(
            lambda: sorted(len(problem.subjects) for problem in problems(testbed)) == [1, 1, 1, 1, 1, 500], 60, "six problems"
        )
        assert kinds(testbed) == expected
        for kind in expected:
            alert = {Kind.SERVERS_DOWN: "RelevoServersDown", Kind.ALERTS_STUCK: "RelevoAlertsWait"}.get(kind, "RelevoProblem")
            sys.stdout.write(
                ROW.format("500 and four", *check_outputs(testbed, Scenario(host_down_and_four_problems, kind, alert)))
            )
        assert len(testbed.relevo("status", "--problems").stdout.splitlines()) <= 1 + 2 * len(expected)


def test_advert_loss_problem_survives_a_worker_restart_and_clears_with_its_cause(testbed: ScenarioRig) -> None:
    def held() -> list[float | None]:
        return [held.since_at for held in testbed.snapshot().raised_problems if held.kind is Kind.ADVERTS_BLOCKED]

    def sent() -> int:
        return sum(router.adverts_sent for router in testbed.snapshot().vrrp.instances)

    with adverts_lost_one_way(testbed):
        wait_until(held, LIMIT_S, "the master reports that its adverts are lost")
        since = held()
        os.kill(testbed.cluster.worker_pid(testbed.directors[0], "vrrp"), signal.SIGKILL)
        wait_until(lambda: sent() < 5, LIMIT_S, "the VRRP process is restarted")
        wait_until(lambda: held() != since or sent() > 30, LIMIT_S, "the dead worker's problems would have expired")
        assert held() == since
    wait_until(lambda: not held(), 15, "the problem is cleared")


def problems(testbed: ScenarioRig) -> tuple[Problem, ...]:
    return health_of(testbed.snapshot()).problems


def check_outputs(testbed: ScenarioRig, scenario: Scenario) -> tuple[object, ...]:
    """Check that every output reports the scenario's problem, or no problem for the healthy scenario."""
    kind = scenario.kind
    if kind is None:
        wait_until(lambda: scrape_count(testbed) > 3, 20, "Prometheus has scraped the director and evaluated its rules")
        assert alerts(testbed) == set()
    else:
        wait_until(lambda: scenario.alert in alerts(testbed, kind), 20, f"Prometheus fires {scenario.alert}")
        wait_until(lambda: kind in kinds_in_metrics(testbed), 10, "the metric reports the problem")
    reported = next((problem for problem in problems(testbed) if problem.kind is kind), None)
    assert (reported is None) == (kind is None)
    head = f"{reported.level.upper()} {reported.subject} {reported.kind.sentence}" if reported else "ll is well"
    command = testbed.relevo("status", "--problems")
    status, health = get(testbed, f"{WEB_URL}/api/v1/health")
    level = json.loads(health)["level"]
    assert head in command.stdout
    assert head in html.unescape(re.sub("<[^>]+>", "", get(testbed, WEB_URL)[1]))
    assert {problem["kind"] for problem in json.loads(health)["problems"]} >= ({kind} if kind else set())
    assert status == (HTTPStatus.SERVICE_UNAVAILABLE if level == "critical" else HTTPStatus.OK)
    if kind is not Kind.FLAPPING:  # the FAULT state can change between two queries
        assert level == (reported.level if reported else "ok")
        assert command.returncode == {"ok": 0, "warning": 3, "critical": 4}[level], command
        check_peer(testbed, scenario, level)
    if reported is not None:
        check_explain_and_events(testbed, reported)
    return level, command.returncode, status, kind or "-", scenario.alert or "-", scenario.peer, reported or "All is well."


def check_explain_and_events(testbed: ScenarioRig, reported: Problem) -> None:
    """Check that ``explain`` accepts the subject and gives the cause, and that the event log has the problem."""
    explained = testbed.relevo("explain", reported.subject)
    assert explained.returncode == 0, explained
    if reported.kind in REPORTED_AS_STATE_CHANGES:
        assert reported.kind.sentence in explained.stdout or reported.reason.rpartition(": ")[2] in explained.stdout, explained
    else:
        assert reported.kind.sentence in explained.stdout + explained.stderr, explained
        wait_until(
            lambda: reported.kind.sentence in testbed.relevo("events", "--kind", "problem").stdout,
            LIMIT_S,
            f"an event: {reported}",
        )


def check_peer(testbed: ScenarioRig, scenario: Scenario, level: str) -> None:
    def peer_health() -> list[tuple[str, str]]:
        return [(peer.level, peer.worst[:20]) for peer in testbed.snapshot(on=1).balancer.directors[1:]]

    def worst() -> str:
        return "".join(map(str, problems(testbed)[:1]))[:20]

    if scenario.peer == "reports it":
        wait_until(lambda: peer_health() == [(level, worst())], LIMIT_S, "the peer reports this node's health")
    elif scenario.peer == "loses contact":
        wait_until(lambda: testbed.snapshot(on=1).balancer.unreachable_directors, LIMIT_S, "the peer loses contact")
    else:
        assert not testbed.cluster.running(testbed.directors[1].name)


def kinds_in_metrics(testbed: ScenarioRig) -> set[Kind]:
    return {*map(Kind, re.findall(r'relevo_problem{.*kind="(\w+)"', get(testbed, f"{WEB_URL}/metrics")[1]))}
