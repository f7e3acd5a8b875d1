"""Matches each local instance with the same instance on the peers, and combines their heartbeats with their adverts.

A heartbeat has one ``InstanceStatus`` for each instance, under a number that every node derives from it (``router_key``).
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Final, NamedTuple

from relevo.fsm.heartbeat import ECHO_TOLERANCE_S, PeerLiveness
from relevo.fsm.vrrp.machine import VrrpMachine
from relevo.model import Configuration
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.router import Router
from relevo.wire.heartbeat import MAX_INSTANCES, InstanceStatus, router_key
from relevo.wire.vrrp import PRIORITY_STOP, address_rank

OVERDUE_INTERVALS: Final = 1.5
"""Advert intervals after which an advert is missing."""


Key = tuple[str, str]
"""The name of a local instance, and the address of a peer."""


class PeerInstance(NamedTuple):
    """The instance of ``router`` on a peer, as of the peer's last heartbeat."""

    router: Router
    peer: PeerLiveness
    status: InstanceStatus

    @property
    def key(self) -> Key:
        return self.router.instance.name, self.peer.address

    @property
    def shares_path(self) -> bool:
        """Whether its heartbeats have the same source as its adverts. Their arrival then shows that the client network works."""
        return self.peer.address == self.status.source

    @property
    def advert_at(self) -> float:
        """When its last advert arrived."""
        return self.router.last_adverts.get(self.status.source, (-math.inf, None))[0]

    @property
    def has_resigned(self) -> bool:
        """Whether its last advert had priority 0."""
        return self.router.last_adverts.get(self.status.source, (-math.inf, None))[1] == PRIORITY_STOP

    @property
    def overdue_at(self) -> float:
        """When its next advert is missing. This is before the master-down timer fires, even with ``down_timer_adverts 1``."""
        interval_s = self.router.machine.master_interval_s
        return self.advert_at + min(OVERDUE_INTERVALS * interval_s, (interval_s + self.router.machine.master_down_s()) / 2)

    @property
    def advertised_in_silence(self) -> bool:
        """Whether an advert has arrived since its heartbeats stopped, too late to have been sent just before a crash."""
        return not self.peer.is_alive and self.advert_at > self.peer.unreachable_since + ECHO_TOLERANCE_S

    @property
    def is_master(self) -> bool:
        """Whether it is master according to its heartbeats or, after they have stopped, to its last advert."""
        if self.peer.is_alive:
            return self.status.master
        if self.router.machine.master_address not in ("", self.status.source):  # another node has taken over since
            return False
        return not self.has_resigned if self.advert_at > self.peer.unreachable_since else self.status.master

    @property
    def is_preferred(self) -> bool:
        """Whether it wins an election against the local instance (RFC 9568 §6.4.3)."""
        machine = self.router.machine
        if self.status.priority != published_priority(machine):
            return self.status.priority > published_priority(machine)
        return address_rank(self.status.source) > address_rank(machine.own_address)


def published_priority(machine: VrrpMachine) -> int:
    return machine.master_advert_priority if machine.state is VrrpState.MASTER else machine.priority


def covered_instances(configuration: Configuration) -> dict[str, int]:
    """Return the numbers of the instances that heartbeats cover, by name."""
    declared = configuration.directors
    instances = configuration.vrrp_instances if declared.addresses else ()
    if not declared.key_file:  # unsigned heartbeats must not override signed adverts
        instances = tuple(instance for instance in instances if not (instance.auth_hmac or instance.has_ah))
    numbers = {instance.name: router_key(instance) for instance in instances}
    uses = Counter(numbers.values())  # peers could not distinguish two instances with the same number
    return dict([(name, number) for name, number in numbers.items() if uses[number] == 1][:MAX_INSTANCES])
