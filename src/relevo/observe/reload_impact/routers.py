"""What a change of a virtual router means: who has the addresses afterwards, and what becomes of connections if they move."""

from __future__ import annotations

from relevo.model import VrrpInstance
from relevo.model.plan import Certainty, Consequence
from relevo.model.reason import Reason, Why
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.observe.reload_impact.change import Change, Rule, Situation, always, unnoticed
from relevo.observe.snapshot import InstanceSnapshot


def shared(keyword: str) -> Rule:
    """Return the rule for a setting without which nodes do not hear each other. The file of another node is not known here."""
    return always(Certainty.NOT_KNOWN, Why.MUST_AGREE, keyword)


def interval(change: Change, situation: Situation) -> list[Consequence]:
    """Judge ``advert_int``. An advert of version 3 tells backups how long to wait (RFC 9568 §6.1); version 2 drops another."""
    rule = shared("advert_int") if change.around(VrrpInstance).version == 2 else unnoticed
    return list(rule(change, situation))


def comes_or_goes(change: Change, _: Situation) -> list[Consequence]:
    """Judge an instance that is added or removed. The operations say what this node does with the addresses."""
    return change.means(Certainty.NOT_KNOWN, Why.NEW_ROUTER if change.before is None else Why.LEFT_TO_OTHERS)


def tracked(change: Change, situation: Situation) -> list[Consequence]:
    """Judge a change of what instances track: it has no result before the reload."""
    return change.means(Certainty.NOT_KNOWN, Why.TRACKER_DECIDES, _connections(situation))


def election(change: Change, situation: Situation) -> list[Consequence]:
    """Judge a priority, or a setting of preemption, by the priorities that this node has heard."""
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
    # Backups send nothing (RFC 9568 §6.4.2). A master knows a priority only of the node that it took the addresses from.
    match running.why:
        case Reason(Why.MASTER_LOWER, (str(other), str(heard))) if priority < int(heard):
            return change.means(Certainty.HAPPENS, Why.FALLS_BELOW, other, heard, _connections(situation))
    return change.means(Certainty.NOT_KNOWN, Why.MAY_FALL_BELOW, str(priority), _connections(situation))


def _as_backup(change: Change, situation: Situation, running: InstanceSnapshot, priority: int) -> list[Consequence]:
    instance = change.around(VrrpInstance)
    master = running.master_address, str(running.master_priority)
    if priority < running.master_priority or not (instance.preempt or priority == PRIORITY_OWNER):
        return change.means(Certainty.HARMLESS, Why.STAYS_BACKUP, *master)
    # A group moves as a whole or not at all, a tie goes by the addresses, and after a hand-over a node waits to be called back.
    grouped = any(instance.name in group.members for group in situation.new.sync_groups)
    handed_over = isinstance(running.why, Reason) and running.why.kind == Why.HANDED_OVER
    if grouped or handed_over or running.waiting or priority == running.master_priority:
        return change.means(Certainty.NOT_KNOWN, Why.MAY_RISE_ABOVE, *master, _connections(situation))
    return change.means(Certainty.HAPPENS, Why.RISES_ABOVE, *master, _connections(situation))


def _connections(situation: Situation) -> Reason:
    """Return what becomes of open connections when the addresses move. Those of a proxy are sockets of its own node."""
    synchronised = situation.new.global_defs.lvs_sync_daemon is not None and situation.plane != "proxy"
    return Reason(Why.SYNCED_GO_ON if synchronised and situation.new.virtual_servers else Why.CONNECTIONS_END)
