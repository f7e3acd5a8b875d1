"""Auxiliary sockets on which the VRRP process receives packets that its advert sockets do not.

    claims        ARP or NDP from another host that uses a VIP
    owners        adverts whose source is a VIP on this host, which the kernel drops as martians
    undelivered   ICMP errors for a unicast advert that did not reach its peer

Each socket is opened when it is first needed. Any host on the link can flood them, and adverts must continue, so a socket is read
once (EPOLLONESHOT) and then paused until ``resume_at``.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable
from typing import Final

from relevo.errors import HostError
from relevo.fsm.reporting import ClearProblem, RaiseProblem, Reporter, raise_or_clear
from relevo.host.sockets.address_conflict_listener import PAUSE_S, ClaimListener, OwnerListener
from relevo.host.sockets.icmp_errors import IcmpErrorListener
from relevo.host.sockets.vrrp_socket import ReceivedPacket
from relevo.model.problem_kinds import Kind
from relevo.node.vrrp.effects import WatchAddresses
from relevo.node.vrrp.inputs import AddressClaimed, Input, PeersUnreachable

_ONCE: Final = select.EPOLLIN | select.EPOLLONESHOT


class Listeners:
    """Passes observations to ``on_input``, and the adverts of address owners to ``on_advert`` with their interface."""

    def __init__(
        self,
        epoll: select.epoll,
        on_input: Callable[[Input], None],
        on_advert: Callable[[str, ReceivedPacket], None],
        report: Reporter,
    ) -> None:
        self.resume_at: float | None = None  # when ``resume`` is due; ``None`` while no socket is paused
        self._epoll = epoll
        self._on_input = on_input
        self._on_advert = on_advert
        self._report = report
        self._claims: dict[bool, ClaimListener] = {}  # by ``ipv6``
        self._owners: OwnerListener | None = None
        self._undelivered: dict[tuple[bool, bool], IcmpErrorListener] = {}  # by ``ipv6`` and ``with_ah``

    def listen_for_claims(self, effect: WatchAddresses) -> None:
        """Listen for the claims and owners of these addresses, and of no others."""
        problem = ""
        for ipv6 in (False, True):
            addresses = [address for address in effect.addresses if (":" in address) is ipv6]
            probed = [address for address in effect.probed if (":" in address) is ipv6]
            try:
                if ipv6 not in self._claims and (addresses or probed):
                    self._claims[ipv6] = ClaimListener(ipv6=ipv6)
                    self._epoll.register(self._claims[ipv6].fileno(), _ONCE)
                if ipv6 in self._claims:
                    self._claims[ipv6].listen_for(addresses, probed)
                if not ipv6:
                    self._listen_for_owners(effect.borrowed, effect.shared)
            except HostError as error:
                problem = str(error)
        self._report(raise_or_clear(Kind.PROCESS_LIMITED, "address conflict detection", problem))

    def _listen_for_owners(self, addresses: frozenset[str], shared: frozenset[str]) -> None:
        if self._owners is None and (addresses or shared):
            self._owners = OwnerListener()
            self._epoll.register(self._owners.fileno(), _ONCE)
        if self._owners is not None:
            self._owners.listen_for(addresses, shared)

    def listen_for_undelivered(self, *, ipv6: bool, with_ah: bool) -> None:
        """Listen for errors about unicast adverts of this kind."""
        if (ipv6, with_ah) in self._undelivered:
            return
        try:
            listener = self._undelivered[ipv6, with_ah] = IcmpErrorListener(ipv6=ipv6, with_ah=with_ah)
            self._epoll.register(listener.fileno(), _ONCE)
            self._report(ClearProblem(Kind.PROCESS_LIMITED, "unicast peer monitoring"))
        except HostError as error:
            self._report(RaiseProblem(Kind.PROCESS_LIMITED, "unicast peer monitoring", str(error)))

    def read(self, ready: list[int]) -> None:
        """Read the sockets whose descriptors are ``ready``, and pause them."""
        if self._owners is not None and self._owners.fileno() in ready:
            for interface, advert in self._owners.receive():
                self._on_advert(interface, advert)
            self.resume_at = time.monotonic() + PAUSE_S
        for claims in self._claims.values():
            if claims.fileno() in ready:
                for interface, claim in claims.receive():
                    self._on_input(
                        AddressClaimed(
                            claim.address, interface, claim.hardware_address, claim.gratuitous, claim.is_request, claim.is_proxied
                        )
                    )
                self.resume_at = time.monotonic() + PAUSE_S
        for undelivered in self._undelivered.values():
            if undelivered.fileno() in ready:
                self._on_input(PeersUnreachable(undelivered.receive()))
                self.resume_at = time.monotonic() + PAUSE_S

    def resume(self) -> None:
        for listener in (self._owners, *self._claims.values(), *self._undelivered.values()):
            if listener is not None:
                self._epoll.modify(listener.fileno(), _ONCE)
        self.resume_at = None
