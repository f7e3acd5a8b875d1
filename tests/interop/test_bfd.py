"""BFD at 10 ms against FRR's bfdd and BIRD: the session comes up and stays up, and its loss releases the VIPs immediately.

The detect multiplier is 50, because even an idle virtual machine can pause a program for more than five packets.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.interop.routing_daemons import RouterLab, program
from tests.netns.conftest import state_of, wait_for_state
from tests.support.waiting import wait_until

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


class BfdPeers(RouterLab):
    """A LAN with Relevo on one host and another BFD implementation on the other."""

    def start_bird(self) -> None:
        conf = self.cluster.directory / "bird.conf"
        conf.write_text(BIRD)
        argv = [program("bird"), "-f", "-c", str(conf), "-s", str(self.cluster.directory / "bird.ctl")]
        self.cluster.run_in(self.theirs, "bird", argv, self.cluster.directory / "bird.log")

    def start_frr(self) -> None:
        self.run_frr_daemon("bfdd", FRR, "--bfdctl", str(self.directory / "bfdd.sock"))

    def session(self) -> str:
        (session,) = self.cluster.snapshot(self.ours).vrrp.sessions
        return session.state


@pytest.fixture(params=["bird", "frr"])
def neighbours(request: pytest.FixtureRequest) -> Iterator[BfdPeers]:
    peers = BfdPeers(CONF)
    try:
        peers.cluster.start_director(peers.ours)
        getattr(peers, f"start_{request.param}")()
        yield peers
    finally:
        peers.close()


@pytest.mark.alone  # parallel tests can pause the neighbour for the detection time, and the session must then go down
def test_bfd_session_stays_up_and_its_loss_causes_fault_state(neighbours: BfdPeers) -> None:
    cluster, ours = neighbours.cluster, neighbours.ours
    wait_until(lambda: neighbours.session() == "UP", 15, f"the session is up\n{cluster.log_text(ours)}")
    wait_for_state(cluster, ours, "MASTER")
    transitions = cluster.log_text(ours).count("Entering")
    time.sleep(STEADY_S)  # 500 intervals without a state change
    log = cluster.log_text(ours)
    assert log.count("Entering") == transitions, log
    assert cluster.snapshot(ours).vrrp.refused_bfd == {}
    cluster.backend.set_link(neighbours.theirs, False)
    wait_until(lambda: state_of(cluster, ours) == "FAULT", 2, "the instance enters FAULT")
    assert "bfd_instance gateway is down" in cluster.log_text(ours)
    cluster.backend.set_link(neighbours.theirs, True)
    wait_for_state(cluster, ours, "MASTER", 15)
