"""The eBPF data plane and the host's firewall (``bpf/netfilter_admit.h``): the firewall sees a packet once, its verdict applies,
and nothing else consumes the packet.
"""

from __future__ import annotations

import os
import select
import socket
import threading
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli.doctor import data_planes
from relevo.cli.doctor.command import doctor
from relevo.host.running_kernel import netfilter_unavailable_reason
from relevo.model import Endpoint, FloodProtectionSettings, Forwarding, Protocol, ServiceKey
from relevo.model.access_lists import AccessChange
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.loader.load_or_adopt import try_load_netfilter
from relevo.planes.ebpf.netfilter import Reinjector
from tests.conformance.ebpf_director import Director, director, host, loaded_programs
from tests.conformance.host_setups import (
    CLIENT_BAN,
    SECOND_CLIENT,
    TIMEOUT_S,
    TUN,
    UNRELATED_RULE,
    VPN_DIRECTOR,
    HostSetup,
)
from tests.conformance.selftest import CLIENT, PORT, SERVER, VIRTUAL, SelftestNetwork
from tests.ebpf.rig import add_addresses
from tests.support.waiting import async_wait_until, wait_until

__all__ = ["director", "host", "loaded_programs"]
pytestmark = [
    pytest.mark.usefixtures("ebpf"),
    pytest.mark.skipif(bool(netfilter_unavailable_reason()), reason="this kernel cannot run netfilter BPF programs"),
]
UDP_SEGMENT = 103
MARKS = (f"ip daddr {VIRTUAL[4]} meta mark set 7", "")


def counter_deltas(director: Director) -> Callable[[str], int]:
    """Return a function that gives the increase of a counter since this call."""
    before = director.plane.drop_counters()
    return lambda name: director.plane.drop_counters().get(name, 0) - before.get(name, 0)


def test_verifier_accepts_the_netfilter_program() -> None:
    """The data plane starts without it, so only this test shows the verifier's log."""
    try_load_netfilter()


@pytest.mark.slow
def test_doctor_shows_why_the_netfilter_program_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syscall, "NETFILTER_ATTACH", 0)
    monkeypatch.setattr(data_planes, "try_load", lambda: 0.0)
    assert "the host's firewall: cannot load netfilter.bpf.o" in CliRunner().invoke(doctor, ["--load"]).output


def test_each_datagram_of_a_batch_has_its_own_verdict(host: HostSetup) -> None:
    """A NIC delivers packets in batches, and all copies follow the batch. The segments of one send(2) behave the same way."""
    client, server = host.udp_service(one_packet=True)
    host.client.ip("link set br0 gso_max_segs 1")
    host.client.run("tc", "qdisc", "add", "dev", "br0", "root", "pfifo")
    client.setsockopt(socket.SOL_UDP, UDP_SEGMENT, 1)
    with host.rules("input", (f"@th,64,8 {ord('x')} drop", "")):
        client.send(b"axbxxcd")
        assert b"".join(server.recv(9) for _ in range(4)) == b"abcd"


def test_queued_packets_arrive_once_when_released(host: HostSetup, director: Director) -> None:
    client, server = host.udp_service()
    delta = counter_deltas(director)
    with host.queue(lambda packet: not packet.endswith(b"attack")) as queue:
        queue.flowing.clear()
        for text in (b"one", b"attack", b"two", b"three"):
            client.send(text)
        wait_until(lambda: delta("pass_filters") == 4, 5, "all datagrams are queued")
        queue.flowing.set()
        assert [server.recv(99) for _ in range(3)] == [b"one", b"two", b"three"]
        client.send(b"last")
        assert server.recv(99) == b"last"


def test_packets_accepted_by_a_queue_are_not_counted_as_filtered(host: HostSetup, director: Director) -> None:
    host.serve()
    delta = counter_deltas(director)
    with host.queue():
        assert host.serves()
    assert delta("reinject_late") > 0
    assert delta("drop_filtered") == 0


def test_reinjection_overflow_is_counted(host: HostSetup, director: Director, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each datagram is reassembled from fragments and waits for a stalled daemon to reinject it."""
    client, _ = host.udp_service(one_packet=True)
    resume, taken, sent = threading.Event(), [], 150
    monkeypatch.setattr(Reinjector, "_send", lambda *_: taken.append(resume.wait(TIMEOUT_S)))
    delta = counter_deltas(director)
    with host.rules("input", UNRELATED_RULE):
        for _ in range(sent):
            client.send(bytes(60_000))
        wait_until(lambda: delta("reinject_from_stack") == sent, 5, "the firewall has accepted all")
        resume.set()
        wait_until(lambda: len(taken) + delta("drop_late") == sent, 5, "each is reinjected or counted")
    assert 0 < delta("drop_late") < sent


@pytest.mark.full
def test_retransmission_passes_a_queue_without_a_daemon(host: HostSetup, director: Director) -> None:
    host.serve()
    with host.queue():
        director._run(director.plane.close)
        assert host.request(limit_s=TIMEOUT_S) == "server"


@pytest.mark.full
def test_two_daemons_ignore_each_others_packet_copies(host: HostSetup, topology: SelftestNetwork) -> None:
    host.serve()
    other, key = Director(topology), ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], PORT + 1))
    try:
        other.apply(AddService(ServiceEntry(key=key)), AddServer(key, ServerEntry(endpoint=Endpoint(SERVER[4], PORT))))
        with host.rules("input", CLIENT_BAN):
            other.observe()
            assert [host.serves(port, (SECOND_CLIENT, 0)) for port in (PORT, PORT + 1)] == [True, True]
            assert [host.request(port, (CLIENT[4], 0), limit_s=0.3) for port in (PORT, PORT + 1)] == ["", ""]
    finally:
        other._run(other.plane.remove)


def test_fwmark_service_has_syn_challenge_and_access_lists(host: HostSetup, director: Director) -> None:
    host.serve(key=ServiceKey.of_mark(7), server_port=0, flood_protection=FloodProtectionSettings(syn_challenge=0))
    with host.rules("prerouting", ("ct state invalid drop", ""), MARKS):
        assert host.serves(source=(CLIENT[4], 0))
        (state,) = director.observe()
        assert state.flood_protection is not None
        assert state.flood_protection.asked >= state.flood_protection.proven >= 1
        director._run(lambda: director.plane.change_access(AccessChange(deny=(CLIENT[4],)), 1))
        try:
            assert not host.request(source=(CLIENT[4], 0), limit_s=0.3)
        finally:
            director._run(lambda: director.plane.change_access(AccessChange(forget=(CLIENT[4],)), 1))


def test_fullnat_replies_are_not_treated_as_clients_of_a_fwmark_service(host: HostSetup) -> None:
    host.serve(key=ServiceKey.of_mark(7), server_port=0, forwarding=Forwarding.FULLNAT)
    with host.rules("prerouting", MARKS):
        assert host.serves()


def test_firewall_applies_to_large_datagrams_and_open_flows_on_a_vpn(host: HostSetup) -> None:
    host.vpn("client")
    host.route_vip_via(VPN_DIRECTOR)
    client, server = host.udp_service()
    with host.rules("input", UNRELATED_RULE):
        client.send(data := os.urandom(3000))
        assert server.recv(4000) == data
    with host.rules("input", (f"iifname {TUN} drop", "")):
        assert host.flow_stops(client, server)


def test_client_is_served_on_an_interface_without_a_program(host: HostSetup) -> None:
    listener, client = host.socket("server"), host.socket("client")
    listener.bind(("", PORT + 1))
    listener.listen()
    host.serve(server_port=PORT + 1)
    host.route_vip_via(host.add_link("client", "10.97.0"))
    client.connect((VIRTUAL[4], PORT))
    data = os.urandom(30_000)
    client.sendall(data)
    client.close()
    with listener.accept()[0] as server:
        server.settimeout(TIMEOUT_S)
        assert server.makefile("rb").read() == data


def test_bridge_forwards_packets_of_known_connections_to_another_host(host: HostSetup, topology: SelftestNetwork) -> None:
    """This happens on a backup that has the connections from connection sync and hosts the master as a guest."""
    if not Path("/proc/sys/net/bridge").exists():
        pytest.skip("br_netfilter is not loaded")
    client, server = host.udp_service()
    client.send(b"balanced")
    assert server.recv(99) == b"balanced"
    host.director.ip("link add name guests up type bridge")
    topology.director.set_sysctls({"bridge/bridge-nf-call-iptables": 1})
    for peer, address in ((host.client, "10.97.0.2/24"), (host.server, "10.97.0.3/24")):
        peer.add_veth("bridged", host.director, peer.name)
        add_addresses(peer, "bridged", address)
        host.director.ip(f"link set dev {peer.name} master guests")
    add_addresses(host.server, "lo", VIRTUAL[4])
    guest = host.socket("server", socket.SOCK_DGRAM)
    guest.bind((VIRTUAL[4], PORT))
    host.route_vip_via("10.97.0.3")
    wait_until(lambda: client.send(b"bridged") and select.select([guest], [], [], 0.1)[0], 5, "the guest receives a datagram")


def test_new_rule_and_new_interface_take_effect_without_an_audit(host: HostSetup, director: Director) -> None:
    host.serve()

    async def change() -> None:
        await director.plane.observe()
        assert host.serves(source=(CLIENT[4], 0))
        host.director.run("nft", f"table ip t {{ chain c {{ type filter hook input priority 0; {CLIENT_BAN[0]}; }}; }}")
        await async_wait_until(lambda: not host.request(source=(CLIENT[4], 0), limit_s=0.3), TIMEOUT_S)
        host.director.ip("link add name fresh type veth peer name other")
        await async_wait_until(lambda: any(line.startswith("fresh: tc") for line in director.plane.attachments()), TIMEOUT_S)

    director._run(change)
