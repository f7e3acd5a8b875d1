"""No connection is lost when the master changes and both nodes are alive, including those that open during the change."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator

import pytest

from relevo.planes import registry
from tests.conftest import program
from tests.netns.master_change.rig import UNSYNCED_S, PartitionablePair, Setup, is_cut_off, without_reused_ports
from tests.support.site import family_of

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

RATE = {"ebpf": 300, "ipvs": 50}
HELD = 50
TCP_REPAIR, TCP_REPAIR_OFF_WITHOUT_PROBE = 19, -1
STEADY_S = 0.3
"""The time between two changes, in which connections open that the master has not synced."""
SETUPS = {
    "ebpf-nat-key": Setup(),
    "ebpf-dr": Setup(forwarding="DR", key=False),
    "ebpf-nat-no-instance": Setup(key=False, sync="lvs_sync_daemon front id 7"),
    "ebpf-dr-key-directors-vmac": Setup(forwarding="DR", directors=True, vmac=True),
    "ebpf-nat-key-ipv6": Setup(ipv6=True),
    "ebpf-nat-key-fwmark": Setup(fwmark=True),
    "ebpf-fullnat-key": Setup(forwarding="FULLNAT"),
    "ebpf-fullnat-key-ipv6": Setup(forwarding="FULLNAT", ipv6=True),
    "ipvs-nat": Setup(plane="ipvs", key=False, advert_s=0.5),
    "ipvs-dr": Setup(plane="ipvs", key=False, advert_s=0.5, forwarding="DR"),
}


@pytest.fixture(
    scope="module", params=[pytest.param(name, marks=() if name == "ebpf-nat-key" else pytest.mark.full) for name in SETUPS]
)
def rig(request: pytest.FixtureRequest, namespace_refusal: str) -> Iterator[PartitionablePair]:
    setup = SETUPS[request.param]
    if reason := namespace_refusal or registry.unavailable_reason(setup.plane):
        pytest.skip(f"{setup.plane}: {reason}")
    if setup.fwmark:
        program("nft")
    with PartitionablePair(setup) as created:
        created.start()
        yield created


def test_failover_preemption_and_stop_lose_no_connection(rig: PartitionablePair) -> None:
    changes = (
        rig.fail_over,
        rig.fail_over,
        rig.preempt_by_priority,
        rig.preempt_by_priority,
        rig.stop_master,
        rig.preempt_by_start,
    )
    with rig.loaded(RATE[rig.setup.plane], HELD) as result:
        for change in changes:
            time.sleep(STEADY_S)
            change()
    assert without_reused_ports(result.losses, rig.setup) == [], rig.logs()
    assert result.held == HELD
    assert result.completed > 0


@pytest.mark.alone
def test_end_of_a_partition_loses_no_connection_of_either_side(rig: PartitionablePair) -> None:
    """After so short a partition, the other master's table must arrive before TCP's first retransmission, within 0.2 s."""
    if not rig.setup.key:
        pytest.skip("only authenticated sync detects a partition")
    with rig.loaded(RATE[rig.setup.plane], HELD) as result:
        time.sleep(UNSYNCED_S[rig.setup.plane])
        cut_at = rig.partition(1.0)
    assert [loss for loss in result.losses if not is_cut_off(loss, [cut_at], UNSYNCED_S[rig.setup.plane])] == [], rig.logs()
    assert result.held == HELD


@pytest.mark.full
def test_connection_that_no_node_has_is_reset_after_a_takeover(rig: PartitionablePair) -> None:
    """The grace period is limited, so a client whose connection was lost in a crash still gets a reset."""
    with rig.hosts["client-a"].socket(family_of(rig.vip)) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)  # connects without a handshake
        sock.connect((rig.vip, 81))
        sock.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, TCP_REPAIR_OFF_WITHOUT_PROBE)
        sock.settimeout(30)
        rig.fail_over()
        sock.send(b"n")
        with pytest.raises(ConnectionResetError):
            sock.recv(1)
    rig.fail_over()
