"""The packets of a connection's life, as the host's firewall sees them on each data plane.

The first packet alone does not decide whether a service works. IPVS deletes the tracking entry of each packet that it handles,
unless ``net.ipv4.vs.conntrack`` is set. A stateful firewall then accepts the SYN, but finds the server's SYN-ACK invalid. With
that sysctl, the opposite problem arises for DR and TUN: the firewall never sees a SYN-ACK, and finds the client's ACK invalid.

    TCP on ipvs                hooks                 untracked   tracked, NAT   tracked, DR and TUN
    the SYN arrives            prerouting, input     new         new            new
    the SYN-ACK arrives        prerouting, forward   invalid     established    -
    the client's ACK arrives   prerouting, input     new         established    invalid
    the server's data arrives  prerouting, forward   new         established    -
    the client's FIN arrives   prerouting, input     invalid     established    invalid

An ACK can begin a tracking entry, but a FIN or an RST cannot. DR and TUN therefore work fully behind a stateful firewall only
if a rule exempts them from tracking.

IPVS sends a request through output and postrouting, and a reply through postrouting.

The eBPF data plane passes only the first packet to the firewall. The proxy has two ordinary connections.
"""

from __future__ import annotations

import enum
import socket
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from relevo.firewall.ruleset import Chains, Ruleset
from relevo.model import Endpoint, Forwarding, Protocol
from relevo.model.plane_name import PlaneName
from relevo.model.service_table import TRANSLATING
from relevo.wire.firewall.evaluate import (
    ESTABLISHED,
    INVALID,
    NEW,
    NO_INTERFACE,
    PASSES,
    UNTRACKED,
    Answer,
    Hook,
    Interface,
    Outcome,
    Packet,
)
from relevo.wire.tcp import ACK, FIN, SYN

PROTOCOLS: Final = {Protocol.TCP: socket.IPPROTO_TCP, Protocol.UDP: socket.IPPROTO_UDP, Protocol.SCTP: socket.IPPROTO_SCTP}
TCP_LOOSE_SYSCTL: Final = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_loose")

_LOWEST, _HIGHEST = -(2**31), 2**31
_IPVS_INPUT_PRIORITY, _IPVS_FORWARD_PRIORITY = 98, 100
"""IPVS takes a request before any later input chain, such as that of ``no_accept``, and translates a reply at the second."""
_ARRIVAL: Final = (Chains(Hook.INGRESS), Chains(Hook.PREROUTING))
_DEPARTURE: Final = (Chains(Hook.POSTROUTING), Chains(Hook.EGRESS))
TO_DATA_PLANE: Final = (*_ARRIVAL, Chains(Hook.INPUT, range(_LOWEST, _IPVS_INPUT_PRIORITY)))
ICMPV6: Final = 58
TO_SOCKET: Final = (*_ARRIVAL, Chains(Hook.INPUT))
_FROM_HOST: Final = (Chains(Hook.OUTPUT), *_DEPARTURE)
_BEFORE_TRANSLATION: Final = (Chains(Hook.FORWARD, range(_LOWEST, _IPVS_FORWARD_PRIORITY)),)
_AFTER_TRANSLATION: Final = (Chains(Hook.FORWARD, range(_IPVS_FORWARD_PRIORITY, _HIGHEST)), *_DEPARTURE)


class Stage(enum.Enum):
    REQUEST = enum.auto()
    FORWARDED = enum.auto()
    REPLY = enum.auto()
    CONTINUATION = enum.auto()
    CLOSE = enum.auto()


PACKETS_OF_STAGE: Final = {
    Stage.REQUEST: "its clients",
    Stage.FORWARDED: "the requests to {server}",
    Stage.REPLY: "the replies of {server}",
    Stage.CONTINUATION: "the packets that the clients of {server} send after their SYN",
    Stage.CLOSE: "the FIN and RST segments of the clients of {server}",
}


class Connection(NamedTuple):
    """The addresses and interfaces of a connection. An empty address and port 0 stand for any."""

    protocol: Protocol
    version: int
    client: Endpoint
    client_interface: Interface
    service: Endpoint
    server: Endpoint = Endpoint("")
    server_version: int = 4
    server_interface: Interface | None = None
    """``None`` for a server on this host."""
    forwarding: Forwarding = Forwarding.NAT
    is_tracked: bool = False
    """Whether IPVS keeps the connection's tracking entry."""
    own_address: str = ""
    """The address from which the proxy connects to the server."""

    def packet(self, source: Endpoint, destination: Endpoint, state: int | None, tcp_flags: int) -> Packet:
        return Packet(
            version=self.version,
            protocol=PROTOCOLS[self.protocol],
            source=_packed(source.address),
            source_port=source.port or None,
            destination=_packed(destination.address),
            destination_port=destination.port or None,
            state=state,
            tcp_flags=tcp_flags if self.protocol is Protocol.TCP else None,
        )

    def request(self) -> Packet:
        return self.packet(self.client, self.service, NEW, SYN)._replace(input=self.client_interface, is_to_host=True)

    def state_after_ipvs(self, state: int | None) -> int | None:
        """An invalid packet has no tracking entry that IPVS could delete."""
        return state if self.is_tracked or state == INVALID else UNTRACKED

    def forwarded(self, request: Packet) -> Packet:
        """Return a client's packet as IPVS sends it to a remote server."""
        if self.forwarding is Forwarding.TUN:  # a new packet, whose protocol depends on the type of tunnel
            outer = Packet(self.server_version, None, None, None, _packed(self.server.address), None, state=None)
            return outer._replace(output=self.server_interface, is_from_host=True)
        packet = request._replace(input=NO_INTERFACE, output=self.server_interface, state=self.state_after_ipvs(request.state))
        if self.forwarding is Forwarding.DR:
            return packet
        return packet._replace(
            destination=_packed(self.server.address), destination_port=self.server.port or None, is_to_host=False
        )


class Step(NamedTuple):
    stage: Stage
    packet: Packet
    path: tuple[Chains, ...]


class Finding(NamedTuple):
    """The answer for a connection, and the stage to which it belongs."""

    answer: Answer
    stage: Stage = Stage.REQUEST


def first_step(connection: Connection, plane: str) -> Step:
    return Step(Stage.REQUEST, connection.request(), TO_SOCKET if plane == PlaneName.PROXY else TO_DATA_PLANE)


def neighbour_discovery(interface: Interface) -> Step:
    """Return any such message from a neighbour. Connection tracking ignores them, so no rule for replies accepts them."""
    packet = Packet(6, ICMPV6, None, None, None, None, state=UNTRACKED, input=interface, is_to_host=None)
    return Step(Stage.REQUEST, packet, TO_SOCKET)


def untracked_fin(connection: Connection) -> Step:
    """Return the step in which a client closes a connection that has no tracking entry. Its RST would have the same state."""
    return Step(Stage.CLOSE, connection.request()._replace(state=INVALID, tcp_flags=FIN | ACK), TO_DATA_PLANE)


def later_steps(connection: Connection, plane: str) -> Iterator[Step]:
    if plane == PlaneName.IPVS:
        yield from _ipvs_steps(connection)
    elif plane == PlaneName.PROXY:
        yield from _proxy_steps(connection)


def follow_connection(ruleset: Ruleset, steps: Iterable[Step], request: Step) -> Finding:
    """Return the first step that is dropped, or else the first with an unknown outcome.

    The states in the steps are wrong if a rule exempts a packet of the connection from tracking, so they are then not used.
    """
    steps = list(steps)
    if any(ruleset.may_exempt(step.packet, step.path) for step in (request, *steps)):
        steps = [step if step is request else step._replace(packet=step.packet._replace(state=None)) for step in steps]
    finding = Finding(PASSES)
    for step in steps:
        answer = ruleset.answer(step.packet, step.path)
        if answer.outcome is Outcome.DROPPED:
            return Finding(answer, step.stage)
        if finding.answer.outcome is Outcome.PASSES:
            finding = Finding(answer, step.stage)
    return finding


def _ipvs_steps(connection: Connection) -> Iterator[Step]:
    is_local = connection.server_interface is None
    sees_replies = is_local or connection.forwarding in TRANSLATING
    if not is_local:
        yield Step(Stage.FORWARDED, connection.forwarded(connection.request()), _FROM_HOST)
    if sees_replies:
        yield from _reply_steps(connection, _first_reply_state(connection), SYN | ACK)
    if connection.protocol is not Protocol.TCP:
        return
    state = _state_after_handshake(connection, sees_replies=sees_replies)
    continuation = connection.request()._replace(state=state, tcp_flags=ACK, has_source_nat=_has_source_nat(connection))
    yield Step(Stage.CONTINUATION, continuation, TO_DATA_PLANE)
    if not is_local:
        yield Step(Stage.CONTINUATION, connection.forwarded(continuation), _FROM_HOST)
    if sees_replies:
        yield from _reply_steps(connection, state, ACK)
    yield from _closing_steps(connection)


def _closing_steps(connection: Connection) -> Iterator[Step]:
    """The FIN of a connection that has a tracking entry has the same state as its ACKs."""
    is_local = connection.server_interface is None
    if connection.is_tracked:
        return
    if is_local and connection.forwarding is not Forwarding.NAT:  # IPVS ignores the replies, so they create an entry
        return
    fin = untracked_fin(connection)
    yield fin
    if not is_local:
        yield Step(Stage.CLOSE, connection.forwarded(fin.packet), _FROM_HOST)


def _reply_steps(connection: Connection, state: int, tcp_flags: int) -> Iterator[Step]:
    reply = connection.packet(connection.server, connection.client, state, tcp_flags)
    reply = reply._replace(output=connection.client_interface, has_source_nat=_has_source_nat(connection))
    if connection.server_interface is None:  # IPVS translates it in the middle of the output hook, but only with NAT
        reply = reply._replace(source=None, source_port=None, is_from_host=True)
        yield Step(Stage.REPLY, reply if connection.is_tracked else reply._replace(state=None), _FROM_HOST)
        return
    reply = reply._replace(input=connection.server_interface)
    if connection.forwarding is Forwarding.FULLNAT:  # it is addressed to this host until the middle of prerouting
        yield Step(Stage.REPLY, reply._replace(destination=None, destination_port=None, is_to_host=None), _ARRIVAL)
        yield Step(Stage.REPLY, reply, _BEFORE_TRANSLATION)
    else:
        yield Step(Stage.REPLY, reply, (*_ARRIVAL, *_BEFORE_TRANSLATION))
    translated = reply._replace(
        source=_packed(connection.service.address),
        source_port=connection.service.port or None,
        state=connection.state_after_ipvs(state),
        is_from_host=None,
    )
    yield Step(Stage.REPLY, translated, _AFTER_TRANSLATION)


def _first_reply_state(connection: Connection) -> int:
    if connection.is_tracked:
        return ESTABLISHED
    return NEW if connection.protocol is Protocol.UDP else INVALID  # the firewall has no record of the request


def _state_after_handshake(connection: Connection, *, sees_replies: bool) -> int:
    if connection.is_tracked:
        return ESTABLISHED if sees_replies else INVALID
    return NEW if _adopts_open_connections() else INVALID


def _has_source_nat(connection: Connection) -> bool | None:
    """A rule of the host may also translate a tracked connection."""
    if not connection.is_tracked:
        return False
    return True if connection.forwarding is Forwarding.FULLNAT and connection.server_interface else None


def _adopts_open_connections() -> bool:
    try:
        return TCP_LOOSE_SYSCTL.read_bytes().strip() != b"0"
    except OSError:  # the module is not loaded, so no rule tests the state
        return True


def _proxy_steps(connection: Connection) -> Iterator[Step]:
    accepted = connection.packet(connection.service, connection.client, ESTABLISHED, SYN | ACK)
    yield Step(Stage.REPLY, accepted._replace(output=connection.client_interface, is_from_host=True), _FROM_HOST)
    if connection.protocol is Protocol.TCP:
        yield Step(Stage.CONTINUATION, connection.request()._replace(state=ESTABLISHED, tcp_flags=ACK), TO_SOCKET)
    if connection.server_interface is None:  # its health check takes the same path
        return
    to_server = connection._replace(version=connection.server_version)
    own = Endpoint(connection.own_address)
    request = to_server.packet(own, connection.server, NEW, SYN)
    yield Step(Stage.FORWARDED, request._replace(output=connection.server_interface, is_from_host=True), _FROM_HOST)
    reply = to_server.packet(connection.server, own, ESTABLISHED, SYN | ACK)
    yield Step(Stage.REPLY, reply._replace(input=connection.server_interface, is_to_host=True, has_source_nat=None), TO_SOCKET)


def _packed(address: str) -> bytes | None:
    return ip_address(address).packed if address else None


# -- one client whose SYN has been captured ----------------------------------------------------------------------------


class SynTreatment(NamedTuple):
    may_drop: bool
    may_be_ban: bool = False
    """Clients with another address, or at another interface, may pass."""
    may_reject: bool = False
    rule: str = ""
    is_certain: bool = True
    """Otherwise the SYN may also pass ``rule``."""


def treatment_of_syn(ruleset: Ruleset, client: Endpoint, service: Endpoint, interface: str) -> SynTreatment:
    """Return what the firewall does with a client's SYN. A firewall that this process may not read is treated as absent."""
    version = ip_address(service.address).version
    try:
        connection = Connection(Protocol.TCP, version, client, Interface(socket.if_nametoindex(interface), interface), service)
        answer = ruleset.answer(connection.request(), TO_DATA_PLANE)
        if answer.outcome is Outcome.PASSES:
            return SynTreatment(may_drop=False)
        interfaces = (Interface(*each) for each in socket.if_nameindex() if each[1] != "lo")
        others = (connection._replace(client=Endpoint(""), client_interface=each) for each in interfaces)
        drops_all = all(ruleset.answer(other.request(), TO_DATA_PLANE).outcome is Outcome.DROPPED for other in others)
    except PermissionError:
        return SynTreatment(may_drop=False)
    except OSError:  # the rules are too large, or have just changed
        return SynTreatment(may_drop=True, may_be_ban=True, is_certain=False)
    return SynTreatment(
        may_drop=True,
        may_be_ban=not drops_all,
        may_reject=answer.may_reject,
        rule=answer.rule,
        is_certain=answer.outcome is Outcome.DROPPED,
    )
