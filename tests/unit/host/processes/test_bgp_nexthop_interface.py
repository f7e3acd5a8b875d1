"""The next-hop interface of BGP routes: its name is stable, and it starts in the down state."""

from __future__ import annotations

import os
import socket
from contextlib import closing

import pytest

from relevo.host.network.interfaces import Interfaces
from relevo.host.processes.bgp_nexthop_interface import DEVICE, PREFIX, Lifeline

pytestmark = [
    pytest.mark.namespaces,
    pytest.mark.usefixtures("lone_host"),
    pytest.mark.skipif(not os.access(DEVICE, os.W_OK), reason=f"{DEVICE} cannot be opened"),
]


def names() -> list[str]:
    return [name for _, name in socket.if_nameindex() if name.startswith(PREFIX)]


def test_name_is_stable_for_the_same_purpose() -> None:
    with closing(Lifeline("bird")) as first, closing(Lifeline("bird")) as second, closing(Lifeline("frr")) as other:
        assert sorted(names()) == sorted([first.name, second.name, other.name])
    assert names() == []
    with closing(Lifeline("bird")) as later:
        assert later.name == first.name


def test_interface_is_down_until_brought_up() -> None:
    with closing(Lifeline("bird")) as lifeline, closing(Interfaces()) as interfaces:
        for raised in (False, True):
            link = interfaces.find(lifeline.name)
            assert link is not None
            assert (link.raised, lifeline.is_up, link.neighbours) == (raised, raised, False)
            lifeline.raise_up()
