"""Relevo's tc filter coexists with the filters of other tools."""

from __future__ import annotations

import socket
import subprocess

import pytest

from relevo.planes.ebpf import attach
from tests.conftest import program

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("ebpf", "lone_host")]


def test_remove_filter_keeps_other_filters() -> None:
    index = socket.if_nametoindex("eth0")
    with pytest.raises(OSError, match="cannot add the tc filter: "):
        attach.add_filter(index, 9999)  # an invalid descriptor; this only creates the qdisc
    for priority in (7, attach.PRIORITY):
        words = f"filter add dev eth0 ingress prio {priority} bpf bytecode".split()
        subprocess.run([program("tc"), *words, "1,6 0 0 0"], check=True)  # a classic BPF program: return 0
    assert attach.filter_priorities(index) == {7, attach.PRIORITY}
    for _ in range(2):  # removing a missing filter is not an error
        attach.remove_filter(index)
        assert attach.filter_priorities(index) == {7}
