"""Runs scenarios through IPVS, and derives the results that are expected of the eBPF data plane.

At a known difference, IPVS gets an equivalent input that leaves it in the state that Relevo must have, or Relevo's packets are
predicted. All later steps and the connection table therefore remain comparable. Nothing here depends on Relevo's results.

``python -m tests.interop.packet_differential.reference DIRECTORY`` runs the requests in a directory, which is shared with
user-mode Linux.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace
from scapy.layers.inet import TCP
from scapy.layers.inet6 import HBHOptUnknown, IPv6ExtHdrDestOpt
from scapy.packet import Packet

from relevo.model import Endpoint, PlaneTimeouts, Protocol
from relevo.model.service_table import Connection
from relevo.planes.interface import Plane
from relevo.planes.ipvs.plane import SYSCTLS, IpvsPlane
from tests.interop.packet_differential import packets
from tests.interop.packet_differential.generate import OFFLOADED, TRAITS, Action, Form, Step
from tests.interop.packet_differential.known_differences import Known
from tests.interop.packet_differential.packets import ReceivedPacket
from tests.interop.packet_differential.player import NEIGHBOURS, ROUTER, Batch, Links, ScenarioRunner, address, run_batch, shell

CLOSED: Final = ("TIME_WAIT", "CLOSE")
HALF_CLOSED: Final = ("FIN_WAIT", "CLOSE_WAIT", "LAST_ACK")
LOW_NEXT_HOPS: Final = "IPv4 next hops below 1280 bytes"
REASSEMBLED_SIZES: Final = {Form.FRAGMENTS: 3048, Form.LAST_FIRST: 3048, Form.WITHOUT_DF: 1348, Form.LARGE_MERGED: 1348}
"""The size of an IPv6 datagram, for the forms in which it is sent as fragments."""


class Outcome(msgspec.Struct, frozen=True):
    """A correct result of a step, and the known differences that it includes."""

    packets: list[ReceivedPacket]
    known: list[Known] = []


Expectation = list[list[Outcome]]
"""The correct results of each step, and of the connection table. There are two only where the host's kernel has a choice."""


class ReferenceRunner(ScenarioRunner):
    """Runs one scenario through IPVS, and applies the known differences."""

    is_reference = True

    def __init__(self, plane: Plane, links: Links, batch: Batch, number: int) -> None:
        super().__init__(plane, links, batch, number)
        self._host = batch.host
        self._has_firewall = any(word in TRAITS.get(name, "") for name in batch.host for word in ("iptables", "rp_filter"))
        self._drained: set[int] = set()
        self._counted: Counter[int] = Counter()  # by client: the number of its packets that Relevo's entry has counted
        self._known: list[Known] = []  # these two belong to the current step
        self._alternatives: list[Outcome] = []

    def _result(self, seen: list[ReceivedPacket]) -> list[Outcome]:
        outcomes = [Outcome(sorted(seen), self._known), *self._alternatives]
        self._known, self._alternatives = [], []
        return outcomes

    # -- the connection table ----------------------------------------------------------------------------------

    async def _table(self) -> list[Connection]:
        entries = await super()._table()
        listed = [entry for entry in entries if self._server_of(entry) not in self._removed]
        self._known += [Known.REMOVED_SERVER] * (listed != entries)
        return listed

    async def _entry(self, client: int) -> Connection | None:
        return next((entry for entry in await super()._table() if entry.client == self._clients[client]), None)

    def _server_of(self, entry: Connection) -> int:
        return next(host for host, server in self._servers.items() if server.endpoint.address == entry.server.address)

    async def _delete(self, entry: Connection) -> None:
        """Delete a TCP entry. A segment without flags closes it, and SYN with RST expires it without opening a new one.

        That does not work for a persistent connection to an available server, which is established again and times out.
        """
        times_out = self._scenario.persistent and self._server_of(entry) not in self._drained | self._removed
        sent = [packets.bare_segment(entry.client, entry.virtual, flags) for flags in (("S", "A") if times_out else ("", "SR"))]
        with _sysctl("expire_nodest_conn", 1):
            async with self._short_timeouts() if times_out else contextlib.nullcontext():
                await self._links.send(ROUTER, sent)
        await self._wait_for_expiry(entry)

    async def _wait_for_expiry(self, entry: Connection) -> None:
        async with asyncio.timeout(30):
            while any((other.client, other.server) == (entry.client, entry.server) for other in await super()._table()):
                await asyncio.sleep(0.02)  # IPVS removes an expired entry at a later timer tick

    async def _change_table(self, act: Action, server: int, last: Packet | None) -> None:
        self._drained = set() if act is Action.RESTORE else self._drained | {server} if act is Action.DRAIN else self._drained
        await super()._change_table(act, server, last)

    async def _idle(self, client: int) -> None:
        await super()._idle(client)
        if (entry := await self._entry(client)) and entry.state == "CLOSE_WAIT":  # its timeout is not configurable in IPVS
            self._known.append(Known.HALF_CLOSED)
            await self._delete(entry)

    # -- packets of clients ------------------------------------------------------------------------------------

    async def _from_client(self, step: Step, sent: list[Packet]) -> list[ReceivedPacket]:
        if step.act is not Action.SYN and not self._removed:
            return await self._forward(step, sent, opens=False)
        entry = await self._entry(step.client)
        if entry and self._server_of(entry) in self._removed:
            self._known.append(Known.REMOVED_SERVER)
            return await self._to_removed_server(step, sent, entry)
        if entry is None or step.act is not Action.SYN:
            return await self._forward(step, sent, opens=entry is None)
        if entry.state not in CLOSED and not (entry.state in HALF_CLOSED and self._server_of(entry) in self._drained):
            return await self._forward(step, sent, opens=False)
        self._known.append(Known.PORT_REUSE if entry.state in CLOSED else Known.SYN_TO_DRAINED_SERVER)
        if not self._keeps_server(step.client, entry):
            await self._delete(entry)
        with _sysctl("conn_reuse_mode", 0):  # IPVS reopens an entry that was not deleted
            return await self._forward(step, sent, opens=True)

    def _keeps_server(self, client: int, entry: Connection) -> bool:
        """Whether the connection that replaces an entry gets the same server without a scheduling decision."""
        if self._scenario.persistent:  # only a removal can change the template
            return all(step.act is not Action.REMOVE for step in self._scenario.steps)
        is_retry = self._is_fullnat and entry.state == "CLOSE" and self._counted[client] == 2
        return is_retry and self._server_of(entry) not in self._drained

    async def _to_removed_server(self, step: Step, sent: list[Packet], entry: Connection) -> list[ReceivedPacket]:
        """The first packet deletes the entry. It opens a new connection if it can, and otherwise causes a reset."""
        if entry.protocol is Protocol.UDP:
            with _sysctl("expire_nodest_conn", 1):
                seen = await self._forward(step, sent, opens=True)
            await self._wait_for_expiry(entry)
            return seen
        await self._delete(entry)
        if step.act is Action.SYN:
            return await self._forward(step, sent, opens=True)
        reset = packets.describe(NEIGHBOURS[ROUTER], packets.bare_segment(entry.virtual, entry.client, "R"))
        later = await self._forward(step, [] if step.form in OFFLOADED else sent[1:], opens=True)
        return later if step.act is Action.RESET or step.form is Form.OPTIONS else [reset, *later]

    async def _forward(self, step: Step, sent: list[Packet], *, opens: bool) -> list[ReceivedPacket]:
        """Send a client's packets to IPVS. Relevo returns its ICMP errors to the router that has sent the packets."""
        seen = await super()._from_client(step, sent)
        counted = 1 if step.form in OFFLOADED else len(sent) - (0 if opens else sum(each.is_error for each in seen))
        self._counted[step.client] = counted + (0 if opens else self._counted[step.client])
        returned = [replace(each, at=NEIGHBOURS[ROUTER]) if each.is_error else each for each in seen]
        if returned != seen:
            if self._has_firewall:  # an error about a packet that the firewall has checked is routed, as with IPVS
                self._alternatives.append(Outcome(sorted(seen), self._known.copy()))
            self._known.append(Known.GENERATED_ERROR)
        return returned

    async def _report_too_big(self, step: Step, reply: Packet) -> list[ReceivedPacket]:
        entry = await self._entry(step.client)
        if entry is None or packets.ends(reply)[0] != entry.virtual:
            return await super()._report_too_big(step, reply)
        if reason := self._pass_to_kernel_reason(entry, reply):
            self._known.append(reason)
            return []
        seen = await super()._report_too_big(step, reply)
        if self._scenario.mixed_versions and self._has_low_next_hop(step.client, self._server_of(entry)):
            self._known.append(Known.TRANSLATED_MTU)
            # These are the values for the clients' IP version: an IPv6 server gets 1280, and an IPv4 server gets 1000.
            mtu = 1260 if self._scenario.version == 4 else 1020
            return [replace(each, content=each.content.replace("value 1280,", f"value {mtu},")) for each in seen]
        return seen

    def _pass_to_kernel_reason(self, entry: Connection, quoted: Packet | None) -> Known | None:
        """Return the known difference by which Relevo ignores a connection's packet, which may be an error about ``quoted``."""
        if self._server_of(entry) in self._removed:
            return Known.REMOVED_SERVER
        has_options = (
            quoted is not None and packets.has_options(quoted) and not self._scenario.mixed_versions
        )  # NAT64 removes them
        return Known.ERROR_ABOUT_OPTIONS if has_options else None

    def _has_low_next_hop(self, client: int, server: int) -> bool:
        """Whether Relevo's route to the IPv4 end of a translated connection has an MTU of 1000."""
        is_low = server == 12 if self._scenario.version == 6 else client != 2 and not self._uses_vip_table()
        return is_low and LOW_NEXT_HOPS in self._host

    def _uses_vip_table(self) -> bool:
        return "routes by source" in self._host and self._scenario.version == 4 and not self._scenario.own_address

    # -- packets of servers ------------------------------------------------------------------------------------

    async def _from_server(self, step: Step, server: int, last: Packet, number: int) -> list[ReceivedPacket]:
        entry = await self._entry(step.client)
        if entry is None:
            return await super()._from_server(step, server, last, number)
        if reason := self._pass_to_kernel_reason(entry, last if step.act is Action.CLOSED else None):
            self._known.append(reason)
            return [] if self._is_fullnat else await super()._from_server(step, server, self._from_unused_port(last), number)
        with self._routes_of_relevo(step):
            seen = await super()._from_server(step, server, last, number)
        client, virtual = entry.client, entry.virtual
        if step.act is Action.CLOSED:
            if self._scenario.version == 4:
                return seen
            self._known += [Known.ERROR_OF_IPV6_SERVER] * (not seen)  # IPVS forwards it if the host tracks connections
            about = f"value 0, about {client} > {virtual}"
            return seen or [ReceivedPacket(NEIGHBOURS[ROUTER], "error 1/4", virtual.address, client.address, about)]
        if not self._is_fullnat and any(each.is_error for each in seen):  # with FULLNAT, the destination is the node's address
            self._known.append(Known.GENERATED_ERROR)
            seen = [replace(each, source=client.address) if each.is_error else each for each in seen]
        has_ipv6_servers = (self._scenario.version == 6) != self._scenario.mixed_versions
        if "bridge" in self._host and has_ipv6_servers and entry.protocol is Protocol.UDP and step.form in REASSEMBLED_SIZES:
            self._alternatives.append(Outcome(sorted(self._after_reassembly(step, entry, seen)), [*self._known, Known.BRIDGE]))
        return seen

    def _from_unused_port(self, last: Packet) -> Packet:
        """Return a client's packet with a port that has no entry, so that the kernel routes the reply without translating it."""
        client, moved = packets.ends(last)[0], last.copy()
        moved.sport = client.port + 20_000
        self._aliases[str(Endpoint(client.address, moved.sport))] = client
        return moved

    @contextlib.contextmanager
    def _routes_of_relevo(self, step: Step) -> Iterator[None]:
        """Remove what Relevo ignores from the routes to a client, for the duration of a reply."""
        with contextlib.ExitStack() as restore:
            if "low client MTU" in self._host and step.form is Form.LARGE:
                self._known.append(Known.ROUTE_MTU)
                shell(TRAITS["low client MTU"].replace(" mtu 1300", ""))
                restore.callback(shell, TRAITS["low client MTU"])
            if "null route" in self._host and step.client == 2 and self._uses_vip_table():
                self._known.append(Known.NULL_ROUTE)
                shell("ip route del blackhole 10.7.0.66")
                restore.callback(shell, "ip route add blackhole 10.7.0.66")
            yield

    def _after_reassembly(self, step: Step, entry: Connection, seen: list[ReceivedPacket]) -> list[ReceivedPacket]:
        """Return the result if an IPv6 server's datagrams arrive whole. They exceed a narrow path, and may exceed the MTU."""
        server, mixed = self._server_of(entry), self._scenario.mixed_versions
        mtu = 1280 if mixed and self._has_low_next_hop(step.client, server) else 1520 if mixed else 1500
        if REASSEMBLED_SIZES[step.form] <= mtu:
            return [] if self._scenario.narrow_paths else seen
        source = "" if mixed else address(6, 2, 1) if self._is_fullnat else entry.client.address
        about = f"value {mtu}, about {entry.server} > {entry.client}"
        error = ReceivedPacket(NEIGHBOURS[server], "error 2/0", source, entry.server.address, about)
        return [packets.in_other_version(error) if mixed else error]

    async def _send(self, step: Step, sender: int, sent: list[Packet]) -> list[ReceivedPacket]:
        for packet in sent:
            # ``tcp_state_transition`` in ip_vs_proto_tcp.c reads the flags as if TCP followed the fixed IPv6 header.
            if step.form is Form.OPTIONS and IPv6ExtHdrDestOpt in packet and TCP in packet:
                self._known.append(Known.EXTENSION_HEADER)
                packet[IPv6ExtHdrDestOpt].options = [HBHOptUnknown(otype=0x1E, optdata=bytes([int(packet[TCP].flags)]) * 12)]
        return await super()._send(step, sender, sent)


@contextlib.contextmanager
def _sysctl(name: str, value: int) -> Iterator[None]:
    """Set an IPVS sysctl temporarily."""
    previous = (SYSCTLS / name).read_text()
    (SYSCTLS / name).write_text(str(value))
    try:
        yield
    finally:
        (SYSCTLS / name).write_text(previous)


def serve_requests(directory: Path) -> None:
    """Process the request files ``play-0``, ``play-1`` … as they appear, until the guest is powered off."""
    shell("modprobe -a ipv6 ip_vs")
    for number in itertools.count():
        while not (request := directory / f"play-{number}").exists():
            time.sleep(0.02)
        batch = msgspec.json.decode(request.read_bytes(), type=Batch)
        expectations = asyncio.run(run_batch(IpvsPlane(PlaneTimeouts()), batch, ReferenceRunner))
        (directory / "part").write_bytes(msgspec.json.encode(expectations))
        (directory / "part").rename(directory / f"expectations-{number}")


if __name__ == "__main__":
    serve_requests(Path(sys.argv[1]))
