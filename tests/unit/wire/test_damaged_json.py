"""The intact parts of a damaged JSON document."""

import pytest

from relevo.wire.damaged_json import intact_objects, intact_strings


@pytest.mark.parametrize(
    ("data", "found"),
    [
        (b'{"a":{"n":1},"b":{"n":', [("a", {"n": 1})]),
        (b'{"a":{"n:1},"b":{"n":2}}', [("b", {"n": 2})]),
        (b'[{"n":1},{"n":"text"},{"}":3}', [("", {"n": 1}), ("", {"}": 3})]),
    ],
)
def test_objects_before_and_after_the_damage_are_found_with_their_keys(data, found):
    assert list(intact_objects(data, dict[str, int])) == found


def test_strings_before_and_after_the_damage_are_found():
    assert intact_strings(b'{"a":"1","b":"\xff","d":"\\"4","e":"') == {"a": "1", "d": '"4'}
