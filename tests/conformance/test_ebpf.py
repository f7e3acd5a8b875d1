"""The conformance suite on the eBPF data plane, with real packets between namespaces."""

from __future__ import annotations

import asyncio
import fcntl
import socket
import struct
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.model import Endpoint, Forwarding
from relevo.model.service_table import (
    ConnectionFilter,
)
from relevo.planes.ebpf import loopback_sysctls as forwarding
from relevo.planes.interface import Refused
from tests.conformance.ebpf_director import Director, director, host, loaded_programs
from tests.conformance.ending import KernelEndingSuite
from tests.conformance.host_setups import HostSuite
from tests.conformance.packet_links import PacketAdapter
from tests.conformance.selftest import DATA, SelftestNetwork, SelftestSuite
from tests.conformance.suite import PlaneSuite
from tests.ebpf.rig import DirectorNetwork, Plane, Servers, running
from tests.support.waiting import wait_until

__all__ = ["director", "host", "loaded_programs"]

pytestmark = pytest.mark.usefixtures("ebpf")


class EbpfAdapter(PacketAdapter):
    """Adapter for the data plane of ``tests.ebpf.rig``."""

    def remove_connections(self, client: Endpoint) -> None:
        self.drop(ConnectionFilter(client=client.address, client_port=client.port))


@pytest.fixture(scope="module")
def loaded(network: DirectorNetwork) -> Iterator[Plane]:
    with running(network, "conformance") as plane:
        yield plane


class TestEbpfPlane(PlaneSuite):
    """The suite with packets that the kernel's network stack generates."""

    @pytest.fixture
    def plane(self, network: DirectorNetwork, loaded: Plane, servers: Servers) -> Iterator[EbpfAdapter]:
        adapter = EbpfAdapter(network, loaded.plane, servers)
        yield adapter
        for link in adapter.links:
            link.socket.close()
        servers.release()
        loaded.clear()
        wait_until(lambda: not loaded.connections(), 5, "the table is empty")


class TestEbpfHosts(HostSuite):
    """The common host setups."""

    plane = "ebpf"


class TestEbpfEnding(KernelEndingSuite):
    """The resets to both ends."""

    def test_table_can_change_while_connections_are_dropped(self, rig, monkeypatch):
        monkeypatch.setattr("relevo.planes.ebpf.plane.STEP_ENTRIES", 1)
        rig.use(Forwarding.NAT)
        service, plane = rig.add_service(), rig.director.plane
        sessions = [rig.connect(service) for _ in range(3)]

        async def drop_and_apply():
            dropping = asyncio.create_task(plane.drop(ConnectionFilter()))
            await asyncio.sleep(0)  # it takes the lock first
            await plane.apply([])
            assert not dropping.done()
            assert await dropping == len(sessions)

        rig.director._run(drop_and_apply)

    def test_drop_on_a_backup_node_resets_nothing(self, rig):
        rig.use(Forwarding.NAT)
        service, plane = rig.add_service(), rig.director.plane
        rig.connect(service)
        rig.director._run(lambda: plane.set_local(frozenset(), frozenset([service.key.endpoint.address])))
        assert rig.director.drop(ConnectionFilter()) == 1
        assert rig.director._run(plane.ended_connections) == []


class TestEbpfSelftest(SelftestSuite):
    """The kernel's selftest scenarios. This data plane needs IP forwarding for none of them."""

    @pytest.fixture
    def apply(self, director: Director) -> Callable[..., list[Refused]]:
        return director.apply

    @pytest.mark.parametrize("forwarding", [0, 1])
    def test_lo_forwarding_is_enabled_for_families_in_use_and_restored(
        self, topology: SelftestNetwork, director: Director, forwarding: int
    ) -> None:
        before = [str(forwarding)] * 2
        topology.set_forwarding(forwarding)
        self.serve(director.apply, 4, Forwarding.NAT)
        assert director.lo_forwarding() == ["1", before[1]]
        self.serve(director.apply, 6, Forwarding.NAT)
        assert director.lo_forwarding() == ["1", "1"]
        director._run(director.plane.remove)
        assert director.lo_forwarding() == before

    def test_forwarding_turned_off_later_is_detected(self, topology: SelftestNetwork, director: Director) -> None:
        topology.set_forwarding(1)
        topology.add_vip_to_server()
        self.serve(director.apply, 4, Forwarding.DR)
        topology.set_forwarding(0)
        director.observe()  # as the daemon does every few seconds
        assert topology.send(4) == DATA

    def test_ipv6_forwarding_is_not_enabled_if_it_would_delete_ra_routes(
        self, topology: SelftestNetwork, director: Director
    ) -> None:
        """The kernel deletes routes from router advertisements when any interface starts to forward IPv6."""
        topology.set_forwarding(0)
        with topology.director.inside():
            add_ra_route("veth10", "fd00:a::9")
        self.serve(director.apply, 6, Forwarding.NAT)
        (notice,) = director.events()
        assert "would delete the routes learned from router advertisements on veth10" in notice
        assert director.lo_forwarding() == ["0", "0"]
        director.observe()
        assert director.events() == [notice], "the problem must be reported for as long as it lasts"
        topology.director.set_sysctls({"ipv6/conf/veth10/accept_ra": 2})
        director.observe()
        assert director.lo_forwarding() == ["0", "1"]
        with topology.director.inside():
            assert "veth10" in [line.split()[-1] for line in Path("/proc/thread-self/net/ipv6_route").read_text().splitlines()]
            assert forwarding.interface_with_ra_route() == ""


def add_ra_route(interface: str, gateway: str) -> None:
    """Add a default route as if from a router advertisement. Netlink cannot set that flag, but the older ioctl can."""
    add_route, up, by_gateway = 0x890B, 0x1, 0x2
    flags = up | by_gateway | forwarding.RTF_DEFAULT | forwarding.RTF_ADDRCONF
    request = struct.pack(
        "16s16s16sIHHIQIi",
        bytes(16),
        bytes(16),
        socket.inet_pton(socket.AF_INET6, gateway),
        0,
        0,
        0,
        1024,
        0,
        flags,
        socket.if_nametoindex(interface),
    )
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, add_route, request)
