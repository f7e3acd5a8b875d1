"""The numbers that the recorder gives to inputs and to the values within them."""

import msgspec

from relevo.node.recorder.records import Input, InputInterner


class Inner(msgspec.Struct, frozen=True, tag=True):
    number: int


class Outer(msgspec.Struct, frozen=True, tag=True):
    inner: Inner


def test_input_that_equals_a_field_of_an_earlier_input_has_its_own_record():
    records = []
    interner = InputInterner(records.append)
    interner.intern(Outer(Inner(1)))
    number = interner.intern(Inner(1))
    assert [type(record) for record in records if record.number == number] == [Input]
