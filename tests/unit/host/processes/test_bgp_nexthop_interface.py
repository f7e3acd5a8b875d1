"""The interface on which BGP routes depend: its name stays, and it is down until somebody raises it."""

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


def test_the_next_interface_for_a_purpose_has_the_same_name() -> None:
    with closing(Lifeline("bird")) as first, closing(Lifeline("bird")) as second, closing(Lifeline("frr")) as other:
        assert sorted(names()) == sorted([first.name, second.name, other.name])
    assert names() == []
    with closing(Lifeline("bird")) as later:
        assert later.name == first.name


def test_it_is_down_until_it_is_raised() -> None:
    with closing(Lifeline("bird")) as lifeline, closing(Interfaces()) as interfaces:
        for raised in (False, True):
            link = interfaces.find(lifeline.name)
            assert link is not None
            assert (link.raised, lifeline.is_up, link.neighbours) == (raised, raised, False)
            lifeline.raise_up()
