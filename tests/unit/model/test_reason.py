"""Reasons as values: each has one name and one sentence, in every language and between releases."""

from __future__ import annotations

import msgspec

from relevo.fsm.check import Failure
from relevo.fsm.faults import FaultKind
from relevo.model.problems import Kind
from relevo.model.reason import SENTENCES, Reason, Why, in_words, several

REFUSED = Reason(Why.OF, ("TCP_CHECK", Reason(Failure.REFUSED)))


def test_every_name_is_that_of_one_reason_and_has_a_sentence() -> None:
    """Whoever reads a reason gets the name alone, and not the enumeration that it is of."""
    names = [*Why, *FaultKind, *Kind, *Failure]
    assert len({*names}) == len(names)
    assert {*names} - {*Failure} == SENTENCES.keys()


def test_a_sentence_is_made_of_parts_in_the_language_of_the_reader_and_the_words_of_others_stay() -> None:
    spanish = {"{} has priority {}": "{} tiene prioridad {}", "connection refused": "conexión rechazada"}
    both = several([Reason(Why.MASTER_HIGHER, ("lb2", "150")), REFUSED, in_words("connection refused")])
    assert str(both) == "lb2 has priority 150; TCP_CHECK: connection refused; connection refused"
    assert both.said(lambda text: spanish.get(text, text)) == (
        "lb2 tiene prioridad 150; TCP_CHECK: conexión rechazada; connection refused"
    )


def test_programs_read_names_and_values() -> None:
    sent = msgspec.json.encode(REFUSED)
    assert sent == b'{"kind":"of","values":["TCP_CHECK",{"kind":"connection refused"}]}'
    assert msgspec.json.decode(sent, type=Reason) == REFUSED


def test_what_a_director_of_another_release_says_is_shown_as_far_as_it_is_known() -> None:
    assert str(Reason("of_later", ("lb2", "3 s"))) == "of_later: lb2: 3 s"
    assert str(Reason(Why.MASTER_HIGHER, ("lb2",))) == "master_higher: lb2"
    assert str(Reason(Why.MASTER_HIGHER, ("lb2", "150", "more"))) == "lb2 has priority 150"
