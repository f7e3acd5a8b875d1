"""Everything around a pair of nodes: two bridges, a client, a mail server, and real servers for DR and NAT.

The addresses on the bridge ``outside`` are those of the getting started guide.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
import threading
from collections.abc import Coroutine
from email.message import Message
from typing import Final

from aiosmtpd import handlers, smtp

from tests.support.network import NO_ARP_FOR_LOOPBACK, Network

VIP: Final = "192.0.2.80"
VIP6: Final = "2001:db8:1::80"
MAIL_SERVER: Final = "192.0.2.25"
DR_SERVERS: Final = ("192.0.2.11", "192.0.2.12")
NAT_SERVERS: Final = ("198.51.100.11", "198.51.100.12")
NAT_SERVERS6: Final = ("2001:db8:2::11", "2001:db8:2::12")
GATEWAY: Final = "198.51.100.80"
GATEWAY6: Final = "2001:db8:2::80"


async def serve_tcp(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str) -> None:
    """Send the name of the server, and then echo."""
    with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
        writer.write(name.encode())
        while data := await reader.read(65536):
            writer.write(data)


class Inbox(handlers.Message):
    def __init__(self) -> None:
        super().__init__()
        self.emails: list[Message] = []

    def handle_message(self, message: Message) -> None:
        self.emails.append(message)


class GuideNetwork(Network):
    """The servers run in one thread of the test process."""

    def __init__(self) -> None:
        super().__init__()
        self._loop = self.enter_context(asyncio.Runner()).get_loop()
        self._sockets = self.enter_context(contextlib.ExitStack())
        self.connect(self.add_host("client"), "outside", "192.0.2.9/24", "2001:db8:1::9/64")
        self.connect(self.add_host("mail"), "outside", f"{MAIL_SERVER}/24")
        thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        thread.start()
        self.callback(thread.join)
        self.callback(self._loop.call_soon_threadsafe, self._loop.stop)
        for server in DR_SERVERS:
            self._add_server(server, "outside", f"address add {VIP}/32 dev lo")
        for server, address6 in zip(NAT_SERVERS, NAT_SERVERS6, strict=True):
            routes = (f"route add default via {GATEWAY}", f"route add ::/0 via {GATEWAY6}")
            self._add_server(server, "inside", f"address add {address6}/64 dev eth0 nodad", *routes)

    def attach(self, number: int, namespace: str) -> None:
        """Connect the network namespace with this path as a node: eth0 to ``outside``, and eth1 to ``inside``."""
        for interface, bridge, prefix in (("eth0", "outside", "192.0.2"), ("eth1", "inside", "198.51.100")):
            self.add_port(namespace, bridge, interface)
            commands = f"address add {prefix}.{number}/24 dev {interface}\nlink set {interface} up\nlink set lo up\n"
            subprocess.run(["nsenter", f"--net={namespace}", "ip", "-batch", "-"], input=commands, text=True, check=True)

    def start_mail_server(self) -> list[Message]:
        """Return the list to which the server appends each email."""
        inbox = Inbox()
        with self.inside("mail"):
            listener = socket.create_server((MAIL_SERVER, 25))
        self._serve(self._loop.create_server(lambda: smtp.SMTP(inbox, hostname="mail", loop=self._loop), sock=listener))
        return inbox.emails

    def _serve(self, start: Coroutine[None, None, asyncio.Server]) -> None:
        self._sockets.callback(asyncio.run_coroutine_threadsafe(start, self._loop).result().close)

    def _add_server(self, address: str, bridge: str, *commands: str) -> None:
        host = self.add_host(address, NO_ARP_FOR_LOOPBACK)
        self.connect(host, bridge, f"{address}/24")
        host.ip(*commands)
        with host.inside():
            tcp = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
            udp = self._sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        udp.bind((address, 80))
        self._loop.call_soon_threadsafe(self._loop.add_reader, udp, lambda: udp.sendto(address.encode(), udp.recvfrom(1)[1]))
        self._serve(asyncio.start_server(lambda *streams: serve_tcp(*streams, address), sock=tcp))
