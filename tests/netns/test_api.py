"""The HTTP API of a running node: every operation with generated arguments, and the listening sockets."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from urllib.error import HTTPError

import msgspec
import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model.snapshot import Snapshot
from relevo.web.api.routes import BASE, STREAM
from tests.conftest import program
from tests.netns.conftest import StartExample, state_of
from tests.netns.example_cluster import WEB_URL, with_web
from tests.scale import FRESH, sized
from tests.support.waiting import wait_until
from tests.unit.probes.certificates import self_signed

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


RULES = """
[checks.negative_data_rejection]
expected-statuses = ["400", "401", "403", "404", "405", "406", "409", "413", "415", "422", "428", "429", "5xx"]

[[operations]]
include-path = "/api/v1/trace"
checks.positive_data_acceptance.expected-statuses = ["2xx", "400", "409"]

# A schema cannot limit the size of a body, and the longest valid lists of prefixes exceed the limit.
[[operations]]
include-path = "/api/v1/access"
checks.positive_data_acceptance.expected-statuses = ["2xx", "409", "413"]
"""
"""The statuses that Schemathesis accepts as a rejection, plus 413: an oversized list is rejected by length before it is parsed.

The trace rule covers a constraint on query parameters that OpenAPI cannot express: both addresses must be of the same family.
"""


def listeners(cluster: Cluster, host: Host) -> set[str]:
    """Return the local addresses on which Relevo processes listen."""
    with cluster.backend.inside(host):
        shown = subprocess.run([program("ss"), "-Hltunp"], check=True, capture_output=True, text=True).stdout
    return {line.split()[4] for line in shown.splitlines() if "relevo" in line}


def connect(cluster: Cluster, host: Host) -> HTTPConnection:
    connection = HTTPConnection(WEB_URL[7:], timeout=20)
    with cluster.backend.inside(host):
        connection.connect()
    return connection


@pytest.mark.usefixtures("master_only")
def test_only_the_control_socket_and_configured_connection_sync_listen(start_example: StartExample) -> None:
    cluster = start_example()
    master = cluster.topology.directors[0]
    assert listeners(cluster, master) == {"224.0.0.81%eth0:8848"}  # the example has lvs_sync_daemon
    sockets = [path for path in cluster.run_dir(master).rglob("*") if path.is_socket()]
    assert [(path.name, path.stat().st_mode & 0o777) for path in sockets] == [("control.sock", 0o600)]


def test_api_conforms_to_its_openapi_document(start_example: StartExample, tmp_path: Path) -> None:
    argv = [str(Path(sys.executable).with_name("schemathesis")), "run", f"{WEB_URL}/api/v1/openapi.json", "--no-color"]
    argv += ["--exclude-path", BASE + STREAM.path]  # the stream never ends
    argv += ["--header", "Authorization: Bearer change it", "--max-examples", str(sized(8, 20)), "--request-timeout", "60"]
    argv += ["--phases", sized("fuzzing", "examples,coverage,fuzzing,stateful")]
    argv += ["--seed", str(FRESH), "--suppress-health-check", "too_slow"]  # data generation is slow on a busy host
    (tmp_path / "schemathesis.toml").write_text(RULES)
    cluster = start_example(with_web(tmp_path))
    with cluster.backend.inside(cluster.topology.directors[0]):
        done = subprocess.run(argv, capture_output=True, text=True, check=False, cwd=tmp_path)
    assert done.returncode == 0, done.stdout[-4000:]
    assert "Traceback" not in cluster.log_text(cluster.topology.directors[0])


def test_http_status_codes_distinguish_unchanged_unknown_invalid_and_conflict(
    start_example: StartExample, tmp_path: Path
) -> None:
    cluster = start_example(with_web(tmp_path))

    def answer(host: Host, path: str, body: object = None, **headers: str) -> tuple[HTTPResponse, bytes]:
        sent = {"Authorization": "Bearer change it", "Host": WEB_URL[7:]} | {
            name.replace("_", "-"): each for name, each in headers.items()
        }
        connection = connect(cluster, host)
        connection.request("GET" if body is None else "POST", BASE + path, body and msgspec.json.encode(body), sent)
        found = connection.getresponse()
        content = found.read()
        connection.close()
        return found, content

    def status_and_etag(host: Host, path: str, body: object = None, **headers: str) -> tuple[int, str]:
        found, _ = answer(host, path, body, **headers)
        return found.status, found.headers["ETag"] or ""

    def taken_at(host: Host) -> float:
        return msgspec.json.decode(answer(host, "/status")[1], type=Snapshot).taken_at

    master, backup = cluster.topology.directors
    status, tag = status_and_etag(master, "/servers")
    before = taken_at(master)
    wait_until(lambda: taken_at(master) > before, 10, "a new snapshot is taken")
    assert (status, status_and_etag(master, "/servers", If_None_Match=tag)) == (200, (304, tag)), "the state has not changed"
    assert status_and_etag(master, "/status?name=nobody")[0] == 404
    assert status_and_etag(master, "/failover", {"instance": "VI_9"})[0] == 404
    assert status_and_etag(master, "/server", {"service": "all", "server": "10.9.9.9", "mode": "drain"})[0] == 404
    assert status_and_etag(master, "/server", {"service": "all", "server": "192.168.6.4", "mode": "weight"})[0] == 400
    assert status_and_etag(backup, "/failover", {"instance": "VI_1"})[0] == 409, "the backup cannot start a failover"


def test_hung_or_killed_web_process_does_not_affect_other_processes(start_example: StartExample, tmp_path: Path) -> None:
    cluster = start_example(with_web(tmp_path))
    master = cluster.topology.directors[0]
    hung = cluster.worker_pid(master, "web")
    os.kill(hung, signal.SIGSTOP)
    assert send_request(cluster.run_dir(master), schema.Status(), 2.0).vrrp.instances[0].state == "MASTER"
    os.kill(hung, signal.SIGKILL)
    wait_until(lambda: cluster.worker_pid(master, "web") != hung, 10, "the web process is restarted")
    with cluster.backend.inside(master), urllib.request.urlopen(f"{WEB_URL}/api/v1/status", timeout=20) as answer:
        assert msgspec.json.decode(answer.read(), type=Snapshot).router_id == "LVS_EXAMPLE_01"
    assert state_of(cluster, master) == "MASTER"


@pytest.mark.usefixtures("master_only")
def test_non_loopback_listener_uses_tls_and_requires_a_token(start_example: StartExample, tmp_path: Path) -> None:
    public, key = self_signed(tmp_path, "lb", address="192.168.6.251")
    certificate = tmp_path / "both.pem"
    certificate.write_text(Path(key).read_text() + Path(public).read_text())
    files = with_web(tmp_path)
    path = tmp_path / "web.sock"
    block = f"    listen 192.168.6.251\n    certificate {certificate}\n    read_token {tmp_path}/token\n    socket {path}\n"
    Path(files[0]).write_text(Path(files[0]).read_text().replace("    listen 127.0.0.1\n", block))
    trust = ssl.create_default_context(cafile=public)
    address = "https://192.168.6.251:9165/api/v1/status"
    cluster = start_example(files)
    with cluster.backend.inside(cluster.topology.directors[1]):
        with pytest.raises(HTTPError, match="401"):
            urllib.request.urlopen(address, context=trust, timeout=10)
        request = urllib.request.Request(address, headers={"Authorization": "Bearer change it"})
        with urllib.request.urlopen(request, context=trust, timeout=10) as answer:
            assert answer.status == 200
    assert path.stat().st_mode & 0o777 == 0o600
    with contextlib.closing(HTTPConnection("here")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(10)
        connection.sock.connect(str(path))
        connection.request("GET", "/api/v1/status", headers={"Host": "anything"})
        assert connection.getresponse().status == 200


@pytest.mark.usefixtures("master_only")
def test_reload_keeps_http_connections_unless_the_tokens_change(start_example: StartExample, tmp_path: Path) -> None:
    cluster = start_example(with_web(tmp_path))
    master = cluster.topology.directors[0]

    def reload(connection: HTTPConnection, token: str) -> int:
        connection.request("POST", "/api/v1/reload", headers={"Authorization": f"Bearer {token}", "Host": WEB_URL[7:]})
        answer = connection.getresponse()
        answer.read()
        return answer.status

    connection = connect(cluster, master)
    first = cluster.worker_pid(master, "web")
    assert [reload(connection, "change it") for _ in range(5)] == [200] * 5
    assert cluster.worker_pid(master, "web") == first
    (tmp_path / "token").write_text("changed\n")
    assert reload(connection, "change it") == 200
    wait_until(lambda: cluster.worker_pid(master, "web") != first, 10, "the web process is restarted with the new token")
    renewed = connect(cluster, master)
    assert reload(renewed, "change it") == 403
    renewed.close()
    assert reload(connect(cluster, master), "changed") == 200
