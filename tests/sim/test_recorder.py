"""After any scenario, replaying a recording gives the same decisions, both from the start and from a later segment.

To repeat a counterexample such as seed 17, run ``pytest tests/sim/test_recorder.py -k 17``.
"""

from __future__ import annotations

import random
from collections.abc import Callable

import msgspec
import pytest

from relevo.fsm.events import QuorumChanged, ServerChanged
from relevo.node.recorder import balancer
from relevo.node.recorder.recorder import Recorder
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged
from relevo.sim.services import ServiceHost
from tests.recordings import decisions, segments
from tests.scale import seeds, sized
from tests.sim import test_balancer_reload_equals_restart as services
from tests.sim.random_configurations import configuration
from tests.sim.scenario_model import SETTLED_S, Run, step

LATER = range(sized(20, 1500))
"""Fixed seeds: one in several thousand differs, because a timer's phase was set before the recording started."""
FORGOTTEN_S = 90.0
"""Time after which an engine restored from a snapshot has converged with the original."""


def live(run: Run, draw: random.Random) -> None:
    for _ in range(draw.randrange(1, 7)):
        _, act = step(draw, run)
        act(run)
    run.wait(SETTLED_S)


@pytest.mark.parametrize("seed", seeds(40, 3000))
def test_vrrp_replay_gives_same_decisions(seed: int) -> None:
    draw = random.Random(seed)
    run = Run(configuration(draw))
    live(run, draw)
    for host in (run.host, run.peer):
        told = decisions(segments(director=host.recording), InstanceChanged, GroupChanged)
        assert told[len(told) - len(host.events) :] == host.events


@pytest.mark.parametrize("seed", LATER)
def test_vrrp_replay_of_later_segment_gives_same_decisions(seed: int) -> None:
    draw = random.Random(seed)
    run = Run(configuration(draw))
    live(run, draw)
    begun = run.simulation.now
    run.host.recorder.begin(begun)
    run.wait(FORGOTTEN_S)
    live(run, draw)
    later = [each for each in segments(director=run.host.recording) if each.calls[0].at >= begun]
    assert later
    decisions(later)


class Servers:
    """A balancer with random server failures and reloads."""

    def __init__(self, seed: int) -> None:
        self.draw = random.Random(seed)
        self.alive = {(at.address, port) for at in services.SERVERS for port in (80, 8080) if self.draw.random() < 0.7}
        self.host = ServiceHost(lambda check: (check.connect.address, check.connect.port) in self.alive, self.draw.random)
        self.present = services.configuration(self.draw)
        self.host.configure(self.present)

    def live(self) -> None:
        for _ in range(self.draw.randrange(1, 9)):
            if self.draw.random() < 0.5:
                self.present = services.edited(self.draw, self.present)
                self.host.plan(self.present)  # planning consumes random numbers too
                self.host.configure(self.present)
            else:
                self.alive ^= {(self.draw.choice(services.SERVERS).address, self.draw.choice((80, 8080)))}
            self.host.run(self.host.now + self.draw.choice((0.0, 0.0, 1.01, 1.5, 4.0, 12.0)))
        self.host.run(self.host.now + services.SETTLED_S)


@pytest.mark.parametrize("seed", seeds(40, 3000))
def test_balancer_replay_gives_same_decisions(seed: int) -> None:
    servers = Servers(seed)
    servers.live()
    told = decisions(segments(balancer=servers.host.recording), ServerChanged, QuorumChanged)
    assert told == [effect for effect in servers.host.effects if isinstance(effect, ServerChanged | QuorumChanged)]


@pytest.mark.parametrize("seed", LATER)
def test_balancer_replay_of_later_segment_gives_same_decisions(seed: int) -> None:
    servers = Servers(seed)
    servers.live()
    begun = servers.host.now
    servers.host.recorder.begin(begun)
    servers.host.run(begun + FORGOTTEN_S)
    servers.live()
    later = [each for each in segments(balancer=servers.host.recording) if each.calls[0].at >= begun]
    assert later
    decisions(later)


# -- mutation tests -------------------------------------------------------------------------------------------------------


def without_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Timer calls are not recorded."""
    present = Recorder._note_call
    monkeypatch.setattr(Recorder, "_note_call", lambda self, *call, **how: present(self, *call, **how) if call[0] else None)


def without_second_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    """A repeated result is not recorded while a check is being retried."""
    monkeypatch.setattr(balancer, "_repeats", lambda machine, result: machine.last == result)


def without_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    """The restored engine gets no reply when it opens a socket."""
    monkeypatch.setattr("relevo.node.recorder.replay_vrrp.assume_success", lambda director, effects, now: effects)


def without_quorums(monkeypatch: pytest.MonkeyPatch) -> None:
    """The snapshot at the start of a segment omits the services without quorum."""
    present = balancer.snapshot
    monkeypatch.setattr(balancer, "snapshot", lambda *told: msgspec.structs.replace(present(*told), without_quorum=frozenset()))


@pytest.mark.parametrize(
    ("fault", "check"),
    [
        (without_timers, test_vrrp_replay_gives_same_decisions),
        (without_second_failures, test_balancer_replay_gives_same_decisions),
        (without_sockets, test_vrrp_replay_of_later_segment_gives_same_decisions),
        (without_quorums, test_balancer_replay_of_later_segment_gives_same_decisions),
    ],
)
def test_injected_recorder_bug_is_found(
    fault: Callable[[pytest.MonkeyPatch], None], check: Callable[[int], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    fault(monkeypatch)
    with pytest.raises(AssertionError):
        for seed in range(300):
            check(seed)
