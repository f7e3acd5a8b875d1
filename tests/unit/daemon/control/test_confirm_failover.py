"""A planned failover succeeds only if another node is master of every member afterwards."""

from __future__ import annotations

import asyncio
from itertools import chain, repeat
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from relevo.daemon.control.confirm_failover import confirm_moved, require_successor
from relevo.errors import ControlError
from relevo.model.reason import Reason, ReasonKind
from relevo.observe.snapshot import GroupSnapshot, VrrpSnapshot
from tests.unit.observe.snapshots import PEER, instance, node

GROUP = GroupSnapshot(name="G", state="BACKUP", members=("V", "W"))
FOLLOWS = {"state": "BACKUP", "master_address": "192.0.2.2"}
ANNOUNCED = FOLLOWS | {"master_hardware_address": "02:00:00:00:00:02"}


def confirm(*states_of_w, peer=PEER):
    """Confirm a failover of V, whose new master has announced the VIPs, while W passes through these states."""
    states = chain(states_of_w, repeat(states_of_w[-1]))

    async def snapshot():
        by_name = {"V": ANNOUNCED, "W": next(states), "ALONE": {}}
        instances = tuple(instance(name=name, advert_interval_s=0.2, **state) for name, state in by_name.items())
        return node(vrrp=VrrpSnapshot(instances=instances, groups=(GROUP,)), balancer={"directors": (PEER, peer)})

    return [
        (moved.name, moved.describe_master()) for moved in asyncio.run(confirm_moved(SimpleNamespace(snapshot=snapshot), "V"))
    ]


@pytest.mark.parametrize("states", [(ANNOUNCED,), (FOLLOWS,), ({"state": "BACKUP", "master_address": ""}, ANNOUNCED)])
def test_every_member_of_the_group_is_reported_with_its_new_master(states):
    assert confirm(*states) == [("V", "192.0.2.2"), ("W", "192.0.2.2")]


@pytest.mark.parametrize("known_by", [{"address": "192.0.2.2"}, {"address": "10.99.0.2", "masters": ("V", "W")}])
def test_new_master_is_named_by_its_hellos(known_by):
    assert confirm(ANNOUNCED, peer=replace(PEER, name="lb2", **known_by))[0] == ("V", "lb2 (192.0.2.2)")


def test_failover_is_refused_if_no_peer_can_take_over_another_member_of_the_group():
    cut_off = instance(name="W", no_successor=Reason(ReasonKind.PEER_CUT_OFF, ("192.0.2.2", "eth1")))
    snapshot = node(vrrp=VrrpSnapshot(instances=(instance(name="V"), cut_off, instance(name="ALONE")), groups=(GROUP,)))
    require_successor(snapshot, "ALONE")
    with pytest.raises(ControlError, match=r"cannot fail over W: peer 192\.0\.2\.2 is unreachable on eth1"):
        require_successor(snapshot, "V")


@pytest.mark.parametrize("last", [{"state": "MASTER"}, {"state": "FAULT"}, {"state": "BACKUP", "master_address": ""}])
def test_failover_fails_if_a_member_ends_without_another_master(last):
    with pytest.raises(ControlError, match=f"failover of W did not leave another node as master: .* state {last['state']}"):
        confirm(FOLLOWS, last)
