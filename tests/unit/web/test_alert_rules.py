"""Prometheus alert rules: each problem raises one alert of its level, and a healthy node raises none."""

from __future__ import annotations

import json
import re
import subprocess
from itertools import groupby
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from relevo.model.problem_kinds import Kind
from relevo.model.snapshot import Snapshot
from relevo.observe.health import health_of
from relevo.web.prometheus_metrics import exposition, labels
from tests.conftest import program
from tests.unit.observe.snapshots import HEALTHY as HEALTHY_NODES
from tests.unit.observe.snapshots import PROBLEMS, node, server, service

RULES = Path(__file__).parents[3] / "packaging" / "monitoring" / "alerts.yml"
USED_METRICS = set(re.findall(r"\brelevo_\w+", RULES.read_text()))
HEALTHY_MINUTES, TEST_MINUTES = 2, 20
"""The durations of the two phases. The second exceeds the ``for`` and the range of every rule."""
HEALTHY = node(service(server(1), server(2)))


def series(snapshot: Snapshot) -> dict[str, float]:
    """Return the node's series that the rules use."""
    families = text_string_to_metric_families(exposition(snapshot, keepalived=False).decode())
    samples = {
        f"{sample.name}{{{labels(job='relevo', instance='lb1', **sample.labels)}}}": sample.value
        for family in families
        for sample in family.samples
        if sample.name in USED_METRICS
    }
    return {**samples, 'up{job="relevo", instance="lb1"}': 1}


def assert_firing(snapshot: Snapshot, directory: Path, expected: dict[str, int]) -> None:
    """Check with promtool how many alerts of each severity fire after a healthy node changes to this snapshot."""
    before, after = series(HEALTHY), series(snapshot)
    phases = (before, HEALTHY_MINUTES), (after, TEST_MINUTES)
    values = {
        name: " ".join(f"{state[name]:g}x{minutes}" if name in state else f"stale _x{minutes - 1}" for state, minutes in phases)
        for name in {**before, **after}
    }
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": value} for name, value in values.items()],
        "promql_expr_test": [
            {
                "expr": 'count by (severity) (ALERTS{alertstate="firing"})',
                "eval_time": f"{HEALTHY_MINUTES + TEST_MINUTES}m",
                "exp_samples": [{"labels": f'{{severity="{level}"}}', "value": count} for level, count in expected.items()],
            }
        ],
    }
    file = directory / "test.yml"  # JSON is YAML
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
    done = subprocess.run([program("promtool"), "test", "rules", str(file)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_problem_kind_has_a_test_case() -> None:
    assert {text.split()[1] for _, text in PROBLEMS.values()} == set(Kind), "a new kind needs an example among the problems"


@pytest.mark.parametrize("what", PROBLEMS)
@pytest.mark.e2e
def test_a_problem_raises_one_alert_of_its_level(what: str, tmp_path: Path) -> None:
    snapshot, text = PROBLEMS[what]
    assert len(health_of(snapshot).problems) == 1
    assert_firing(snapshot, tmp_path, {text.split()[0]: 1})


@pytest.mark.parametrize("what", HEALTHY_NODES)
@pytest.mark.e2e
def test_healthy_node_raises_no_alert(what: str, tmp_path: Path) -> None:
    assert_firing(HEALTHY_NODES[what], tmp_path, {})


def test_every_rule_has_a_promtool_test_for_its_start_and_its_end() -> None:
    """In one scenario, the alert is absent, then fires, and then is absent again."""
    tested = set()
    for scenario in RULES.with_name("alerts.test.yml").read_text().split("- interval:"):
        timelines: dict[str, list[tuple[int, bool]]] = {}
        for at, name, firing in re.findall(r"eval_time: (\w+),?\s+alertname: (\w+)(\s+exp_alerts:\n)?", scenario):
            seconds = sum(int(count) * {"h": 3600, "m": 60, "s": 1}[unit] for count, unit in re.findall(r"(\d+)([hms])", at))
            timelines.setdefault(name, []).append((seconds, bool(firing)))
        for name, timeline in timelines.items():
            if [firing for firing, _ in groupby(firing for _, firing in sorted(timeline))][:3] == [False, True, False]:
                tested.add(name)
    assert tested == set(re.findall(r"- alert: (\w+)", RULES.read_text()))
