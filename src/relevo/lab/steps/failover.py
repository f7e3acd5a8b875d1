"""Drill steps for a VRRP pair: four kinds of failover from the preferred master, each followed by a failback.

    failover                       failback
    the host crashes               the host reboots
    the daemon is stopped          the daemon is started
    relevo failover                relevo failover --back
    a tracked script fails         the script succeeds

Each step starts from the state that the previous one left. If the configuration has a testable service, the failover happens
under traffic, and the step measures the outage and the lost connections. Otherwise it only checks the takeover.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from relevo.api import schema
from relevo.api.client import ask
from relevo.errors import ControlError
from relevo.fsm.tracker import evaluate
from relevo.lab.client import PROBE_S, Prober, still_alive
from relevo.lab.steps.context import Step, StepFailed, Steps
from relevo.lab.steps.expectations import SLACK_S
from relevo.lab.topology import Host
from relevo.model import Endpoint, VrrpInstance, VrrpScript
from relevo.model.service_table import SyncRole

HELD: Final = 20
"""Number of connections that each step keeps open, to count how many are lost."""
SYNC_S: Final = 2.5
"""Time for a new connection to reach the peers. The kernel's sync daemon buffers messages for up to two seconds."""
BEFORE_S: Final = 0.3
AFTER_S: Final = 0.7
"""Seconds of probing before and after a takeover, so that responses enclose the outage."""
MIN_ANSWERS: Final = 10
"""With fewer answered probes the service is considered broken, however short the outage is."""

Action = Callable[[], None]


class FailoverSteps(Steps):
    """Steps that move the MASTER state from one director to another."""

    def steps(self) -> list[Step]:
        """Return the steps; none without VRRP or without a second director."""
        if len(self.files.directors) < 2 or not self.files.instances():
            return []
        failback = "failback by preemption" if self._preempts() else "nopreempt: manual failback"
        steps = [
            Step("crash the master", self.master_crashes),
            Step(f"reboot the crashed director ({failback})", partial(self.master_returns, after_crash=True)),
            Step("stop the master gracefully", self.master_stops),
            Step(f"start the stopped director ({failback})", self.master_returns),
            Step("run a planned failover (relevo failover)", self.master_hands_over),
            Step(f"undo the planned failover ({failback})", self.master_takes_back),
        ]
        if script := self._decisive_script():
            steps.append(Step(f"make vrrp_script {script.name} fail on the master", partial(self.script_fails, script)))
            steps.append(Step(f"make vrrp_script {script.name} succeed again", partial(self.script_succeeds, script)))
        return steps

    def _preempts(self) -> bool:
        """Whether the preferred master preempts in all its instances."""
        return all(instance.preempt for instance in self.files.instances(self.files.preferred_master))

    def _decisive_script(self) -> VrrpScript | None:
        """Return the first script whose failure alone moves every instance away from the preferred master."""
        preferred = self.files.preferred_master
        others = (director for director in self.files.directors if director is not preferred)
        rivals = [instance for director in others for instance in self.files.instances(director) if instance.preempt]
        rival_priority = max((instance.priority for instance in rivals), default=0)
        instances = self.files.instances(preferred)
        for script in preferred.model.trackers.scripts:
            if instances and all(_yields(instance, script, rival_priority) for instance in instances):
                return script
        return None

    # -- failover ----------------------------------------------------------------------------------------------

    def master_crashes(self) -> str:
        """Crash the master's host, including any real servers on it."""
        master = self.context.require_master()
        measured = self._measure_takeover(partial(self.cluster.crash_director, master), self.files.takeover_bound_s())
        servers_down = self._await_servers_on(master, up=False)
        self._expect_of_all(servers_down, changed=self.context.require_master(), state="MASTER")
        return measured

    def master_stops(self) -> str:
        """Stop the master gracefully. It sends priority 0, so the backup does not wait for the master-down timer."""
        master = self.context.require_master()
        measured = self._measure_takeover(partial(self.cluster.stop_director, master), self.files.shutdown_bound_s())
        self._expect_takeover(master, "STOP")
        return measured

    def master_hands_over(self) -> str:
        """Run ``relevo failover`` on the master, which must continue as backup."""
        master = self.context.require_master()
        measured = self._measure_takeover(partial(self._failover, master), self.files.shutdown_bound_s())
        self._expect_takeover(master, "BACKUP")
        return measured

    def script_fails(self, script: VrrpScript) -> str:
        """Make a tracked script fail on the master; another director must take over."""
        master = self.context.require_master()
        fail = partial(self.cluster.set_script, master, script.name, passes=False)
        noticed_s = script.interval_s * (script.fall + 1) + script.timeout_s
        measured = self._measure_takeover(fail, noticed_s + self.files.preemption_bound_s())
        self._expect_takeover(master, "FAULT" if self._has_fault(master) else "BACKUP")
        return measured

    # -- failback ----------------------------------------------------------------------------------------------

    def master_returns(self, *, after_crash: bool = False) -> str:
        """Restart the preferred master, which must become master. After a crash its real servers restart too."""
        preferred, stand_in = self.files.preferred_master, self.context.require_master()

        def revive() -> str:
            self._bring_back(partial(self.cluster.revive_director, preferred))
            bound_s = self.files.preemption_bound_s()
            took_s = self.context.wait(f"{preferred.name} is master", lambda: self.context.master() is preferred, bound_s)
            time.sleep(AFTER_S)
            return f"{preferred.name} is master after {took_s:.1f} s"

        if (service := self._probed_endpoint()) is None:
            measured = revive()
        else:
            with Prober(self.context.client, service, PROBE_S).running() as probes:
                measured = revive()
            measured += f"; outage {probes.longest_gap_s() * 1000:.0f} ms"
        self.expected.start(preferred, as_master=True)
        self.context.await_first_checks()
        servers_up = self._await_servers_on(preferred, up=True) if after_crash else []
        self._expect_of_all(servers_up, changed=stand_in, state="BACKUP", but=preferred)
        return measured

    def master_takes_back(self) -> str:
        """Run ``relevo failover --back`` on the preferred master; it must become master again."""
        stand_in = self.context.require_master()
        take_back = partial(self._failover, self.files.preferred_master, back=True)
        measured = self._measure_takeover(lambda: self._bring_back(take_back), self.files.preemption_bound_s())
        self._expect_return(stand_in)
        return measured

    def script_succeeds(self, script: VrrpScript) -> str:
        """Make the script succeed again; the preferred master must become master again."""
        preferred, stand_in = self.files.preferred_master, self.context.require_master()
        had_fault = self._has_fault(preferred)
        succeed = partial(self.cluster.set_script, preferred, script.name, passes=True)
        noticed_s = script.interval_s * (script.rise + 1)
        bound_s = noticed_s + self.files.preemption_bound_s()
        measured = self._measure_takeover(lambda: self._bring_back(succeed, noticed_s), bound_s)
        if had_fault:
            self.expected.transition(preferred, "BACKUP")
        self._expect_return(stand_in)
        return measured

    def _bring_back(self, recover: Action, noticed_s: float = 0.0) -> None:
        """Call ``recover``. With ``nopreempt`` the preferred master must stay backup until a planned failover."""
        preferred, stand_in = self.files.preferred_master, self.context.require_master()
        recover()
        if self._preempts():
            return
        self.context.wait(f"{preferred.name} is backup", partial(self._is_backup, preferred), noticed_s + SLACK_S)
        time.sleep(self.files.takeover_bound_s() - SLACK_S)  # a director that preempts would be master by then
        if not self._is_backup(preferred):
            raise StepFailed(f"{preferred.name} did not stay backup although nopreempt is set")
        self._failover(stand_in)
        self._failover(stand_in, back=True)  # otherwise it would not preempt in the following steps

    # -- measuring ---------------------------------------------------------------------------------------------

    def _measure_takeover(self, trigger: Action, bound_s: float) -> str:
        """Call ``trigger``. Raise ``StepFailed`` if the outage exceeds ``bound_s`` or a synchronised connection is lost."""
        master = self.context.require_master()
        service = self._probed_endpoint()
        if service is None:
            self._take_over(master, trigger, bound_s)
            return f"{self.context.require_master().name} is master; outage not measured (no testable service)"

        is_synchronised = self._sends_connections(master)
        held = self.context.client.hold(service, HELD)
        with Prober(self.context.client, service, PROBE_S).running() as probes:
            time.sleep(SYNC_S if is_synchronised else BEFORE_S)
            self._take_over(master, trigger, bound_s)
        lost = HELD - sum(still_alive(sock, service) for sock in held)  # ``held`` excludes connections that never got a response
        for sock in held:
            sock.close()

        gap_s = probes.longest_gap_s()
        if gap_s > bound_s or len(probes.answers) < MIN_ANSWERS:
            raise StepFailed(
                f"outage {gap_s:.2f} s (limit {bound_s:.1f} s); {len(probes.answers)} probes answered (minimum {MIN_ANSWERS})"
            )
        successor = self.context.require_master()
        if lost and is_synchronised:
            raise StepFailed(f"{lost} of {HELD} open connections lost although connection sync is enabled")
        return f"{successor.name} is master; outage {gap_s * 1000:.0f} ms; {lost} of {HELD} open connections lost"

    def _take_over(self, master: Host, trigger: Action, bound_s: float) -> None:
        """Call ``trigger``, and wait until another director is master."""
        trigger()
        self.context.wait("another director is master", lambda: self.context.master() not in (None, master), bound_s)
        time.sleep(AFTER_S)

    def _probed_endpoint(self) -> Endpoint | None:
        service = self.files.probed_service()
        return None if service is None else self.files.in_lab(service.endpoint)

    # -- control socket requests -------------------------------------------------------------------------------

    def _failover(self, director: Host, *, back: bool = False) -> None:
        for instance in self.files.instances():
            try:
                ask(self.cluster.run_dir(director), schema.Failover(instance.name, back=back))
            except ControlError as error:
                raise StepFailed(str(error)) from error

    def _is_backup(self, director: Host) -> bool:
        snapshot = self.context.snapshots().get(director.name)
        return snapshot is not None and {instance.state for instance in snapshot.director.instances} == {"BACKUP"}

    def _has_fault(self, director: Host) -> bool:
        return any(instance.faults for instance in self.cluster.snapshot(director).director.instances)

    def _sends_connections(self, director: Host) -> bool:
        sync = self.cluster.snapshot(director).balancer.sync
        return sync is not None and SyncRole.MASTER in sync.roles and not sync.problem

    # -- expected emails ---------------------------------------------------------------------------------------

    def _expect_takeover(self, former_master: Host, state: str) -> None:
        self.expected.transition(former_master, state)
        self.expected.transition(self.context.require_master(), "MASTER")

    def _expect_return(self, stand_in: Host) -> None:
        self.expected.transition(self.files.preferred_master, "MASTER")
        self.expected.transition(stand_in, "BACKUP")
        self.context.await_first_checks()

    def _await_servers_on(self, director: Host, *, up: bool) -> list[str]:
        """Wait until the real servers on a director's host are in service, or removed; return the expected email subjects."""
        endpoints = set()
        for service in self.files.drilled_services():
            for server in service.real_servers:
                if self.files.machine(server.endpoint) is director:
                    goal = f"{self.files.in_lab(server.endpoint)} is {'in service' if up else 'removed'}"
                    self.context.await_servers(goal, service, [server], up=up)
                    endpoints.add(server.endpoint)
        return self.expected.server_subjects(endpoints, up=up)

    def _expect_of_all(self, subjects: list[str], *, changed: Host, state: str, but: Host | None = None) -> None:
        """Expect ``subjects`` from every running director except ``but``. The ``changed`` director also reports its ``state``."""
        for director in self.context.running_directors():
            if director is but:
                continue
            if director is changed:
                self.expected.transition(director, state, beside=subjects)
            else:
                self.expected.group(director, subjects)


def _yields(instance: VrrpInstance, script: VrrpScript, rival_priority: int) -> bool:
    """Whether an instance leaves the MASTER state when this script fails and all its other trackers are up."""
    standing = evaluate(instance.priority, instance.tracked, lambda source: int(source.name != script.name))
    return bool(standing.faults) or standing.priority < rival_priority
