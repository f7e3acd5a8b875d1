"""The kind, state and reason under which each decision appears in the event history."""

import pytest

from relevo.fsm.events import FailoverChanged, QuorumChanged, ServerChanged, WriterChanged
from relevo.model import Endpoint
from relevo.model.reason import Reason, ReasonKind
from relevo.node.vrrp.effects import GroupChanged, PeerChanged, SessionChanged
from relevo.observe.describe_decision import describe_decision

CAUSE = Reason(ReasonKind.STOPPED)


@pytest.mark.parametrize(
    ("decision", "expected"),
    [
        (GroupChanged("G", "FAULT"), ("GROUP", "G", "FAULT", "")),
        (SessionChanged(name="B", up=True), ("BFD", "B", "UP", "")),
        (PeerChanged(address="::2", name="lb2", heard=True, reason=None), ("DIRECTOR", "lb2 (::2)", "REACHABLE", "")),
        (PeerChanged(address="::2", name="", heard=False, reason=CAUSE), ("DIRECTOR", "::2", "UNREACHABLE", CAUSE)),
        (ServerChanged("S", "R", True, False, "TCP", None), ("SERVER", "S", "CHECK_UP", "TCP")),
        (
            ServerChanged("S", "R", False, False, "TCP", CAUSE),
            ("SERVER", "S", "CHECK_DOWN", Reason(ReasonKind.OF, ("TCP", CAUSE))),
        ),
        (QuorumChanged("S", False, 3), ("SERVICE", "S", "DOWN", "weight 3")),
        (FailoverChanged("S", False, True), ("SERVICE", "S", "FAILBACK", "")),
        (WriterChanged("S", Endpoint("::1", 80)), ("SERVICE", "S", "WRITER", "[::1]:80")),
        (WriterChanged("S", None), ("SERVICE", "S", "WRITER", Reason(ReasonKind.NO_WRITER))),
    ],
)
def test_decision_has_its_kind_state_and_reason(decision, expected):
    event = describe_decision(decision)
    assert (event.kind.name, event.name, event.state.name, event.reason) == expected
