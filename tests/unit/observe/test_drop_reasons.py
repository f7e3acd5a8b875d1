"""Tests of the descriptions of data plane counters."""

from relevo.observe.drop_reasons import DESCRIPTIONS
from relevo.planes.ebpf.drop_counters import Reason


def test_every_counter_has_a_description():
    assert [*DESCRIPTIONS] == [reason.name.lower() for reason in Reason if reason is not Reason.CONTINUE]
