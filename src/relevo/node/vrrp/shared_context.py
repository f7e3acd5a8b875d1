"""The state that the components of the VRRP engine share, and rate limits for their warnings."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from relevo.fsm.faults import Fault
from relevo.fsm.reporting import Incident, RaiseProblem
from relevo.model import Configuration, VrrpInstance
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.node.vrrp.effects import AddAddress, Effect
from relevo.node.vrrp.inputs import AddressKey, AddressOperationFailed, InterfaceAddress, NetworkState
from relevo.node.vrrp.netlink_retry import FailedOperations
from relevo.node.vrrp.peer_table import PeerTable
from relevo.node.vrrp.reconcile_addresses import Operation, added_for_owners, desired_addresses, possible_leftovers, reconcile
from relevo.node.vrrp.reconcile_virtual_links import VirtualLinks
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.tracker_values import TrackerValues

MAX_WARNED: Final = 4096
"""Maximum number of warning keys. Beyond it, new warnings are dropped, because packets can create unlimited keys."""


class VrrpContext:
    """The configuration, the network, the routers, the tracker values, and the addresses and links that this node has set.

    ``network`` is the last observed network state, with all operations requested since then assumed to have succeeded, because
    the next decision must not wait for the kernel. If the kernel rejects an operation, the state is corrected when the error
    arrives.
    """

    def __init__(self, network: NetworkState, tracker_values: TrackerValues, placed: Iterable[AddressKey]) -> None:
        self.configuration = Configuration()
        self.network = network
        self.routers: dict[str, Router] = {}
        self.tracker_values = tracker_values
        self.peers = PeerTable()
        self.addresses = OwnedAddresses(placed)
        self.links = VirtualLinks()
        self.faults: tuple[Fault, ...] = ()
        """The node-wide faults, which apply to every router."""
        self.stopping = False
        self.needs_reconcile = False
        """Whether something has changed on which faults, sockets or addresses depend.

        An advert usually changes none of that, and a node with a thousand routers receives thousands per second. This flag avoids
        re-evaluating every router after each one.
        """
        self._warned: dict[tuple[str, str], str] = {}
        self._throttled_until: dict[tuple[Kind, str], float] = {}  # until when a problem need not be raised again

    def vips(self) -> frozenset[str]:
        return addresses_of(self.routers.values())

    def warn_once(self, key: tuple[str, str], text: str, kind: IncidentKind) -> list[Effect]:
        """Return an incident, unless the last one of this ``key`` had the same text."""
        if self._warned.get(key) == text or (key not in self._warned and len(self._warned) >= MAX_WARNED):
            return []
        self._warned[key] = text
        return [Incident(text, kind=kind)]

    def raise_throttled(self, problem: RaiseProblem, now: float) -> list[Effect]:
        """Return a problem with a lifetime, unless it was raised recently: each of a thousand packets may trigger it."""
        assert problem.expires_after_s is not None
        key = problem.kind, problem.subject
        if now < self._throttled_until.get(key, now):
            return []
        if len(self._throttled_until) >= MAX_WARNED:
            self._throttled_until.clear()
        self._throttled_until[key] = now + problem.expires_after_s / 4
        return [problem]


def addresses_of(routers: Iterable[Router]) -> frozenset[str]:
    """Return the VIPs of these routers, including those that adverts do not list."""
    instances = (router.instance for router in routers)
    return frozenset(virtual.address for instance in instances for virtual in (*instance.addresses, *instance.excluded_addresses))


class OwnedAddresses:
    """``placed`` are the keys of addresses that this node or its predecessor has set and not removed."""

    def __init__(self, placed: Iterable[AddressKey] = ()) -> None:
        self.placed: set[AddressKey] = set(placed)
        self.lost: set[AddressKey] = set()
        self.failures: FailedOperations[InterfaceAddress] = FailedOperations()

    def observe(self, network: NetworkState) -> None:
        """Compare with the addresses that exist now. A missing one was removed by another program."""
        present = {observed.set.key for observed in network.addresses}
        self.lost = self.placed - present
        self.placed &= present
        self.failures.retry()

    def operations(self, network: NetworkState, active: list[VrrpInstance], instances: list[VrrpInstance]) -> list[Operation]:
        """Return the operations that add the addresses of ``active`` instances and remove those of the other ``instances``.

        They are computed from the observed network, not from earlier requests, because another program may have changed it.
        """
        wanted = desired_addresses(active, network)
        declared = possible_leftovers(instances, network)
        # A desired address that already exists is owned by this node from now on, also after a reload.
        existing = {observed.set.key for observed in network.addresses}
        self.placed |= {key for key in existing & wanted.keys() if key[:2] in declared} | added_for_owners(instances, network)
        operations = reconcile(wanted, network, self.placed, declared)
        return [operation for operation in operations if operation.address not in self.failures]

    def assume_done(self, operation: Operation) -> None:
        """Assume that an operation succeeds; ``record_failure`` corrects that."""
        if isinstance(operation, AddAddress):
            self.placed.add(operation.address.key)
        else:
            self.placed.discard(operation.address.key)

    def record_failure(self, failure: AddressOperationFailed, now: float) -> None:
        """Record that the kernel rejected an operation, for a retry."""
        if failure.adding:
            self.placed.discard(failure.address.key)
        else:
            self.placed.add(failure.address.key)
        self.failures.add(failure.address, failure.reason, now)
