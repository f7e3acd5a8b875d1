"""The benchmarks are run by hand: here they are at least built."""

from __future__ import annotations

import pytest
from bench.rig import SERVERS, Rig
from bench.xdp_live_frames import compiled


def test_the_rig_joins_client_director_and_servers(namespaces: None) -> None:
    rig = Rig(big=False)
    try:
        assert all(rig.ask("client", ["ip", "route", "get", address]) for address in SERVERS)
    finally:
        rig.close()


@pytest.mark.parametrize("program", ["xdp_packet_cost", "traffic"])
def test_the_programs_are_compiled(ebpf: None, program: str) -> None:
    compiled(program).unlink()
