"""A ``UDP_CHECK`` fails although a stream through source NAT uses up the ICMP errors of the server."""

from __future__ import annotations

import socket
import time

import pytest

from relevo.node.balancer.checks.closed_ports import VALID_S
from tests.netns.conftest import require_plane
from tests.support.clients import repeating
from tests.support.daemon import LIMIT_S
from tests.support.site import Site, family_of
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


@pytest.mark.parametrize(
    ("plane", "version"),
    [
        pytest.param(plane, version, marks=() if (plane, version) == ("ebpf", 6) else pytest.mark.full)
        for plane in ("ebpf", "ipvs")
        for version in (4, 6)
    ],
)
def test_server_is_down_for_as_long_as_its_port_is_closed(plane, version, tmp_path):
    require_plane(plane)
    outside, inside = ("10.72.0.0/24", "10.71.0.{}/24") if version == 4 else ("fd00:72::/64", "fd00:71::{}/64")
    with Site(tmp_path, nodes=1, subnet=outside, forwarding=True) as site:
        (daemon,) = site.nodes
        vip, family, server_address = daemon.address, family_of(daemon.address), inside.format(11).partition("/")[0]
        server = site.add_host("server", {"ipv6/icmp/ratelimit": 1000})
        site.connect(server, "inside", inside.format(11))
        site.connect(daemon.host, "inside", inside.format(1), interface="eth1")
        daemon.file.write_text(SERVICE.format(plane=plane, vip=vip, port=PORT, server=server_address, interval_s=INTERVAL_S))
        site.callback(daemon.stop)

        def listen():
            sock = site.enter_context(server.socket(family, socket.SOCK_DGRAM))
            sock.bind((server_address, PORT))
            sock.settimeout(LIMIT_S)
            return sock

        def transitions():
            return [line.split()[-6] for line in daemon.log().splitlines() if "ing service [" in line]

        listener = listen()
        daemon.start()
        daemon.wait_for_log("Gained quorum")
        with site.client.socket(family, socket.SOCK_DGRAM) as sock, repeating(lambda: sock.sendto(b"stream", (vip, PORT)), 0.002):
            while listener.recv(99) != b"stream":
                pass
            listener.close()
            wait_until(transitions, 30, daemon.log)
            time.sleep(VALID_S + 3 * INTERVAL_S)  # the first report expires, and more checks follow
            assert transitions() == ["Removing"], daemon.log()
            listen()
            wait_until(lambda: transitions() == ["Removing", "Adding"], 30, daemon.log)
