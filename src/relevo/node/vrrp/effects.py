"""Effects of the director. A driver executes them in order.

Those that say what has happened are the messages by which the other processes hear of it: msgspec encodes them as they are.
"""

from __future__ import annotations

import msgspec

from relevo.fsm.reporting import Said
from relevo.fsm.vrrp import State
from relevo.model import VirtualLink
from relevo.model.link import Link
from relevo.model.reason import Reason
from relevo.model.routes import Route, Rule
from relevo.node.vrrp.inputs import SetAddress
from relevo.wire.heartbeat import Stance


class PortSpec(msgspec.Struct, frozen=True):
    """The socket that a router needs: raw on ``link`` (protocol 112), or UDP when ``udp_port`` is not 0.

    With a multicast ``group`` the socket joins it; without, adverts are unicast, with the time to live or hop limit ``ttl``.
    With ``ah`` it sends and receives whole IP packets with an authentication header (protocol 51). ``sender`` is the link that
    adverts leave by, if that is another one than they come in by. A ``borrowed`` source is not on this machine.
    """

    source: str
    link: Link | None = None
    group: str = ""
    udp_port: int = 0
    ttl: int = 255
    ah: bool = False
    sender: Link | None = None
    borrowed: bool = False


class OpenPort(msgspec.Struct, frozen=True):
    """Open the socket of ``router``; the answer is ``PortOpened`` or ``PortFailed``."""

    router: str
    spec: PortSpec


class ClosePort(msgspec.Struct, frozen=True):
    """Close the socket of ``router``."""

    router: str


class LimitSenders(msgspec.Struct, frozen=True):
    """Have the socket of ``router`` receive from ``senders`` and one in so many packets of others; ``None``: from everybody."""

    router: str
    senders: tuple[str, ...] | None


class HearClaims(msgspec.Struct, frozen=True):
    """Report from now on who else announces or uses one of ``addresses``, as ``AddressClaimed``."""

    addresses: frozenset[str]
    borrowed: frozenset[str] = frozenset()
    """Those that are here and may be a router's own. The kernel keeps its adverts from the usual socket; report them too."""


class SendPacket(msgspec.Struct, frozen=True):
    """Send an advert on the socket of ``router``; the answer to a failure is ``SendFailed``."""

    router: str
    payload: bytes
    destination: str


class AddLink(msgspec.Struct, frozen=True):
    """Make a macvlan or ipvlan on the link with the index ``base``, down."""

    link: VirtualLink
    base: int


class RaiseLink(msgspec.Struct, frozen=True):
    """Set a link administratively up."""

    name: str
    index: int


class LowerLink(msgspec.Struct, frozen=True):
    """Set a link administratively down."""

    name: str
    index: int


class RemoveLink(msgspec.Struct, frozen=True):
    """Remove a link that this node or its predecessor made."""

    name: str
    index: int


class AddAddress(msgspec.Struct, frozen=True):
    """Add an address. IPv6 ones skip duplicate address detection, because the former master had the address until now."""

    address: SetAddress


class TryAddress(msgspec.Struct, frozen=True):
    """Add an address and remove it at once, to see whether the kernel takes it; the answer to a failure is that of adding."""

    address: SetAddress


class RemoveAddress(msgspec.Struct, frozen=True):
    """Remove an address. ``survivors`` are secondary addresses that the kernel would remove with it, and that must stay."""

    address: SetAddress
    survivors: tuple[SetAddress, ...] = ()


class AddRoute(msgspec.Struct, frozen=True):
    """Add a route or policy rule."""

    entry: Route | Rule


class RemoveRoute(msgspec.Struct, frozen=True):
    """Remove a route or policy rule that this program has set."""

    entry: Route | Rule


class Announce(msgspec.Struct, frozen=True):
    """Send a gratuitous ARP or an unsolicited neighbour advertisement for ``address`` on ``link``."""

    link: Link
    address: str


class AskWhoHas(msgspec.Struct, frozen=True):
    """Ask on ``link`` who else has ``address``, in a way that changes no neighbour's cache; an answer is ``AddressClaimed``."""

    link: Link
    address: str
    source: str = ""
    """An IPv4 address of the link's own, if the question is for a host that may be booting (``wire.arp.probe``)."""


class ListNeighbours(msgspec.Struct, frozen=True):
    """Look whom the kernel knows on ``link``; the answer is ``NeighboursListed``."""

    link: Link
    ipv6: bool


class SayStances(msgspec.Struct, frozen=True):
    """Have the beats to the other directors say this from now on."""

    stances: tuple[Stance, ...]


class Fence(msgspec.Struct, frozen=True, tag=True):
    """Run ``fence_script`` for the director at ``address``; the answer is ``Fenced``."""

    address: str


class Confirm(msgspec.Struct, frozen=True):
    """The answer is ``Confirmed``, after those of the effects before."""


class InstanceChanged(msgspec.Struct, frozen=True, tag="InstanceChanged"):
    """A virtual router changed state; ``state`` is MASTER, BACKUP, FAULT, STOP, or DELETED by a reload."""

    name: str
    state: str
    priority: int
    reason: Reason


class InstanceNoticed(msgspec.Struct, frozen=True, tag=True):
    """Something that is no transition; ``what`` is MASTER_RX_LOWER_PRI, MASTER_PRIORITY or BACKUP_PRIORITY."""

    name: str
    what: str
    priority: int


class InstanceContested(msgspec.Struct, frozen=True, tag=True):
    """Another host takes the addresses of an instance; ``reason`` names it."""

    name: str
    reason: str


class BfdEnd(msgspec.Struct, frozen=True):
    """What the packets of a BFD session are sent with. An empty ``source`` leaves that to the route."""

    session: str
    neighbour: str
    source: str
    ttl: int
    multihop: bool


class ProbePeer(msgspec.Struct, frozen=True):
    """Have the kernel look whether a peer is still there, if he is on the ``link`` with this index."""

    address: str
    link: int


class DirectorChanged(msgspec.Struct, frozen=True, tag="DirectorChanged"):
    """Another director is missing, or is there (again). ``name`` is empty for one that never said it."""

    address: str
    name: str
    heard: bool
    reason: Reason | None = None


class UseBfd(msgspec.Struct, frozen=True):
    """Send and receive the packets of these sessions from now on, and of no others."""

    ends: tuple[BfdEnd, ...]


class SendBfd(msgspec.Struct, frozen=True):
    """Send a packet of a session."""

    session: str
    payload: bytes


class SessionChanged(msgspec.Struct, frozen=True, tag="SessionChanged"):
    """A BFD session came up or went down."""

    name: str
    up: bool


class GroupChanged(msgspec.Struct, frozen=True, tag="GroupChanged"):
    """A sync group changed state; ``state`` is MASTER, BACKUP, FAULT or STOP."""

    name: str
    state: str


class LocalAddresses(msgspec.Struct, frozen=True, tag="LocalAddresses"):
    """The virtual addresses on this node changed to ``addresses``.

    ``placed`` are the keys (index, address, prefix length) of those that it has set on interfaces.
    """

    addresses: frozenset[str]
    placed: frozenset[tuple[int, str, int]]


Effect = (
    Said
    | OpenPort
    | ClosePort
    | LimitSenders
    | HearClaims
    | SendPacket
    | AddLink
    | RaiseLink
    | LowerLink
    | RemoveLink
    | AddAddress
    | TryAddress
    | RemoveAddress
    | AddRoute
    | RemoveRoute
    | Announce
    | AskWhoHas
    | ListNeighbours
    | SayStances
    | Fence
    | Confirm
    | InstanceChanged
    | InstanceNoticed
    | InstanceContested
    | ProbePeer
    | DirectorChanged
    | UseBfd
    | SendBfd
    | SessionChanged
    | GroupChanged
    | LocalAddresses
)


def state_name(state: State) -> str:
    """Return the name of a state in scripts and mails."""
    return "STOP" if state is State.INIT else state.value
