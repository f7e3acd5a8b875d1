"""The state machine of one virtual router (RFC 9568 §6.4, with keepalived's additions).

::

             start              master-down timer, GROUP_MASTER
    INIT ────────────▶ BACKUP ─────────────────────────────────▶ MASTER
     ▲                  ▲   ◀───────────────────────────────────  │  │
     │           recover│   ADVERT_HIGHER, GROUP_BACKUP           │  │planned failover
     │                  │                                         │  ▼
     │                FAULT ◀── fail (from any running state)     │ HANDING_OVER ─▶ BACKUP, or MASTER again
     │                                                        stop│
     └────────────────── LEAVING ◀────────────────────────────────┘

Two states are not in the RFC:

* **LEAVING.** A graceful stop sends priority 0 immediately, but keeps the VIPs until the new master's first advert, for at most
  one advert interval. The RFC and keepalived remove the VIPs first, so no router serves them during the skew time.
* **HANDING_OVER.** The same for a planned failover. It ends in BACKUP, or in MASTER if no other router takes over.

Both begin with the effect ``Handover``, which starts the notify scripts. The ``Transition`` follows when the VIPs are released.

The inputs are adverts that passed ``check_advert``, faults, the effective priority, sync group commands, and time. Each
is classified into one symbol. An advert with priority 0 and one with a lower priority are different symbols, so no action
compares priorities. ``has_addresses`` is true while the node must hold the VIPs; the node configures them on interfaces, runs
scripts and sends email.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Final

from relevo.fsm.base import Rule, Table, find_rule, ignored
from relevo.fsm.fault_kinds import Fault
from relevo.fsm.preemption import PreemptionWait
from relevo.fsm.vrrp.actions import Actions
from relevo.fsm.vrrp.states_and_inputs import (
    AdvertReceived,
    AllowPreemption,
    BeginFailover,
    EarlyTakeover,
    Effect,
    GroupCommand,
    ImmediateTakeover,
    Input,
    OfferTakeover,
    Reconfigure,
    Restart,
    SetFaults,
    SetPlaneReady,
    SetPriority,
    SetSynced,
    StallDetected,
    Start,
    Stop,
    Symbol,
    VipClaimed,
)
from relevo.model.vrrp_state import VrrpState
from relevo.wire.vrrp import PRIORITY_STOP, address_rank

_SYMBOL_BY_TYPE: Final = {
    Start: Symbol.START,
    Stop: Symbol.STOP,
    VipClaimed: Symbol.CLAIM,
    StallDetected: Symbol.STALL,
    EarlyTakeover: Symbol.EARLY_TAKEOVER,
    ImmediateTakeover: Symbol.IMMEDIATE_TAKEOVER,
    BeginFailover: Symbol.PLANNED_FAILOVER,
    OfferTakeover: Symbol.OFFER_TAKEOVER,
    AllowPreemption: Symbol.ALLOW_PREEMPTION,
    Restart: Symbol.RESTART,
}
"""The inputs whose symbol depends only on their type."""
_ADVERTS: Final = (Symbol.ADVERT_ZERO, Symbol.ADVERT_HIGHER, Symbol.ADVERT_LOWER)
_GROUP: Final = (Symbol.GROUP_MASTER, Symbol.GROUP_BACKUP)

INIT: Final = VrrpState.INIT
BACKUP: Final = VrrpState.BACKUP
MASTER: Final = VrrpState.MASTER
FAULT: Final = VrrpState.FAULT
LEAVING: Final = VrrpState.LEAVING
HANDING_OVER: Final = VrrpState.HANDING_OVER


def classify_advert(received: AdvertReceived, state: VrrpState, priority: int, own_address: str) -> Symbol:
    """Return the symbol of an advert. Between masters of equal priority, the higher address wins (RFC 9568 §6.4.3)."""
    theirs = received.advert.priority
    if theirs == PRIORITY_STOP:
        return Symbol.ADVERT_ZERO
    if theirs != priority:
        return Symbol.ADVERT_HIGHER if theirs > priority else Symbol.ADVERT_LOWER
    if state is BACKUP or address_rank(received.source) > address_rank(own_address):  # a backup never preempts on a tie
        return Symbol.ADVERT_HIGHER
    return Symbol.ADVERT_LOWER


class VrrpMachine(Actions):
    """A virtual router: the transition table and the code that executes it. For a timer, the action's input is ``None``."""

    TRANSITIONS: ClassVar[Table[VrrpState, Symbol, Callable[[Actions, Any, float], list[Effect]]]] = {
        # INIT: before the start, and after the stop.
        (INIT, Symbol.START): Rule(Actions.start, (BACKUP, MASTER, FAULT)),
        **ignored(INIT, Symbol.STOP, Symbol.FAIL, Symbol.RECOVER, Symbol.CLAIM, Symbol.PLANE_READY, *_ADVERTS, *_GROUP),
        **ignored(
            INIT,
            Symbol.PLANNED_FAILOVER,
            Symbol.ALLOW_PREEMPTION,
            Symbol.RECONFIGURE,
            Symbol.RESTART,
            Symbol.STALL,
            Symbol.EARLY_TAKEOVER,
            Symbol.IMMEDIATE_TAKEOVER,
            Symbol.OFFER_TAKEOVER,
        ),
        # BACKUP: receives adverts; takes over when the master-down timer fires (RFC 9568 §6.4.2).
        (BACKUP, Symbol.STOP): Rule(Actions.stop, (INIT,)),
        (BACKUP, Symbol.FAIL): Rule(Actions.fail, (FAULT,)),
        (BACKUP, Symbol.ADVERT_ZERO): Rule(Actions.wait_skew_time, (BACKUP,)),
        (BACKUP, Symbol.ADVERT_HIGHER): Rule(Actions.follow, (BACKUP,)),
        (BACKUP, Symbol.ADVERT_LOWER): Rule(Actions.consider_preemption, (BACKUP,)),
        (BACKUP, Symbol.CLAIM): Rule(Actions.on_master_announcement, (BACKUP,)),
        (BACKUP, Symbol.GROUP_MASTER): Rule(Actions.take_over_with_group, (MASTER,)),
        (BACKUP, Symbol.GROUP_BACKUP): Rule(Actions.wait_again, (BACKUP,)),
        (BACKUP, Symbol.PLANNED_FAILOVER): Rule(Actions.suppress_preemption, (BACKUP,)),  # do not preempt the failover target
        (BACKUP, Symbol.ALLOW_PREEMPTION): Rule(Actions.allow_preemption, (BACKUP,)),
        (BACKUP, Symbol.RECONFIGURE): Rule(Actions.retime_backup, (BACKUP,)),
        (BACKUP, Symbol.RESTART): Rule(Actions.restart_as_backup, (BACKUP,)),
        (BACKUP, Symbol.PLANE_READY): Rule(Actions.on_plane_ready, (BACKUP,)),
        (BACKUP, Symbol.STALL): Rule(Actions.listen_after_stall, (BACKUP,)),
        (BACKUP, Symbol.EARLY_TAKEOVER): Rule(Actions.take_over_early, (BACKUP,)),
        (BACKUP, Symbol.IMMEDIATE_TAKEOVER): Rule(Actions.take_over_now, (MASTER, BACKUP)),
        (BACKUP, Symbol.MASTER_DOWN_TIMER): Rule(Actions.on_master_down, (MASTER, BACKUP)),  # its group or heartbeats may hold it
        (BACKUP, Symbol.FINAL_ADVERT_TIMER): Rule(Actions.send_final_advert, (BACKUP,)),
        **ignored(BACKUP, Symbol.OFFER_TAKEOVER),
        # MASTER: sends adverts; steps down only for a higher priority (RFC 9568 §6.4.3).
        (MASTER, Symbol.STOP): Rule(Actions.leave, (LEAVING, INIT)),
        (MASTER, Symbol.FAIL): Rule(Actions.fail, (FAULT,)),
        (MASTER, Symbol.ADVERT_ZERO): Rule(Actions.reply_to_priority_zero, (MASTER,)),
        (MASTER, Symbol.ADVERT_HIGHER): Rule(Actions.step_down, (BACKUP,)),
        (MASTER, Symbol.ADVERT_LOWER): Rule(Actions.force_election, (MASTER,)),
        (MASTER, Symbol.CLAIM): Rule(Actions.on_address_claim, (MASTER,)),
        (MASTER, Symbol.GROUP_BACKUP): Rule(Actions.step_down_with_group, (BACKUP,)),
        (MASTER, Symbol.PLANNED_FAILOVER): Rule(Actions.begin_failover, (HANDING_OVER,)),
        (MASTER, Symbol.OFFER_TAKEOVER): Rule(Actions.offer_takeover, (MASTER,)),
        (MASTER, Symbol.RECONFIGURE): Rule(Actions.retime_master, (MASTER,)),
        (MASTER, Symbol.RESTART): Rule(Actions.restart_as_backup, (BACKUP,)),
        (MASTER, Symbol.ADVERT_TIMER): Rule(Actions.advertise, (MASTER, BACKUP)),  # BACKUP: after a long stall
        (MASTER, Symbol.GARP_TIMER): Rule(Actions.announce_again, (MASTER,)),
        (MASTER, Symbol.REFRESH_TIMER): Rule(Actions.refresh, (MASTER,)),
        (MASTER, Symbol.EXTRA_GARP_TIMER): Rule(Actions.announce_on_other_interfaces, (MASTER,)),
        (MASTER, Symbol.DEFEND_TIMER): Rule(Actions.defend, (MASTER,)),
        (MASTER, Symbol.STALL): Rule(Actions.announce_after_stall, (MASTER,)),
        **ignored(
            MASTER,
            Symbol.GROUP_MASTER,
            Symbol.ALLOW_PREEMPTION,
            Symbol.PLANE_READY,
            Symbol.EARLY_TAKEOVER,
            Symbol.IMMEDIATE_TAKEOVER,
        ),
        # FAULT: no adverts until it recovers.
        (FAULT, Symbol.STOP): Rule(Actions.stop, (INIT,)),
        (FAULT, Symbol.RECOVER): Rule(Actions.recover, (BACKUP,)),
        (FAULT, Symbol.CLAIM): Rule(Actions.on_master_announcement, (FAULT,)),  # then no final advert is needed on recovery
        (FAULT, Symbol.ALLOW_PREEMPTION): Rule(Actions.allow_preemption, (FAULT,)),  # a failback while its link is down
        **ignored(
            FAULT,
            Symbol.PLANNED_FAILOVER,
            Symbol.RECONFIGURE,
            Symbol.RESTART,
            Symbol.PLANE_READY,
            Symbol.STALL,
            *_ADVERTS,
            *_GROUP,
        ),
        **ignored(FAULT, Symbol.EARLY_TAKEOVER, Symbol.IMMEDIATE_TAKEOVER, Symbol.OFFER_TAKEOVER),
        # LEAVING: keeps the VIPs until the new master's first advert of any priority, the leave timer, or a second stop.
        (LEAVING, Symbol.STOP): Rule(Actions.release, (INIT,)),
        (LEAVING, Symbol.FAIL): Rule(Actions.release, (INIT,)),
        (LEAVING, Symbol.ADVERT_HIGHER): Rule(Actions.release_to_new_master, (LEAVING, INIT)),
        (LEAVING, Symbol.ADVERT_LOWER): Rule(Actions.release_to_new_master, (LEAVING, INIT)),
        (LEAVING, Symbol.LEAVE_TIMER): Rule(Actions.release, (INIT,)),
        **ignored(LEAVING, Symbol.ADVERT_ZERO, Symbol.CLAIM, Symbol.PLANE_READY, Symbol.EARLY_TAKEOVER, *_GROUP),
        **ignored(LEAVING, Symbol.OFFER_TAKEOVER, Symbol.IMMEDIATE_TAKEOVER),
        **ignored(LEAVING, Symbol.PLANNED_FAILOVER, Symbol.ALLOW_PREEMPTION, Symbol.RECONFIGURE, Symbol.RESTART, Symbol.STALL),
        # HANDING_OVER: the same for a planned failover. If no router takes over before the timer fires, this one stays master.
        (HANDING_OVER, Symbol.STOP): Rule(Actions.leave_during_failover, (LEAVING,)),
        (HANDING_OVER, Symbol.FAIL): Rule(Actions.fail, (FAULT,)),
        (HANDING_OVER, Symbol.ADVERT_HIGHER): Rule(Actions.finish_failover, (HANDING_OVER, BACKUP)),
        (HANDING_OVER, Symbol.ADVERT_LOWER): Rule(Actions.finish_failover, (HANDING_OVER, BACKUP)),
        (HANDING_OVER, Symbol.GROUP_BACKUP): Rule(Actions.step_down_with_group, (BACKUP,)),
        (HANDING_OVER, Symbol.ALLOW_PREEMPTION): Rule(Actions.abort_failover, (MASTER,)),
        (HANDING_OVER, Symbol.RESTART): Rule(Actions.restart_as_backup, (BACKUP,)),
        (HANDING_OVER, Symbol.LEAVE_TIMER): Rule(Actions.abort_failover, (MASTER,)),
        **ignored(HANDING_OVER, Symbol.ADVERT_ZERO, Symbol.CLAIM, Symbol.GROUP_MASTER, Symbol.EARLY_TAKEOVER),
        **ignored(HANDING_OVER, Symbol.PLANNED_FAILOVER, Symbol.RECONFIGURE, Symbol.PLANE_READY, Symbol.STALL),
        **ignored(HANDING_OVER, Symbol.OFFER_TAKEOVER, Symbol.IMMEDIATE_TAKEOVER),
    }
    """(state, symbol) → action and possible next states. Leaving a state cancels its timers."""

    @property
    def waiting(self) -> PreemptionWait | None:
        """Why this backup does not preempt a lower-priority master; ``None`` if it may."""
        if self.state is not BACKUP:
            return None
        # After a planned failover, this is known before the new master's first advert.
        if self.preemption.suppressed or self.preemption.in_maintenance:
            return PreemptionWait.HANDED_OVER
        return self.preemption.waiting

    # -- common state machine interface ------------------------------------------------------------------------

    def receive(self, event: Input, now: float) -> list[Effect]:
        symbol = self._classify(event, now)
        return [] if symbol is None else self._step(symbol, event, now)

    def deadline(self) -> float | None:
        return self._timers.deadline()

    def expire(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        while (timer := self._timers.pop_due(now)) is not None:
            effects += self._step(timer, None, now)
        return effects

    def _step(self, symbol: Symbol, event: Input | None, now: float) -> list[Effect]:
        rule = find_rule(self.TRANSITIONS, self.state, symbol, self.instance.name)
        effects = rule.action(self, event, now)
        assert self.state in rule.targets, f"{symbol} led to {self.state}"
        return effects

    def _classify(self, event: Input, now: float) -> Symbol | None:
        """Store the values of an input; return its symbol, or ``None`` if it has no effect until the next advert or timer."""
        match event:
            case SetFaults(faults=faults):
                return self._set_faults(faults)
            case SetPriority(priority=priority):
                self._set_priority(priority, now)
                return None
            case GroupCommand(state=state):
                return Symbol.GROUP_MASTER if state is MASTER else Symbol.GROUP_BACKUP
            case SetSynced(synced=synced):
                self.preemption.synced = synced
                return None
            case SetPlaneReady(ready=ready):
                self.preemption.plane_ready = ready
                return Symbol.PLANE_READY
            case Reconfigure(instance=instance, grouped=grouped):
                self.instance = self.preemption.instance = instance
                self.grouped = grouped
                return Symbol.RECONFIGURE
            case AdvertReceived():
                return self._classify_advert(event, now)
            case _:
                return _SYMBOL_BY_TYPE.get(type(event))

    def _set_faults(self, faults: tuple[Fault, ...]) -> Symbol | None:
        before, self.faults = self.faults, faults
        if self.state is FAULT and faults:
            self.reason = self._fault_reason()
        if bool(before) is bool(faults):  # only the set of causes changed
            return None
        return Symbol.FAIL if faults else Symbol.RECOVER

    def _classify_advert(self, received: AdvertReceived, now: float) -> Symbol:
        if not received.from_heartbeat:
            self.counters.adverts_received += 1
            self.counters.priority_zero_received += received.advert.priority == PRIORITY_STOP
        if self.is_offering and received.advert.priority == self.priority:  # the sender has accepted the offer
            return Symbol.ADVERT_HIGHER
        priority = self.election_priority(now) if self.state is MASTER else self.priority
        return classify_advert(received, self.state, priority, self.own_address)
