"""The next-hop interface of BGP routes: its name is stable, and it starts in the down state."""

from __future__ import annotations

import os
import socket
from contextlib import closing

import pytest

from relevo.host.network.interfaces import Interfaces
from relevo.host.processes.bgp_nexthop_interface import DEVICE, PREFIX, NextHopInterface

pytestmark = [
    pytest.mark.namespaces,
    pytest.mark.usefixtures("lone_host"),
    pytest.mark.skipif(not os.access(DEVICE, os.W_OK), reason=f"{DEVICE} cannot be opened"),
]


def names() -> list[str]:
    return [name for _, name in socket.if_nameindex() if name.startswith(PREFIX)]


def test_name_is_stable_for_the_same_purpose() -> None:
    with (
        closing(NextHopInterface("bird")) as first,
        closing(NextHopInterface("bird")) as second,
        closing(NextHopInterface("frr")) as other,
    ):
        assert sorted(names()) == sorted([first.name, second.name, other.name])
    assert names() == []
    with closing(NextHopInterface("bird")) as later:
        assert later.name == first.name


def test_interface_is_down_until_brought_up() -> None:
    with closing(NextHopInterface("bird")) as nexthop, closing(Interfaces()) as interfaces:
        for admin_up in (False, True):
            link = interfaces.find(nexthop.name)
            assert link is not None
            assert (link.raised, nexthop.is_up, link.neighbours) == (admin_up, admin_up, False)
            nexthop.bring_up()
