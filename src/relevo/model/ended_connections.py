"""The servers and connections that Relevo ends on purpose, so that both ends must be reset."""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from relevo.model.endpoint import Endpoint
from relevo.model.service_table import ServerEntry, ServerKey
from relevo.model.services import Forwarding, Tunnel

EndedServers = Mapping[ServerKey, ServerEntry]
"""Servers whose TCP connections must end (``node.balancer.connections.reset_policy``). The entry has the forwarding method."""
ANY_CLIENT: Final = Endpoint("0.0.0.0", 0)  # noqa: S104 - no socket is bound to it


class SequenceNumbers(NamedTuple):
    """The numbers of a segment that the server's end of a connection has sent."""

    sequence: int
    acknowledged: int


class EndedConnection(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A TCP connection that a kernel data plane no longer serves. Its client and its server do not know that yet."""

    client: Endpoint
    virtual: Endpoint
    source: Endpoint
    """The remote endpoint of the server's socket: the client or, with FULLNAT, an address of this node."""
    destination: Endpoint
    """The local endpoint of the server's socket. With DR and TUN, it is the virtual one."""
    server: str
    """The server's own address."""
    forwarding: Forwarding
    tunnel: Tunnel = Tunnel()
    drops_client: bool = False
    """Whether this node drops the client's segments. Otherwise the data plane or the host responds to them with a reset."""
    has_moved: bool = False
    """Whether the VIP has moved to another node, which now receives the client's segments."""
    has_server: bool = True
    """False if the server was a local socket of a former master, so that only the client remains."""
    numbers: SequenceNumbers | None = None
    """Approximate numbers, with which a probe passes a firewall that checks the window."""

    @property
    def is_pattern(self) -> bool:
        """Whether the client is unknown. This then stands for every connection to ``virtual`` that the host resets."""
        return self.client == ANY_CLIENT
