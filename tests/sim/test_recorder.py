"""After any scenario, replaying a recording gives the same decisions, both from the start and from a later segment.

To repeat a counterexample such as seed 17, run ``pytest tests/sim/test_recorder.py -k 17``.
"""

from __future__ import annotations

import random

import msgspec
import pytest

from relevo.fsm.events import QuorumChanged, ServerChanged
from relevo.node.recorder import record_balancer
from relevo.node.recorder.record_balancer import BalancerStart
from relevo.node.recorder.recorder import Recorder
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged
from tests.recordings import decisions, segments
from tests.scale import seeds, sized
from tests.sim import balancer_reload_scenario as services
from tests.sim.random_configurations import configuration
from tests.sim.scenario_model import SETTLED_S, Run, step
from tests.sim.service_host import ServiceHost

LATER_SEEDS = range(sized(20, 1500))
"""Fixed seeds: one in several thousand differs, because a timer's phase was set before the recording started."""
CONVERGED_S = 90.0
"""Time after which an engine restored from a snapshot has converged with the original."""


def run_random_events(run: Run, rng: random.Random) -> None:
    for _ in range(rng.randrange(1, 7)):
        _, act = step(rng, run)
        act(run)
    run.wait(SETTLED_S)


def check_vrrp_replay(seed: int, *, with_later_segment: bool) -> None:
    rng = random.Random(seed)
    run = Run(configuration(rng))
    run_random_events(run, rng)
    for host in (run.host, run.peer):
        replayed = decisions(segments(director=host.recording), InstanceChanged, GroupChanged)
        assert replayed[len(replayed) - len(host.events) :] == host.events
    if with_later_segment:
        started = run.simulation.now
        run.host.recorder.begin(started)
        run.wait(CONVERGED_S)
        run_random_events(run, rng)
        check_segments_since(started, director=run.host.recording)


def check_segments_since(started: float, **recording: bytearray) -> None:
    later = [each for each in segments(**recording) if each.calls[0].at >= started]
    assert later
    decisions(later)


@pytest.mark.parametrize("seed", sorted({*seeds(40, 3000), 1013}))  # 1013: sending failed before the later segment began
def test_vrrp_replay_gives_same_decisions(seed: int) -> None:
    check_vrrp_replay(seed, with_later_segment=seed in LATER_SEEDS or seed == 1013)


class Servers:
    """A balancer with random server failures and reloads."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.alive = {(at.address, port) for at in services.SERVERS for port in (80, 8080) if self.rng.random() < 0.7}
        self.host = ServiceHost(lambda check: (check.connect.address, check.connect.port) in self.alive, self.rng.random)
        self.present = services.configuration(self.rng)
        self.host.configure(self.present)

    def run_random_events(self) -> None:
        for _ in range(self.rng.randrange(1, 9)):
            if self.rng.random() < 0.5:
                self.present = services.edited(self.rng, self.present)
                self.host.plan(self.present)  # planning consumes random numbers too
                self.host.configure(self.present)
            else:
                self.alive ^= {(self.rng.choice(services.SERVERS).address, self.rng.choice((80, 8080)))}
            self.host.run(self.host.now + self.rng.choice((0.0, 0.0, 1.01, 1.5, 4.0, 12.0)))
        self.host.run(self.host.now + services.SETTLED_S)


def check_balancer_replay(seed: int, *, with_later_segment: bool) -> None:
    servers = Servers(seed)
    servers.run_random_events()
    replayed = decisions(segments(balancer=servers.host.recording), ServerChanged, QuorumChanged)
    assert replayed == [effect for effect in servers.host.effects if isinstance(effect, ServerChanged | QuorumChanged)]
    if with_later_segment:
        started = servers.host.now
        servers.host.recorder.begin(started)
        servers.host.run(started + CONVERGED_S)
        servers.run_random_events()
        check_segments_since(started, balancer=servers.host.recording)


@pytest.mark.parametrize("seed", sorted({*seeds(40, 3000), 1378}))  # 1378: a reload changes the leader of a shared check
def test_balancer_replay_gives_same_decisions(seed: int) -> None:
    check_balancer_replay(seed, with_later_segment=seed in LATER_SEEDS)


# -- mutation tests -------------------------------------------------------------------------------------------------------


def without_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Timer calls are not recorded."""
    present = Recorder._record_call
    monkeypatch.setattr(Recorder, "_record_call", lambda self, *call, **how: present(self, *call, **how) if call[0] else None)


def without_second_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    """A repeated result is not recorded while a check is being retried."""
    monkeypatch.setattr(record_balancer, "_repeats", lambda machine, result: machine.last == result)


def without_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    """The restored engine gets no reply when it opens a socket."""
    monkeypatch.setattr("relevo.node.recorder.replay.assume_success", lambda director, effects, now: effects)


def without_quorums(monkeypatch: pytest.MonkeyPatch) -> None:
    """The snapshot at the start of a segment omits the services without quorum."""
    present = BalancerStart.of
    monkeypatch.setattr(
        BalancerStart, "of", lambda balancer: msgspec.structs.replace(present(balancer), without_quorum=frozenset())
    )


@pytest.mark.parametrize(
    ("fault", "check", "needs_later_segment"),
    [
        (without_timers, check_vrrp_replay, False),
        (without_second_failures, check_balancer_replay, False),
        (without_sockets, check_vrrp_replay, True),
        (without_quorums, check_balancer_replay, True),
    ],
)
def test_injected_recorder_bug_is_found(fault, check, needs_later_segment, monkeypatch: pytest.MonkeyPatch) -> None:
    fault(monkeypatch)
    with pytest.raises(AssertionError):
        for seed in range(300):
            check(seed, with_later_segment=needs_later_segment)
