"""The phases of connection sync while the master changes."""

from __future__ import annotations

from relevo.model.plane_state import SyncRole
from relevo.model.service_table import SyncTask
from relevo.planes.sync_transitions import MAX_TRANSFER_S, QUIET_S, TAKEOVER_S, Phase, Transitions


def task(*masters: str, both_roles: bool = False) -> SyncTask:
    roles = frozenset(SyncRole if both_roles else (SyncRole.MASTER if "V" in masters else SyncRole.BACKUP,))
    return SyncTask(roles=roles, interface="eth0", sync_id=1, masters=frozenset(masters), vrrp_interfaces=frozenset({"eth0"}))


def after(*tasks: SyncTask) -> Transitions:
    transitions = Transitions()
    for each in tasks:
        transitions.update(each, 0.0)
    return transitions


def test_release_of_any_instance_starts_a_handover() -> None:
    transitions = Transitions()
    tasks = (task("V"), task("V", "W"), task("V"), task("V"), task())
    assert [transitions.update(each, 0.0) for each in tasks] == [False, False, True, False, True]


def test_backup_and_master_without_contact_stand_by() -> None:
    assert after(task()).phase(0.0) is after(task("V")).phase(0.0, peers_settled=False) is Phase.STANDBY


def test_takeover_after_a_crash_expects_a_transfer_only_briefly() -> None:
    transitions = after(task(), task("V"))
    assert (transitions.phase(0.0), transitions.phase(TAKEOVER_S)) == (Phase.TRANSFER, Phase.STEADY)


def test_first_entries_of_a_slow_master_do_not_shorten_the_transfer() -> None:
    transitions = after(task(), task("V"))
    transitions.record_peer(0.1)
    assert transitions.phase(2.9) is Phase.TRANSFER


def test_entries_extend_a_transfer_up_to_its_limit_and_start_a_new_one_after_a_pause() -> None:
    transitions, phases = after(task(), task("V")), []
    for second in range(30):
        transitions.record_peer(second)
        phases.append(transitions.phase(second))
    assert phases == [Phase.TRANSFER] * int(MAX_TRANSFER_S) + [Phase.STEADY] * (30 - int(MAX_TRANSFER_S))
    transitions.record_peer(30 + QUIET_S)
    assert transitions.phase(30 + QUIET_S) is Phase.TRANSFER


def test_entries_are_no_transfer_for_a_node_with_both_roles() -> None:
    transitions = after(task("V", both_roles=True))
    transitions.record_peer(5.0)
    assert transitions.phase(5.0) is Phase.STEADY
