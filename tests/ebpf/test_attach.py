"""Interfaces that come and go: the programs see what arrives at each."""

from __future__ import annotations

import errno
import socket

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from relevo.cli import stop
from relevo.host.network.netlink import NetlinkError
from relevo.lab.namespaces import bring_up, index_of, netlink
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes import registry
from relevo.planes.ebpf import attach
from relevo.planes.ebpf import attach as clsact
from relevo.planes.ebpf.devices import Device, devices
from tests.ebpf.rig import PORT, VIRTUAL, Network, Plane, running
from tests.unit.in_process_daemon import until

pytestmark = pytest.mark.usefixtures("ebpf")

FRAMES = 200
ADDRESS = "02:00:00:00:00:99"
FRAME = bytes(Ether(dst=ADDRESS) / IP(dst="10.99.0.1") / UDP(dport=9))


def make(network: Network, name: str, index: int = 0) -> int:
    """Make an interface on a cable of its own, and bring it up; return its index, which may be given."""
    with network.inside("director"), netlink() as ip:
        ip.link(
            "add",
            ifname=name,
            address=ADDRESS,
            kind="veth",
            peer={"ifname": f"{name}-far"},
            **({"index": index} if index else {}),
        )
        for end in (name, f"{name}-far"):
            bring_up(ip, end)
        return index_of(ip, name)


def remove(network: Network, name: str) -> None:
    with network.inside("director"), netlink() as ip:
        ip.link("del", index=index_of(ip, name))


def sees(plane: Plane, name: str) -> bool:
    """Whether the programs count what arrives at an interface."""
    before = sum(plane.reasons().values())
    with plane.network.inside("director"), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as far:
        far.bind((f"{name}-far", 0))
        for _ in range(FRAMES):
            far.send(FRAME)
    return sum(plane.reasons().values()) - before >= FRAMES


@pytest.mark.parametrize("restarted", [False, True], ids=["while-it-runs", "while-it-is-away"])
def test_an_interface_that_is_made_anew_with_its_former_index_gets_the_programs(network: Network, restarted: bool) -> None:
    with running(network, "anew") as plane:
        index = make(network, "anew")
        plane.observe()
        assert sees(plane, "anew")
        if restarted:
            plane._run(plane.plane.close)
        remove(network, "anew")
        assert make(network, "anew", index) == index
        assert not sees(plane, "anew")
        plane.observe()
        assert sees(plane, "anew")
        remove(network, "anew")


def test_interfaces_that_change_too_fast_to_be_listed_lose_no_program(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    def changing() -> list[Device]:
        raise NetlinkError(errno.EAGAIN)

    with running(network, "storm") as plane:
        before = plane.plane.attachments()
        monkeypatch.setattr(attach, "devices", changing)
        plane.observe()
        assert plane.plane.attachments() == before != ()


def test_more_interfaces_than_a_table_has_room_for_are_served(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    """A container host may have thousands, each of whose other end is elsewhere."""
    with running(network, "many") as plane:
        assert plane.plane._surroundings is not None
        attacher = plane.plane._surroundings.attacher

        def full(*_: object) -> None:
            raise OSError(7, "Argument list too long")

        for table in (attacher._devices, attacher._exits):
            monkeypatch.setattr(table, "update", full)
        make(network, "one-more")
        plane.observe()
        assert sees(plane, "one-more")
        remove(network, "one-more")


def test_the_programs_know_the_address_of_an_interface_with_xdp(network: Network) -> None:
    def known(plane: Plane) -> bytes:
        return plane.plane.open()[0].maps["devices"].lookup(index.to_bytes(4, "little"))[1:]

    with running(network, "addressed", hooks="xdp") as plane:
        with network.inside("director"), netlink() as ip:
            index = index_of(ip, "outside")
        for address in ("02:00:00:01:02:03", "02:00:00:04:05:06"):
            with network.inside("director"), netlink() as ip:
                ip.link("set", index=index, address=address)
            plane.observe()
            assert known(plane) == bytes.fromhex(address[9:].replace(":", ""))


def test_xdp_leaves_to_tc_what_a_container_sends(network: Network) -> None:
    """Its checksums are left to a device. XDP would send them on as they are."""
    key = ServiceKey(Protocol.UDP, Endpoint(VIRTUAL, PORT))
    with (
        running(network, "container", hooks="xdp") as plane,
        network.socket("client", socket.SOCK_DGRAM) as client,
        network.socket("client", socket.SOCK_DGRAM) as server,
    ):
        server.bind(("10.7.0.9", PORT))
        entry = ServerEntry(endpoint=Endpoint("10.7.0.9", PORT), forwarding=Forwarding.FULLNAT)
        assert plane.apply(AddService(ServiceEntry(key=key)), AddServer(key, entry)) == []
        for _ in range(10):
            client.sendto(b"question", (VIRTUAL, PORT))
            assert server.recv(99) == b"question"
        plane.observe()
        (outside,) = (line for line in plane.plane.attachments() if line.startswith("outside"))
        assert outside.endswith("(XDP leaves its frames to TC: their checksums are partial)")


def test_a_card_keeps_a_program_that_lets_everything_pass_until_the_next_start(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some cards reset their link when they lose a program: a restart would interrupt everything twice."""
    monkeypatch.setattr(attach, "is_card", lambda name: True)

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
        monkeypatch.setattr(attach, "is_card", lambda name: False)
        plane._run(plane.plane.remove)
        assert programs()["outside"] == 0


def test_hooks_tc_takes_xdp_from_an_interface_that_has_had_it(network: Network) -> None:
    def has_xdp() -> bool:
        with network.inside("director"):
            return any(device.xdp_program for device in devices())

    with running(network, "former-xdp", hooks="xdp") as plane:
        plane.observe()
        assert has_xdp()
        plane._run(plane.plane.close)
        plane.plane._hooks = "tc"
        plane.observe()
        assert not any("xdp" in line for line in plane.plane.attachments())
        until(lambda: not has_xdp())  # the kernel frees a link a moment after its pin


@pytest.fixture
def without_tcx(monkeypatch: pytest.MonkeyPatch) -> None:
    """As before Linux 6.6."""
    monkeypatch.setattr(attach, "TCX_INGRESS", 9999)


def is_filtered(network: Network, index: int) -> bool:
    with network.inside("director"):
        return clsact.PRIORITY in clsact.filters(index)


@pytest.mark.usefixtures("without_tcx")
def test_an_interface_that_becomes_a_port_loses_its_filter(network: Network) -> None:
    with running(network, "port") as plane:
        index = make(network, "port")
        plane.observe()
        assert is_filtered(network, index)
        with network.inside("director"), netlink() as ip:
            ip.link("add", ifname="above", kind="bridge")
            ip.link("set", index=index, master=index_of(ip, "above"))
        plane.observe()
        assert not is_filtered(network, index)
        remove(network, "port")
        remove(network, "above")


@pytest.mark.usefixtures("without_tcx")
def test_a_stop_without_a_daemon_removes_its_filters_and_no_others(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    def stop_without_daemon(plane: Plane) -> None:
        plane._run(plane.plane.close)
        monkeypatch.setattr(registry, "pin_folder", lambda _: plane.path)
        with network.inside("director"):
            assert stop._remove_kept_connections(plane.path)

    with running(network, "former") as former, running(network, "latter") as latter:
        with network.inside("director"), netlink() as ip:
            index = index_of(ip, "outside")
        former.observe()
        latter.observe()  # its filter replaces the former's
        stop_without_daemon(former)
        assert is_filtered(network, index)
        stop_without_daemon(latter)
        assert not is_filtered(network, index)
