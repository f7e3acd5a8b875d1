"""Attaching the programs to interfaces that are added and removed."""

from __future__ import annotations

import errno
import socket
from itertools import product
from pathlib import Path

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from relevo.cli import stop
from relevo.host.network.netlink import NetlinkError
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import ServerEntry
from relevo.planes import registry
from relevo.planes.ebpf import attach, syscall
from relevo.planes.ebpf import attach as clsact
from relevo.planes.ebpf.select_interfaces import Device, devices
from tests.ebpf.rig import PORT, VIRTUAL, DirectorNetwork, Plane, running
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("ebpf")

BPF_LINK_DETACH = 34
ETH_P_IP = 0x0800
ARRIVAL_TIMEOUT_S = 10.0
FRAMES = 200
ADDRESS = "02:00:00:00:00:99"
FRAME = bytes(Ether(dst=ADDRESS) / IP(dst="10.99.0.1") / UDP(dport=9))


def index_of(network: DirectorNetwork, name: str) -> int:
    with network.inside("director"):
        return socket.if_nametoindex(name)


def add_interface(network: DirectorNetwork, name: str, options: str = "") -> int:
    """Create a veth pair, bring it up and return its index."""
    network.director.ip(
        f"link add name {name} up {options} address {ADDRESS} type veth peer name {name}-far", f"link set {name}-far up"
    )
    return index_of(network, name)


def is_attached(plane: Plane, name: str) -> bool:
    """Whether the programs count the frames that arrive on an interface.

    The kernel may process a frame after ``send`` has returned. A socket for one EtherType receives it after the programs.
    """
    before = sum(plane.reasons().values())
    with (
        plane.network.inside("director"),
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as far,
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as near,
    ):
        far.bind((f"{name}-far", 0))
        near.bind((name, ETH_P_IP))
        near.settimeout(ARRIVAL_TIMEOUT_S)
        for _ in range(FRAMES):
            far.send(FRAME)
            near.recv(len(FRAME))
    return sum(plane.reasons().values()) - before >= FRAMES


@pytest.mark.parametrize("restarted", [False, True], ids=["daemon-running", "daemon-stopped"])
def test_interface_recreated_with_the_same_index_gets_the_programs(network: DirectorNetwork, restarted: bool) -> None:
    with running(network, "recreated") as plane:
        index = add_interface(network, "recreated")
        plane.observe()
        assert is_attached(plane, "recreated")
        if restarted:
            plane._run(plane.plane.close)
        network.director.ip("link delete dev recreated")
        assert add_interface(network, "recreated", f"index {index}") == index
        assert not is_attached(plane, "recreated")
        plane.observe()
        assert is_attached(plane, "recreated")
        network.director.ip("link delete dev recreated")


def test_failed_interface_dump_keeps_the_programs_attached(network: DirectorNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    def changing() -> list[Device]:
        raise NetlinkError(errno.EAGAIN)

    with running(network, "storm") as plane:
        before = plane.plane.attachments()
        monkeypatch.setattr(attach, "devices", changing)
        plane.observe()
        assert plane.plane.attachments() == before != ()


def test_interfaces_beyond_the_map_capacity_are_served(network: DirectorNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container host may have thousands of veth interfaces whose peers are in other namespaces."""
    with running(network, "many") as plane:
        assert plane.plane._host is not None
        attacher = plane.plane._host.attacher

        def full(*_: object) -> None:
            raise OSError(7, "Argument list too long")

        for table in (attacher._devices, attacher._redirect_targets):
            monkeypatch.setattr(table, "update", full)
        add_interface(network, "one-more")
        plane.observe()
        assert is_attached(plane, "one-more")
        network.director.ip("link delete dev one-more")


def test_mac_address_of_an_xdp_interface_is_kept_up_to_date(network: DirectorNetwork) -> None:
    def stored_mac(plane: Plane) -> bytes:
        return plane.plane.open()[0].maps["devices"].lookup(index.to_bytes(4, "little"))[1:]

    with running(network, "addressed", hooks="xdp") as plane:
        index = index_of(network, "outside")
        for address in ("02:00:00:01:02:03", "02:00:00:04:05:06"):
            network.director.ip(f"link set outside address {address}")
            plane.observe()
            assert stored_mac(plane) == bytes.fromhex(address[9:].replace(":", ""))


def test_xdp_passes_container_traffic_to_tc(network: DirectorNetwork) -> None:
    """A container leaves its checksums to offload, and XDP would forward them incomplete."""
    key = ServiceKey(Protocol.UDP, Endpoint(VIRTUAL, PORT))
    with (
        running(network, "container", hooks="xdp") as plane,
        network.socket("client", socket.SOCK_DGRAM) as client,
        network.socket("client", socket.SOCK_DGRAM) as server,
    ):
        server.bind(("10.7.0.9", PORT))
        entry = ServerEntry(endpoint=Endpoint("10.7.0.9", PORT), forwarding=Forwarding.FULLNAT)
        plane.serve(key, entry)
        for _ in range(10):
            client.sendto(b"question", (VIRTUAL, PORT))
            assert server.recv(99) == b"question"
        plane.observe()
        (outside,) = (line for line in plane.plane.attachments() if line.startswith("outside"))
        assert outside.endswith("(XDP passes frames to TC because they have partial checksums)")


def test_nic_keeps_a_pass_through_xdp_program_until_the_next_start(
    network: DirectorNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some NICs reset their link when a program is detached, so a restart would interrupt traffic twice."""
    monkeypatch.setattr(attach, "is_nic", lambda name: True)

    def programs() -> dict[str, int]:
        with network.inside("director"):
            return {device.name: device.xdp_program for device in devices()}

    with running(network, "card", hooks="xdp") as plane:
        plane.observe()
        served = programs()["outside"]
        plane._run(plane.plane.remove)
        passing = programs()["outside"]
        assert 0 != passing != served
        assert not (plane.path / "maps").exists()
        plane.observe()
        assert programs()["outside"] not in (0, passing)
        monkeypatch.setattr(attach, "is_nic", lambda name: False)
        plane._run(plane.plane.remove)
        assert programs()["outside"] == 0


def test_hooks_tc_detaches_a_previous_xdp_program(network: DirectorNetwork) -> None:
    def has_xdp() -> bool:
        with network.inside("director"):
            return any(device.xdp_program for device in devices())

    with running(network, "previous-xdp", hooks="xdp") as plane:
        plane.observe()
        assert has_xdp()
        plane._run(plane.plane.close)
        plane.plane._hooks = "tc"
        plane.observe()
        assert not any("xdp" in line for line in plane.plane.attachments())
        wait_until(lambda: not has_xdp(), 30)  # the kernel frees a link shortly after its pin is removed


@pytest.fixture
def without_tcx(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a kernel older than Linux 6.6."""
    monkeypatch.setattr(attach, "TCX_INGRESS", 9999)


def is_filtered(network: DirectorNetwork, index: int) -> bool:
    with network.inside("director"):
        return clsact.PRIORITY in clsact.filter_priorities(index)


@pytest.mark.usefixtures("without_tcx")
def test_interface_added_to_a_bridge_loses_its_filter(network: DirectorNetwork) -> None:
    with running(network, "port") as plane:
        index = add_interface(network, "port")
        plane.observe()
        assert is_filtered(network, index)
        network.director.ip("link add name above type bridge", "link set dev port master above")
        plane.observe()
        assert not is_filtered(network, index)
        network.director.ip("link delete dev port")
        network.director.ip("link delete dev above")


@pytest.mark.usefixtures("without_tcx")
def test_stop_without_a_daemon_removes_only_its_own_filters(
    network: DirectorNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stop_without_daemon(plane: Plane) -> None:
        plane._run(plane.plane.close)
        monkeypatch.setattr(registry, "pin_directory", lambda _: plane.path)
        with network.inside("director"):
            assert stop._remove_leftovers(tmp_path)

    with running(network, "previous") as previous, running(network, "current") as current:
        index = index_of(network, "outside")
        previous.observe()
        current.observe()  # its filter replaces that of the first data plane
        stop_without_daemon(previous)
        assert is_filtered(network, index)
        stop_without_daemon(current)
        assert not is_filtered(network, index)


def detach(pin: Path) -> None:
    """Detach a link as ``bpftool link detach`` does. Its pin stays."""
    with syscall.opened(pin) as link:
        syscall.bpf(BPF_LINK_DETACH, syscall._LinkUpdateAttr(link_fd=link), "link detach")


def test_every_unpinned_or_detached_link_is_restored_and_reported(network: DirectorNetwork) -> None:
    def restored() -> list[str]:
        plane.observe()
        return [event.text for event in plane.plane.events() if event.restored]

    with running(network, "lost") as plane:
        pins = sorted((plane.path / "links").iterdir())
        if not pins:
            pytest.skip("this kernel has neither TCX nor netfilter links")
        for pin, lose in product(pins, (Path.unlink, detach)):
            assert restored() == []
            lose(pin)
            wait_until(restored, 30, f"{pin.name} is restored")  # the kernel releases an unpinned link a moment later
            assert sorted((plane.path / "links").iterdir()) == pins
        assert restored() == []


def test_interface_that_rejects_the_program_is_reported_until_it_is_attached(network: DirectorNetwork, monkeypatch) -> None:
    def reject(*_: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    def detached() -> list[str]:
        plane.observe()
        return [event.subject for event in plane.plane.events() if event.detached]

    with running(network, "rejects") as plane:
        with monkeypatch.context() as patch:
            patch.setattr(syscall, "link_create", reject)
            add_interface(network, "rejects")
            assert sorted(detached()) == sorted(detached()) == ["rejects", "rejects-far"]
        assert (detached(), is_attached(plane, "rejects")) == ([], True)
        network.director.ip("link delete dev rejects")
