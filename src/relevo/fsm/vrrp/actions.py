"""The state of a virtual router, and its action in each transition (RFC 9568 §6.4).

Read this alongside the table in ``machine``. Each public method is the action of one or more rows, such as::

    (BACKUP, Symbol.MASTER_DOWN_TIMER): Rule(Actions.on_master_down, (MASTER, BACKUP))

An action takes the input (``_`` if unused) and the time, sets the state and its timers, and returns effects. It need not check
the current state, because the table has done that. The sections follow the life cycle, from startup to planned failover.

These terms are not in the RFC (docs/design/vrrp.md gives the reasons):

    announce       send gratuitous ARP or unsolicited neighbour advertisements for the VIPs
    heartbeats     signed datagrams between nodes, which may substitute for adverts (``node.vrrp.heartbeat``)
    stall          a period in which this node did not run, as in a paused virtual machine
    final advert   one more advert from the previous master, which makes the current master announce the VIPs again
"""

from __future__ import annotations

import math
from typing import Final

from relevo.fsm.base import Timers
from relevo.fsm.events import Log
from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.heartbeat import SHORTEST_LOSS_S
from relevo.fsm.preemption import Preemption, PreemptionWait
from relevo.fsm.reporting import Incident, ProblemLog
from relevo.fsm.vrrp import timers
from relevo.fsm.vrrp.address_defence import AddressDefence
from relevo.fsm.vrrp.states_and_inputs import (
    AdvertReceived,
    Announce,
    BeginFailover,
    Counters,
    EarlyTakeover,
    Effect,
    GroupRequest,
    Handover,
    HeartbeatStatusChanged,
    ImmediateTakeover,
    LowerPriority,
    OfferTakeover,
    Restart,
    SendAdvert,
    StallDetected,
    Start,
    Stop,
    SuccessorSeen,
    Symbol,
    Transition,
    VipClaimed,
    VipConflict,
)
from relevo.fsm.vrrp.throttle import Throttle
from relevo.model import VrrpInstance
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.reason import Reason, ReasonKind, join_reasons
from relevo.model.vrrp import PRIORITY_LAST_RESORT, PRIORITY_OWNER
from relevo.model.vrrp_state import VrrpState
from relevo.wire.vrrp import PRIORITY_STOP, address_rank

MIN_INTERVAL_S: Final = 0.01
"""The unit of intervals in VRRPv3. An advertised interval of 0 is raised to this, or the timer would fire continuously."""
LISTEN_INTERVALS: Final = 1.25
"""Advert intervals for which a router waits after a stall: one, plus a margin for a late advert."""
MAX_STALLS: Final = 3
"""How many stalls may extend one wait. A node that stalls constantly must still take over from a dead master."""
GRACE_S: Final = 1.0
"""Seconds after a takeover in which the previous master may still use the VIPs: it keeps them until our advert arrives."""
CONFLICT_ALERT_INTERVAL_S: Final = 3600.0
"""The minimum interval between alerts about a VIP conflict."""
ROUND_TRIP_S: Final = 0.2
"""Seconds allowed for a priority 0 advert and the new master's first advert to cross a slow network."""
PREEMPTION_NOTICE_S: Final = 1.0
"""Seconds from the end of the wait for the first health checks to the preemption, which is usually overdue by then. Without this
notice, the VIPs would arrive before the data plane has attached its reset filter, and the newest connections would be reset."""
DEFERRAL_S: Final = 0.15
"""Seconds for which a backup leaves a takeover to each preferred one. The skew time does not order equal priorities."""
MAX_LEAVING_S: Final = 1.0
"""The maximum time for which a stopping master waits for the new master."""


class Actions:
    """One virtual router. ``own_address`` is the source of its adverts, and breaks ties of priority."""

    def __init__(self, instance: VrrpInstance, own_address: str, *, grouped: bool = False) -> None:  # noqa: PLR0915 - only fields
        # Set by the node.
        self.instance = instance
        self.own_address = own_address
        self.grouped = grouped
        self.priority = instance.priority
        self.faults: tuple[Fault, ...] = ()
        self.plane_failed = False  # it cannot forward, and so has the last-resort priority
        self.service_failed = False  # the same for a script with ``passes_on all_nodes``, or for an unknown role
        self.hold_until = 0.0  # no takeover before this time (keepalived.conf(5), "vrrp_startup_delay")
        self.lacks_carrier = False  # no takeover: the loss is still tolerated, so that it is not a fault yet

        # In every state.
        self.state = VrrpState.INIT
        self.since = 0.0
        self.reason = Reason(ReasonKind.NOT_STARTED)
        self.counters = Counters()
        self.was_announced = False  # ARP caches may still point here: this node was master, and no other has announced since
        self._timers: Timers[Symbol] = Timers()
        self._throttle = Throttle()

        # The master, which may be this router.
        self.master_address = ""
        self.master_priority = 0
        self.master_mac = ""
        self.master_interval_s = instance.advert_interval_s

        # As backup.
        self.preemption = Preemption(instance)
        self._adaptive_timeout = timers.AdaptiveTimeout()
        self._silent_since = 0.0  # the time of the master's last advert, or when this router began to wait
        self._stalls = 0  # how many stalls have extended the current wait
        self._postponed_preemption_at: float | None = None  # when it would preempt if every tracker had a result
        self._group_request_pending = False  # the master-down timer has fired, and the sync group's decision is pending

        # Why a backup is about to take over. The first that is set becomes the reason; if none is, the master timed out.
        self._resigned_master = ""  # its address, if its last advert had priority 0
        self._early_reason: Reason | None = None  # the node has shortened the wait (``EarlyTakeover``)
        self._preempt_reason: Reason | None = None  # the master is alive, but has a lower priority
        self._outranks_master = False  # see ``ImmediateTakeover``
        self._outranks_until = -math.inf
        self.silence_s = 0.0  # how long the previous master was silent, if the reason for the takeover is its timeout

        # From heartbeats.
        self.awaits_fencing = False  # no takeover until ``fence_script`` has succeeded
        self.tolerates_silence = False  # no takeover while the master's silence may still be a short outage
        self.is_overdue = False  # only one of these two has prevented a takeover since the last advert
        self.has_heartbeats = False
        self.tolerates_carrier_loss = False
        self.preferred_backups = 0  # those whose master-down timer may fire at the same time
        self._has_deferred = False  # to them, since the last advert
        self.contested_priority: int | None = None  # see ``node.vrrp.heartbeat.established_master``

        # The extensions that the configuration allows.
        self.defends_vips = True
        self.announces_after_stall = True

        # As master.
        self.is_offering = False  # its last advert had priority 0: see ``offer_takeover``
        self._advert_due = 0.0
        self._garp_count = 0  # how many times each VIP is announced when the GARP timer fires
        self._defence = AddressDefence()
        self._unreported_claim = ""  # the conflicting host and VIP; reported when the defend timer fires
        self._grace_until = 0.0  # see ``GRACE_S``

        # In FAULT.
        self._resend_resignation_until = 0.0  # priority 0 was lost with the carrier, and the backups still wait until then

        # While stopping, or during a planned failover.
        self.successor = ""  # the backup that heartbeats have named, which omits its skew time
        self._earliest_takeover_at = 0.0  # an earlier advert of any other router cannot be from the new master
        self._suspended_garp_at: float | None = None  # the GARP timer, which is restored if the planned failover fails

    @property
    def has_addresses(self) -> bool:
        """Whether this node must hold the VIPs now."""
        return self.state in (VrrpState.MASTER, VrrpState.LEAVING, VrrpState.HANDING_OVER)

    @property
    def cannot_serve(self) -> bool:
        """Whether it holds the VIPs only as a last resort, and offers them to its peers."""
        return self.plane_failed or self.service_failed

    @property
    def takeover_due(self) -> float | None:
        """When this backup takes over from a master that has resigned or that it preempts; 0 if it only waits for its group."""
        if self.state is not VrrpState.BACKUP or not (self._resigned_master or self._preempt_reason):
            return None
        return 0.0 if self._group_request_pending else self._master_down_at

    # -- timers ------------------------------------------------------------------------------------------------

    def skew_s(self) -> float:
        return timers.skew_s(self.instance.version, self.priority, self.master_interval_s)

    def master_down_s(self) -> float:
        """Return the seconds without adverts after which the master is considered down; longer if its adverts have been late."""
        return max(self._configured_down_s(), self._adaptive_timeout.wait_s + self.skew_s())

    def _configured_down_s(self) -> float:
        instance = self.instance
        return timers.master_down_s(instance.version, self.priority, self.master_interval_s, instance.down_timer_adverts)

    def _await_master(self, now: float) -> None:
        """Restart the master-down timer."""
        self._stalls, self.is_overdue, self._postponed_preemption_at = 0, False, None
        self._has_deferred = False
        self._timers.set(Symbol.MASTER_DOWN_TIMER, max(now, self.hold_until) + self.master_down_s())

    def _shorten_wait(self, wait_s: float, now: float) -> None:
        """Let the master-down timer fire in ``wait_s``, unless it is due sooner."""
        due = min(self._master_down_at, max(now, self.hold_until) + wait_s)
        self._timers.set(Symbol.MASTER_DOWN_TIMER, due)

    def _set_priority(self, priority: int, now: float) -> None:
        """Apply the new skew time to the current wait, as keepalived does, so that the best backup still takes over first."""
        previous_skew_s = self.skew_s()
        self.priority = priority
        if self.state is not VrrpState.BACKUP or self._early_reason or self._stalls:  # these two waits contain no skew time
            return
        change_s = self.skew_s() - previous_skew_s
        self._timers.set(Symbol.MASTER_DOWN_TIMER, max(now, self._master_down_at + change_s))
        if self._postponed_preemption_at is not None:
            self._postponed_preemption_at += change_s

    @property
    def _master_down_at(self) -> float:
        due = self._timers.get(Symbol.MASTER_DOWN_TIMER)
        assert due is not None, "a backup always waits for a master"
        return due

    # -- starting and stopping ---------------------------------------------------------------------------------

    def start(self, event: Start, now: float) -> list[Effect]:
        if self.faults:
            return self._enter(VrrpState.FAULT, now, self._fault_reason())
        if event.resume:
            return self._become_master(now, Reason(ReasonKind.RESUMED))
        need_not_wait = self._starts_as_owner and self.preemption.plane_ready
        if need_not_wait and now >= self.hold_until:
            return self._become_master(now, Reason(ReasonKind.OWNER))
        effects = self._enter(VrrpState.BACKUP, now, Reason(ReasonKind.STARTED), remark=" (init)")
        if need_not_wait:
            self._timers.set(Symbol.MASTER_DOWN_TIMER, self.hold_until)
        else:
            self._await_master(now)
        return effects

    def on_plane_ready(self, _: object, now: float) -> list[Effect]:
        """Shorten the wait of an address owner that started before its data plane: one advert shows whether it may preempt."""
        if self.preemption.plane_ready and self._starts_as_owner and not self.grouped and self.master_priority < self.priority:
            self._shorten_wait(self.instance.advert_interval_s * 257 / 256, now)  # an interval plus the owner's skew time
        return []

    @property
    def _starts_as_owner(self) -> bool:
        """Whether it may skip the first wait (RFC 9568 §6.4.1). As in keepalived, that needs priority 255 and state MASTER."""
        return self.priority == PRIORITY_OWNER and self.instance.starts_as_master

    def stop(self, _: object, now: float) -> list[Effect]:
        return self._enter(VrrpState.INIT, now, Reason(ReasonKind.STOPPED))

    def leave(self, stop: Stop, now: float) -> list[Effect]:
        """Begin to stop as master: send priority 0, but keep the VIPs until the new master advertises."""
        if not stop.resign:
            return self.release(stop, now)
        self._wait_for_new_master(VrrpState.LEAVING, self._leaving_wait_s(), now)
        return [*self._resign(), Log(f"({self.instance.name}) sent 0 priority"), Handover(VrrpState.INIT)]

    def leave_during_failover(self, _: object, now: float) -> list[Effect]:
        """Turn a planned failover into a stop. A second priority 0 would restart the skew time of the backups."""
        self.state = VrrpState.LEAVING
        self.counters.released_master += 1
        self._timers.set(Symbol.LEAVE_TIMER, now + self._leaving_wait_s())
        return [Handover(VrrpState.INIT)]

    def _leaving_wait_s(self) -> float:
        return min(self.instance.advert_interval_s, MAX_LEAVING_S)

    def release_to_new_master(self, received: AdvertReceived, now: float) -> list[Effect]:
        return [SuccessorSeen(), *self.release(received, now)] if self._is_from_new_master(received, now) else []

    def _is_from_new_master(self, received: AdvertReceived, now: float) -> bool:
        return received.source == self.successor or now >= self._earliest_takeover_at

    def release(self, _: object, now: float) -> list[Effect]:
        return self._enter(VrrpState.INIT, now, Reason(ReasonKind.STOPPED), before=VrrpState.MASTER)

    def fail(self, _: object, now: float) -> list[Effect]:
        effects = self._resign() if self.state is VrrpState.MASTER else []  # a planned failover has already sent priority 0
        instance = self.instance
        # Only with unicast, where keepalived's advert waits for the neighbour's MAC address and so survives a short loss.
        # A loss that was tolerated first is no longer short.
        is_lost = Fault(FaultKind.INTERFACE_DOWN, instance.interface) in self.faults and not self.tolerates_carrier_loss
        if effects and instance.unicast_peers and is_lost:
            self._resend_resignation_until = now + (instance.down_timer_adverts - 1) * instance.advert_interval_s
        before = VrrpState.MASTER if self.has_addresses else self.state  # HANDING_OVER is reported as MASTER
        return [*effects, *self._enter(VrrpState.FAULT, now, self._fault_reason(), before=before)]

    def recover(self, _: object, now: float) -> list[Effect]:
        effects = self._send_advert(PRIORITY_STOP) if now < self._resend_resignation_until else []
        self._resend_resignation_until = 0.0
        effects += self._enter(VrrpState.BACKUP, now, Reason(ReasonKind.RECOVERED))
        self._await_master(now)
        return effects

    def restart_as_backup(self, event: Restart, now: float) -> list[Effect]:
        """Restart as a backup without a known master, because the router's identity has changed."""
        effects = self._resign() if self.state is VrrpState.MASTER else []
        if self.state is not VrrpState.BACKUP:
            effects += self._enter(VrrpState.BACKUP, now, event.reason, before=VrrpState.MASTER)
        else:
            self._forget_master(now)
        self._await_master(now)
        return effects

    # -- as backup ---------------------------------------------------------------------------------------------

    def wait_skew_time(self, received: AdvertReceived, now: float) -> list[Effect]:
        """On priority 0: take over after the skew time, unless a higher-priority backup does so first (RFC 9568 §6.4.2)."""
        # The sender need not be the master: a router in FAULT sends priority 0 to test whether it can send again.
        if self._preempt_reason or self.master_address in ("", received.source):
            self._resigned_master = received.source
        # A final advert now would be mistaken for the new master's, and the stopping master would release the VIPs too early.
        self._timers.cancel(Symbol.FINAL_ADVERT_TIMER)
        self._early_reason, self.is_overdue = None, False
        if self.master_priority == PRIORITY_LAST_RESORT and not self.preemption.can_serve:
            # This may be an offer from a master that cannot serve either. Wait long enough for it to resume its adverts.
            self._timers.set(Symbol.MASTER_DOWN_TIMER, now + 2 * self._longest_takeover_s(self.master_interval_s))
            return []
        self._timers.set(Symbol.MASTER_DOWN_TIMER, now + self.skew_s())
        packet = "heartbeat" if received.from_heartbeat else "advertisement"
        return self._log_throttled("priority 0", f"Backup received priority 0 {packet}", now)

    def follow(self, received: AdvertReceived, now: float) -> list[Effect]:
        """On an advert of equal or higher priority: accept its sender as master."""
        self.preemption.reset()
        self.preemption.record_priority(received.source, received.advert.priority)
        self._preempt_reason = None
        self._schedule_final_advert(now)
        adapted = self._adapt_timeout(received, now)
        return [*adapted, *self._stay_backup(received, now), *self._warn_of_tie(received)]

    def _stay_backup(self, received: AdvertReceived, now: float) -> list[Effect]:
        """Restart the master-down timer, and withdraw a request to the sync group."""
        self._adopt_master(received, now)
        self._await_master(now)
        withdrawn: list[Effect] = [GroupRequest(requested=False)] if self._group_request_pending else []
        self._group_request_pending, self._early_reason = False, None
        self._outranks_master = False
        return withdrawn

    def _adapt_timeout(self, received: AdvertReceived, now: float) -> list[Effect]:
        """Extend the master-down timeout if this master's adverts were delayed almost long enough for a takeover."""
        # Half an interval less than the timeout, but at least 1.5 intervals, so that a punctual advert is never considered late.
        usual_s = (max(self.instance.down_timer_adverts, 2) - 0.5) * self.master_interval_s
        silence_s = 0.0 if received.from_heartbeat else self._adaptive_timeout.record_advert(received.source, usual_s, now)
        if not silence_s:
            return []
        detail = f"Advert from {received.source} arrived after a gap of {silence_s * 1000:.0f} ms"
        consequence = f"master-down timeout raised to {self.master_down_s() * 1000:.0f} ms"
        return [Incident(f"({self.instance.name}) {detail}: {consequence}", kind=IncidentKind.CONTINUED)]

    def _adopt_master(self, received: AdvertReceived, now: float) -> None:
        self._silent_since, self._resigned_master = now, ""
        same_master = self.master_address == received.source
        if not same_master:
            self.master_mac = ""
        self.master_address, self.master_priority = received.source, received.advert.priority
        if self.instance.version == 3:
            self.master_interval_s = max(received.advert.interval_s, MIN_INTERVAL_S)
        if same_master and self.instance.skip_check_adv_addr:  # checked with the first advert of this master
            return
        if set(received.advert.addresses) != {virtual.address for virtual in self.instance.addresses}:
            self.counters.address_list_mismatches += 1

    def _warn_of_tie(self, received: AdvertReceived) -> list[Effect]:
        if self.has_heartbeats:  # they order the backups, so equal priorities are no mistake
            return []
        both_fail = (self.instance.preempt_failing_master or self.cannot_serve) and self.priority == PRIORITY_LAST_RESORT
        if received.advert.priority != self.priority or both_fail or not self._throttle.is_new_source(received.source):
            return []
        detail = f"equal priority {self.priority} advert received from {received.source}: the higher address wins"
        return [Incident(f"({self.instance.name}) WARNING - {detail}", kind=IncidentKind.ADVICE)]

    def consider_preemption(self, received: AdvertReceived, now: float) -> list[Effect]:
        """On an advert of lower priority: preempt its sender, unless ``Preemption`` gives a reason to wait."""
        has_awaited_checks = self.preemption.waiting is PreemptionWait.CHECKS
        line = self.preemption.evaluate(received.source, received.advert.priority, now)
        due = self._postponed_preemption_at or self._master_down_at
        if self.preemption.waiting is not None:
            self._preempt_reason = None
            effects: list[Effect] = [Log(line)] if line else []
            effects += self._stay_backup(received, now)
            if self.preemption.waiting in (PreemptionWait.TRACKER, PreemptionWait.CHECKS):
                self._postponed_preemption_at = due  # a result must not start the wait again
            return effects
        # To preempt is to ignore the advert (RFC 9568 §6.4.2): the master-down timer is not restarted, and fires soon.
        if self._postponed_preemption_at is not None:
            if has_awaited_checks:
                due = max(due, now + PREEMPTION_NOTICE_S)
                self._postponed_preemption_at = due
            self._shorten_wait(max(0.0, due - now), now)
        self._resigned_master = ""
        self._preempt_reason = Reason(ReasonKind.MASTER_LOWER, (received.source, str(received.advert.priority)))
        effects = []
        if self._throttle.is_new_source(received.source):
            detail = f"received lower priority ({received.advert.priority}) {received.kind} from {received.source} - discarding"
            effects.append(Log(f"({self.instance.name}) {detail}"))
        return effects

    def wait_again(self, _: object, now: float) -> list[Effect]:
        self._await_master(now)
        return []

    def listen_after_stall(self, stall: StallDetected, now: float) -> list[Effect]:
        """Give the master time for one more advert: its adverts may have been lost while this node was stalled."""
        due = self._master_down_at
        later = now + LISTEN_INTERVALS * self.master_interval_s
        if stall.seconds < self.master_interval_s:
            later = min(later, due + stall.seconds)
        # A master that has resigned waits only one second for the new master.
        if later <= due or self._stalls >= MAX_STALLS or self._resigned_master:
            return []
        self._stalls += 1
        self._timers.set(Symbol.MASTER_DOWN_TIMER, later)
        text = f"This node stalled for up to {stall.seconds:.3g} s: waiting for an advert before taking over"
        return self._log_throttled("away", text, now)

    def retime_backup(self, _: object, now: float) -> list[Effect]:
        """Apply the intervals of a reload, but never extend the wait: repeated reloads must not delay a takeover."""
        if self.instance.version == 2 or not self.master_address:  # in VRRPv3 the master's own interval applies
            self.master_interval_s = self.instance.advert_interval_s
        self._shorten_wait(self.master_down_s(), now)
        self._group_request_pending = self._group_request_pending and self.grouped
        return []

    # -- taking over -------------------------------------------------------------------------------------------

    def take_over_early(self, event: EarlyTakeover, now: float) -> list[Effect]:
        """End the wait. After priority 0 the skew time is kept, because the previous master's notify scripts need it."""
        if not self._resigned_master:
            self._early_reason, self.silence_s = event.reason, event.silence_s
            self._shorten_wait(0.0, now)
        return []

    def take_over_now(self, event: ImmediateTakeover, now: float) -> list[Effect]:
        """Take over without the skew time, because no other backup competes."""
        if self._group_request_pending or self.awaits_fencing or self.lacks_carrier or now < self.hold_until:
            return []
        self._early_reason, self._outranks_master = event.reason, event.outranks_master
        return self._take_over(now)

    def on_master_down(self, _: object, now: float) -> list[Effect]:
        """Take over, unless heartbeats give a reason to wait."""
        if self.lacks_carrier:
            self._await_master(now)  # as after a recovery from FAULT
            return []
        is_silent = not (self._resigned_master or self._preempt_reason)
        if self.awaits_fencing or (self.tolerates_silence and is_silent):
            self._await_master(now)
            self.is_overdue = True
            return []
        if self.preferred_backups and not self._has_deferred:
            self._has_deferred, self.is_overdue = True, False
            self._timers.set(Symbol.MASTER_DOWN_TIMER, now + self.preferred_backups * DEFERRAL_S)
            return []
        return self._take_over(now)

    def _take_over(self, now: float) -> list[Effect]:
        if self.grouped:  # the group decides: its other members may still be receiving adverts
            self._await_master(now)
            self._group_request_pending = True
            return [GroupRequest()]
        timeout = Log(f"({self.instance.name}) Receive advertisement timeout")
        return self._become_master(now, self._takeover_reason(now), timeout)

    def _takeover_reason(self, now: float) -> Reason:
        """Return the reason for a takeover. Adverts do not carry the cause of a master's failure, so that part is unknown."""
        if self._resigned_master:
            return Reason(ReasonKind.MASTER_STEPPED_DOWN, (self._resigned_master, Reason(ReasonKind.STEP_DOWN_CAUSE_UNKNOWN)))
        if reason := self._early_reason or self._preempt_reason:
            return reason
        self.silence_s = now - self._silent_since
        silence = f"{self.silence_s:.3g} s"
        if not self.master_address:
            return Reason(ReasonKind.NO_ADVERT, (silence,))
        return Reason(ReasonKind.MASTER_TIMED_OUT, (self.master_address, silence, Reason(ReasonKind.TIMEOUT_CAUSE_UNKNOWN)))

    def take_over_with_group(self, _: object, now: float) -> list[Effect]:
        reason = self._takeover_reason(now) if self._group_request_pending else Reason(ReasonKind.WITH_GROUP)
        return self._become_master(now, reason)

    def _become_master(self, now: float, reason: Reason, *lines: Log) -> list[Effect]:
        """Advertise, announce, and enter MASTER. ``lines`` are logged before the change of state."""
        garp, name = self.instance.garp, self.instance.name
        self.counters.became_master += 1
        self.was_announced = True
        self.preemption.suppressed = False  # a planned failover ends when its new master is gone
        had_master = bool(self.master_address or self._preempt_reason)
        self._grace_until = now + GRACE_S if had_master else now
        self._defence.record_takeover(now, after_timeout=had_master and not (self._resigned_master or self._preempt_reason))
        self._outranks_until = now + ROUND_TRIP_S if self._outranks_master else -math.inf
        effects: list[Effect] = [*self._send_advert(self.election_priority(now)), Announce(garp.repeat), *lines]
        effects += self._enter(VrrpState.MASTER, now, reason)
        self.master_address, self.master_priority = self.own_address, self.priority
        self._garp_count = garp.repeat
        self._start_master_timers(now)
        if garp.delay_s:
            self._timers.set(Symbol.GARP_TIMER, now + garp.delay_s)
        effects.append(Log(f"({name}) setting VIPs."))
        return effects

    @property
    def master_advert_priority(self) -> int:
        """The priority in the adverts that this router sends as master."""
        return self.contested_priority or self.priority

    def election_priority(self, now: float) -> int:
        """A master that this router outranks steps down, so an advert that it has sent just before must not win."""
        return max(self.priority, PRIORITY_OWNER - 1) if now < self._outranks_until else self.master_advert_priority

    def _start_master_timers(self, now: float) -> None:
        self._schedule_advert(now)
        if self.instance.garp.refresh_s:
            self._timers.set(Symbol.REFRESH_TIMER, now + self.instance.garp.refresh_s)
        if self.instance.garp.elsewhere_s:
            self._timers.set(Symbol.EXTRA_GARP_TIMER, now + self.instance.garp.elsewhere_s)

    def _schedule_advert(self, now: float) -> None:
        """Schedule the next advert relative to now, so that a stalled process does not send a burst afterwards."""
        self.is_offering = False
        self._advert_due = now + self.instance.advert_interval_s
        self._timers.set(Symbol.ADVERT_TIMER, self._advert_due)

    # -- as master ---------------------------------------------------------------------------------------------

    def advertise(self, _: object, now: float) -> list[Effect]:
        """Send the periodic advert; or step down, if it is so late that a backup must have taken over."""
        late_s = now - self._advert_due
        self.counters.latest_advert_s = max(self.counters.latest_advert_s, late_s)
        self.counters.adverts_late += late_s > self.instance.advert_interval_s
        longest_wait_s = max(self._configured_down_s(), timers.MAX_WAIT_S + self.skew_s())  # a backup may have extended its wait
        if self.instance.backup_after_stall and late_s + self.instance.advert_interval_s > longest_wait_s:
            return self._become_backup(now, Reason(ReasonKind.STALLED, (f"{late_s:.3g} s",)))
        self._schedule_advert(now)
        return self._send_advert(self.master_advert_priority)

    def reply_to_priority_zero(self, _: object, now: float) -> list[Effect]:
        """Reply to another master's priority 0 with an advert (RFC 9568 §6.4.3), so that it can release the VIPs."""
        if self._throttle.may_reply(now, self.instance.advert_interval_s):
            self._schedule_advert(now)
            return self._send_advert(self.master_advert_priority)
        self.counters.unanswered += 1
        return []

    def announce_again(self, _: object, now: float) -> list[Effect]:
        return self._unless_yielding(Announce(self._garp_count), now)

    def announce_after_stall(self, stall: StallDetected, now: float) -> list[Effect]:
        """Announce the VIPs after a stall: a backup may have taken over meanwhile, and died without a final advert.

        The announcement is delayed by an advert interval, so that a higher-priority master is detected first and keeps its
        clients.
        """
        if not self.announces_after_stall:
            return []
        instance = self.instance
        if self.may_have_been_replaced(stall.seconds) and self._timers.get(Symbol.GARP_TIMER) is None:
            self._garp_count = instance.garp.repeat
            self._timers.set(Symbol.GARP_TIMER, now + LISTEN_INTERVALS * instance.advert_interval_s)
        return []

    def may_have_been_replaced(self, stalled_s: float) -> bool:
        """Whether a backup may have taken over during a stall of this master."""
        if self.has_heartbeats and stalled_s > SHORTEST_LOSS_S:
            return True
        return stalled_s > (self.instance.down_timer_adverts - 1) * self.instance.advert_interval_s

    def refresh(self, _: object, now: float) -> list[Effect]:
        self._timers.set(Symbol.REFRESH_TIMER, now + self.instance.garp.refresh_s)
        return self._unless_yielding(Announce(self.instance.garp.refresh_repeat), now)

    def announce_on_other_interfaces(self, _: object, now: float) -> list[Effect]:
        self._timers.set(Symbol.EXTRA_GARP_TIMER, now + self.instance.garp.elsewhere_s)
        return self._unless_yielding(Announce(1, other_interfaces=True), now)

    def _unless_yielding(self, announce: Announce, now: float) -> list[Effect]:
        return [] if self.defends_vips and now < self._defence.yields_until else [announce]

    def retime_master(self, _: object, now: float) -> list[Effect]:
        """Send an advert with the new configuration immediately, and restart the intervals."""
        self._timers.cancel(Symbol.REFRESH_TIMER, Symbol.EXTRA_GARP_TIMER)
        self._start_master_timers(now)
        self.master_interval_s = self.instance.advert_interval_s
        self.master_address, self.master_priority = self.own_address, self.priority
        # Send it from the timer, not in this step: the new effective priority has not been set yet.
        self._advert_due = now
        self._timers.set(Symbol.ADVERT_TIMER, now)
        return []

    # -- as master: adverts from another master -----------------------------------------------------------------

    def force_election(self, received: AdvertReceived, now: float) -> list[Effect]:
        """Send an advert so that a lower-priority master steps down, and announce the VIPs to correct the ARP caches."""
        garp = self.instance.garp
        detail = f"with lower priority {received.advert.priority}, ours {self.master_advert_priority}, forcing new election"
        effects = self._log_throttled("lower priority", f"Received {received.kind} from {received.source} {detail}", now)
        if not self._throttle.may_reply(now, self.instance.advert_interval_s):
            self.counters.unanswered += 1
            return effects
        effects.append(LowerPriority(received.source))
        if not self.instance.lower_prio_no_advert:
            effects += self._send_advert(self.master_advert_priority)
            self._schedule_advert(now)
        if garp.lower_prio_repeat:
            effects.append(Announce(garp.lower_prio_repeat))
        if garp.lower_prio_delay_s:
            self._garp_count = garp.lower_prio_repeat
            self._timers.set(Symbol.GARP_TIMER, now + garp.lower_prio_delay_s)
        return effects

    def step_down(self, received: AdvertReceived, now: float) -> list[Effect]:
        """Step down for a master of higher priority, or of equal priority and a higher address."""
        priority, source = received.advert.priority, received.source
        comparison = f"higher priority {priority}, ours {self.master_advert_priority}"
        if priority == self.master_advert_priority:
            comparison = (
                f"same priority {priority} {'after our priority 0' if self.is_offering else 'but higher IP address than ours'}"
            )
        text = f"({self.instance.name}) Master received {received.kind} from {source} with {comparison}"
        effects: list[Effect] = [Log(text)]
        # The winner must detect the split brain, also because a provider may still act on this node's request.
        if self.instance.higher_prio_send_advert or (self.instance.address_provider is not None and not self.is_offering):
            effects += self._send_advert(self.master_advert_priority)
        effects += self._adapt_timeout(received, now)
        if self.is_offering:
            effects.append(SuccessorSeen())
        effects += self._become_backup(now, self._step_down_reason(source, priority), received)
        self._schedule_final_advert(now)
        return effects

    def _step_down_reason(self, master: str, priority: int) -> Reason:
        if self.is_offering or self.cannot_serve or self.preemption.in_maintenance:
            return Reason(ReasonKind.RELEASED_TO, (master, Reason(self._last_resort_cause())))
        if self.has_heartbeats and not self.instance.preempt:
            return Reason(ReasonKind.LOST_ELECTION, (master, str(priority)))
        return Reason(ReasonKind.MASTER_HIGHER, (master, str(priority)))

    def _last_resort_cause(self) -> ReasonKind:
        if self.plane_failed:
            return ReasonKind.PLANE_HAS_FAILED
        if self.preemption.in_maintenance and not self.service_failed:
            return ReasonKind.IN_MAINTENANCE
        return ReasonKind.SERVICE_NOT_CONFIRMED

    def step_down_with_group(self, _: object, now: float) -> list[Effect]:
        self.preemption.suppressed |= self.state is VrrpState.HANDING_OVER  # another member has seen the new master first
        return self._become_backup(now, Reason(ReasonKind.WITH_GROUP))

    def _become_backup(self, now: float, reason: Reason, received: AdvertReceived | None = None) -> list[Effect]:
        self.counters.released_master += 1
        effects = self._enter(VrrpState.BACKUP, now, reason, before=VrrpState.MASTER)
        if received is not None:
            self._adopt_master(received, now)
        self._await_master(now)
        return effects

    # -- as master: another host uses the VIPs -------------------------------------------------------------------

    def on_address_claim(self, claimed: VipClaimed, now: float) -> list[Effect]:
        """Schedule ``defend``, because another host has announced or used a VIP."""
        due = self._defence.record_claim(now, self.instance.advert_interval_s, announced=claimed.announced)
        if self._timers.get(Symbol.DEFEND_TIMER) is None:
            self._timers.set(Symbol.DEFEND_TIMER, due)
        if now < self._grace_until:  # not a conflict: the previous master's kernel still sends ARP requests from the VIP
            return []
        self._unreported_claim = f"host {claimed.mac.hex(':')} also uses VIP {claimed.address}"
        line = self._throttle.line("claim", f"({self.instance.name}) {self._unreported_claim}", now)
        return [ProblemLog(line, kind=Kind.TWO_MASTERS)] if line else []

    def defend(self, _: object, now: float) -> list[Effect]:
        """Report the conflict, and announce the VIPs again as soon as ``AddressDefence`` allows it."""
        claim, self._unreported_claim = self._unreported_claim, ""
        conflicts = self._report_conflict(f"this node is master, but {claim}", now) if claim else []
        if not self.defends_vips:
            return conflicts
        if now < self._defence.yields_until:
            self._timers.set(Symbol.DEFEND_TIMER, self._defence.yields_until)
            return conflicts
        self._defence.record_announcement(now)
        return [Announce(1), *conflicts]

    # -- as backup again: ARP caches must point to the new master -----------------------------------------------

    def _schedule_final_advert(self, now: float) -> None:
        """If ARP caches may still point to this node, give the new master one advert interval to announce the VIPs."""
        instance = self.instance
        if not self.was_announced or instance.lower_prio_no_advert or instance.transport.udp_port:
            return  # adverts over UDP are for addresses that are not on a LAN
        if self._timers.get(Symbol.FINAL_ADVERT_TIMER) is None:
            self._timers.set(Symbol.FINAL_ADVERT_TIMER, now + self.instance.advert_interval_s)

    def on_master_announcement(self, claimed: VipClaimed, now: float) -> list[Effect]:
        """Record the MAC address in the master's announcement of the VIPs, which makes a final advert unnecessary."""
        if not claimed.announced:
            return []
        self.was_announced = False
        self._timers.cancel(Symbol.FINAL_ADVERT_TIMER)
        mac = claimed.mac.hex(":")
        if not self.master_address or self.master_mac == mac:
            return []
        previous = f", previously {self.master_mac}" if self.master_mac else ""
        self.master_mac = mac
        text = f"Master {self.master_address} has MAC address {mac}{previous}"
        return [*self._log_throttled("master", text, now), *self._report_false_owner(now)]

    def _report_false_owner(self, now: float) -> list[Effect]:
        """Report a master with the owner's priority that does not own the VIPs (RFC 9568 §5.2.4): forged or misconfigured."""
        is_owner = any(virtual.address == self.master_address for virtual in self.instance.addresses)
        if self.master_priority != PRIORITY_OWNER or is_owner:
            return []
        host = f"{self.master_address} ({self.master_mac})"
        return self._report_conflict(f"{host} is master with priority {PRIORITY_OWNER}, but is not the address owner", now)

    def send_final_advert(self, _: object, now: float) -> list[Effect]:
        """Send one lower-priority advert, to which the master (including keepalived) responds by announcing the VIPs.

        Otherwise the neighbours would keep sending to this node, which no longer has the VIPs, until their caches expire.
        """
        tie_is_ours = self.master_priority == self.priority and address_rank(self.own_address) > address_rank(self.master_address)
        if self.master_priority < self.priority or tie_is_ours:  # the advert would make the master step down
            return []
        self.was_announced = False
        return self._send_advert(self.priority)

    # -- planned failover ---------------------------------------------------------------------------------------

    def failover_wait_s(self) -> float:
        """Return how long a planned failover waits for a new master: long enough for the backup of the lowest priority."""
        return self._longest_takeover_s(self.instance.advert_interval_s)

    def _longest_takeover_s(self, interval_s: float) -> float:
        return timers.skew_s(self.instance.version, PRIORITY_STOP, interval_s) + ROUND_TRIP_S

    def offer_takeover(self, event: OfferTakeover, now: float) -> list[Effect]:
        """Send priority 0 and delay the next advert. This router stays master unless it receives an advert meanwhile."""
        if self.is_offering:  # another priority 0 would restart the skew time of the backups
            return []
        self.is_offering, self._advert_due = True, now + event.wait_s
        self._timers.set(Symbol.ADVERT_TIMER, self._advert_due)
        # The last-resort priority in the first advert lets backups distinguish the offer from the stop of a working master.
        return [*self._send_advert(self.priority), *self._send_advert(PRIORITY_STOP)]

    def begin_failover(self, event: BeginFailover, now: float) -> list[Effect]:
        self._wait_for_new_master(VrrpState.HANDING_OVER, max(self.failover_wait_s(), event.group_wait_s), now)
        sent = Log(f"({self.instance.name}) sent 0 priority for a planned failover")
        return [*self._send_advert(PRIORITY_STOP), sent, Handover(VrrpState.BACKUP)]

    def finish_failover(self, received: AdvertReceived, now: float) -> list[Effect]:
        if not self._is_from_new_master(received, now):
            return []
        self.preemption.suppressed = True
        return [SuccessorSeen(), *self._become_backup(now, Reason(ReasonKind.HANDED_OVER, (received.source,)), received)]

    def abort_failover(self, _: object, now: float) -> list[Effect]:
        """Stay master. This is no transition, because the router has kept its VIPs; only the notify scripts must run again."""
        self.state = VrrpState.MASTER
        self._timers.clear()
        self._start_master_timers(now)
        # A backup whose adverts do not arrive may have announced the VIPs. The delay lets a late advert arrive first.
        announces_at = now + self.instance.advert_interval_s
        if self._suspended_garp_at is None:
            self._garp_count = self.instance.garp.repeat
        else:
            announces_at = max(announces_at, self._suspended_garp_at)
        self._timers.set(Symbol.GARP_TIMER, announces_at)
        if announces_at < self._defence.yields_until:  # that announcement is then omitted, and the other host may have gone
            self._timers.set(Symbol.DEFEND_TIMER, self._defence.yields_until)
        text = f"({self.instance.name}) WARNING - planned failover aborted, no other router took over: staying master"
        aborted = Incident(text, kind=IncidentKind.CONTINUED)
        return [*self._send_advert(self.priority), aborted, Handover(VrrpState.MASTER), HeartbeatStatusChanged()]

    def suppress_preemption(self, _: object, now: float) -> list[Effect]:
        self.preemption.suppressed = True
        return []

    def allow_preemption(self, _: object, now: float) -> list[Effect]:
        self.preemption.suppressed = False
        if self.preemption.waiting is PreemptionWait.HANDED_OVER:  # the next advert would correct it, but there may be none
            self.preemption.waiting = None
        return []

    # -- shared ------------------------------------------------------------------------------------------------

    def _wait_for_new_master(self, state: VrrpState, wait_s: float, now: float) -> None:
        """Enter LEAVING or HANDING_OVER, which keep the VIPs until the new master advertises or the leave timer fires."""
        version, interval_s = self.instance.version, self.instance.advert_interval_s
        # An advert that arrives within the shortest skew time was sent before our priority 0 was received.
        self._earliest_takeover_at = now + timers.skew_s(version, PRIORITY_OWNER - 1, interval_s)
        self.successor = ""
        self._suspended_garp_at = self._timers.get(Symbol.GARP_TIMER)
        self._timers.clear()
        self._timers.set(Symbol.LEAVE_TIMER, now + wait_s)
        self.state = state

    def _log_throttled(self, topic: str, text: str, now: float) -> list[Effect]:
        line = self._throttle.line(topic, f"({self.instance.name}) {text}", now)
        return [Log(line)] if line else []

    def _report_conflict(self, reason: str, now: float) -> list[Effect]:
        line = self._throttle.line("contest", reason, now, CONFLICT_ALERT_INTERVAL_S)
        return [VipConflict(line)] if line else []

    def _resign(self) -> list[Effect]:
        self.counters.released_master += 1
        return self._send_advert(PRIORITY_STOP)

    def _send_advert(self, priority: int) -> list[Effect]:
        self.counters.adverts_sent += 1
        if priority == PRIORITY_STOP:
            self.counters.priority_zero_sent += 1
        return [SendAdvert(priority)]

    def _enter(
        self, state: VrrpState, now: float, reason: Reason, *, before: VrrpState | None = None, remark: str = ""
    ) -> list[Effect]:
        """Change the state and cancel all timers. ``before`` overrides the reported previous state: LEAVING shows as MASTER."""
        before = self.state if before is None else before
        self.state, self.since, self.reason, self.is_offering = state, now, reason, False
        self._forget_master(now)
        self._timers.clear()
        effects: list[Effect] = []
        if state is not VrrpState.INIT:
            effects.append(Log(f"({self.instance.name}) Entering {state} STATE{remark}"))
        return [*effects, Transition(before, state, reason)]

    def _forget_master(self, now: float) -> None:
        self._silent_since = now
        self.preemption.reset()
        self._resigned_master = self._unreported_claim = ""
        self._early_reason = self._preempt_reason = None
        self._group_request_pending = self._outranks_master = False
        self.master_address, self.master_priority, self.master_mac = "", 0, ""
        self.master_interval_s = self.instance.advert_interval_s

    def _fault_reason(self) -> Reason:
        return join_reasons(fault.reason for fault in self.faults)
