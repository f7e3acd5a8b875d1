"""The impact of a change to a VRRP instance: which node holds the VIPs afterwards, and whether connections survive."""

from __future__ import annotations

from relevo.model import Configuration, VrrpInstance
from relevo.model.plane_name import PlaneName
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import Consequence, Impact
from relevo.model.snapshot import InstanceSnapshot
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.model.vrrp_state import VrrpState
from relevo.reload.impact.change import Change, ReloadContext, Rule, always, no_impact


def must_match(keyword: str) -> Rule:
    """Return the rule for a setting that must match on all nodes. The configuration of peers is not known here."""
    return always(Impact.NOT_KNOWN, ReasonKind.MUST_AGREE, keyword)


def interval(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess ``advert_int``. VRRPv3 backups adopt the master's interval (RFC 9568 §6.1); VRRPv2 drops mismatched adverts."""
    rule = must_match("advert_int") if change.enclosing(VrrpInstance).version == 2 else no_impact
    return list(rule(change, context))


def added_or_removed(change: Change, _: ReloadContext) -> list[Consequence]:
    """Assess an added or removed instance. The reload's operations show the effect on local addresses."""
    return change.impact(Impact.NOT_KNOWN, ReasonKind.NEW_ROUTER if change.before is None else ReasonKind.INSTANCE_REMOVED)


def tracked(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess a change to trackers. ``trackers`` adds the results of their trials."""
    return change.impact(Impact.NOT_KNOWN, ReasonKind.TRACKER_DECIDES, _connections(context))


def tracking(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess tracking lines or tracked files. Only a failure would show whether a removed or changed one has a successor."""
    failures = tuple(f"a failure of '{each.name}'" for each in change.before if each not in change.after)
    unnoticed = [Consequence(Impact.NOT_KNOWN, failures, Reason(ReasonKind.FAILURE_UNNOTICED))] if failures else []
    return tracked(change, context) + unnoticed


def removed_vips(previous: Configuration, new: Configuration) -> list[str]:
    """Return the VIPs that a change removes, or that it closes with ``no_accept``, which spares virtual servers."""
    served = {key.endpoint.address for service in new.virtual_servers for key in service.keys}
    closed = _accepting_vips(previous) - _accepting_vips(new) - served
    return sorted(closed | (previous.virtual_addresses() - new.virtual_addresses()))


def _accepting_vips(configuration: Configuration) -> set[str]:
    return {vip.address for instance in configuration.vrrp_instances if instance.accept for vip in instance.all_addresses}


def election(change: Change, context: ReloadContext) -> list[Consequence]:
    """Assess a priority or preemption setting against the priorities that this node has received."""
    instance = change.enclosing(VrrpInstance)
    running = context.instances.get(instance.name)
    if running is not None and running.state == VrrpState.MASTER:
        return _as_master(change, context, running, _effective(instance, running))
    if running is not None and running.state == VrrpState.BACKUP and running.master_address:
        return _as_backup(change, context, running, _effective(instance, running))
    return change.impact(Impact.NOT_KNOWN, ReasonKind.MAY_MOVE, _connections(context))


def _effective(instance: VrrpInstance, running: InstanceSnapshot) -> int:
    if instance.priority == PRIORITY_OWNER:
        return PRIORITY_OWNER
    if running.is_last_resort:
        return running.priority
    return max(1, min(PRIORITY_OWNER - 1, instance.priority + sum(tracker.contribution for tracker in running.trackers)))


def _as_master(change: Change, context: ReloadContext, running: InstanceSnapshot, priority: int) -> list[Consequence]:
    if priority >= running.priority:
        return change.impact(Impact.HARMLESS, ReasonKind.STAYS_MASTER)
    # Backups send no adverts (RFC 9568 §6.4.2), so a master knows only the priority of the node that it preempted.
    match running.why:
        case Reason(ReasonKind.MASTER_LOWER, (str(other), str(known_priority))) if priority < int(known_priority):
            return change.impact(Impact.HAPPENS, ReasonKind.FALLS_BELOW, other, known_priority, _connections(context))
    return change.impact(Impact.NOT_KNOWN, ReasonKind.MAY_FALL_BELOW, str(priority), _connections(context))


def _as_backup(change: Change, context: ReloadContext, running: InstanceSnapshot, priority: int) -> list[Consequence]:
    instance = change.enclosing(VrrpInstance)
    master = running.master_address, str(running.master_priority)
    if priority < running.master_priority or not (instance.preempt or priority == PRIORITY_OWNER):
        return change.impact(Impact.HARMLESS, ReasonKind.STAYS_BACKUP, *master)
    # A sync group moves as a whole, a tie is decided by IP address, and a planned failover blocks preemption until undone.
    grouped = any(instance.name in group.members for group in context.new.sync_groups)
    handed_over = isinstance(running.why, Reason) and running.why.kind == ReasonKind.HANDED_OVER
    if grouped or handed_over or running.waiting or priority == running.master_priority:
        return change.impact(Impact.NOT_KNOWN, ReasonKind.MAY_RISE_ABOVE, *master, _connections(context))
    return change.impact(Impact.HAPPENS, ReasonKind.RISES_ABOVE, *master, _connections(context))


def _connections(context: ReloadContext) -> Reason:
    """Return the effect of a failover on open connections. Proxy connections are local sockets, so they never survive."""
    synchronised = context.new.global_defs.lvs_sync_daemon is not None and context.plane != PlaneName.PROXY
    return Reason(ReasonKind.SYNCED_SURVIVE if synchronised and context.new.virtual_servers else ReasonKind.CONNECTIONS_END)
