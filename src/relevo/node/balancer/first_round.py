"""Services that take no connections before each of their checks has had a result (``wait_for_checks``).

This node takes over no virtual address meanwhile. Suspended checks (``ha_suspend``) are not waited for: they need the address.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from relevo.model import VirtualServer
from relevo.node.balancer.checks import CheckKey, CheckRunner


class FirstRound:
    """The checks that are waited for, by service. No value that it has is changed, so that a copy has the same."""

    def __init__(self) -> None:
        self.awaited: Mapping[str, frozenset[CheckKey]] = {}

    def configure(
        self, services: Iterable[VirtualServer], runners: Mapping[CheckKey, CheckRunner], former: Collection[str]
    ) -> tuple[list[str], list[str]]:
        """Wait for the checks of ``services`` that are not among the ``former``; return which begin and which end to wait."""
        names = {service.name for service in services if service.wait_for_checks}
        awaited: dict[str, set[CheckKey]] = {name: set() for name in names if name not in former or name in self.awaited}
        for key, runner in runners.items() if awaited else ():  # most reloads add no service, and there may be many checks
            if key.service in awaited and runner.is_awaited:
                awaited[key.service].add(key)
        before, self.awaited = self.awaited, {name: frozenset(keys) for name, keys in awaited.items() if keys}
        return sorted(self.awaited.keys() - before), sorted(before.keys() - self.awaited)

    def finish(self, key: CheckKey) -> bool:
        """Note the first result of a check; return whether that was the last one that its service has waited for."""
        name, waiting = key.service, self.awaited.get(key.service, frozenset())
        if key not in waiting:
            return False
        others = {service: keys for service, keys in self.awaited.items() if service != name}
        left = waiting - {key}
        self.awaited = {**others, name: left} if left else others
        return not left
