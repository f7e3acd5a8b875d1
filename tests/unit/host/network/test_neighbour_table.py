"""Probing entries of the kernel's neighbour table."""

from __future__ import annotations

import subprocess

import pytest

from relevo.host.network.interfaces import Interfaces
from relevo.host.network.neighbour_table import NeighbourTable
from tests.conftest import program


@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces", "lone_host")
@pytest.mark.parametrize(
    ("address", "set_as", "becomes"), [("192.0.2.9", "reachable", "PROBE"), ("fe80::9", "permanent", "PERMANENT")]
)
def test_probe_affects_learnt_entries_but_not_static_ones(address: str, set_as: str, becomes: str) -> None:
    ip = program("ip")
    subprocess.run([ip, "addr", "add", "192.0.2.1/24", "dev", "eth0"], check=True)
    entry = [ip, "neigh", "replace", address, "lladdr", "02:00:00:00:00:09", "dev", "eth0", "nud", set_as]
    subprocess.run(entry, check=True)
    link = Interfaces().find("eth0", virtual=False)
    assert link is not None
    NeighbourTable().probe(link.index, address)
    shown = subprocess.run([ip, "neigh", "show", address], check=True, capture_output=True, text=True).stdout
    assert shown.split()[-1] == becomes
