"""The other directors: what they are told of this one, and what they say."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import ClassVar

from relevo.node.balancer.cluster import Cluster, Parting, Standing
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.inputs import HelloHeard, Input, OthersKnown, TableMatched
from relevo.node.balancer.services import Services


class Others:
    """Keeps the ``cluster`` up to date. ``presence`` returns what this node announces, and which instances are master here."""

    INPUTS: ClassVar[tuple[type, ...]] = (HelloHeard, OthersKnown, Parting, Standing, TableMatched)

    def __init__(
        self, cluster: Cluster, services: Services, presence: Callable[[], tuple[Sequence[str], frozenset[str]]]
    ) -> None:
        self.cluster = cluster
        self._services = services
        self._presence = presence

    def receive(self, observed: Input, now: float) -> Sequence[Effect]:
        """Process a message of another director, or what this one will tell them."""
        match observed:
            case HelloHeard(address=address, said=said):
                return self.cluster.hear(address, said, now)
            case OthersKnown(addresses=addresses):
                self.cluster.roster.await_others(addresses, now)
            case Parting():
                return self.cluster.part(observed, *self._presence(), now)
            case Standing():
                self.cluster.standing = observed
            case TableMatched(observed=states) if self._services.configuration.directors.addresses:
                # Without those that an administrator has added here: they would make this table differ from the others'.
                ours = {key for pool in self._services.pools.values() for key in pool.service.keys}
                self.cluster.observe([state for state in states if state.service.key in ours])
        return []

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return self.cluster.deadline()

    def expire(self, now: float) -> Sequence[Effect]:
        """Say hello when it is time."""
        announced, masters = self._presence()
        return self.cluster.expire(announced, now, masters)
