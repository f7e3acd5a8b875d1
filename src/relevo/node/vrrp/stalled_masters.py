"""The masters of a VRRP process that has hung for so long that a peer may have taken over.

Such an instance does not start at once in the new process. It keeps its VIPs, sends no adverts, and listens:

    a master's advert arrives, or it has a fault     it releases the VIPs and starts as on a new node
    no advert arrives in the master-down time        it resumes as master

Invariant: the instance reports no state until one of these has happened. Its notify scripts therefore run only for a real change,
and a node without a working peer serves its clients throughout.
"""

from __future__ import annotations

from collections.abc import Iterable

from relevo.model import Configuration


class StalledMasters:
    def __init__(self, names: frozenset[str]) -> None:
        self._not_started = names
        self._listens_until: dict[str, float] = {}

    def start(self, configuration: Configuration, now: float) -> None:
        """Begin to listen. Only the first call has an effect. The members of a sync group wait equally long."""
        down_s = {each.name: each.down_timer_adverts * each.advert_interval_s for each in configuration.vrrp_instances}
        for name in self._not_started & down_s.keys():
            self._listens_until[name] = now + max(down_s[member] for member in configuration.members_with(name))
        self._not_started = frozenset()

    def is_listening(self, name: str) -> bool:
        return name in self._listens_until

    def discard(self, names: Iterable[str]) -> None:
        for name in names:
            self._listens_until.pop(name, None)

    def deadline(self) -> float | None:
        return min(self._listens_until.values(), default=None)

    def expire(self, now: float) -> bool:
        """Return whether an instance may now resume."""
        ended = [name for name, until in self._listens_until.items() if until <= now]
        self.discard(ended)
        return bool(ended)
