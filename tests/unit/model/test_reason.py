"""Tests of structured reasons: unique names, translation, and compatibility between releases."""

from __future__ import annotations

import msgspec

from relevo.fsm.fault_kinds import FaultKind
from relevo.model.problem_kinds import Kind
from relevo.model.reason import SENTENCES, Reason, ReasonKind, join_reasons, text_reason
from relevo.model.server_states import Failure

REFUSED = Reason(ReasonKind.OF, ("TCP_CHECK", Reason(Failure.CONNECTION_REFUSED)))


def test_reason_names_are_unique_and_have_templates() -> None:
    """A consumer receives only the name, not the enumeration that it belongs to."""
    names = [*ReasonKind, *FaultKind, *Kind, *Failure]
    assert len({*names}) == len(names)
    assert {*names} - {*Failure} == SENTENCES.keys()


def test_templates_are_translated_and_free_text_is_not() -> None:
    spanish = {"preempted by {} (priority {})": "relevado por {} (prioridad {})", "connection refused": "conexión rechazada"}
    both = join_reasons([Reason(ReasonKind.MASTER_HIGHER, ("lb2", "150")), REFUSED, text_reason("connection refused")])
    assert str(both) == "preempted by lb2 (priority 150); TCP_CHECK: connection refused; connection refused"
    assert both.render(lambda text: spanish.get(text, text)) == (
        "relevado por lb2 (prioridad 150); TCP_CHECK: conexión rechazada; connection refused"
    )


def test_json_contains_kind_and_values() -> None:
    sent = msgspec.json.encode(REFUSED)
    assert sent == b'{"kind":"of","values":["TCP_CHECK",{"kind":"connection refused"}]}'
    assert msgspec.json.decode(sent, type=Reason) == REFUSED


def test_reason_from_another_release_has_fallback_text() -> None:
    assert str(Reason("of_later", ("lb2", "3 s"))) == "of_later: lb2: 3 s"
    assert str(Reason(ReasonKind.MASTER_HIGHER, ("lb2",))) == "master_higher: lb2"
    assert str(Reason(ReasonKind.MASTER_HIGHER, ("lb2", "150", "more"))) == "preempted by lb2 (priority 150)"
