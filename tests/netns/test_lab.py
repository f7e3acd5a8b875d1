"""``relevo lab up``, ``relevo lab exec`` and ``relevo lab drill`` as a user runs them, including cleanup."""

from __future__ import annotations

import contextlib
import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import urllib.request
from itertools import islice
from pathlib import Path

import pytest

from tests import processes
from tests.conftest import program
from tests.netns.conftest import FILES, StartExample, addresses_of, on_backends
from tests.netns.shared_clusters import EXAMPLES
from tests.scale import cell
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
ONE_MAIL_SERVER = """
global_defs {
    notification_email { admin@example.com }
    smtp_server 10.9.0.25
    smtp_alert
    webhook file:DIRECTORY/url
}
virtual_server 10.9.0.125 25 {
    lb_kind FULLNAT
    protocol TCP
    delay_loop 5
    quorum_down "/usr/bin/touch DIRECTORY/ran"
    real_server 10.9.0.25 25 { SMTP_CHECK { } }
}
"""
THREE_NETWORKS = """
global_defs {
    notification_email { admin@example.com }
    smtp_server 192.0.2.25
    lvs_sync_daemon eth2 outside
    lvs_sync_key file:/nonexistent/sync.key
    directors 172.16.0.1 172.16.0.2
    directors_key file:/nonexistent/sync.key
}
vrrp_sync_group both {
    group { outside inside }
    smtp_alert
}
vrrp_instance outside {
    interface eth0
    virtual_router_id 51
    priority PRIORITY
    smtp_alert
    virtual_ipaddress { 192.0.2.80/24 }
}
vrrp_instance inside {
    interface eth1
    virtual_router_id 52
    priority PRIORITY
    virtual_ipaddress { 10.0.0.1/24 }
}
virtual_server 192.0.2.80 80 {
    lb_algo wrr
    lb_kind NAT
    protocol TCP
    real_server 10.0.0.11 80 { TCP_CHECK { } }
    real_server 10.0.0.12 80 { TCP_CHECK { } }
}
"""


@pytest.fixture(params=["namespaces", "loopback"])
def stage_name(request: pytest.FixtureRequest, namespace_refusal: str) -> str:
    if request.param == "namespaces" and namespace_refusal:
        pytest.skip(f"no network namespaces: {namespace_refusal}")
    return request.param


def lab(*arguments: str, **options: object) -> subprocess.Popen[str]:
    """Start the lab with the default SIGINT handler, as from a terminal. A shell ignores SIGINT in background jobs."""
    argv = [sys.executable, "-m", "relevo", "lab", *arguments]
    options["preexec_fn"] = lambda: signal.signal(signal.SIGINT, signal.default_int_handler)
    return subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options)  # type: ignore[call-overload]


def drill(*arguments: str, status: int = 0) -> tuple[dict[str, str], str]:
    """Return the measurement of each step, and the standard error. With ``status`` 0, every step must pass."""
    process = lab("drill", "-j", *arguments)
    out, errors = process.communicate(timeout=240)
    assert process.returncode == status, out + errors
    steps = json.loads(out)
    assert all(step["passed"] for step in steps) is (status == 0), out
    return {step["step"]: step["measured"] for step in steps}, errors


def example(name: str) -> list[str]:
    return sorted(map(str, (EXAMPLES.parent / name).glob("*.conf")))


def children_of(pid: int) -> set[int]:
    """Return the process ids of all descendants of ``pid``."""
    parents = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                stat = (entry / "stat").read_text()
            except OSError:
                continue
            parents[int(entry.name)] = int(stat.rpartition(")")[2].split()[1])
    found: set[int] = set()
    while True:
        more = {p for p, parent in parents.items() if parent in found | {pid}} - found
        if not more:
            return found
        found |= more


def alive(pids: set[int]) -> set[int]:
    return set(filter(processes.alive, pids))


@pytest.mark.parametrize(
    ("stage_name", "number"),
    [
        pytest.param(stage, number, marks=cell(row, column))
        for row, stage in enumerate(("namespaces", "loopback"))
        for column, number in enumerate((signal.SIGKILL, signal.SIGINT, signal.SIGTERM))
    ],
    indirect=["stage_name"],
)
def test_lab_leaves_no_processes_or_files_after_a_signal(stage_name: str, number: signal.Signals) -> None:
    tmp_path = Path(tempfile.mkdtemp(prefix="r-"))  # short: paths of Unix sockets are limited
    process = lab("up", "--backend", stage_name, *FILES, env={**os.environ, "TMPDIR": str(tmp_path)})
    assert process.stdout is not None
    for line in process.stdout:
        if line.startswith("relevo status"):
            break
    wait_until(lambda: len(children_of(process.pid)) > 8, 10.0, "the lab hosts are running")
    descendants = children_of(process.pid)
    try:
        process.send_signal(number)
        process.wait(timeout=15)
        wait_until(lambda: not alive(descendants), 8.0, "every lab process exits")
    finally:
        for pid in (*alive(descendants), process.pid):  # a leftover process would disturb later tests
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    process.communicate()
    if number is not signal.SIGKILL:
        assert list(tmp_path.iterdir()) == [], "files were left"
    shutil.rmtree(tmp_path)


@pytest.mark.usefixtures("lone_host")  # a shared cluster on the loopback backend may have the same addresses
@pytest.mark.parametrize("stage_name", ["namespaces", pytest.param("loopback", marks=pytest.mark.full)], indirect=True)
def test_exec_reaches_the_vip_from_the_client(stage_name: str) -> None:
    """The example uses NAT, and the client's interface is on the network of the servers."""

    def execute(*arguments: str) -> tuple[int, str]:
        command = lab("exec", *arguments, env=environment)
        output = "".join(command.communicate(timeout=120))
        return command.returncode, output

    until_elected = ("-m2", "--retry", "30", "--retry-delay", "1", "--retry-all-errors")  # the VIP has no master at first
    curl = (program("curl"), "-sS", "--noproxy", "*", *until_elected)
    with tempfile.TemporaryDirectory(prefix="r-") as directory:  # short: paths of Unix sockets are limited
        environment = {**os.environ, "TMPDIR": directory}
        with lab("up", "--backend", stage_name, "--speed-up", "20", *FILES, env=environment) as process:
            try:
                url = next(line.split()[-1] for line in process.stderr if "relevo lab exec client curl" in line)
                status, page = execute("client", *curl, url)
                assert (status, "web-" in page) == (0, True), page
                status, output = execute("director-2", "--", "sh", "-c", 'test -S "$RELEVO_RUN_DIR/control.sock" && exit 7')
                assert (status, output) == (7, "")
                status, output = execute("web", "true")
                assert (status, "its hosts are director-1, director-2, " in output) == (1, True), output
            finally:
                process.kill()  # it leaves its directory behind
        status, output = execute("client", "true")
        assert (status, "no lab is running" in output) == (1, True), output


@pytest.mark.full
def test_drill_passes_when_directors_are_also_real_servers() -> None:
    measured, _ = drill(*example("three-nodes"))
    assert "3 nodes" in measured["start the servers and the nodes"]
    assert "director-1 100, director-2 100, director-3 100" in measured["web: balance 300 requests by weight"]


@pytest.mark.full
@pytest.mark.alone  # the BFD sessions of the lab end after 0.1 s, and parallel tests can pause BIRD for longer
@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces")
def test_drill_passes_with_bgp_ecmp() -> None:
    program("bird")
    measured, _ = drill(*example("bgp-ecmp"))
    assert {"crash a node", "reboot the crashed node", "drain another node (relevo failover bgp)"} <= measured.keys()


@pytest.mark.full
@pytest.mark.usefixtures("lone_host")  # a shared cluster on the loopback backend may have the same addresses
def test_drill_passes_with_client_server_and_heartbeat_networks(stage_name: str, tmp_path: Path) -> None:
    for priority in ("150", "100"):
        (tmp_path / priority).write_text(THREE_NETWORKS.replace("PRIORITY", priority))
    measured, errors = drill("--speed-up", "50", "--backend", stage_name, str(tmp_path / "150"), str(tmp_path / "100"))
    assert "A generated key replaces unreadable key files: /nonexistent/sync.key." in errors
    if stage_name == "namespaces":
        assert "networks 192.0.2.0/24 (eth0), 10.0.0.0/24 (eth1), 172.16.0.0/24 (eth2)" in errors
        assert measured["crash the master"].endswith(" 0 of 20 open connections lost")


def test_drill_with_one_mail_server_runs_no_scripts_or_webhooks(tmp_path: Path) -> None:
    """The only real server also receives the alerts. The loopback backend is used because it can reach this host."""
    with socket.create_server(("127.0.0.1", 0)) as chat:
        (tmp_path / "url").write_text(f"http://127.0.0.1:{chat.getsockname()[1]}/")
        (tmp_path / "url").chmod(0o600)
        (tmp_path / "conf").write_text(ONE_MAIL_SERVER.replace("DIRECTORY", str(tmp_path)))
        measured, errors = drill("--speed-up", "20", "--backend", "loopback", str(tmp_path / "conf"))
        assert not select.select([chat], [], [], 0)[0], "the webhook was called"
    assert measured["check the email alerts"].startswith("5 emails received")
    assert "Keywords ignored to keep the lab isolated: quorum_down, webhook." in errors
    assert not (tmp_path / "ran").exists()


@pytest.mark.full
def test_failed_step_fails_the_drill(tmp_path: Path) -> None:
    """The health checks fail because they expect a status that the servers never return."""
    text = Path(FILES[0]).read_text()
    text = text.replace("TCP_CHECK {", "HTTP_GET {\n url {\n path /\n status_code 404\n }\n", 1)
    file = tmp_path / "broken.conf"
    file.write_text(text)
    drill("--speed-up", "20", "--backend", "loopback", str(file), status=1)


@on_backends("namespaces")
def test_lab_dashboards_are_reachable_from_the_host_show_traffic_and_accept_the_printed_token(stage_name: str) -> None:
    process = lab("up", "--web", "--backend", stage_name, *FILES)
    assert process.stdout is not None
    try:
        token = next(line for line in process.stdout if "dashboard" in line).partition("token for the dashboards: ")[2].strip()
        assert token
        found = (re.match(r"dashboard of (\S+): (http://127\.0\.0\.1:\d+/)", line) for line in process.stdout)
        addresses = dict(each.groups() for each in islice(filter(None, found), 2))
        for number, address in enumerate(addresses.values(), 1):
            with urllib.request.urlopen(address, timeout=10) as answer:
                assert f"LVS_EXAMPLE_0{number}" in answer.read().decode()

        def connections() -> int:
            with urllib.request.urlopen(addresses["director-1"] + "api/v1/servers?counters=true", timeout=10) as answer:
                return sum(server["counters"]["connections"] for server in json.load(answer)["servers"])

        wait_until(lambda: connections() > 0, 30.0, "the master counts the client's requests")
        for address in addresses.values():
            with urllib.request.urlopen(address + "api/v1/servers", timeout=10) as answer:
                server = json.load(answer)["servers"][0]["name"]
            drain = json.dumps({"service": "all", "server": server, "mode": "drain"}).encode()
            request = urllib.request.Request(address + "api/v1/server", drain, {"Authorization": f"Bearer {token}"})
            with urllib.request.urlopen(request, timeout=10) as answer:
                assert [each["mode"] for each in json.load(answer)["servers"]] == ["drain"]
    finally:
        process.terminate()
        process.communicate(timeout=60)


@pytest.mark.usefixtures("master_only")
def test_crashed_host_has_no_vip(start_example: StartExample) -> None:
    """Otherwise its kernel would answer for the VIPs until the daemon restarts, and the peer would report a conflict."""
    cluster = start_example()
    master = cluster.topology.directors[0]
    assert "192.168.6.240" in addresses_of(cluster, master)
    cluster.crash_director(master)
    assert "192.168.6.240" not in addresses_of(cluster, master)
