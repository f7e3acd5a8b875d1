"""The drill's steps for a pair with VRRP: crash, graceful stop, planned hand-over, and return of the preferred master.

Each step begins with the cluster as the one before has left it, and causes a takeover while a client probes. It returns what it
measured or raises ``StepFailed``, and notes the mails that each director must have sent: the drill looks for them later.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain

from relevo.api import schema
from relevo.api.client import ask
from relevo.errors import ControlError
from relevo.lab.client import PROBE_S, Prober, still_alive
from relevo.lab.context import SLACK_S, Context, Step, StepFailed
from relevo.lab.topology import Host
from relevo.machines.tracker import evaluate
from relevo.model import RealServer, VirtualServer, VrrpInstance, VrrpScript
from relevo.model.table import SyncRole

SYNC_S = 2.5
"""After this time the peers have a new connection: the kernel's sync daemon holds messages back for up to two seconds."""
HELD = 20
"""Connections that each step holds open, to count how many are lost."""


class FailoverSteps:
    """Steps that take the mastery from one director to another, and measure the gap and the lost connections."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.cluster = context.cluster
        self._lost: list[tuple[VirtualServer, RealServer]] = []  # real servers on a director that has crashed

    def steps(self) -> list[tuple[str, Step]]:
        """Return the steps by name; empty without a second director."""
        if len(self.context.directors) < 2 or not self.context.instances():
            return []
        preempts = self._preempts()
        returns = "it returns and takes over" if preempts else "it returns, waits, and is handed back"
        return [
            ("the master crashes", self.master_crashes),
            (returns, self.master_returns),
            ("the master stops gracefully", self.master_stops),
            (f"{returns} again", self.master_returns),
            ("it hands over as planned", self.master_hands_over),
            ("it takes over again by its priority" if preempts else "it waits, and is handed back", self.master_takes_back),
            *self._script_steps(),
        ]

    def _script_steps(self) -> list[tuple[str, Step]]:
        """Return the steps for the first script whose failure makes the preferred master yield."""
        script = self._decisive_script()
        if script is None:
            return []
        return [
            (f"vrrp_script {script.name} fails on the master", partial(self.script_fails, script)),
            ("it succeeds again", partial(self.script_succeeds, script)),
        ]

    def _decisive_script(self) -> VrrpScript | None:
        """Return the first script whose failure alone moves every instance: by a fault, or by a priority below the rival's."""
        preferred = self.context.preferred_master()
        others = [self.context.instances(director) for director in self.context.directors if director is not preferred]
        rival = max((instance.priority for instance in chain(*others) if instance.preempt), default=0)
        instances = self.context.instances(preferred)
        for script in preferred.model.trackers.scripts:
            if instances and all(_yields(instance, script, rival) for instance in instances):
                return script
        return None

    def master_crashes(self) -> str:
        """Crash the master's machine, with the real servers that it may be."""
        master = self.context.require_master()
        measured = self._measure_takeover(master, lambda: self.cluster.crash_director(master), self.context.takeover_bound_s())
        self._lost = self.context.servers_on(master)
        self._await_lost(up=False)
        self._expect_mails(self.context.require_master(), "MASTER", self._mails_of_lost("DOWN"))
        return measured

    def master_stops(self) -> str:
        """Stop the master gracefully: it sends priority 0, so that the backup need not wait for its timer."""
        master = self.context.require_master()
        measured = self._measure_takeover(master, lambda: self.cluster.stop_director(master), self.context.shutdown_bound_s())
        self.context.expect_vrrp_mails(master, "STOP")
        self._expect_mails(self.context.require_master(), "MASTER")
        return measured

    def master_hands_over(self) -> str:
        """Run ``relevo failover`` on the master; it must go on as backup."""
        master = self.context.require_master()
        measured = self._measure_takeover(master, lambda: self._failover(master), self.context.shutdown_bound_s())
        self.context.expect_vrrp_mails(master, "BACKUP")
        self._expect_mails(self.context.require_master(), "MASTER")
        return measured

    def master_takes_back(self) -> str:
        """Run ``relevo failover --back`` on the preferred master; it must become master again."""
        preferred, master = self.context.preferred_master(), self.context.require_master()
        take_back = partial(self._failover, preferred, back=True)
        measured = self._measure_takeover(master, lambda: self._bring_back(take_back), self._preemption_bound_s())
        self.context.expect_vrrp_mails(preferred, "MASTER")
        self._expect_mails(master, "BACKUP")
        self.context.wait_for_first_checks()
        return measured

    def master_returns(self) -> str:
        """Start the preferred master again; it must become master."""
        preferred, master = self.context.preferred_master(), self.context.require_master()
        prober = Prober(self.context.client, self.context.in_lab(self.context.probed_service().endpoint), PROBE_S)
        with prober.running() as probes:
            self._bring_back(partial(self.cluster.revive_director, preferred))
            bound = self._preemption_bound_s()
            took = self.context.wait(f"{preferred.name} is master", lambda: self.context.master() is preferred, bound)
            time.sleep(0.5)
        self.context.expect_start_mails(preferred, "BACKUP", "MASTER")
        self.context.wait_for_first_checks()
        self._await_lost(up=True)
        self._expect_mails(master, "BACKUP", self._mails_of_lost("UP"), but=preferred)
        self._lost = []
        return f"{preferred.name} is master after {took:.1f} s; gap {probes.longest_gap_s() * 1000:.0f} ms"

    def script_fails(self, script: VrrpScript) -> str:
        """Have a tracked script fail on the master; another director must take over."""
        master = self.context.require_master()
        noticed_s = script.interval_s * (script.fall + 1) + script.timeout_s
        bound = noticed_s + self._preemption_bound_s()
        measured = self._measure_takeover(master, lambda: self.cluster.set_script(master, script.name, passes=False), bound)
        at_fault = any(instance.faults for instance in self.cluster.snapshot(master).director.instances)
        self.context.expect_vrrp_mails(master, "FAULT" if at_fault else "BACKUP")
        self._expect_mails(self.context.require_master(), "MASTER")
        return measured

    def script_succeeds(self, script: VrrpScript) -> str:
        """Have the script succeed again; the preferred master must become master again."""
        preferred = self.context.preferred_master()
        was_at_fault = any(instance.faults for instance in self.cluster.snapshot(preferred).director.instances)
        noticed_s = script.interval_s * (script.rise + 1)
        master, succeed = self.context.require_master(), partial(self.cluster.set_script, preferred, script.name, passes=True)
        bound = noticed_s + self._preemption_bound_s()
        measured = self._measure_takeover(master, lambda: self._bring_back(succeed, noticed_s), bound)
        if was_at_fault:
            self.context.expect_vrrp_mails(preferred, "BACKUP")
        self.context.expect_vrrp_mails(preferred, "MASTER")
        self._expect_mails(master, "BACKUP")
        self.context.wait_for_first_checks()
        return measured

    def _preempts(self) -> bool:
        """Whether the preferred master takes over by its priority."""
        return all(instance.preempt for instance in self.context.instances(self.context.preferred_master()))

    def _preemption_bound_s(self) -> float:
        """Longest time that a director may take to replace a master of lower priority."""
        delays = (instance.preempt_delay_s for director in self.context.directors for instance in director.model.vrrp_instances)
        return max(delays) + self.context.takeover_bound_s()

    def _bring_back(self, recover: Callable[[], None], noticed_s: float = 0.0) -> None:
        """Have the preferred master ``recover``. With ``nopreempt`` it must stay backup, until the present one hands over."""
        preferred, master = self.context.preferred_master(), self.context.require_master()
        recover()
        if self._preempts():
            return

        def is_backup() -> bool:
            snapshot = self.context.snapshots().get(preferred.name)
            return snapshot is not None and {instance.state for instance in snapshot.director.instances} == {"BACKUP"}

        self.context.wait(f"{preferred.name} is backup", is_backup, noticed_s + SLACK_S)
        time.sleep(self.context.takeover_bound_s() - SLACK_S)  # one that preempts would be master by then
        if not is_backup():
            raise StepFailed(f"{preferred.name} has not stayed backup, though it has nopreempt")
        self._failover(master)
        self._failover(master, back=True)  # else it would ignore its own priority in the steps that follow

    def _measure_takeover(self, master: Host, trigger: Callable[[], None], bound: float) -> str:
        """Call ``trigger`` under traffic; ``StepFailed`` for a gap above ``bound`` seconds, or a lost synchronised connection."""
        service = self.context.in_lab(self.context.probed_service().endpoint)
        synchronised = self._is_synchronised(master)
        held = self.context.client.hold(service, HELD)
        prober = Prober(self.context.client, service, PROBE_S)
        with prober.running() as probes:
            time.sleep(SYNC_S if synchronised else 0.3)
            trigger()
            self.context.wait("another director is master", lambda: self.context.master() not in (None, master), bound)
            time.sleep(0.7)  # the first answers of the successor end the gap
        lost = HELD - sum(still_alive(sock, service) for sock in held)  # one that was never answered has not survived either
        for sock in held:
            sock.close()
        gap = probes.longest_gap_s()
        if gap > bound or len(probes.answers) < 10:
            raise StepFailed(f"no answer for {gap:.2f} s, at most {bound:.1f} s allowed")
        successor = self.context.require_master()
        if lost and synchronised:
            raise StepFailed(f"{lost} of {HELD} held connections lost, though connections are synchronised")
        return f"{successor.name} answers after a gap of {gap * 1000:.0f} ms; {lost} of {HELD} held connections lost"

    def _is_synchronised(self, director: Host) -> bool:
        """Whether a director sends its connections to its peers."""
        state = self.cluster.snapshot(director).balancer.sync
        return state is not None and SyncRole.MASTER in state.roles and not state.problem

    def _failover(self, director: Host, *, back: bool = False) -> None:
        for instance in self.context.instances():
            try:
                ask(self.cluster.run_dir(director), schema.Failover(instance.name, back=back))
            except ControlError as error:
                raise StepFailed(str(error)) from error

    def _await_lost(self, *, up: bool) -> None:
        for service, server in self._lost:
            endpoint = self.context.in_lab(server.endpoint)
            self.context.await_servers(f"{endpoint} is {'back' if up else 'removed'}", service, [server], up=up)

    def _expect_mails(self, changed: Host, state: str, server_mails: Sequence[str] = (), but: Host | None = None) -> None:
        """Expect the mails of the director that ``changed``, and ``server_mails`` of every running one, ``but`` one."""
        running = self.context.snapshots()
        for director in self.context.directors:
            if director.name in running and director is not but:
                own = self.context.vrrp_subjects(director, state) if director is changed else []
                self.context.expected_mails[director.name].add(*own, *server_mails)

    def _mails_of_lost(self, state: str) -> list[str]:
        return self.context.server_subjects({server.endpoint for _, server in self._lost}, state)


def _yields(instance: VrrpInstance, script: VrrpScript, rival_priority: int) -> bool:
    """Whether an instance gives up mastery when this script fails, and everything else that it tracks is up."""
    standing = evaluate(instance.priority, instance.tracked, lambda source: int(source.name != script.name))
    return bool(standing.faults) or standing.priority < rival_priority
