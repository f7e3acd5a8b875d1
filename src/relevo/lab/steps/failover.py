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
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.fsm.tracker_weights import evaluate
from relevo.lab.client import PROBE_S, Prober, still_alive
from relevo.lab.steps.context import Step, StepFailed, Steps
from relevo.lab.steps.expectations import SLACK_S
from relevo.lab.topology import Host
from relevo.model import Endpoint, VrrpInstance, VrrpScript
from relevo.model.plane_state import SyncRole
from relevo.model.vrrp_state import VrrpState

OPEN_CONNECTIONS: Final = 20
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
    def steps(self) -> list[Step]:
        """Return the steps; none without VRRP or without a second director."""
        if len(self.expectations.directors) < 2 or not self.expectations.instances():
            return []
        failback = "failback by preemption" if self._preempts() else "nopreempt: manual failback"
        steps = [
            Step("crash the master", self.crash_master),
            Step(f"reboot the crashed node ({failback})", partial(self.restart_preferred_master, after_crash=True)),
            Step("stop the master gracefully", self.stop_master),
            Step(f"start the stopped node ({failback})", self.restart_preferred_master),
            Step("run a planned failover (relevo failover)", self.planned_failover),
            Step(f"undo the planned failover ({failback})", self.undo_planned_failover),
        ]
        if script := self._script_that_causes_failover():
            steps.append(Step(f"make vrrp_script {script.name} fail on the master", partial(self.fail_script, script)))
            steps.append(Step(f"make vrrp_script {script.name} succeed again", partial(self.restore_script, script)))
        return steps

    def _preempts(self) -> bool:
        return all(instance.preempt for instance in self.expectations.instances(self.expectations.preferred_master))

    def _script_that_causes_failover(self) -> VrrpScript | None:
        """Return the first script whose failure alone moves every instance away from the preferred master."""
        preferred = self.expectations.preferred_master
        others = (director for director in self.expectations.directors if director is not preferred)
        peers = [instance for director in others for instance in self.expectations.instances(director) if instance.preempt]
        peer_priority = max((instance.priority for instance in peers), default=0)
        instances = self.expectations.instances(preferred)
        for script in preferred.model.trackers.scripts:
            if instances and all(_steps_down(instance, script, peer_priority) for instance in instances):
                return script
        return None

    # -- failover ----------------------------------------------------------------------------------------------

    def crash_master(self) -> str:
        """Crash the master's host, including any real servers on it."""
        master = self.context.require_master()
        measured = self._measure_takeover(partial(self.cluster.crash_director, master), self.expectations.takeover_bound_s())
        servers_down = self._await_servers_on(master, up=False)
        self._expect_from_all(servers_down, changed=self.context.require_master(), state="MASTER")
        return measured

    def stop_master(self) -> str:
        """Stop the master gracefully. It sends priority 0, so the backup does not wait for the master-down timer."""
        master = self.context.require_master()
        measured = self._measure_takeover(partial(self.cluster.stop_director, master), self.expectations.shutdown_bound_s())
        self._expect_takeover(master, "STOP")
        return measured

    def planned_failover(self) -> str:
        """Run ``relevo failover`` on the master, which must continue as backup."""
        master = self.context.require_master()
        measured = self._measure_takeover(partial(self._failover, master), self.expectations.shutdown_bound_s())
        self._expect_takeover(master, "BACKUP")
        return measured

    def fail_script(self, script: VrrpScript) -> str:
        """Make a tracked script fail on the master; another node must take over."""
        master = self.context.require_master()
        fail = partial(self.cluster.set_script, master, script.name, passes=False)
        detection_s = script.interval_s * (script.fall + 1) + script.timeout_s
        measured = self._measure_takeover(fail, detection_s + self.expectations.preemption_bound_s())
        self._expect_takeover(master, "FAULT" if self._has_fault(master) else "BACKUP")
        return measured

    # -- failback ----------------------------------------------------------------------------------------------

    def restart_preferred_master(self, *, after_crash: bool = False) -> str:
        """Restart the preferred master, which must become master. After a crash its real servers restart too."""
        preferred, interim_master = self.expectations.preferred_master, self.context.require_master()

        def revive() -> str:
            self._fail_back(partial(self.cluster.revive_director, preferred))
            bound_s = self.expectations.preemption_bound_s() + self.expectations.sync_wait_s()
            bound_s += self.expectations.first_checks_wait_s()
            took_s = self.context.wait(f"{preferred.name} is master", lambda: self.context.master() is preferred, bound_s)
            time.sleep(AFTER_S)
            return f"{preferred.name} is master after {took_s:.1f} s"

        if (service := self._probed_endpoint()) is None:
            measured = revive()
        else:
            with Prober(self.context.client, service, PROBE_S).running() as probes:
                measured = revive()
            measured += f"; outage {probes.longest_gap_s() * 1000:.0f} ms"
        self.expected_mail.start(preferred, as_master=True)
        self.context.await_first_checks()
        servers_up = self._await_servers_on(preferred, up=True) if after_crash else []
        self._expect_from_all(servers_up, changed=interim_master, state="BACKUP", excluding=preferred)
        return measured

    def undo_planned_failover(self) -> str:
        """Run ``relevo failover --back`` on the preferred master; it must become master again."""
        interim_master = self.context.require_master()
        take_back = partial(self._failover, self.expectations.preferred_master, back=True)
        measured = self._measure_takeover(lambda: self._fail_back(take_back), self.expectations.preemption_bound_s())
        self._expect_failback(interim_master)
        return measured

    def restore_script(self, script: VrrpScript) -> str:
        """Make the script succeed again; the preferred master must become master again."""
        preferred, interim_master = self.expectations.preferred_master, self.context.require_master()
        had_fault = self._has_fault(preferred)
        succeed = partial(self.cluster.set_script, preferred, script.name, passes=True)
        detection_s = script.interval_s * (script.rise + 1)
        bound_s = detection_s + self.expectations.preemption_bound_s()
        measured = self._measure_takeover(lambda: self._fail_back(succeed, detection_s), bound_s)
        if had_fault:
            self.expected_mail.transition(preferred, "BACKUP")
        self._expect_failback(interim_master)
        return measured

    def _fail_back(self, recover: Action, detection_s: float = 0.0) -> None:
        """Call ``recover``. With ``nopreempt`` the preferred master must stay backup until a planned failover."""
        preferred, interim_master = self.expectations.preferred_master, self.context.require_master()
        recover()
        if self._preempts():
            return
        self.context.wait(f"{preferred.name} is backup", partial(self._is_backup, preferred), detection_s + SLACK_S)
        time.sleep(self.expectations.takeover_bound_s() - SLACK_S)  # a node that preempts would be master by then
        if not self._is_backup(preferred):
            raise StepFailed(f"{preferred.name} did not stay backup although nopreempt is set")
        self._failover(interim_master)
        self._failover(interim_master, back=True)  # otherwise it would not preempt in the following steps

    # -- measuring ---------------------------------------------------------------------------------------------

    def _measure_takeover(self, trigger: Action, bound_s: float) -> str:
        """Call ``trigger``. Raise ``StepFailed`` if the outage exceeds ``bound_s`` or a synchronised connection is lost."""
        master = self.context.require_master()
        service = self._probed_endpoint()
        if service is None:
            self._take_over(master, trigger, bound_s)
            return f"{self.context.require_master().name} is master; outage not measured (no testable service)"

        is_synchronised = self._sends_connections(master)
        connections = self.context.client.open_connections(service, OPEN_CONNECTIONS)
        with Prober(self.context.client, service, PROBE_S).running() as probes:
            time.sleep(SYNC_S if is_synchronised else BEFORE_S)
            self._take_over(master, trigger, bound_s)
        # Connections that never got a response also count as lost.
        lost = OPEN_CONNECTIONS - sum(still_alive(sock, service) for sock in connections)
        for sock in connections:
            sock.close()

        gap_s = probes.longest_gap_s()
        if gap_s > bound_s or len(probes.responses) < MIN_ANSWERS:
            raise StepFailed(
                f"outage {gap_s:.2f} s (limit {bound_s:.1f} s); {len(probes.responses)} probes answered (minimum {MIN_ANSWERS})"
            )
        new_master = self.context.require_master()
        if lost and is_synchronised:
            raise StepFailed(f"{lost} of {OPEN_CONNECTIONS} open connections lost although connection sync is enabled")
        result = f"{new_master.name} is master; outage {gap_s * 1000:.0f} ms; {lost} of {OPEN_CONNECTIONS} open connections lost"
        return f"{result} (no connection sync is running)" if lost else result

    def _take_over(self, master: Host, trigger: Action, bound_s: float) -> None:
        trigger()
        if master is not self.expectations.preferred_master:  # a failback; the wait for connection sync causes no outage
            bound_s += self.expectations.sync_wait_s()
        self.context.wait("another node is master", lambda: self.context.master() not in (None, master), bound_s)
        time.sleep(AFTER_S)

    def _probed_endpoint(self) -> Endpoint | None:
        service = self.expectations.probed_service()
        return None if service is None else self.expectations.lab_endpoint(service.endpoint)

    # -- control socket requests -------------------------------------------------------------------------------

    def _failover(self, director: Host, *, back: bool = False) -> None:
        """Run ``relevo failover`` for every instance. One member of a sync group moves the whole group."""
        for name in dict.fromkeys(director.model.members_with(instance.name)[0] for instance in self.expectations.instances()):
            try:
                send_request(self.cluster.run_dir(director), schema.Failover(name, back=back))
            except ControlError as error:
                raise StepFailed(str(error)) from error

    def _is_backup(self, director: Host) -> bool:
        snapshot = self.context.snapshots().get(director.name)
        return snapshot is not None and {instance.state for instance in snapshot.vrrp.instances} == {VrrpState.BACKUP}

    def _has_fault(self, director: Host) -> bool:
        return any(instance.faults for instance in self.cluster.snapshot(director).vrrp.instances)

    def _sends_connections(self, director: Host) -> bool:
        sync = self.cluster.snapshot(director).balancer.sync
        return sync is not None and SyncRole.MASTER in sync.roles and not sync.problem

    # -- expected emails ---------------------------------------------------------------------------------------

    def _expect_takeover(self, previous_master: Host, state: str) -> None:
        self.expected_mail.transition(previous_master, state)
        self.expected_mail.transition(self.context.require_master(), "MASTER")

    def _expect_failback(self, interim_master: Host) -> None:
        self.expected_mail.transition(self.expectations.preferred_master, "MASTER")
        self.expected_mail.transition(interim_master, "BACKUP")
        self.context.await_first_checks()

    def _await_servers_on(self, director: Host, *, up: bool) -> list[str]:
        """Wait until the real servers on a director's host are in service, or removed; return the expected email subjects."""
        endpoints = set()
        for service in self.expectations.tested_services():
            for server in service.real_servers:
                if self.expectations.host_of(server.endpoint) is director:
                    goal = f"{self.expectations.lab_endpoint(server.endpoint)} is {'in service' if up else 'removed'}"
                    self.context.await_servers(goal, service, [server], up=up)
                    endpoints.add(server.endpoint)
        return self.expected_mail.server_subjects(endpoints, up=up)

    def _expect_from_all(self, subjects: list[str], *, changed: Host, state: str, excluding: Host | None = None) -> None:
        """Expect ``subjects`` from all running directors but ``excluding``, and the transition to ``state`` from ``changed``."""
        for director in self.context.running_directors():
            if director is excluding:
                continue
            if director is changed:
                self.expected_mail.transition(director, state, together_with=subjects)
            else:
                self.expected_mail.group(director, subjects)


def _steps_down(instance: VrrpInstance, script: VrrpScript, peer_priority: int) -> bool:
    """Whether an instance leaves the MASTER state when this script fails and all its other trackers are up."""
    effective = evaluate(instance.priority, instance.tracked, lambda source: int(source.name != script.name))
    return bool(effective.faults) or effective.priority < peer_priority
