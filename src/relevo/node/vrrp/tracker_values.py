"""The current tracker values in the VRRP engine.

A source is something that instances can track: a script, a file, a process, a BFD session or a virtual server. Its value arrives
as an ``Observation``: 0 or 1 for down and up, or the number in a file. Interfaces are tracked too, but are read from the
``NetworkState``. ``fsm.tracker_weights`` computes the effect of a value on the priority.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from relevo.fsm.tracker_weights import tracker_effect
from relevo.model import Configuration, Tracked, TrackerKind, VrrpInstance
from relevo.model.tracker_kinds import DECLARED_BY, PassesOn
from relevo.node.vrrp.inputs import NetworkState, Observation

SourceKey = tuple[TrackerKind, str]

_KINDS_TO_WAIT_FOR: Final = frozenset((TrackerKind.SCRIPT, TrackerKind.FILE, TrackerKind.PROCESS, TrackerKind.BFD))
"""Kinds whose first value arrives soon, so that an instance can wait for it. That of a virtual server may take too long."""


class TrackerValues:
    """Values by kind and name. A missing source has no value yet; ``None`` means that it will never have one."""

    def __init__(self, observed: Iterable[Observation]) -> None:
        self._values: dict[SourceKey, Observation] = {(source.kind, source.name): source for source in observed}
        self._declared: frozenset[SourceKey] = frozenset()
        self.is_stalled = False
        """Whether the results of the scripts with ``passes_on`` have expired. A script that was up then has no value."""
        self.bases: dict[str, str] = {}
        """The base interface of each macvlan and ipvlan. It is tracked instead of the link, which may be down on a backup."""

    def configure(self, configuration: Configuration) -> None:
        """Forget the sources that the configuration does not declare."""
        self._declared = declared_trackers(configuration)
        self.bases = {link.name: link.base for instance in configuration.vrrp_instances for link in instance.virtual_links}
        self._values = {key: value for key, value in self._values.items() if key in self._declared}

    def forget_outdated(self, previous: Configuration, new: Configuration) -> None:
        """Forget the result of a replaced command if a changed ``track_script`` line would turn it against an instance.

        Any other result stays until the new command has run, because losing it could change the priority or end a FAULT.
        """
        commands = {script.name: script.test for script in previous.trackers.scripts}
        replaced = {(TrackerKind.SCRIPT, each.name) for each in new.trackers.scripts if each.test != commands.get(each.name)}
        old_lines = {(instance.name, line) for instance in previous.vrrp_instances for line in instance.tracked}
        for instance in new.vrrp_instances:
            for line in instance.tracked:
                key = line.kind, line.name
                if key not in replaced or key not in self._values or (instance.name, line) in old_lines:
                    continue
                if tracker_effect(line, self._values[key].value).is_adverse:
                    del self._values[key]

    def update(self, observation: Observation) -> None:
        key = (observation.kind, observation.name)
        if key in self._declared:  # a result may be in flight while a reload removes its source
            self._values[key] = observation

    def lookup(self, network: NetworkState) -> Callable[[Tracked], int | None]:
        """Return the function that looks up a value; interfaces are those of ``network``."""

        def value(tracked: Tracked) -> int | None:
            if tracked.kind is TrackerKind.INTERFACE:
                return int(network.is_up(self.bases.get(tracked.name, tracked.name)))
            observation = self._current(tracked)
            return None if observation is None else observation.value

        return value

    def _current(self, tracked: Tracked) -> Observation | None:
        observation = self._values.get((tracked.kind, tracked.name))
        if self.is_stalled and tracked.passes_on and observation is not None and observation.value:
            return Observation(tracked.kind, None, tracked.name, is_refused=True)
        return observation

    def observation(self, kind: TrackerKind, name: str) -> Observation:
        """Return the last observation of a source; one without a value if there is none."""
        return self._values.get((kind, name)) or Observation(kind, None, name)

    def with_passes_on(self, instance: VrrpInstance, passes_on: PassesOn) -> list[Observation]:
        """Return the observations of the scripts with this setting."""
        scripts = (each for each in instance.tracked if each.passes_on is passes_on)
        return [self._current(each) or Observation(each.kind, None, each.name) for each in scripts]

    def unknown_roles(self, instance: VrrpInstance) -> list[str]:
        """Return the scripts with ``passes_on one_node`` that cannot determine the role."""
        roles = (self._current(each) for each in instance.tracked if each.passes_on is PassesOn.ONE_NODE)
        return [role.name for role in roles if role is not None and role.value is None]

    def first_refused(self, trackers: Iterable[Tracked]) -> str:
        """Return the first of these scripts that Relevo refuses to run, with its keyword; empty if there is none."""
        observed = (self.observation(tracked.kind, tracked.name) for tracked in trackers)
        return next((f"vrrp_script {each.name}" for each in observed if each.is_refused), "")

    def pending_tracker(self, instance: VrrpInstance) -> str:
        """Return the source whose first value decides whether the instance has a fault; empty if all of those are known.

        Until then the instance does not start, or it might become master only to step down (keepalived waits for scripts).
        """
        # A tracker without a weight is a fault when it is down. A weighted one may prevent preemption of a failing master.
        decisive = (tracked for tracked in instance.tracked if tracked.weight == 0 or instance.preempt_failing_master)
        return self.first_without_result(tracked for tracked in decisive if tracked.kind in _KINDS_TO_WAIT_FOR)

    def first_without_result(self, trackers: Iterable[Tracked]) -> str:
        """Return the first of these sources that has no value yet, with its keyword; empty if there is none."""
        for tracked in trackers:
            key = (tracked.kind, tracked.name)
            if key in self._declared and key not in self._values:
                return f"{DECLARED_BY.get(tracked.kind, 'virtual_server')} {tracked.name}"
        return ""


def declared_trackers(configuration: Configuration) -> frozenset[SourceKey]:
    """Return the sources whose values come as observations: the declared ones, and the virtual servers that are tracked."""
    declared = configuration.trackers
    return frozenset(
        (
            *((TrackerKind.SCRIPT, script.name) for script in declared.scripts),
            *((TrackerKind.FILE, file.name) for file in declared.files),
            *((TrackerKind.PROCESS, process.name) for process in declared.processes),
            *((TrackerKind.BFD, session.name) for session in configuration.bfd_sessions),
            *((TrackerKind.VIRTUAL_SERVER, name) for name in tracked_services(configuration)),
        )
    )


def tracked_services(configuration: Configuration) -> frozenset[str]:
    """Return the names of the virtual servers that an instance tracks."""
    tracked = (source for instance in configuration.vrrp_instances for source in instance.tracked)
    return frozenset(source.name for source in tracked if source.kind is TrackerKind.VIRTUAL_SERVER)
