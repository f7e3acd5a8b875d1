"""Twelve situations in every face: the command, the health route, the metrics, an alert of a real Prometheus, the page."""

from __future__ import annotations

import html
import json
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple
from urllib.error import HTTPError, URLError

import pytest

from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model.problems import Kind
from relevo.observe.verdict import verdict
from tests.conftest import program
from tests.netns.conftest import FILES, Article, wait_until
from tests.unit.probes.certificates import DAY, self_signed

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.namespaces]

HERE = "http://127.0.0.1:9165"
KEY = "a key of thirty-two bytes or so."
RULES = Path(__file__).parents[2] / "packaging" / "monitoring" / "alerts.yml"
PROMETHEUS = """
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: relevo
    static_configs: [{targets: ["127.0.0.1:9165"]}]
"""
LIMIT_S = 40


class Scene(NamedTuple):
    """The cluster; the first director is the one that is looked at."""

    cluster: Cluster
    folder: Path

    @property
    def directors(self) -> list[Host]:
        return self.cluster.topology.directors

    def relevo(self, *words: str, on: int = 0) -> subprocess.CompletedProcess[str]:
        argv = [sys.executable, "-m", "relevo", *words, "--run-dir", str(self.cluster.run_dir(self.directors[on]))]
        return subprocess.run(argv, capture_output=True, text=True, check=False, timeout=60)

    @contextmanager
    def rewritten(self, on: int, change: Callable[[str], str]) -> Iterator[None]:
        """Change the file of a director for a while: the one that it runs with, and the one that it is started with."""
        director = self.directors[on]
        files = {file: file.read_text() for file in (Path(director.file), self.cluster.folder / f"{director.name}.conf")}
        for file, text in files.items():
            file.write_text(change(text))
        self.relevo("reload", on=on)
        yield
        for file, text in files.items():
            file.write_text(text)
        self.relevo("reload", on=on)

    @contextmanager
    def without(self, *servers: str) -> Iterator[None]:
        """Stop the first service of machines."""
        chosen = [host for host in self.cluster.topology.hosts() if host.name in servers]
        for host in chosen:
            self.cluster.stop_service(host, host.services[0])
        yield
        for host in chosen:
            self.cluster.start_service(host, host.services[0])


@contextmanager
def backup_dead(scene: Scene) -> Iterator[None]:
    scene.cluster.stop_director(scene.directors[1])
    yield
    scene.cluster.start_director(scene.directors[1])


@contextmanager
def plane_hangs(scene: Scene) -> Iterator[None]:
    """The process that forwards stands still."""
    with scene.rewritten(0, lambda text: text.replace("data_plane ebpf", "data_plane proxy")):
        scene.cluster.stop_director(scene.directors[0])
        scene.cluster.start_director(scene.directors[0])
        pid = scene.cluster.worker_pid(scene.directors[0], "proxy")
        subprocess.run(["kill", f"-{signal.SIGSTOP.value}", str(pid)], check=True)
        yield
        subprocess.run(["kill", f"-{signal.SIGKILL.value}", str(pid)], check=True)
    scene.cluster.stop_director(scene.directors[0])
    scene.cluster.start_director(scene.directors[0])


@contextmanager
def mail_stuck(scene: Scene) -> Iterator[None]:
    with scene.without("director-1"):
        scene.relevo("alert", "test", "--timeout", "1")
        yield


@contextmanager
def backup_without_connections(scene: Scene) -> Iterator[None]:
    """The other director has another key, and is master."""
    (scene.folder / "sync-1.key").write_text(KEY[::-1])
    scene.cluster.stop_director(scene.directors[1])
    scene.cluster.start_director(scene.directors[1])
    scene.relevo("failover", "VI_1")
    yield
    (scene.folder / "sync-1.key").write_text(KEY)
    scene.cluster.stop_director(scene.directors[1])
    scene.cluster.start_director(scene.directors[1])
    scene.relevo("failover", "VI_1", "--back")


@contextmanager
def certificate_ends(scene: Scene) -> Iterator[None]:
    """A server speaks TLS, and its certificate has five days of ninety left."""
    server = next(host for host in scene.cluster.topology.servers if host.name == "web-4")
    certificate, key = self_signed(scene.folder, "shop.example", begins_s=-85 * DAY, ends_s=5 * DAY)
    argv = [program("openssl"), "s_server", "-accept", "443", "-key", key, "-cert", certificate, "-www", "-quiet"]
    scene.cluster.run_in(server, "tls", argv, scene.folder / "tls.log")
    service = """
virtual_server 192.168.6.240 443 {
    delay_loop 5
    real_server 192.168.6.4 443 {
        SSL_GET {
            url {
                path /
                status_code 200
            }
        }
    }
}
"""
    with scene.rewritten(1, lambda text: text + service), scene.rewritten(0, lambda text: text + service):
        yield
    scene.cluster.end("tls")


def only_web(text: str) -> str:
    return text[text.index("web {") :]


SITUATIONS: dict[str, tuple[Callable[[Scene], object], Kind | None, str]] = {
    "healthy": (lambda scene: scene.without(), None, ""),
    "backup dead": (backup_dead, Kind.DIRECTOR_SILENT, "RelevoNotRedundant"),
    "both masters": (
        lambda scene: scene.rewritten(1, lambda text: text.replace("virtual_router_id 51", "virtual_router_id 52")),
        Kind.TWO_MASTERS,
        "RelevoTwoMasters",
    ),
    "master without plane": (plane_hangs, Kind.PLANE_FAILED, "RelevoPlaneFails"),
    "sorry server": (
        lambda scene: scene.without("web-4", "web-5"),
        Kind.SERVICE_ON_SORRY_SERVER,
        "RelevoServiceDown",
    ),
    "half of the servers": (lambda scene: scene.without("web-4"), Kind.SERVERS_DOWN, "RelevoServersDown"),
    "mail stuck": (mail_stuck, Kind.ALERTS_STUCK, "RelevoAlertsWait"),
    "reload refused": (
        lambda scene: scene.rewritten(0, lambda text: text + "\nvirtual_server 192.168.6.240 {"),
        Kind.RELOAD_REFUSED,
        "RelevoReloadRefused",
    ),
    "other configuration": (
        lambda scene: scene.rewritten(1, lambda text: text.replace("weight 2", "weight 3")),
        Kind.DIRECTORS_DIFFER,
        "RelevoProblem",
    ),
    "connections missing": (backup_without_connections, Kind.SYNC_INCOMPLETE, "RelevoNotRedundant"),
    "certificate ends": (certificate_ends, Kind.CERTIFICATE_ENDS, "RelevoCertificateEnds"),
    "nothing configured": (lambda scene: scene.rewritten(0, only_web), Kind.NOTHING_CONFIGURED, "RelevoProblem"),
}


@pytest.fixture
def scene(ebpf: None, article: Article, tmp_path: Path) -> Scene:
    """The article's pair: synchronised, with directors that know each other, a dashboard each, and a Prometheus on the first."""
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
        text = file.read_text().replace("    lvs_sync_daemon_inteface eth0\n", "").replace("global_defs {", head, 1)
        (tmp_path / file.name).write_text(text + "web {\n    listen 127.0.0.1\n}\n")
        written.append(str(tmp_path / file.name))
    cluster = article(tuple(written), speed_up=5.0)
    (tmp_path / "alerts.yml").write_text(re.sub(r"\n +for: .*", "", RULES.read_text()))
    (tmp_path / "prometheus.yml").write_text(PROMETHEUS)
    argv = [program("prometheus"), f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/tsdb"]
    cluster.run_in(cluster.topology.directors[0], "prometheus", [*argv, "--web.listen-address=127.0.0.1:9090"], tmp_path / "log")
    made = Scene(cluster, tmp_path)
    wait_until(lambda: answers(made), 30, "Prometheus answers")
    return made


def answers(scene: Scene) -> bool:
    """Whether Prometheus has started."""
    try:
        return get(scene, "http://127.0.0.1:9090/-/ready")[0] == HTTPStatus.OK
    except URLError:
        return False


def get(scene: Scene, url: str) -> tuple[int, str]:
    with scene.cluster.stage.inside(scene.directors[0]):
        try:
            with urllib.request.urlopen(url, timeout=10) as answer:
                return answer.status, answer.read().decode()
        except HTTPError as error:
            return error.code, error.read().decode()


def kinds(scene: Scene) -> set[Kind]:
    return {each.kind for each in verdict(scene.cluster.snapshot(scene.directors[0])).problems}


def alerts(scene: Scene) -> set[str]:
    found = json.loads(get(scene, "http://127.0.0.1:9090/api/v1/alerts")[1])["data"]["alerts"]
    return {each["labels"]["alertname"] for each in found if each["state"] == "firing"}


def looks(scene: Scene) -> int:
    """How often Prometheus has read the metrics of the director."""
    found = json.loads(get(scene, "http://127.0.0.1:9090/api/v1/query?query=count_over_time(relevo_build_info[1m])")[1])
    return sum(int(each["value"][1]) for each in found["data"]["result"])


ROW = "{:<20} {:<9} {:<5} {:<7} {:<24} {:<22} {}\n"


def test_every_face_says_the_same(scene: Scene) -> None:
    """With ``-s`` it prints the table."""
    sys.stdout.write("\n" + ROW.format("situation", "status", "exit", "health", "metric", "alert", "page"))
    for name, (situation, kind, alert) in SITUATIONS.items():
        wait_until(lambda: kinds(scene) == set(), LIMIT_S, f"all is well before: {name}")
        with situation(scene):  # type: ignore[attr-defined]
            wait_until(lambda wanted=kind: wanted is None or wanted in kinds(scene), LIMIT_S, name)
            sys.stdout.write(ROW.format(name, *row(scene, kind, alert)))
            sys.stdout.flush()


def row(scene: Scene, kind: Kind | None, alert: str) -> tuple[object, ...]:
    """Look at every face; each must have the problem, or none."""
    if kind is None:
        wait_until(lambda: looks(scene) > 3, 20, "Prometheus has looked at the director, and at its rules")
        assert alerts(scene) == set()
    else:
        wait_until(lambda: alert in alerts(scene), 20, f"Prometheus fires {alert}")
    wait_until(lambda: measured(scene) == kinds(scene), 10, "metrics and verdict are the same")
    problems = verdict(scene.cluster.snapshot(scene.directors[0])).problems
    said = next((each for each in problems if each.kind is kind), None)
    level = problems[0].level if problems else "ok"
    command = scene.relevo("status", "--problems")
    status, health = get(scene, f"{HERE}/api/v1/health")
    page = html.unescape(re.sub("<[^>]+>", "", get(scene, HERE)[1]))
    assert command.returncode == {"ok": 0, "warning": 3, "critical": 4}[level], command
    assert said is None or f"{said.level.upper()} {said.subject} {said.kind.sentence}" in command.stdout
    assert status == (HTTPStatus.SERVICE_UNAVAILABLE if level == "critical" else HTTPStatus.OK)
    assert json.loads(health)["level"] == level
    assert (f"{said.level.upper()} {said.subject}" if said else "All is well.") in page
    return level, command.returncode, status, kind or "-", alert or "-", said or "All is well."


def measured(scene: Scene) -> set[Kind]:
    return {*map(Kind, re.findall(r'relevo_problem{.*kind="(\w+)"', get(scene, f"{HERE}/metrics")[1]))}
