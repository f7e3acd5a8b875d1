"""A ``UDP_CHECK`` fails although a stream through source NAT uses up the ICMP errors of the server."""

from __future__ import annotations

import contextlib
import socket
import threading
import time

import pytest

from relevo.node.balancer.checks.closed_ports import VALID_S
from relevo.planes import ebpf
from relevo.planes.ipvs import kernel
from tests.support.daemon import LIMIT_S, Daemon
from tests.support.network import FORWARDING, Network
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

PORT = 5001
INTERVAL_S = 1.1
"""The server sends one ICMP error per second, so a more frequent check would use up the errors by itself."""
SERVICE = """
global_defs {{
    data_plane {plane}
}}
virtual_server {vip} {port} {{
    protocol UDP
    lb_kind FULLNAT
    delay_loop {interval_s}
    real_server {server} {port} {{
        inhibit_on_failure
        UDP_CHECK {{
            connect_timeout 0.5
            retry 0
        }}
    }}
}}
"""
"""After the check has failed, ``ebpf`` ends the stream's flow, so that the check gets the errors again."""


@contextlib.contextmanager
def stream(sock, destination):
    def send():
        while not stopped.wait(0.002):
            sock.sendto(b"stream", destination)

    stopped, thread = threading.Event(), threading.Thread(target=send)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


@pytest.mark.parametrize(
    ("plane", "version"),
    [
        pytest.param(plane, version, marks=() if (plane, version) == ("ebpf", 6) else pytest.mark.full)
        for plane in ("ebpf", "ipvs")
        for version in (4, 6)
    ],
)
def test_server_is_down_for_as_long_as_its_port_is_closed(plane, version, tmp_path):
    if reason := (kernel if plane == "ipvs" else ebpf).unavailable_reason():
        pytest.skip(f"{plane}: {reason}")
    family, length, address = (socket.AF_INET, 24, "10.{}.0.{}") if version == 4 else (socket.AF_INET6, 64, "fd00:{}::{}")
    vip, server_address = address.format(72, 1), address.format(71, 11)
    with Network() as network:
        node = network.add_host("node", FORWARDING | {"ipv6/conf/all/forwarding": 1})
        client, server = network.add_host("client"), network.add_host("server", {"ipv6/icmp/ratelimit": 1000})
        for host, lan, number in ((node, 72, 1), (client, 72, 50), (node, 71, 1), (server, 71, 11)):
            network.connect(host, f"lan{lan}", f"{address.format(lan, number)}/{length}", interface=f"eth{lan}")
        daemon = Daemon(node, tmp_path)
        daemon.file.write_text(SERVICE.format(plane=plane, vip=vip, port=PORT, server=server_address, interval_s=INTERVAL_S))
        network.callback(daemon.stop)

        def listen():
            sock = network.enter_context(server.socket(family, socket.SOCK_DGRAM))
            sock.bind((server_address, PORT))
            sock.settimeout(LIMIT_S)
            return sock

        def transitions():
            return [line.split()[-6] for line in daemon.log().splitlines() if "ing service [" in line]

        listener = listen()
        daemon.start()
        wait_until(lambda: "Gained quorum" in daemon.log(), LIMIT_S, daemon.log)
        with client.socket(family, socket.SOCK_DGRAM) as sock, stream(sock, (vip, PORT)):
            while listener.recv(99) != b"stream":
                pass
            listener.close()
            wait_until(transitions, 30, daemon.log)
            time.sleep(VALID_S + 3 * INTERVAL_S)  # the first report expires, and more checks follow
            assert transitions() == ["Removing"], daemon.log()
            listen()
            wait_until(lambda: transitions() == ["Removing", "Adding"], 30, daemon.log)
