"""The impact of a change to a VRRP instance: which node holds the VIPs afterwards, and whether connections survive."""

from __future__ import annotations

from relevo.model import VrrpInstance
from relevo.model.plan import Certainty, Consequence
from relevo.model.reason import Reason, Why
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.observe.reload_impact.change import Change, Rule, Situation, always, unnoticed
from relevo.observe.snapshot import InstanceSnapshot


def shared(keyword: str) -> Rule:
    """Return the rule for a setting that must match on all nodes. The configuration of peers is not known here."""
    return always(Certainty.NOT_KNOWN, Why.MUST_AGREE, keyword)


def interval(change: Change, situation: Situation) -> list[Consequence]:
    """Assess ``advert_int``. VRRPv3 backups adopt the master's interval (RFC 9568 §6.1); VRRPv2 drops mismatched adverts."""
    rule = shared("advert_int") if change.around(VrrpInstance).version == 2 else unnoticed
    return list(rule(change, situation))


def comes_or_goes(change: Change, _: Situation) -> list[Consequence]:
    """Assess an added or removed instance. The reload's operations show the effect on local addresses."""
    return change.means(Certainty.NOT_KNOWN, Why.NEW_ROUTER if change.before is None else Why.LEFT_TO_OTHERS)


def tracked(change: Change, situation: Situation) -> list[Consequence]:
    """Assess a change to trackers, which have no result before the reload."""
    return change.means(Certainty.NOT_KNOWN, Why.TRACKER_DECIDES, _connections(situation))


def election(change: Change, situation: Situation) -> list[Consequence]:
    """Assess a priority or preemption setting against the priorities that this node has received."""
    instance = change.around(VrrpInstance)
    running = situation.instances.get(instance.name)
    if running is not None and running.state == "MASTER":
        return _as_master(change, situation, running, _effective(instance, running))
    if running is not None and running.state == "BACKUP" and running.master_address:
        return _as_backup(change, situation, running, _effective(instance, running))
    return change.means(Certainty.NOT_KNOWN, Why.MAY_MOVE, _connections(situation))


def _effective(instance: VrrpInstance, running: InstanceSnapshot) -> int:
    if instance.priority == PRIORITY_OWNER:
        return PRIORITY_OWNER
    if running.is_last_resort:
        return running.priority
    return max(1, min(PRIORITY_OWNER - 1, instance.priority + sum(tracker.contribution for tracker in running.trackers)))


def _as_master(change: Change, situation: Situation, running: InstanceSnapshot, priority: int) -> list[Consequence]:
    if priority >= running.priority:
        return change.means(Certainty.HARMLESS, Why.STAYS_MASTER)
    # Backups send no adverts (RFC 9568 §6.4.2), so a master knows only the priority of the node that it preempted.
    match running.why:
        case Reason(Why.MASTER_LOWER, (str(other), str(heard))) if priority < int(heard):
            return change.means(Certainty.HAPPENS, Why.FALLS_BELOW, other, heard, _connections(situation))
    return change.means(Certainty.NOT_KNOWN, Why.MAY_FALL_BELOW, str(priority), _connections(situation))


def _as_backup(change: Change, situation: Situation, running: InstanceSnapshot, priority: int) -> list[Consequence]:
    instance = change.around(VrrpInstance)
    master = running.master_address, str(running.master_priority)
    if priority < running.master_priority or not (instance.preempt or priority == PRIORITY_OWNER):
        return change.means(Certainty.HARMLESS, Why.STAYS_BACKUP, *master)
    # A sync group moves as a whole, a tie is decided by IP address, and a planned failover blocks preemption until undone.
    grouped = any(instance.name in group.members for group in situation.new.sync_groups)
    handed_over = isinstance(running.why, Reason) and running.why.kind == Why.HANDED_OVER
    if grouped or handed_over or running.waiting or priority == running.master_priority:
        return change.means(Certainty.NOT_KNOWN, Why.MAY_RISE_ABOVE, *master, _connections(situation))
    return change.means(Certainty.HAPPENS, Why.RISES_ABOVE, *master, _connections(situation))


def _connections(situation: Situation) -> Reason:
    """Return the effect of a failover on open connections. Proxy connections are local sockets, so they never survive."""
    synchronised = situation.new.global_defs.lvs_sync_daemon is not None and situation.plane != "proxy"
    return Reason(Why.SYNCED_GO_ON if synchronised and situation.new.virtual_servers else Why.CONNECTIONS_END)
