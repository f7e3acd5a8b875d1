"""Our filter of traffic control among those of other tools."""

from __future__ import annotations

import socket
import subprocess

import pytest

from relevo.planes.ebpf import attach
from tests.conftest import program

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("ebpf", "lone_host")]


def test_only_our_filter_is_removed() -> None:
    index = socket.if_nametoindex("eth0")
    with pytest.raises(OSError, match="filter: "):
        attach.add_filter(index, 9999)  # no program has this descriptor; the qdisc is made before
    for priority in (7, attach.PRIORITY):
        words = f"filter add dev eth0 ingress prio {priority} bpf bytecode".split()
        subprocess.run([program("tc"), *words, "1,6 0 0 0"], check=True)  # a classic program: return 0
    assert attach.filters(index) == {7, attach.PRIORITY}
    for _ in range(2):  # what is gone already is no error
        attach.remove_filter(index)
        assert attach.filters(index) == {7}
