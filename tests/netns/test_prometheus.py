"""A real Prometheus scrapes a node. Every series that the Grafana dashboard and the alert rules query exists."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from urllib.error import URLError

import pytest

from tests.conftest import program
from tests.netns.conftest import StartExample
from tests.netns.example_cluster import WEB_URL, get, start_prometheus, with_web
from tests.support.waiting import wait_until
from tests.unit.web.grafana import QUERIES

MONITORING = Path(__file__).parents[2] / "packaging" / "monitoring"
PROMETHEUS_API = "http://127.0.0.1:9090/api/v1"
EXPORTER = """
    keepalived_up keepalived_vrrp_state keepalived_vrrp_excluded_state keepalived_exporter_check_script_status
    keepalived_gratuitous_arp_delay_total keepalived_advertisements_received_total keepalived_advertisements_sent_total
    keepalived_become_master_total keepalived_release_master_total keepalived_packet_length_errors_total
    keepalived_advertisements_interval_errors_total keepalived_ip_ttl_errors_total keepalived_invalid_type_received_total
    keepalived_address_list_errors_total keepalived_authentication_invalid_total keepalived_authentication_mismatch_total
    keepalived_authentication_failure_total keepalived_priority_zero_received_total keepalived_priority_zero_sent_total
    keepalived_script_status keepalived_script_state
"""
"""Every series of mehdy/keepalived-exporter that Grafana dashboards for keepalived query."""
CONFIGURATION = """
global: {scrape_interval: 1s}
scrape_configs:
  - job_name: relevo
    static_configs: [{targets: ["127.0.0.1:9165"]}]
"""


def promtool(*words: str, stdin: bytes = b"") -> None:
    done = subprocess.run([program("promtool"), *words], input=stdin, capture_output=True, cwd=MONITORING, check=False)
    assert (done.returncode, done.stderr) == (0, b""), done.stdout.decode()


def test_alert_rules_pass_promtool_checks_and_tests() -> None:
    promtool("check", "rules", "alerts.yml")
    promtool("test", "rules", "alerts.test.yml")


@pytest.mark.slow
@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces", "master_only")
def test_prometheus_finds_every_series_of_the_dashboard_rules_and_keepalived_exporter(
    start_example: StartExample, tmp_path: Path
) -> None:
    files = with_web(tmp_path)
    for file in map(Path, files):
        file.write_text(file.read_text().replace("listen 127.0.0.1\n", "listen 127.0.0.1\n    keepalived_metrics\n"))
    cluster = start_example(files)
    master = cluster.topology.directors[0]
    metrics = get(cluster, master, f"{WEB_URL}/metrics")
    promtool("check", "metrics", stdin=metrics)
    start_prometheus(cluster, master, tmp_path, CONFIGURATION)

    def is_scrape_stored() -> bool:
        """Prometheus lists the first names while it still reads a scrape. It stores ``up`` after all other series."""
        try:
            answer = get(cluster, master, f"{PROMETHEUS_API}/query?query=up==1")
        except URLError:
            return False
        return bool(json.loads(answer)["data"]["result"])

    wait_until(is_scrape_stored, 60, "Prometheus has scraped the director")
    scraped = set(json.loads(get(cluster, master, f"{PROMETHEUS_API}/label/__name__/values"))["data"])
    queries = [*QUERIES, (MONITORING / "alerts.yml").read_text()]
    wanted = {name for expression in queries for name in re.findall(r"\brelevo_\w+", expression)}
    described = set(re.findall(r"^# TYPE (\S+)", metrics.decode(), re.MULTILINE))
    assert len(wanted) > 10
    assert wanted - described == set()
    assert set(EXPORTER.split()) - described == set()
    assert {name for name in wanted if f"\n{name}{{" in metrics.decode()} <= scraped
