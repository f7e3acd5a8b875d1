"""Encodes the adverts of one virtual router, and decodes and validates the adverts that it receives.

::

    advert                                          VRRP 2 with PASS, VRRP 3
    advert + signature                              ``auth_hmac``: a sequence number and a digest
    IP header + authentication header + advert      AH: a sequence number and a digest, in a separate header
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from relevo.fsm.vrrp.machine import VrrpMachine
from relevo.model import AuthHmac, VrrpInstance
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.auth_hmac import HmacAuthenticator
from relevo.wire import ah, auth_hmac
from relevo.wire import vrrp as wire
from relevo.wire.vrrp import Advert, AdvertDropReason, Envelope


class AdvertCodec:
    """Encodes and decodes adverts using the configuration and address of ``machine``. ``utc`` returns Unix seconds."""

    def __init__(self, machine: VrrpMachine, utc: Callable[[], float]) -> None:
        self.signatures = HmacAuthenticator(utc)
        self.has_nonlocal_source = False
        """Whether the source address of adverts is a VIP or is not on this host, so that another node may send from it too."""
        self._machine = machine
        self._encoded: dict[tuple[int, str], bytes] = {}  # by priority and destination: a master repeats the same advert
        self._last: tuple[bytes, Envelope, Advert, VrrpState] | None = None  # the last accepted advert, and the state then
        self._sequence = 0  # the last AH sequence number sent or received: a new master continues from its predecessor's
        self._identification = 0  # in the IP header of the last packet with AH
        self._trailer = b""  # the signature of the advert that is being sent

    def clear_cache(self) -> None:
        """Discard encoded and decoded adverts, after a change of the configuration or the source address."""
        self._encoded.clear()
        self._last = None

    @property
    def destinations(self) -> tuple[str, ...]:
        instance = self._machine.instance
        return instance.unicast_peers or (instance.multicast_group,)

    # -- sending -----------------------------------------------------------------------------------------------

    def packet(self, priority: int, destination: str) -> bytes:
        """Return the next advert for a destination. For each advert, call this in the order of ``destinations``."""
        instance = self._machine.instance
        advert = self._encoded.get((priority, destination))
        if advert is None:
            advert = self._encoded[priority, destination] = self._encode(priority, destination)
        if instance.auth_hmac is not None and instance.auth_hmac.signs:
            return self._sign(advert, destination, instance.auth_hmac)
        return self._wrap(advert, destination) if instance.has_ah else advert

    def _encode(self, priority: int, destination: str) -> bytes:
        instance = self._machine.instance
        advert = Advert(
            version=instance.version,
            virtual_router_id=instance.virtual_router_id,
            priority=priority,
            interval_s=instance.advert_interval_s,
            # With `dual_stack` an instance has addresses of both IP versions, but an advert can carry only one version.
            addresses=tuple(virtual.address for virtual in instance.addresses if (":" in virtual.address) is instance.is_ipv6),
            secret=b"" if instance.has_ah else wire.secret_of(instance),
            auth_type=wire.auth_type(instance),
        )
        covered = self._covered_destination(destination)
        return wire.encode(advert, self._machine.own_address, covered, pseudo_header=self._has_pseudo_header)

    def _sign(self, advert: bytes, destination: str, settings: AuthHmac) -> bytes:
        """Return the advert with its signature; the packets to all peers have the same one."""
        source = self._machine.own_address
        if destination == self.destinations[0]:
            self._trailer = self.signatures.sign(advert, source, settings)
        covered = self._covered_destination(destination)
        return wire.with_trailer(advert, self._trailer, source, covered, pseudo_header=self._has_pseudo_header)

    def _wrap(self, advert: bytes, destination: str) -> bytes:
        """Return the packet with the next number in the sequence; the packets to all peers have the same one."""
        instance = self._machine.instance
        if destination == self.destinations[0]:
            self._sequence = self._sequence % ah.MAX_SEQUENCE + 1
        self._identification = self._identification % 0xFFFF + 1
        ttl = instance.unicast_ttl if instance.unicast_peers else wire.TTL
        header = ah.Header(self._machine.own_address, destination, ttl, self._identification, self._sequence)
        return ah.wrap(advert, header, wire.secret_of(instance))

    # -- receiving ---------------------------------------------------------------------------------------------

    def decode(self, payload: bytes, envelope: Envelope | None) -> Advert | AdvertDropReason:
        """Decode and check a packet from this router's socket; return the advert or why it is rejected."""
        if envelope is None:
            return AdvertDropReason.TRUNCATED
        if self._last is not None:
            # A master repeats the same bytes. The state is compared too, because ``_own_source`` depends on it.
            last_payload, last_envelope, last_advert, last_state = self._last
            if payload == last_payload and envelope == last_envelope and self._machine.state is last_state:
                return last_advert
        return self._decode_uncached(payload, envelope)

    def _decode_uncached(self, payload: bytes, envelope: Envelope) -> Advert | AdvertDropReason:
        instance = self._machine.instance
        # Without AH there is no sequence number: use the next one, which passes the test below.
        number = ah.verify(payload, envelope, wire.secret_of(instance)) if instance.has_ah else self._sequence + 1
        if isinstance(number, AdvertDropReason):
            return number
        signing, trailer = instance.auth_hmac, b""
        if signing is not None:
            payload, trailer = wire.split(payload, envelope, auth_hmac.TRAILER_SIZE)
        covered = self._covered(envelope)
        if (refusal := check_packet(payload, covered)) is not None:
            return refusal
        advert = wire.decode(payload, covered, pseudo_header=self._has_pseudo_header, trailer=trailer)
        # Accept both checksum variants, so that nodes can be switched one by one.
        if advert is AdvertDropReason.CHECKSUM and not instance.is_ipv6:
            advert = wire.decode(payload, covered, pseudo_header=not self._has_pseudo_header, trailer=trailer)
        if isinstance(advert, AdvertDropReason):
            return advert
        # Sequence numbers are checked last: an advert that is rejected for another reason must not consume one.
        refusal = check_advert(advert, envelope, instance, self._own_source(advert), self._machine.master_address)
        if refusal is None and signing is not None:
            refusal = self.signatures.verify(trailer, payload, envelope.source, signing)
        if refusal is None and number <= self._sequence:
            refusal = AdvertDropReason.SEQUENCE_NUMBER
        if refusal is not None:
            return refusal
        if instance.has_ah:
            self._sequence = number
        elif signing is None:  # signed adverts differ each time
            self._last = (payload, envelope, advert, self._machine.state)
        return advert

    def _own_source(self, advert: Advert) -> str:
        """Return the source that identifies ``advert`` as this router's own, looped back by the network; empty for none."""
        machine = self._machine
        # A master that is handing over has sent only priority 0, and the new master may have the same priority as this one.
        sent = (machine.priority, wire.PRIORITY_STOP) if machine.state is VrrpState.MASTER else (wire.PRIORITY_STOP,)
        could_be_ours = machine.has_addresses and advert.priority in sent
        return machine.own_address if could_be_ours or not self.has_nonlocal_source else ""

    # -- checksum coverage -------------------------------------------------------------------------------------

    @property
    def _has_pseudo_header(self) -> bool:
        """Whether checksums cover the IP addresses. They do not with UDP, where NAT may change the addresses."""
        instance = self._machine.instance
        return (instance.checksum_with_pseudo_header or instance.is_ipv6) and not instance.transport.udp_port

    def _covered_destination(self, destination: str) -> str:
        """Return the destination that checksums cover. keepalived before 1.3.7 uses the multicast group for unicast too."""
        instance = self._machine.instance
        return instance.multicast_group if instance.old_unicast_checksum else destination

    def _covered(self, envelope: Envelope) -> Envelope:
        """Return the envelope that the checksum of an advert covers."""
        instance = self._machine.instance
        return replace(envelope, destination=instance.multicast_group, ttl=None) if instance.old_unicast_checksum else envelope


# -- which adverts an instance accepts ---------------------------------------------------------------------------------


def check_packet(data: bytes, envelope: Envelope) -> AdvertDropReason | None:
    """Return why a packet is discarded before it is decoded: its header, or a TTL that shows that it was routed."""
    if (refusal := wire.check_header(data)) is not None:
        return refusal
    # Unicast peers may be behind routers, so ``check_advert`` checks their TTL.
    if envelope.ttl not in (None, wire.TTL) and wire.is_multicast(envelope.destination):
        return AdvertDropReason.TTL
    return None


def check_advert(
    advert: Advert, envelope: Envelope, instance: VrrpInstance, own_address: str, master: str = ""
) -> AdvertDropReason | None:
    """Return why ``instance`` must discard ``advert``, or ``None`` to process it (RFC 9568 §7.1, RFC 3768 §7.1).

    The current ``master`` always belongs to the same cluster, even if a reload changed the VIPs on one of the two nodes first.
    """
    if envelope.source == own_address:
        return AdvertDropReason.OWN
    is_peer = envelope.source in instance.unicast_peers
    is_foreign = envelope.source != master and _shares_no_address(advert, instance)
    if is_foreign and not instance.unicast_peers and wire.is_multicast(envelope.destination):
        return AdvertDropReason.OTHER_CLUSTER  # checked first: another cluster's version and password are irrelevant
    if advert.version != instance.version:
        return AdvertDropReason.VERSION
    # A raw socket receives every VRRP packet, so a unicast instance also gets multicast adverts with the same VRID.
    if wire.is_multicast(envelope.destination) == bool(instance.unicast_peers):
        return AdvertDropReason.MULTICAST_OR_UNICAST
    if instance.unicast_peers and not is_peer and (_accepts_only_peers(instance) or is_foreign):
        return AdvertDropReason.NOT_A_PEER
    for peer in instance.peer_limits:
        ttl = peer.max_ttl if envelope.ttl is None else envelope.ttl
        if peer.address == envelope.source and not peer.min_ttl <= ttl <= peer.max_ttl:
            return AdvertDropReason.TTL
    return _check_version_2(advert, instance) if instance.version == 2 else None


def _shares_no_address(advert: Advert, instance: VrrpInstance) -> bool:
    """Whether an advert has none of our VIPs. Stepping down for it would leave our VIPs without a master."""
    configured = {virtual.address for virtual in instance.all_addresses}
    return bool(advert.addresses and instance.addresses) and configured.isdisjoint(advert.addresses)


def _accepts_only_peers(instance: VrrpInstance) -> bool:
    """TTL limits imply ``check_unicast_src`` (keepalived's vrrp_data.c). So does UDP, which may come from anywhere."""
    return instance.check_unicast_src or bool(instance.peer_limits or instance.transport.udp_port)


def _check_version_2(advert: Advert, instance: VrrpInstance) -> AdvertDropReason | None:
    """Return why a version 2 advert is discarded. Version 3 has no authentication, and its backups adopt the interval."""
    if advert.auth_type != wire.auth_type(instance):
        return AdvertDropReason.AUTHENTICATION_TYPE
    # No constant-time comparison is needed: every advert carries the secret in clear text.
    if advert.auth_type == wire.AUTH_PASS and advert.secret != wire.secret_of(instance):
        return AdvertDropReason.AUTHENTICATION
    return AdvertDropReason.INTERVAL if advert.interval_s != instance.advert_interval_s else None
