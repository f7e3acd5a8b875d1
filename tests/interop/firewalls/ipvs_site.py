"""A node with an IPVS service for each forwarding method, on which the reader's answers are compared with real connections.

No daemon runs, so this is fast even in an emulated kernel. ``python -m tests.interop.firewalls.ipvs_site FILE`` compares the
rulesets in a JSON file, and prints the result for each as JSON.
"""

from __future__ import annotations

import contextlib
import json
import socket
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from relevo.config import compile_text
from relevo.firewall.review import review_services
from relevo.wire.firewall.evaluate import Outcome
from tests.support.network import FORWARDING, NO_ARP_FOR_LOOPBACK, Network

VIPS = ("10.1.0.9", "10.1.0.10", "10.1.0.11", "10.1.0.12")
SERVED_LIMIT_S, SILENCE_S = 30.0, 0.1
"""The packets are processed within the call that sends them, so a short silence shows that one was dropped."""


class Service(NamedTuple):
    name: str
    vip: str
    method: str
    server: str
    protocol: str = "TCP"

    @property
    def kind(self) -> socket.SocketKind:
        return socket.SOCK_STREAM if self.protocol == "TCP" else socket.SOCK_DGRAM


SERVERS = {"inner": "10.2.0.11", "outer": "10.1.0.21", "node": "10.1.0.1"}
SERVICES = [
    service._replace(name=f"{service.name} {protocol}", protocol=protocol)
    for protocol in ("TCP", "UDP")
    for service in (
        Service("NAT", VIPS[0], "NAT", "inner"),
        Service("DR", VIPS[1], "DR", "outer"),
        Service("TUN", VIPS[2], "TUN", "outer"),
        Service("local", VIPS[3], "NAT", "node"),
    )
]
PORT = 80


def configuration_text(services: list[Service] = SERVICES) -> str:
    blocks = (
        f"virtual_server {each.vip} {PORT} {{\nprotocol {each.protocol}\nlb_kind {each.method}\n"
        f"real_server {SERVERS[each.server]} {PORT} {{\n}}\n}}\n"
        for each in services
    )
    return "".join(blocks)


class IpvsNetwork(Network):
    """The clients and the DR and TUN server are at eth0 of the node, and the NAT server is at eth1."""

    def __init__(self) -> None:
        super().__init__()
        self.node = self.add_host("node", FORWARDING)
        self.connect(self.node, "outside", *(f"{address}/24" for address in (SERVERS["node"], *VIPS)))
        self.connect(self.node, "inside", "10.2.0.1/24", interface="eth1")
        self.connect(self.add_host("client"), "outside", "10.1.0.50/24")
        self.connect(self.add_host("inner"), "inside", f"{SERVERS['inner']}/24")
        self.hosts["inner"].ip("route add default via 10.2.0.1")
        self.connect(self.add_host("outer", NO_ARP_FOR_LOOPBACK), "outside", f"{SERVERS['outer']}/24")
        tunnel = f"link add tunnel up type ipip local {SERVERS['outer']}"
        self.hosts["outer"].ip(tunnel, f"address add {VIPS[2]} dev tunnel", f"address add {VIPS[1]} dev lo")
        self._listeners = {service: self._listen(service) for service in SERVICES}
        table = []
        for service in SERVICES:
            key = f"{'-t' if service.protocol == 'TCP' else '-u'} {service.vip}:{PORT}"
            method = {"NAT": "-m", "DR": "-g", "TUN": "-i"}[service.method]
            table += [f"-A {key} -s rr", f"-a {key} -r {SERVERS[service.server]}:{PORT} {method}"]
        self.node.run("ipvsadm", "-R", stdin="\n".join((*table, "")))
        assert all(self.is_served(service, SERVED_LIMIT_S) for service in SERVICES)

    def _listen(self, service: Service) -> socket.socket:
        listener = self.enter_context(self.hosts[service.server].socket(kind=service.kind))
        listener.bind((SERVERS[service.server] if service.method == "NAT" else service.vip, PORT))
        if service.protocol == "TCP":
            listener.listen(1000)
        return listener

    def is_served(self, service: Service, limit_s: float) -> bool:
        """Return whether a new client can send a request, receive the response, and close its connection."""
        listener = self._listeners[service]
        listener.settimeout(limit_s)
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            client = stack.enter_context(self.hosts["client"].socket(kind=service.kind))
            client.settimeout(limit_s)
            client.connect((service.vip, PORT))
            client.send(b"request")
            port = client.getsockname()[1]
            while service.protocol == "UDP" and listener.recvfrom(99)[1][1] != port:  # skip the datagrams of earlier clients
                pass
            if service.protocol == "UDP":
                listener.sendto(b"response", client.getsockname())
                return client.recv(99) == b"response"
            server = stack.enter_context(_accept(listener, port))
            server.settimeout(limit_s)
            server.recv(99)
            server.send(b"response")
            response = client.recv(99)
            client.shutdown(socket.SHUT_WR)
            return response == b"response" and server.recv(99) == b""
        return False

    def compare(self) -> dict[str, str]:
        """Return the reader's outcome for each service, with "but" and the real result if that differs."""
        with self.node.inside():
            reviews = review_services(compile_text(configuration_text(), "site").configuration, "ipvs")
        results = {}
        for service, review in zip(SERVICES, reviews, strict=True):
            results[service.name] = review.outcome.name
            should_pass = review.outcome is Outcome.PASSES
            if review.outcome is Outcome.UNKNOWN:
                continue
            if self.is_served(service, SERVED_LIMIT_S if should_pass else SILENCE_S) is not should_pass:
                results[service.name] += " but not served" if should_pass else f" but served: {review.reason}"
        return results


def _accept(listener: socket.socket, client_port: int) -> socket.socket:
    while True:
        server, (_, port) = listener.accept()
        if port == client_port:
            return server
        server.close()


def compare_all(rulesets: Mapping[str, Mapping[str, str]]) -> dict[str, dict[str, str]]:
    """Each ruleset must replace the previous one. The names of the results end with the value of the sysctl ``conntrack``."""
    results = {}
    with IpvsNetwork() as site:
        for name, by_loader in rulesets.items():
            for loader, text in by_loader.items():
                site.node.run(*loader.split(), stdin=text)
            for conntrack in (0, 1):
                site.node.set_sysctls({"ipv4/vs/conntrack": conntrack})
                results[f"{name}, conntrack {conntrack}"] = site.compare()
    return results


if __name__ == "__main__":
    rulesets = json.loads(Path(sys.argv[1]).read_text())
    sys.stdout.write(f"RESULTS {json.dumps(compare_all(rulesets))}\n")
