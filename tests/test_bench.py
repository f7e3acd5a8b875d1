"""The benchmarks are run manually. These tests only check that their network and their BPF programs can be built."""

from __future__ import annotations

import pytest
from bench.rig import SERVERS, RoutedNetwork
from bench.xdp_live_frames import compile_bpf


def test_rig_client_has_routes_to_the_servers(namespaces: None) -> None:
    rig = RoutedNetwork(big=False)
    try:
        assert all(rig.run("client", ["ip", "route", "get", address]) for address in SERVERS)
    finally:
        rig.close()


@pytest.mark.parametrize("program", ["xdp_packet_cost", "traffic", "sustained/receivers"])
def test_bpf_programs_compile(ebpf: None, program: str) -> None:
    compile_bpf(program).unlink()
