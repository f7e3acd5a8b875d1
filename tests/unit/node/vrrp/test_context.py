"""Rate limits for the warnings of the VRRP engine."""

from __future__ import annotations

import pytest

from relevo.model.problems import Mishap
from relevo.node.vrrp import context
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.inputs import World
from relevo.node.vrrp.tracker_values import Sources


def test_warning_keys_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(context, "MAX_WARNED", 2)
    node, lines = Situation(World(), Sources({}), ()), []
    for source in ("a", "b", "c", "a"):
        lines += node.warn_once((source, "V"), f"odd packet of {source}", Mishap.LEFT_OUT)
    lines += node.warn_once(("a", "V"), "another one", Mishap.LEFT_OUT)
    assert [line.text for line in lines] == ["odd packet of a", "odd packet of b", "another one"]
