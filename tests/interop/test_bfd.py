"""BFD at 10 ms with FRR's bfdd and with BIRD: a session comes up, stays, and its loss gives the addresses away at once.

Fifty packets must be missing: both programs run at normal priority, and a busy machine keeps them waiting for longer than five.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.lab.backends import Namespaces
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, Topology
from tests.netns.conftest import state_of, wait_for_state, wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

OURS, THEIRS = "192.168.6.251", "192.168.6.252"
CONF = f"""
bfd_instance gateway {{
    neighbor_ip {THEIRS}
    source_ip {OURS}
    min_rx 10
    min_tx 10
    multiplier 50
}}
vrrp_instance VI_1 {{
    state BACKUP
    interface eth0
    virtual_router_id 51
    priority 150
    version 3
    advert_int 0.1
    track_bfd {{
        gateway
    }}
    virtual_ipaddress {{
        192.168.6.240
    }}
}}
"""
BIRD = f"""
router id {THEIRS};
protocol device {{}}
protocol bfd {{
    interface "eth0" {{ min rx interval 10 ms; min tx interval 10 ms; idle tx interval 1 s; multiplier 50; }};
    neighbor {OURS} dev "eth0" local {THEIRS};
}}
"""
FRR = f"""
bfd
 peer {OURS} local-address {THEIRS} interface eth0
  detect-multiplier 50
  receive-interval 10
  transmit-interval 10
  no shutdown
 !
!
"""
STEADY_S = 5.0


class Neighbours:
    """A LAN with Relevo on one machine, and another program that speaks BFD on the other."""

    def __init__(self) -> None:
        self.ours, self.theirs = Host("director-1", OURS), Host("gateway", THEIRS)
        topology = Topology(IPv4Network("192.168.6.0/24"), [self.ours, self.theirs], [], Host("client", "192.168.6.250"))
        self.cluster = Cluster(topology, Namespaces())
        self._folder: Path | None = None
        self.ours.file = str(self.cluster.folder / "director.in.conf")
        Path(self.ours.file).write_text(CONF)
        self.ours.configuration = compile_text(CONF, self.ours.file).configuration

    def start_bird(self) -> None:
        bird = shutil.which("bird", path=f"{os.environ['PATH']}:/usr/sbin")
        if bird is None:
            pytest.skip("bird is not installed")
        conf = self.cluster.folder / "bird.conf"
        conf.write_text(BIRD)
        self._run("bird", [bird, "-f", "-c", str(conf), "-s", str(self.cluster.folder / "bird.ctl")])

    def start_frr(self) -> None:
        programs = Path("/usr/lib/frr")
        if not (programs / "bfdd").exists():
            pytest.skip("frr is not installed")
        folder = self._folder = Path(tempfile.mkdtemp(prefix="relevo-frr-"))  # of a user who may not enter the lab's
        (folder / "bfdd.conf").write_text(FRR)
        (folder / "zebra.conf").write_text("")
        for path in (folder, *folder.iterdir()):
            shutil.chown(path, "frr", "frr")
        shared = ["--vty_socket", str(folder), "-z", str(folder / "zserv"), "-P", "0", "--log", "stdout"]
        for name, more in (("zebra", []), ("bfdd", ["--bfdctl", str(folder / "bfdd.sock")])):
            files = ["-f", str(folder / f"{name}.conf"), "-i", str(folder / f"{name}.pid")]
            self._run(name, [str(programs / name), *files, *shared, *more])
            wait_until((folder / f"{name}.pid").exists, 10, f"{name} runs")

    def _run(self, name: str, argv: list[str]) -> None:
        key = name if name == "zebra" else self.theirs.name
        self.cluster.run_in(self.theirs, key, argv, self.cluster.folder / f"{name}.log")

    def close(self) -> None:
        self.cluster.close()
        if self._folder is not None:
            shutil.rmtree(self._folder)

    def session(self) -> str:
        (session,) = self.cluster.snapshot(self.ours).director.sessions
        return session.state


@pytest.fixture(params=["bird", "frr"])
def neighbours(request: pytest.FixtureRequest) -> Iterator[Neighbours]:
    made = Neighbours()
    try:
        made.cluster.start_director(made.ours)
        getattr(made, f"start_{request.param}")()
        yield made
    finally:
        made.close()


def test_a_session_comes_up_stays_and_its_loss_is_a_fault(neighbours: Neighbours) -> None:
    cluster, ours = neighbours.cluster, neighbours.ours
    wait_until(lambda: neighbours.session() == "UP", 15, f"the session is up\n{cluster.log_text(ours)}")
    wait_for_state(cluster, ours, "MASTER")
    entered = cluster.log_text(ours).count("Entering")
    time.sleep(STEADY_S)  # 500 intervals, in which nothing may happen
    assert cluster.log_text(ours).count("Entering") == entered
    assert cluster.snapshot(ours).director.refused_bfd == {}
    cluster.stage.set_link(neighbours.theirs, False)
    wait_until(lambda: state_of(cluster, ours) == "FAULT", 2, "the loss of the session is a fault")
    assert "bfd_instance gateway is down" in cluster.log_text(ours)
    cluster.stage.set_link(neighbours.theirs, True)
    wait_for_state(cluster, ours, "MASTER", 15)
