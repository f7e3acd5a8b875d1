"""The inputs of the VRRP engine: all external events and state, as immutable values.

The worker process turns each event into one of these values, and executes the effects that come back (``effects.py``)::

    effects = engine.receive(NetworkObserved(network), now)

``Input`` at the end lists them all. Recordings and messages between processes identify an input by its ``tag``.
"""

from functools import lru_cache
from ipaddress import ip_address

import msgspec

from relevo.fsm.heartbeat import PeerLiveness
from relevo.model import Configuration, TrackerKind
from relevo.model.link import Link
from relevo.model.reason import Reason
from relevo.model.routes import Route, Rule
from relevo.node.cluster.hello import Hello
from relevo.wire.vrrp import Envelope

AddressKey = tuple[int, str, int]
"""The index of an interface, an address, and its prefix length."""

# -- the network of this host, as the kernel reports it ----------------------------------------------------------------


class InterfaceAddress(msgspec.Struct, frozen=True):
    """An IP address on an interface, with the attributes that a configuration can set (ip-address(8))."""

    index: int
    """The index of the interface."""
    address: str
    prefix_length: int
    label: str = ""
    """Empty if there is no label, or if it equals the name of the interface."""
    broadcast: str = ""
    scope: int = 0
    flags: int = 0
    """Bits of ``wire.netlink.rtnetlink.OPTIONS``."""
    peer: str = ""

    @property
    def key(self) -> AddressKey:
        """The fields by which the kernel distinguishes addresses."""
        return (self.index, self.address, self.prefix_length)


class ObservedAddress(msgspec.Struct, frozen=True):
    """An address with the state that the kernel has given it."""

    set: InterfaceAddress
    secondary: bool = False
    """Whether the kernel removes it together with the primary address of its subnet."""
    tentative: bool = False
    """Whether IPv6 duplicate address detection is still running or has failed. Such an address cannot be used."""
    marked: bool = False
    """Whether the kernel has it marked as set by Relevo."""
    metric: int = 0
    """The metric of the route that the kernel has added for its subnet."""


class NetworkState(msgspec.Struct, frozen=True):
    """The network of this host at one moment."""

    links: dict[str, Link] = {}
    """The interfaces by name."""
    addresses: tuple[ObservedAddress, ...] = ()
    """Every address, in the kernel's order."""
    routes: tuple[Route, ...] = ()
    """Only the routes that Relevo has set; likewise ``rules``."""
    rules: tuple[Rule, ...] = ()

    def is_up(self, name: str) -> bool:
        """Whether the interface exists and is up."""
        link = self.links.get(name)
        return link is not None and link.up

    def addresses_on(self, index: int) -> tuple[InterfaceAddress, ...]:
        """Return the addresses of the interface with this index."""
        return tuple(address.set for address in self.addresses if address.set.index == index)

    def source_addresses(self, index: int | None = None) -> tuple[str, ...]:
        """Return the possible source addresses of the interface with this index, or of all interfaces, the best first."""
        candidates = []
        for observed in self.addresses:
            if not observed.tentative and (index is None or observed.set.index == index):
                candidates.append(observed.set)
        # Global scope is 0 and sorts first. Addresses of link scope are a last resort: other programs add and remove them.
        candidates.sort(key=lambda candidate: candidate.scope)
        return tuple(candidate.address for candidate in candidates)


def own_addresses(network: NetworkState, virtual: frozenset[str]) -> tuple[InterfaceAddress, ...]:
    """Return the host's own addresses: all but the ``virtual`` ones."""
    return tuple(address.set for address in network.addresses if address.set.address not in virtual)


@lru_cache(maxsize=1024)
def is_loopback_address(address: str) -> bool:
    """Whether ``address`` is a loopback address. Every host has it already, so it is never set on an interface."""
    return address.startswith("127.") or (":" in address and ip_address(address).is_loopback)


# -- commands, and updates from the other processes --------------------------------------------------------------------


class Configure(msgspec.Struct, frozen=True, tag=True):
    """Apply this configuration, at startup or after a reload. ``world`` contains the interfaces that it names."""

    configuration: Configuration
    world: NetworkState


class FailoverRequested(msgspec.Struct, frozen=True, tag=True):
    """``relevo failover``: move ``instance`` to another node; with ``back``, allow preemption by priority again."""

    instance: str
    back: bool = False
    takes_back: bool = False
    """With ``back``: become master now, whatever the priorities are."""
    accepts_outdated: bool = False
    """With ``back``: the operator accepts this node's primary, although it may have outdated data."""


class AnnouncementRequested(msgspec.Struct, frozen=True, tag=True):
    """The D-Bus method SendGarp: announce each VIP of ``instance`` once, if it is master."""

    instance: str


class StopRequested(msgspec.Struct, frozen=True, tag=True):
    """Stop gracefully; a second request stops immediately. With ``keep_vips``, the masters do not remove their addresses."""

    keep_vips: bool = False


class Observation(msgspec.Struct, frozen=True, tag=True):
    """The current value of a tracker, such as a script, file or process. Repeating a value has no effect."""

    kind: TrackerKind
    value: int | None
    """0 for down and 1 for up, or the number in a tracked file; ``None`` if the tracker cannot be observed."""
    name: str
    is_refused: bool = False
    """Whether this is a check that cannot run, or a script that only keepalived would run. The node's health is then unknown."""
    is_falling: bool = False
    """Whether it is still up, although its last run has failed. This and the further fields need ``passes_on``."""
    is_late: bool = False
    """Whether it is up, but its current run has exceeded ``timeout``, and waits for a slow response."""
    suspicion_s: float = 0.0
    """How long its current failure is tolerated (``fsm.evidence``); 0 if there is none, or if it is proven."""
    is_hung: bool = False
    """Whether it times out, and the service does not serve the established sessions on the VIPs either."""
    has_other_role: bool = False
    """Whether it is down because the service works, but has another role."""


class TrackersStalled(msgspec.Struct, frozen=True, tag=True):
    """The supervisor, which runs the scripts, has not responded for ``RESULT_EXPIRES_S``; or it responds again."""

    is_stalled: bool


class PlaneReady(msgspec.Struct, frozen=True, tag=True):
    """Whether the data plane has received its first complete table, and so can serve the VIPs."""

    ready: bool = True


class PlaneFailing(msgspec.Struct, frozen=True, tag=True):
    """The ``instances`` whose virtual servers the data plane fails to serve. ``has_failed`` is set if a rebuild did not help."""

    instances: frozenset[str] = frozenset()
    has_failed: bool = False


class Standby(msgspec.Struct, frozen=True, tag=True):
    """The instances that leave their VIPs to a working master, but take over if there is none."""

    in_maintenance: frozenset[str] = frozenset()
    """``relevo failover --keep``."""
    awaiting_checks: frozenset[str] = frozenset()
    """The node has started, and its first health checks have not passed yet."""
    outdated: frozenset[str] = frozenset()
    """The node has started with a configuration that the master has since changed."""
    without_provider: frozenset[str] = frozenset()
    """The ``address_provider`` does not answer this node, which could then probably not attach the VIPs."""
    obstructed: frozenset[str] = frozenset()
    """The sysctls, routes or firewall of this host would stop its clients (``HostReadiness.cannot_forward``)."""
    routed_here: frozenset[str] = frozenset()
    """The provider routes the VIPs to this node. A backup keeps them on its interface until the master has attached them."""
    requested_here: frozenset[str] = frozenset()
    """The provider has accepted the request of this master, so the VIPs have arrived or will arrive."""
    with_sessions: frozenset[str] = frozenset()
    """With ``reset_connections``: a client has connected to this master since its takeover."""


class Synced(msgspec.Struct, frozen=True, tag=True):
    """Whether connection sync has delivered every connection of the masters on other nodes."""

    synced: bool


class Stalled(msgspec.Struct, frozen=True, tag=True):
    """The driver woke up much later than scheduled: it may have missed packets in the last ``seconds``."""

    seconds: float


# -- network events ----------------------------------------------------------------------------------------------------


class NetworkObserved(msgspec.Struct, frozen=True, tag=True):
    """Interfaces or addresses have changed; ``world`` is the new state."""

    world: NetworkState


class PacketReceived(msgspec.Struct, frozen=True, tag=True):
    """A VRRP packet has arrived."""

    routers: frozenset[str]
    """The names of the virtual routers that share the socket."""
    payload: bytes
    envelope: Envelope | None
    """The fields of its IP header; ``None`` if the header is malformed."""


class AddressClaimed(msgspec.Struct, frozen=True, tag=True):
    """Another host, with this ``hardware_address``, has used ``address`` on ``interface``."""

    address: str
    interface: str
    hardware_address: bytes
    announced: bool = True
    """Whether the host has announced the address, rather than merely used it."""
    asks: bool = False
    """Whether it was the sender address of a request, rather than of a reply."""
    is_proxied: bool = False
    """Whether the message states that its sender is not the only owner, or replies for another host (``wire.arp.Claim``)."""

    @property
    def is_reply(self) -> bool:
        return not (self.announced or self.asks)


class PeersConfigured(msgspec.Struct, frozen=True, tag=True):
    """The hello socket is open, and hellos are expected from these peers."""

    addresses: tuple[str, ...]


class HelloReceived(msgspec.Struct, frozen=True, tag=True):
    """A peer's new hello, or the reason why it was rejected."""

    address: str
    said: Hello | str


class HellosMissed(msgspec.Struct, frozen=True, tag=True):
    """A peer's hellos have timed out. ``name`` is empty if it has never sent one."""

    address: str
    name: str


class BfdReceived(msgspec.Struct, frozen=True, tag=True):
    """A BFD packet has arrived from ``source``, with this ``ttl`` in its IP header."""

    source: str
    ttl: int
    payload: bytes
    multihop: bool = False


# -- results of the engine's effects -----------------------------------------------------------------------------------


class SocketOpened(msgspec.Struct, frozen=True, tag=True):
    """The socket that ``OpenSocket`` requested is open."""

    router: str


class SocketFailed(msgspec.Struct, frozen=True, tag=True):
    """The socket that ``OpenSocket`` requested cannot be opened."""

    router: str
    reason: str
    hint: str = ""


class SendFailed(msgspec.Struct, frozen=True, tag=True):
    """An advert could not be sent to ``destination``."""

    router: str
    destination: str
    reason: str


class Confirmed(msgspec.Struct, frozen=True, tag=True):
    """The reply to ``Confirm``: all earlier effects have been executed, and their failures have been reported."""


class NeighboursListed(msgspec.Struct, frozen=True, tag=True):
    """The reply to ``ListNeighbours``: the default gateway if it is on ``interface``, and some hosts there."""

    interface: str
    gateways: tuple[str, ...]
    hosts: tuple[str, ...]


class Fenced(msgspec.Struct, frozen=True, tag=True):
    """The reply to ``Fence``; ``failure`` is empty if the script has succeeded."""

    address: str
    failure: str = ""


class AnnouncementFailed(msgspec.Struct, frozen=True, tag=True):
    """The gratuitous ARP or neighbour advertisement for an address could not be sent."""

    address: str
    interface: str
    reason: str


class PeersUnreachable(msgspec.Struct, frozen=True, tag=True):
    """Adverts did not reach some unicast peers. ``reasons`` has the cause for each peer's address."""

    reasons: dict[str, Reason]


class AddressOperationFailed(msgspec.Struct, frozen=True, tag=True):
    """The kernel refused to add or remove an address."""

    address: InterfaceAddress
    adding: bool
    reason: str


class LinkFailed(msgspec.Struct, frozen=True, tag=True):
    """The kernel refused to create, change or remove the interface ``name``, or, with ``raising``, to set it up."""

    name: str
    reason: str
    raising: bool = False


class RouteFailed(msgspec.Struct, frozen=True, tag=True):
    """The kernel refused to add or remove a route or rule."""

    entry: Route | Rule
    adding: bool
    reason: str


class BfdFailed(msgspec.Struct, frozen=True, tag=True):
    """Packets of BFD sessions cannot be sent or received."""

    reason: str


Input = (
    Configure
    | NetworkObserved
    | Observation
    | TrackersStalled
    | PlaneReady
    | PlaneFailing
    | Standby
    | Synced
    | Stalled
    | PacketReceived
    | AddressClaimed
    | PeerLiveness
    | PeersConfigured
    | HelloReceived
    | HellosMissed
    | NeighboursListed
    | Fenced
    | SocketOpened
    | SocketFailed
    | SendFailed
    | Confirmed
    | AnnouncementFailed
    | PeersUnreachable
    | AddressOperationFailed
    | LinkFailed
    | RouteFailed
    | BfdReceived
    | BfdFailed
    | FailoverRequested
    | AnnouncementRequested
    | StopRequested
)
