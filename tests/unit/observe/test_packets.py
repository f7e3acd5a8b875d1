"""Whoever meets a counter of the plane reads what it means."""

from relevo.observe.packets import MEANINGS
from relevo.planes.ebpf.drops import Reason


def test_every_counter_has_a_meaning():
    assert [*MEANINGS] == [reason.name.lower() for reason in Reason if reason is not Reason.GO_ON]
