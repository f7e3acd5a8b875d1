"""Determines the instances and sync groups that would be in FAULT if their scripts had no ``passes_on``.

With that keyword, a failed service or an unknown role only lowers the priority. Notify scripts still need the transitions: they
may restart the service in FAULT, or make a recovered database a replica in BACKUP.
"""

from __future__ import annotations

from msgspec.structs import replace

from relevo.fsm.tracker_weights import evaluate
from relevo.model import Configuration, Tracked, TrackerKind, VrrpInstance
from relevo.model.subject import Subject, SubjectKind
from relevo.model.tracker_kinds import PassesOn
from relevo.node.vrrp.inputs import Observation
from relevo.node.vrrp.tracker_values import TrackerValues


class ServiceFaults:
    """``failed`` has those instances and groups. ``configure`` and ``observe`` return the ones that have entered or left it."""

    def __init__(self) -> None:
        self.failed: set[Subject] = set()
        self._configuration = Configuration()
        self._values = TrackerValues(())
        self._roles: set[tuple[TrackerKind, str]] = set()  # the health checks with ``passes_on one_node``

    def configure(self, configuration: Configuration) -> set[Subject]:
        self._values.forget_outdated(self._configuration, configuration)
        self._values.configure(configuration)
        self._configuration = configuration
        scripts = configuration.trackers.scripts
        self._roles = {(TrackerKind.SCRIPT, each.name) for each in scripts if each.check and each.passes_on is PassesOn.ONE_NODE}
        return self._update()

    def observe(self, observation: Observation) -> set[Subject]:
        if observation.value is None and (observation.kind, observation.name) in self._roles:
            # Without ``passes_on``, a check that cannot run keeps its status, and one that the service rejects is down.
            previous = self._values.observation(observation.kind, observation.name).value
            observation = replace(observation, value=previous if observation.is_refused else 0)
        self._values.update(observation)
        return self._update()

    def priority(self, instance: VrrpInstance) -> int:
        """Return the priority that a failed service has not lowered. Only the VRRP process knows interfaces and BFD sessions."""
        return evaluate(instance.priority, instance.tracked, self._value).priority

    def _value(self, line: Tracked) -> int | None:
        return self._values.observation(line.kind, line.name).value

    def _update(self) -> set[Subject]:
        names = {instance.name for instance in self._configuration.vrrp_instances if self._has_failed(instance)}
        groups = [group for group in self._configuration.sync_groups if not names.isdisjoint(group.members)]
        names.update(member for group in groups for member in group.members)
        previous = self.failed
        self.failed = {Subject(SubjectKind.INSTANCE, name) for name in names}
        self.failed |= {Subject(SubjectKind.GROUP, group.name) for group in groups}
        return previous ^ self.failed

    def _has_failed(self, instance: VrrpInstance) -> bool:
        if Subject(SubjectKind.INSTANCE, instance.name) not in self.failed:
            return any(line.passes_on and self._value(line) == 0 for line in instance.tracked)
        # A reload that removes ``passes_on``, or replaces the script, is not a recovery.
        scripts = [line for line in instance.tracked if line.kind is TrackerKind.SCRIPT and not line.weight and not line.reverse]
        return any(self._value(line) == 0 for line in scripts) or bool(self._values.first_without_result(scripts))
