"""Plan twenty changes to the master's configuration and apply each under traffic. No disruptive change may be predicted harmless.

Clients hold connections to both servers and open new ones while the test watches both directors. ``relevo reload --rollback``
reverts each change. ``pytest -s`` prints a table of the predicted and the observed impact.
"""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from tests.netns.conftest import addresses_of, build, run_all
from tests.netns.example_cluster import VIP, use_external_client_address
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.full]

WATCHED_S = 6.0
"""Longer than both the master down interval and the time that a health check takes to fail."""
HELD = 4
NO_IMPACT, DISRUPTIVE, UNKNOWN_IMPACT = "No client impact", "Clients would be affected", "Client impact unknown"

SECOND = "real_server 192.168.6.5 80 { weight 1\n HTTP_GET { url { path / } } }"
FILE = f"""
global_defs {{
    router_id NAME
    data_plane PLANE
    script_user root
    enable_script_security
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 51
    priority PRIORITY
    advert_int 1
    virtual_ipaddress {{ {VIP} }}
}}
virtual_server {VIP} 80 {{
    lb_algo wrr
    lb_kind NAT
    protocol TCP
    delay_loop 1
    delay_before_retry 1
    real_server 192.168.6.4 80 {{ weight 1\n HTTP_GET {{ url {{ path / }} }} }}
    {SECOND}
}}
"""
SCRIPT = "vrrp_script s { script /bin/false }\nvrrp_instance VI_1 {\n track_script { s }\n"


class Change(NamedTuple):
    """An edit, the plan's expected summary and detail text, and whether the edit affects clients or the peer."""

    name: str
    old: str
    new: str
    summary: str
    detail: str
    disruptive: bool = False


CHANGES = (
    Change("a comment", "lb_kind NAT", "lb_kind NAT # as ever", NO_IMPACT, "0 changes"),
    Change("router_id", "router_id one", "router_id paris", NO_IMPACT, "clients are not affected"),
    Change("recipients", "script_user", "notification_email { a@example.com }\n script_user", NO_IMPACT, "a@example.com"),
    Change("priority 150 → 200", "priority 150", "priority 200", NO_IMPACT, "does not move the VIPs away from this node"),
    Change("weights 1 → 3", "weight 1", "weight 3", NO_IMPACT, "no connections are dropped"),
    Change("lb_algo wrr → lc", "lb_algo wrr", "lb_algo lc", NO_IMPACT, "no connections are dropped"),
    Change("one weight 1 → 0", SECOND, SECOND.replace("weight 1", "weight 0"), NO_IMPACT, "no connections are dropped"),
    Change("a path that exists", "path /", "path /health", NO_IMPACT, "trial check passed"),
    Change("quorum 2, of 2", "protocol TCP", "protocol TCP\n quorum 2", NO_IMPACT, "no connections are dropped"),
    Change("priority 150 → 120", "priority 150", "priority 120", UNKNOWN_IMPACT, "if a backup has a priority above 120"),
    Change("priority 150 → 90", "priority 150", "priority 90", UNKNOWN_IMPACT, "drops established connections", disruptive=True),
    Change(
        "auth_pass",
        "advert_int 1",
        "authentication { auth_type PASS\n auth_pass x }",
        UNKNOWN_IMPACT,
        "auth_pass",
        disruptive=True,
    ),
    Change(
        "advert_int 1 → 5", "advert_int 1", "advert_int 5", UNKNOWN_IMPACT, "advert_int must match on all nodes", disruptive=True
    ),
    Change("lb_kind NAT → DR", "lb_kind NAT", "lb_kind DR", UNKNOWN_IMPACT, "VIP without answering ARP", disruptive=True),
    Change("a script that fails", "vrrp_instance VI_1 {", SCRIPT, UNKNOWN_IMPACT, "result may cause a failover", disruptive=True),
    Change(
        "virtual_router_id",
        "router_id 51",
        "router_id 52",
        DISRUPTIVE,
        "virtual_router_id must match on all nodes",
        disruptive=True,
    ),
    Change(
        "a page that fails", "path /", "path /\n status_code 204", DISRUPTIVE, "all of its real servers fail", disruptive=True
    ),
    Change("all weights 1 → 0", "weight 1", "weight 0", DISRUPTIVE, "lost with weight 0", disruptive=True),
    Change("a server is removed", SECOND, "", DISRUPTIVE, "192.168.6.5", disruptive=True),
    Change("port 80 → 81", f"{VIP} 80", f"{VIP} 81", DISRUPTIVE, "this node stops serving the virtual server", disruptive=True),
)


class MeasuredImpact(NamedTuple):
    """The observed impact on clients, and the sequence of nodes that held the VIP."""

    lost: int
    failed: int
    opened: int
    masters: tuple[str, ...]

    @property
    def disruptive(self) -> bool:
        return bool(self.lost or self.failed or self.masters != ("one",))


class ImpactProbe:
    """Measures what a change of the first director's configuration does to the client of a lab."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.master = cluster.topology.directors[0]
        self.file = Path(cluster.snapshot(self.master).file)

    def relevo(self, *words: str) -> str:
        argv = [sys.executable, "-m", "relevo", *words, "--run-dir", str(self.cluster.run_dir(self.master))]
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        assert done.returncode == (7 if "would stop working" in done.stdout else 0), done.stdout
        return done.stdout

    def connect(self) -> socket.socket | None:
        """Return a connection on which a server has responded, or ``None``."""
        with self.cluster.backend.inside(self.cluster.topology.client):
            sock = socket.socket()
        sock.settimeout(1.5)
        if sock.connect_ex((VIP, 80)) == 0 and responds(sock):
            return sock
        sock.close()
        return None

    def serves(self) -> bool:
        sock = self.connect()
        if sock is not None:
            sock.close()
        return sock is not None

    def masters(self) -> str:
        directors = zip(("one", "two"), self.cluster.topology.directors, strict=True)
        return "+".join(name for name, director in directors if VIP in addresses_of(self.cluster, director)) or "none"

    def is_in_initial_state(self) -> bool:
        services = self.cluster.snapshot(self.master).balancer.services
        in_service = [server for service in services for server in service.servers if server.gets_connections]
        return len(in_service) == 2 and self.masters() == "one" and self.serves()

    def reload_under_traffic(self) -> MeasuredImpact:
        held = [sock for _ in range(HELD) if (sock := self.connect()) is not None]
        assert len(held) == HELD
        argv = [sys.executable, "-m", "relevo", "reload", "--run-dir", str(self.cluster.run_dir(self.master))]
        alive, results, masters, ends = held, [], [self.masters()], float("inf")
        with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as reload:
            while time.monotonic() < ends:
                if reload.poll() is not None:
                    ends = min(ends, time.monotonic() + WATCHED_S)
                results.append(self.serves())
                alive = [sock for sock in alive if responds(sock)]
                if (now := self.masters()) != masters[-1]:
                    masters.append(now)
                time.sleep(0.05)  # limits the request rate
        assert reload.returncode == 0
        for sock in held:
            sock.close()
        return MeasuredImpact(HELD - len(alive), results.count(False), len(results), tuple(masters))


def responds(sock: socket.socket) -> bool:
    try:
        sock.sendall(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n")
        return b"200 OK" in sock.recv(65536)
    except OSError:
        return False


@pytest.fixture(params=["auto", "proxy"])
def probe(request: pytest.FixtureRequest, tmp_path: Path, namespaces: None) -> Iterator[ImpactProbe]:
    for name, priority in (("one", "150"), ("two", "100")):
        (tmp_path / name).write_text(FILE.replace("NAME", name).replace("PRIORITY", priority).replace("PLANE", request.param))
    with build(NamespaceBackend(), (str(tmp_path / "one"), str(tmp_path / "two")), speed_up=1.0) as cluster:
        use_external_client_address(run_all(cluster))
        yield ImpactProbe(cluster)


def test_no_disruptive_change_is_predicted_to_be_harmless(probe: ImpactProbe) -> None:
    original, wrong = probe.file.read_text(), []
    # The impact of the other changes depends on the data plane; the harmless ones are harmless on all.
    relayed = probe.cluster.snapshot(probe.master).balancer.plane == "proxy"
    for change in (change for change in CHANGES if change.summary == NO_IMPACT or not relayed):
        wait_until(probe.is_in_initial_state, 30.0, f"the initial state is restored before: {change.name}")
        assert change.old in original
        probe.file.write_text(original.replace(change.old, change.new))
        plan = probe.relevo("plan")
        impact = probe.reload_under_traffic()
        summary = plan.splitlines()[0]
        clients = (
            f"{impact.lost} of {HELD} held lost | {impact.failed} of {impact.opened} new failed | {' → '.join(impact.masters)}"
        )
        sys.stdout.write(f"| {change.name} | {summary} | {clients} |\n")
        assert not (NO_IMPACT in summary and impact.disruptive), f"{change.name}: {impact}\n{plan}"
        # The plan is more certain if the master has preempted its peer and so has the peer's priority, and for lb_kind on the
        # ebpf data plane.
        is_more_certain = change.name.startswith(("priority", "lb_kind")) and change.disruptive and DISRUPTIVE in summary
        if (
            not (change.summary in summary or is_more_certain)
            or change.detail not in plan
            or impact.disruptive != change.disruptive
        ):
            wrong.append(f"{change.name}: {impact}\n{plan}")
        if "0 changes" not in summary:
            probe.relevo("reload", "--rollback")
            assert probe.relevo("plan", "--rollback").startswith("0 changes")
    assert not wrong, "\n".join(wrong)
