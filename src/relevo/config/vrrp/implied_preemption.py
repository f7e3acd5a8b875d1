"""The preemption settings that follow from Relevo's other keywords. A file with only keepalived's keywords has none of them."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model import Configuration, TrackerKind, VrrpInstance
from relevo.model.plane_name import PlaneName


def with_implied_preemption(configuration: Configuration) -> Configuration:
    settings = configuration.global_defs
    has_keyed_sync = settings.lvs_sync_daemon is not None and bool(settings.lvs_sync_daemon.key_file)
    synced = (
        {each.name for each in configuration.instances_that_forward()}
        if has_keyed_sync and settings.plane != PlaneName.PROXY
        else ()
    )
    stuck = filter(_keeps_vips_despite_failure, configuration.vrrp_instances if configuration.directors.addresses else ())
    yielding = {name for instance in stuck for name in configuration.members_with(instance.name)}  # a group moves as a whole
    instances = (
        replace(
            each, has_keyed_sync=each.name in synced, preempt_failing_master=each.preempt_failing_master or each.name in yielding
        )
        for each in configuration.vrrp_instances
    )
    return replace(configuration, vrrp_instances=tuple(instances))


def _keeps_vips_despite_failure(instance: VrrpInstance) -> bool:
    """A weight only lowers the priority, which ``nopreempt`` ignores. The number in a tracked file is no failure."""
    weighted = (tracked for tracked in instance.tracked if tracked.weight and not tracked.passes_on)
    return not instance.preempt and any(tracked.kind is not TrackerKind.FILE for tracked in weighted)
