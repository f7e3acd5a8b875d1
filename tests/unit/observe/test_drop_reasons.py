"""Whoever meets a counter of the plane reads what it means."""

from relevo.observe.drop_reasons import MEANINGS
from relevo.planes.ebpf.drop_counters import Reason


def test_every_counter_has_a_meaning():
    assert [*MEANINGS] == [reason.name.lower() for reason in Reason if reason is not Reason.GO_ON]
