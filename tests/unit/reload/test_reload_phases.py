"""The invariants of a verified reload on one node."""

import pytest

from relevo.model.cluster_commands import Phase
from relevo.reload.reload_phases import FINAL, TRANSITIONS, Symbol, VerifiedReloadMachine

APPLIED = (Phase.APPLYING, Phase.VERIFYING, Phase.VERIFIED)


def sources(target):
    return [pair for pair, following in TRANSITIONS.items() if following is target]


def test_change_is_applied_only_after_its_trials_and_confirmed_only_while_verified():
    assert sources(Phase.PLANNED) == [(Phase.PLANNING, Symbol.PASSED)]
    assert sources(Phase.APPLYING) == [(Phase.PLANNED, Symbol.APPLY)]
    assert sources(Phase.CONFIRMED) == [(Phase.VERIFIED, Symbol.CONFIRM)]
    assert TRANSITIONS[Phase.VERIFIED, Symbol.PENDING] is Phase.VERIFYING
    assert {TRANSITIONS[phase, Symbol.FAILED] for phase in APPLIED} == {Phase.ROLLING_BACK}


def test_other_reload_ends_every_phase_but_a_final_one():
    assert {phase for phase, _ in TRANSITIONS} == set(Phase) - set(FINAL)
    assert {TRANSITIONS[phase, Symbol.OTHER_RELOAD] for phase, _ in TRANSITIONS} == {Phase.ABANDONED}


@pytest.mark.parametrize("phase", [Phase.PLANNING, Phase.PLANNED, *APPLIED])
def test_lease_expires_15_s_after_the_last_command_and_cannot_be_revived(phase):
    machine = VerifiedReloadMachine(0.0)
    machine.phase = phase
    machine.renew_lease(14.0)
    machine.expire(28.9)
    assert machine.phase is phase
    machine.renew_lease(29.0)
    machine.receive(Symbol.CONFIRM, "ignored")
    assert (machine.phase, len(machine.reasons)) == (Phase.ROLLING_BACK if phase in APPLIED else Phase.NOT_APPLIED, 1)
