"""Rate limits for the warnings of the VRRP engine."""

from __future__ import annotations

import pytest

from relevo.model.problem_kinds import IncidentKind
from relevo.node.vrrp import shared_context
from relevo.node.vrrp.inputs import NetworkState
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.node.vrrp.tracker_values import TrackerValues


def test_warning_keys_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_context, "MAX_WARNED", 2)
    node, lines = VrrpContext(NetworkState(), TrackerValues(()), ()), []
    for source in ("a", "b", "c", "a"):
        lines += node.warn_once((source, "V"), f"odd packet of {source}", IncidentKind.IGNORED)
    lines += node.warn_once(("a", "V"), "another one", IncidentKind.IGNORED)
    assert [line.text for line in lines] == ["odd packet of a", "odd packet of b", "another one"]
