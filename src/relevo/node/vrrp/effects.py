"""Effects of the VRRP engine. A driver executes them in order.

Those that report an event are also the messages that are sent to the other processes: msgspec encodes them directly.
"""

import msgspec

from relevo.fsm.reporting import Reportable
from relevo.model import VirtualLink
from relevo.model.link import Link
from relevo.model.reason import Reason
from relevo.model.routes import Route, Rule
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.inputs import InterfaceAddress
from relevo.wire.heartbeat import InstanceStatus


class SocketSpec(msgspec.Struct, frozen=True):
    """The socket that a router needs: raw on ``link`` (protocol 112), or UDP when ``udp_port`` is not 0.

    With a multicast ``group`` the socket joins it; otherwise adverts are unicast, with the TTL or hop limit ``ttl``. With ``ah``
    it sends and receives whole IP packets with an authentication header (protocol 51). ``sender`` is the link on which adverts
    are sent, if it differs from the receiving one. A ``borrowed`` source address is not on this host. While
    ``macvlan`` is up, the adverts from its MAC address arrive on it instead of ``link``. It need not exist yet.
    """

    source: str
    link: Link | None = None
    group: str = ""
    udp_port: int = 0
    ttl: int = 255
    ah: bool = False
    sender: Link | None = None
    borrowed: bool = False
    macvlan: VirtualLink | None = None


class OpenSocket(msgspec.Struct, frozen=True):
    """Open the socket of ``router``; the result is ``SocketOpened`` or ``SocketFailed``."""

    router: str
    spec: SocketSpec


class CloseSocket(msgspec.Struct, frozen=True):
    router: str


class LimitSenders(msgspec.Struct, frozen=True):
    """Filter the socket of ``router``: accept ``senders`` and a sample of all other packets. ``None`` removes the filter."""

    router: str
    senders: tuple[str, ...] | None


class WatchAddresses(msgspec.Struct, frozen=True):
    """From now on, report each other host that announces or uses one of ``addresses`` as ``AddressClaimed``."""

    addresses: frozenset[str]
    borrowed: frozenset[str] = frozenset()
    """Local addresses that another router may own. The kernel drops its adverts before the usual socket; report them too."""
    shared: frozenset[str] = frozenset()
    """Local addresses from which other routers send adverts of any priority. Report those too."""
    probed: frozenset[str] = frozenset()
    """Report only the replies of these hosts: a busy router sends many requests."""


class SendPacket(msgspec.Struct, frozen=True):
    """Send an advert on the socket of ``router``; a failure is reported as ``SendFailed``."""

    router: str
    payload: bytes
    destination: str


class AddLink(msgspec.Struct, frozen=True):
    """Create a macvlan or ipvlan, in the down state, on the link with the index ``base`` and in its VRF."""

    link: VirtualLink
    base: int


class SetLinkUp(msgspec.Struct, frozen=True):
    """Set a link administratively up."""

    name: str
    index: int


class SetLinkDown(msgspec.Struct, frozen=True):
    """Set a link administratively down."""

    name: str
    index: int


class SetLinkVrf(msgspec.Struct, frozen=True):
    """Move a link to the VRF with the index ``vrf``, or out of its VRF with 0."""

    name: str
    index: int
    vrf: int


class SetLinkMode(msgspec.Struct, frozen=True):
    """Change the mode of a macvlan, which keeps its state and its addresses."""

    name: str
    index: int
    mode: int


class IgnoreGarp(msgspec.Struct, frozen=True):
    """Make a macvlan ignore gratuitous ARP, or process it again."""

    name: str
    index: int
    is_ignored: bool


class RemoveLink(msgspec.Struct, frozen=True):
    """Remove a link that this node or its predecessor created."""

    name: str
    index: int


class AddAddress(msgspec.Struct, frozen=True):
    """Add an address. IPv6 skips duplicate address detection, because the previous master had the address until now."""

    address: InterfaceAddress
    metric: int = 0
    """The metric of the route to its subnet."""


class TryAddress(msgspec.Struct, frozen=True):
    """Add an address and remove it immediately, to test whether the kernel accepts it. A failure is reported as for adding."""

    address: InterfaceAddress


class RemoveAddress(msgspec.Struct, frozen=True):
    """Remove an address. ``survivors`` are secondary addresses that the kernel would remove with it, and that must stay."""

    address: InterfaceAddress
    survivors: tuple[InterfaceAddress, ...] = ()


class AddRoute(msgspec.Struct, frozen=True):
    """Add a route or policy rule."""

    entry: Route | Rule


class RemoveRoute(msgspec.Struct, frozen=True):
    """Remove a route or policy rule that this program has set."""

    entry: Route | Rule


class SendGarp(msgspec.Struct, frozen=True):
    """Send a gratuitous ARP or an unsolicited neighbour advertisement for ``address`` on ``link``."""

    link: Link
    address: str


class ProbeAddress(msgspec.Struct, frozen=True):
    """Probe for ``address`` on ``link`` without changing any neighbour's cache. A reply is reported as ``AddressClaimed``."""

    link: Link
    address: str
    source: str = ""
    """One of the link's own IPv4 addresses, if the probed host may be booting (``wire.arp.probe``)."""
    unicast: bool = False
    """Send the request to the MAC address in the kernel's neighbour entry, if there is one."""


class ListNeighbours(msgspec.Struct, frozen=True):
    """Read the kernel's neighbour table for ``link``; the result is ``NeighboursListed``."""

    link: Link
    ipv6: bool


class PublishInstanceStatus(msgspec.Struct, frozen=True):
    """Send this instance status in all further heartbeats."""

    statuses: tuple[InstanceStatus, ...]


class Fence(msgspec.Struct, frozen=True, tag=True):
    """Run ``fence_script`` for the peer at ``address``; the result is ``Fenced``."""

    address: str
    cancel: bool = False
    """Terminate the running script instead, which has no result."""


class Confirm(msgspec.Struct, frozen=True):
    """A barrier: the driver responds with ``Confirmed`` after the results of all earlier effects."""


class InstanceChanged(msgspec.Struct, frozen=True, tag=True):
    """A virtual router changed state; ``state`` is MASTER, BACKUP, FAULT, STOP, or DELETED by a reload."""

    name: str
    state: str
    priority: int
    reason: Reason


class InstanceHandover(msgspec.Struct, frozen=True, tag=True):
    """A master has sent priority 0 for a stop or a planned failover, and still serves its VIPs; or it has aborted the failover.

    ``target`` is STOP, BACKUP, or MASTER after an abort. The notify scripts of that state start now, so that they have the
    backup's skew time to release shared resources. ``InstanceChanged`` follows when the VIPs are released.
    """

    name: str
    target: str
    priority: int


class InstanceNoticed(msgspec.Struct, frozen=True, tag=True):
    """An event that is not a state transition; ``what`` is MASTER_RX_LOWER_PRI, MASTER_PRIORITY or BACKUP_PRIORITY."""

    name: str
    what: str
    priority: int


class VipsHandedOver(msgspec.Struct, frozen=True, tag=True):
    """This node releases the VIPs in this step, to a master that has taken them at its request."""

    name: str


class OutdatedPrimaries(msgspec.Struct, frozen=True, tag=True):
    """The instances whose primary on this node is outdated. The supervisor stores them for the next start."""

    names: frozenset[str]


class SecondMasterEnded(msgspec.Struct, frozen=True, tag=True):
    """This node stays master, and a peer that was or may have been master too has lost the election or stepped down."""

    name: str


class InstanceContested(msgspec.Struct, frozen=True, tag=True):
    """Another host is using the addresses of an instance; ``reason`` identifies it."""

    name: str
    reason: str


class BfdEndpoint(msgspec.Struct, frozen=True):
    """The parameters for sending the packets of a BFD session. With an empty ``source``, the route selects it."""

    session: str
    neighbour: str
    source: str
    ttl: int
    multihop: bool


class HostProbed(msgspec.Struct, frozen=True):
    """The host of a peer replies to ARP or NDP probes, or does not."""

    address: str
    replies: bool


class PeerChanged(msgspec.Struct, frozen=True, tag=True):
    """A peer went down or came up. ``name`` is empty if the peer has never sent it."""

    address: str
    name: str
    heard: bool
    reason: Reason | None = None


class ConfigureBfd(msgspec.Struct, frozen=True):
    """From now on, send and receive the packets of exactly these sessions."""

    endpoints: tuple[BfdEndpoint, ...]


class SendBfd(msgspec.Struct, frozen=True):
    session: str
    payload: bytes


class SessionChanged(msgspec.Struct, frozen=True, tag=True):
    """A BFD session came up or went down."""

    name: str
    up: bool


class GroupChanged(msgspec.Struct, frozen=True, tag=True):
    """A sync group changed state; ``state`` is MASTER, BACKUP, FAULT or STOP."""

    name: str
    state: str


class GroupHandover(msgspec.Struct, frozen=True, tag=True):
    """Every member of a sync group has reported an ``InstanceHandover`` with this ``target``."""

    name: str
    target: str


class LocalAddresses(msgspec.Struct, frozen=True, tag=True):
    """The VIPs on this node changed to ``addresses``.

    ``placed`` are the keys (index, address, prefix length) of those that it has set on interfaces.
    """

    addresses: frozenset[str]
    placed: frozenset[tuple[int, str, int]]


LinkOperation = AddLink | SetLinkUp | SetLinkDown | SetLinkVrf | SetLinkMode | IgnoreGarp | RemoveLink

Effect = (
    Reportable
    | OpenSocket
    | CloseSocket
    | LimitSenders
    | WatchAddresses
    | SendPacket
    | LinkOperation
    | AddAddress
    | TryAddress
    | RemoveAddress
    | AddRoute
    | RemoveRoute
    | SendGarp
    | ProbeAddress
    | ListNeighbours
    | PublishInstanceStatus
    | Fence
    | Confirm
    | InstanceChanged
    | InstanceHandover
    | InstanceNoticed
    | InstanceContested
    | SecondMasterEnded
    | VipsHandedOver
    | OutdatedPrimaries
    | HostProbed
    | PeerChanged
    | ConfigureBfd
    | SendBfd
    | SessionChanged
    | GroupChanged
    | GroupHandover
    | LocalAddresses
)


def state_name(state: VrrpState) -> str:
    """Return the name of a state in scripts and emails."""
    return "STOP" if state is VrrpState.INIT else state.value
