"""BFD at 10 ms against FRR's bfdd and BIRD: the session comes up and stays up, and its loss releases the VIPs immediately.

The detect multiplier is 50, because even an idle virtual machine can pause a program for more than five packets.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.interop.routing_daemons import NODE, ROUTER, RouterSite

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

CONF = f"""
bfd_instance gateway {{
    neighbor_ip {ROUTER}
    source_ip {NODE}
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
        192.0.2.80
    }}
}}
"""
BIRD = f"""
router id {ROUTER};
protocol device {{}}
protocol bfd {{
    interface "eth0" {{ min rx interval 10 ms; min tx interval 10 ms; idle tx interval 1 s; multiplier 50; }};
    neighbor {NODE} dev "eth0" local {ROUTER};
}}
"""
FRR = f"""
bfd
 peer {NODE} local-address {ROUTER} interface eth0
  detect-multiplier 50
  receive-interval 10
  transmit-interval 10
  no shutdown
 !
!
"""
STEADY_S = 5.0


@pytest.fixture(params=["bird", "frr"])
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RouterSite]:
    with RouterSite(tmp_path) as site:
        site.start_node(CONF)
        if request.param == "bird":
            site.router.start_bird(BIRD)
        else:
            site.router.start_frr(bfdd=FRR)
        yield site


@pytest.mark.alone  # parallel tests can pause the neighbour for the detection time, and the session must then go down
def test_bfd_session_stays_up_and_its_loss_causes_fault_state(site: RouterSite) -> None:
    node = site.node
    node.wait_for(lambda snapshot: [session.state for session in snapshot.vrrp.sessions] == ["UP"], 15)
    node.wait_for_state("MASTER", 10)
    transitions = node.log().count("Entering")
    time.sleep(STEADY_S)  # 500 intervals without a state change
    log = node.log()
    assert log.count("Entering") == transitions, log
    assert node.snapshot().vrrp.refused_bfd == {}
    site.set_router_carrier(False)
    node.wait_for_state("FAULT", 2)
    assert "bfd_instance gateway is down" in node.log()
    site.set_router_carrier(True)
    node.wait_for_state("MASTER", 15)
