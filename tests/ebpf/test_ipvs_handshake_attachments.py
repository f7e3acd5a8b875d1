"""The observation of handshakes beside other users of tc, with packets that pass real interfaces."""

import contextlib
import errno
import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest
from scapy.layers.inet import TCP
from scapy.layers.l2 import Dot1Q, Ether

from relevo.host.sockets.raw_tcp import TTL
from relevo.model import Endpoint, Forwarding, Protocol
from relevo.model.plane_state import ClientOutcomes, Handshakes
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.syscall import BPF_F_BEFORE, TCX_EGRESS, TCX_INGRESS
from relevo.planes.ipvs.handshakes import attachments, observer
from relevo.wire import tcp
from tests.conftest import program
from tests.ebpf.ipvs_observer import OTHER_MAC, Node, mechanism, run, service  # noqa: F401 - a fixture
from tests.ebpf.packets import CLIENT, LOCAL, SERVER, SERVER_MAC, VIRTUAL, ip, server
from tests.ebpf.rig import ACCEPT_ALL, load_classifier
from tests.support.waiting import wait_until

NODE_MAC = "02:00:00:00:02:0d"
LOCAL_SERVICE = service(server(LOCAL[4]))


class AttachedNode(Node):
    """An observer on eth0. The clients are behind eth1, and the node refuses them, because nothing listens on the VIP."""

    def configure(self, interface):
        run(
            "ip",
            f"address add {LOCAL[4]}/24 dev {interface}",
            f"address replace {VIRTUAL[4]}/32 dev lo",
            f"route add {CLIENT[4]} dev {interface}",
            f"neighbour add {CLIENT[4]} lladdr {OTHER_MAC} dev {interface}",
        )

    def assert_refusal_is_counted_once(self, vlan=0):
        def counted():
            (state,) = self.observer.with_counters(self.table)
            return state.clients.arrived, state.servers[0].handshakes.refused

        self.read()
        arrived, refused = counted()
        self.client_port += 1
        header = Ether(src=OTHER_MAC, dst=NODE_MAC)
        if vlan:
            header /= Dot1Q(vlan=vlan)
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as sock:
            sock.sendto(bytes(header / ip(CLIENT[4], VIRTUAL[4]) / TCP(sport=self.client_port, dport=80)), ("eth1", 0))
        wait_until(lambda: counted() == (arrived + 1, refused + 1), 10, lambda: f"the refusal is counted: {counted()}")
        assert self.observer.notes == ()


@pytest.fixture
def node(ebpf, lone_host, monkeypatch):
    monkeypatch.setattr(observer, "REFRESH_S", 0)
    run("ip", f"link set eth0 address {NODE_MAC}")
    created = AttachedNode()
    created.table = [LOCAL_SERVICE]
    yield created
    created.observer.close()


@pytest.fixture
def tcx(ebpf):
    if not attachments.has_tcx():
        pytest.skip("the kernel has no tcx")


def sockets():
    """Return the number of packet sockets that receive all protocols."""
    return Path("/proc/thread-self/net/packet").read_text().count(" 0003 ")


def tcx_programs(interface="eth0"):
    if not attachments.has_tcx():
        return []
    index = socket.if_nametoindex(interface)
    return syscall.attached_programs(index, TCX_INGRESS) + syscall.attached_programs(index, TCX_EGRESS)


@contextlib.contextmanager
def foreign_program_first(hook):
    descriptor = load_classifier(ACCEPT_ALL)
    link = syscall.link_create(descriptor, socket.if_nametoindex("eth0"), hook, BPF_F_BEFORE)
    try:
        yield
    finally:
        os.close(link)
        os.close(descriptor)


@pytest.mark.usefixtures("mechanism")
def test_filters_with_priority_1_hide_nothing(node):
    node.configure("eth0")
    node.read()
    accept_all = 'prio 1 bpf da bytecode "1,6 0 0 0"'  # the verdict of a policer for traffic within its rate
    run(
        "tc", "qdisc add dev eth0 clsact", f"filter add dev eth0 ingress {accept_all}", f"filter add dev eth0 egress {accept_all}"
    )
    node.assert_refusal_is_counted_once()


@pytest.mark.usefixtures("mechanism")
def test_ingress_qdisc_can_be_added_before_and_after_the_start(node):
    node.configure("eth0")
    run("tc", "qdisc add dev eth0 ingress")
    qdiscs = run("tc", "qdisc")
    for _ in range(2):
        node.assert_refusal_is_counted_once()
        run("tc", "qdisc delete dev eth0 ingress")
        node.assert_refusal_is_counted_once()
        run("tc", "qdisc add dev eth0 ingress")
    node.observer.close()
    assert run("tc", "qdisc") == qdiscs


@pytest.mark.parametrize("hook", [TCX_INGRESS, TCX_EGRESS], ids=["ingress", "egress"])
def test_packet_socket_exists_only_while_another_tcx_program_is_first(tcx, node, hook):
    node.configure("eth0")
    node.assert_refusal_is_counted_once()
    assert sockets() == 0
    with foreign_program_first(hook):
        order = tcx_programs()
        node.assert_refusal_is_counted_once()
        assert (sockets(), tcx_programs()) == (1, order)
    node.assert_refusal_is_counted_once()
    assert sockets() == 0


def test_nothing_is_counted_while_a_necessary_packet_socket_cannot_be_opened(tcx, node, monkeypatch):
    def refuse(*arguments):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(attachments, "open_socket", refuse)
    node.configure("eth0")
    node.assert_refusal_is_counted_once()
    with foreign_program_first(TCX_INGRESS):
        assert node.read() == node.read() == [LOCAL_SERVICE]
    (event,) = node.events
    assert "cannot observe eth0" in event.text
    assert "CAP_NET_RAW" in event.text
    node.assert_refusal_is_counted_once()


@pytest.mark.usefixtures("mechanism")
def test_interface_is_observed_after_it_was_down_or_replaced_with_the_same_index(node):
    node.configure("eth0")
    node.read()
    run("ip", "link set eth0 down", "address flush dev eth0", "link set eth0 up")
    node.configure("eth0")
    node.assert_refusal_is_counted_once()
    index = socket.if_nametoindex("eth0")
    run("ip", "link delete eth0", f"link add eth0 index {index} address {NODE_MAC} type veth peer eth1 index 99")
    run("ip", "link set eth0 up", "link set eth1 up")
    node.configure("eth0")
    node.assert_refusal_is_counted_once()


@pytest.mark.usefixtures("mechanism")
def test_programs_are_attached_only_beside_a_tcp_service(node):
    node.configure("eth0")
    node.read()
    assert sockets() or tcx_programs()
    udp = service(server(SERVER[4]), protocol=Protocol.UDP)
    assert node.use(udp) == [udp]
    assert (sockets(), tcx_programs()) == (0, [])


@pytest.mark.usefixtures("mechanism")
def test_killed_process_leaves_nothing_attached(node):
    node.configure("eth0")
    qdiscs = run("tc", "qdisc")
    pid = os.fork()
    if pid == 0:
        try:
            node.read()
            if sockets() or tcx_programs():
                signal.raise_signal(signal.SIGKILL)
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL
    assert (sockets(), tcx_programs(), run("tc", "qdisc")) == (0, [], qdiscs)


@pytest.mark.usefixtures("mechanism")
def test_local_client_of_a_dr_service_is_counted_but_a_path_check_is_not(node):
    run("ip", f"address add {LOCAL[4]}/24 dev eth0", f"route add {VIRTUAL[4]} via {SERVER[4]} dev eth0 onlink")
    run("ip", f"neighbour add {SERVER[4]} lladdr {SERVER_MAC} dev eth0")
    node.use(service(server(SERVER[4], forwarding=Forwarding.DR)))
    path_check = tcp.encode(tcp.Segment(Endpoint(LOCAL[4], 1000), Endpoint(VIRTUAL[4], 80), tcp.SYN, 1), TTL)
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as sock:
        sock.sendto(path_check, ("eth0", tcp.ETHERTYPES[4], 0, 0, bytes.fromhex(SERVER_MAC.replace(":", ""))))
    with socket.socket() as client:
        client.setblocking(False)
        client.connect_ex((VIRTUAL[4], 80))
        wait_until(lambda: node.read()[0].clients.arrived, 10, "the SYN is counted")
    assert node.read()[0].clients == ClientOutcomes(1, 1, 0)
    node.age(3000)
    assert node.counters() == [Handshakes(failed=1)]


def test_doctor_names_the_local_clients_only_on_a_kernel_without_tcx(mechanism, node):  # noqa: F811 - the imported fixture
    assert ["run on this node" in note for note in observer.limitations()] == ([] if mechanism == "tcx" else [True])


def add_link(arguments):
    try:
        run("ip", f"link add {arguments}")
    except subprocess.CalledProcessError as error:
        if "Unknown device type" not in error.stderr:
            raise
        pytest.skip("the kernel has no bonding or no VLANs")


@pytest.mark.usefixtures("mechanism")
def test_vlan_of_a_bond_is_observed_only_on_the_bond(node):
    add_link(f"bond0 address {NODE_MAC} type bond")
    add_link("vlan7 link bond0 type vlan id 7")
    run("ip", "link set eth0 down", "link set eth0 master bond0", "link set bond0 up", "link set vlan7 up")
    node.configure("vlan7")
    node.assert_refusal_is_counted_once(vlan=7)
    assert (tcx_programs("eth0"), tcx_programs("vlan7")) == ([], [])
    assert sockets() <= 1


@pytest.mark.usefixtures("mechanism")
@pytest.mark.parametrize("setting", ["ethtool -K eth0 txvlan off", "ip link set vlan7 type vlan reorder_hdr off"])
def test_vlan_tag_that_the_kernel_inserts_into_the_frame_is_skipped(node, setting):
    add_link("vlan7 link eth0 up type vlan id 7")
    run("ip", "address add 192.0.2.1/32 dev eth0")  # otherwise the VLAN is observed instead of the veth
    name, *arguments = setting.split()
    subprocess.run([program(name), *arguments], check=True)
    node.configure("vlan7")
    node.assert_refusal_is_counted_once(vlan=7)
