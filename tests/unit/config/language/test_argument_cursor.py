import ipaddress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.config import Diagnostics, Severity
from relevo.config.language.argument_cursor import Cursor, Rejected, canonical_address
from relevo.config.text.parse_tree import Statement
from relevo.config.text.tokenizer import Line, words
from relevo.model import Endpoint, Script


def cursor(line: str) -> Cursor:
    first, *args = words(line)
    return Cursor(Statement(first, args, Line("f", 1, line), 0), Diagnostics())


def only_diagnostic(at: Cursor) -> tuple[str, str, int]:
    (found,) = at.diagnostics
    return found.severity, found.message, found.position.column


def rejected(at: Cursor, read, *arguments) -> tuple[str, str, int]:
    with pytest.raises(Rejected):
        read(*arguments)
    return only_diagnostic(at)


def test_words_are_read_from_left_to_right():
    at = cursor("k a b c")
    assert (at.has_more(), at.peek(), at.word(), at.peek()) == (True, "a", "a", "b")
    assert at.rest() == ["b", "c"]
    assert (at.has_more(), at.peek(), at.rest()) == (False, "", [])


def test_a_missing_word_is_reported_at_the_keyword():
    at = cursor("  priority")
    assert rejected(at, at.word, "a priority") == (Severity.MISSING, "'priority' needs a priority", 3)


def test_diagnostic_points_at_the_last_word_read_by_default():
    at = cursor("k a b c")
    at.word()
    at.word()
    at.warn("here")
    at.warn("there", word=3)
    at.report(Severity.NOTE, "keyword", word=0)
    assert [(found.message, found.position.column) for found in at.diagnostics] == [("here", 5), ("there", 7), ("keyword", 1)]


@pytest.mark.parametrize(("text", "value"), [("0", 0), ("7", 7), ("-5", -5), ("+5", 5), ("007", 7), ("100", 100), ("-100", -100)])
def test_integer_in_range_is_accepted(text, value):
    at = cursor(f"k {text}")
    assert at.integer(-100, 100) == value
    assert len(at.diagnostics) == 0


@pytest.mark.parametrize(
    ("value", "tail"), [(5, "s"), (51, "."), (1, ";"), (-3, "x"), (0, "x10"), (1, "_0"), (5, "-3"), (80, "-81")]
)
def test_trailing_text_after_integer_is_ignored_with_a_warning(value, tail):
    at = cursor(f"k {value}{tail}")
    assert at.integer(-100, 100) == value
    assert only_diagnostic(at) == (Severity.WARNING, f"'{tail}' after the number {value} is ignored", 3)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("101", "101 is out of range"),
        ("-101", "-101 is out of range"),
        ("300x", "300 is out of range"),
        ("x", "'x' is not a count"),
        ("--5", "'--5' is not a count"),
        ('""', "'' is not a count"),
        (".5", "'.5' is not a count"),
    ],
)
def test_invalid_integer_is_rejected(text, message):
    at = cursor(f"k {text}")
    with pytest.raises(Rejected):
        at.integer(-100, 100, "a count")
    assert at.diagnostics.items[-1].message == message
    assert at.diagnostics.items[-1].severity is Severity.ERROR


@pytest.mark.parametrize(("low", "value"), [(0, 0), (-5, 0), (1, None)])
def test_non_numeric_word_is_0_if_0_is_in_range(low, value):
    at = cursor("k off")
    if value is None:
        assert rejected(at, lambda: at.integer(low, 9, "a count", non_numeric_as_zero=True))[1] == "'off' is not a count"
    else:
        assert at.integer(low, 9, "a count", non_numeric_as_zero=True) == value
        assert only_diagnostic(at) == (Severity.ERROR, "'off' is not a count: using 0, as in keepalived", 3)


def test_very_long_number_is_rejected_without_exception():
    at = cursor("k " + "9" * 5000)
    with pytest.raises(Rejected):
        at.integer(0, 100)


@pytest.mark.parametrize(
    ("text", "value"), [("1", 1.0), ("0.25", 0.25), (".5", 0.5), ("1.23456789", 1.234568), ("0", 0.0), ("10", 10.0)]
)
def test_seconds_are_kept_to_the_microsecond(text, value):
    assert cursor(f"k {text}").seconds(0, 10) == value


@pytest.mark.parametrize("text", ["-1", "10.5", "nan", "inf", "-inf", "1e300", "10s", "1_0", '""'])
def test_invalid_time_is_rejected(text):
    at = cursor(f"k {text}")
    assert rejected(at, at.seconds, 0, 10)[0] is Severity.ERROR


def test_non_numeric_time_is_0_as_in_keepalived():
    at = cursor("k off")
    assert at.seconds(0, 10) == 0.0
    assert only_diagnostic(at) == (Severity.ERROR, "'off' is not a valid time: using 0, as in keepalived", 3)
    at = cursor("k off")
    assert rejected(at, at.seconds, 1, 10)[1] == "'off' is not a valid time"


@pytest.mark.parametrize(
    ("line", "value"),
    [("k", True), ("k on", True), ("k true", True), ("k yes", True), ("k off", False), ("k false", False), ("k no", False)],
)
def test_booleans(line, value):
    assert cursor(line).boolean() is value


@pytest.mark.parametrize("text", ["ON", "True", "1", "0", "maybe"])
def test_invalid_boolean_is_rejected(text):
    at = cursor(f"k {text}")
    assert rejected(at, at.boolean) == (Severity.ERROR, f"invalid boolean value '{text}'", 3)


@pytest.mark.parametrize("text", ["starttls", "STARTTLS", "StartTLS"])
def test_a_choice_in_any_case_is_returned_as_listed(text):
    assert cursor(f"k {text}").choice(["none", "StartTls"], "a kind", any_case=True) == "StartTls"


@pytest.mark.parametrize("text", ["pass", "Pass"])
def test_choice_is_case_sensitive(text):
    assert cursor("k AH").choice(["PASS", "AH"], "a type") == "AH"
    at = cursor(f"k {text}")
    _, message, _ = rejected(at, at.choice, ["PASS", "AH"], "a type")
    assert message == f"'{text}' is not a type: values are case-sensitive, as in keepalived"
    assert at.diagnostics.items[0].hint == "write PASS"


@pytest.mark.parametrize(
    ("text", "hint"),
    [("starttl", "did you mean 'starttls'?"), ("MASTR", "did you mean 'MASTER'?"), ("zebra", "use one of: MASTER starttls")],
)
def test_invalid_choice_gets_a_hint(text, hint):
    at = cursor(f"k {text}")
    assert rejected(at, at.choice, ["MASTER", "starttls"], "a kind") == (Severity.ERROR, f"'{text}' is not a kind", 3)
    assert at.diagnostics.items[0].hint == hint


@pytest.mark.parametrize(
    ("text", "canonical"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("0.0.0.0", "0.0.0.0"),
        ("255.255.255.255", "255.255.255.255"),
        ("2001:DB8:0:0::1", "2001:db8::1"),
        ("::", "::"),
        ("::ffff:192.0.2.1", "::ffff:192.0.2.1"),
    ],
)
def test_addresses_are_returned_in_canonical_form(text, canonical):
    assert ipaddress.ip_address(cursor(f"k {text}").address()) == ipaddress.ip_address(canonical)
    if not text.startswith("::f"):  # how an embedded IPv4 address is formatted depends on Python's version
        assert canonical_address(text) == canonical


@pytest.mark.parametrize(
    "text",
    [
        "192.0.2",
        "192.0.2.256",
        "192.0.2.01",
        "192.0.2.1.1",
        "192.0.2.x",
        "1234.0.2.1",
        "192..2.1",
        "192.0.2/24",
        "\u0661.0.2.1",
        "www.example.net",
        "2001::1::2",
        '""',
    ],
)
def test_invalid_address_is_rejected(text):
    at = cursor(f"k {text}")
    severity, message, _ = rejected(at, at.address, "a peer")
    assert severity is Severity.ERROR
    assert message.endswith("is not a peer")


@pytest.mark.parametrize(("text", "tail"), [("192.0.2.1/24", "/24"), ("192.0.2.1-9", "-9"), ("2001:db8::1/64", "/64")])
def test_address_suffix_is_ignored_with_a_warning(text, tail):
    at = cursor(f"k {text}")
    address = text.removesuffix(tail)
    assert at.address("a peer") == address
    assert only_diagnostic(at) == (Severity.WARNING, f"'{tail}' after the address {address} is ignored", 3)


@pytest.mark.parametrize("text", ["5s", "5.5"])
def test_strict_integer_rejects_trailing_text(text):
    at = cursor(f"k {text}")
    with pytest.raises(Rejected):
        at.integer(0, 9, "a count", lenient=False)
    assert only_diagnostic(at) == (Severity.ERROR, f"'{text}' is not a count", 3)


def test_option_without_value_is_reported():
    at = cursor("k label")
    at.word()
    assert rejected(at, at.value_of, "label", "a label") == (Severity.ERROR, "'label' needs a label: ignored", 3)
    assert at.diagnostics.items[0].hint == "write label <label>"


@given(st.text(alphabet="0123456789.", max_size=16))
def test_ipv4_fast_path_agrees_with_ipaddress(text):
    try:
        expected = str(ipaddress.IPv4Address(text))
    except ValueError:
        with pytest.raises(ValueError, match=r".*"):
            canonical_address(text)
    else:
        assert canonical_address(text) == expected


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("k 192.0.2.1 80", Endpoint("192.0.2.1", 80)),
        ("k 192.0.2.1", Endpoint("192.0.2.1", 0)),
        ("k 2001:DB8::1 65535", Endpoint("2001:db8::1", 65535)),
    ],
)
def test_endpoint_is_an_address_with_optional_port(line, expected):
    assert cursor(line).endpoint("a server") == expected


@pytest.mark.parametrize("line", ["k 192.0.2.1 65536", "k 192.0.2.1 http", "k host 80", "k"])
def test_invalid_endpoint_is_rejected(line):
    at = cursor(line)
    with pytest.raises(Rejected):
        at.endpoint("a server")


@pytest.mark.parametrize(
    ("word", "reason", "hint"),
    [
        ("fe80::1%eth0", ": it has a zone, '%eth0'", "write fe80::1, "),
        ("192.0.2.1:80", ": it has a port, 80", "write 192.0.2.1 80, or only 192.0.2.1"),
        ("[2001:db8::1]:80", ": it has a port, 80", "write 2001:db8::1 80, or only 2001:db8::1"),
        ("[2001:db8::1]", ": it has brackets", "write 2001:db8::1"),
        ("www:80", "", "write a literal"),
        ("[x]:80", "", "write a literal"),
    ],
)
def test_address_error_names_the_zone_port_or_brackets(word, reason, hint):
    at = cursor(f"k {word}")
    assert rejected(at, at.address)[:2] == (Severity.ERROR, f"'{word}' is not an IP address{reason}")
    assert at.diagnostics.items[0].hint.startswith(hint)


def test_zone_is_only_accepted_on_ipv6_with_a_valid_interface():
    assert cursor("k FE80:0::1%eth0").address_with_zone("x") == "fe80::1%eth0"
    assert cursor("k 192.0.2.1").address_with_zone("x") == "192.0.2.1"
    for wrong in ("k 192.0.2.1%eth0", "k fe80::1%", "k fe80::1%../x", "k %eth0"):
        at = cursor(wrong)
        with pytest.raises(Rejected):
            at.address_with_zone("x")


@pytest.mark.parametrize("word", ["../../x", "a/b", "..", '"a b"', '""'])
def test_invalid_interface_name_is_rejected(word):
    at = cursor(f"k {word}")
    assert "invalid interface name" in rejected(at, at.interface)[1]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("k /bin/x", Script(("/bin/x",))),
        ("k /bin/x nobody", Script(("/bin/x",), "nobody")),
        ("k /bin/x nobody nogroup", Script(("/bin/x",), "nobody", "nogroup")),
        ("k '/bin/x a' nobody", Script(("/bin/x", "a"), "nobody")),
        ('k "/bin/x a b"', Script(("/bin/x", "a", "b"))),
        ("k \"/bin/x 'a b' c\"", Script(("/bin/x", "a b", "c"))),
        ('k "/bin/x "a" b" nobody', Script(("/bin/x", "a", "b"), "nobody")),
        ('k "/bin/x a" nobody', Script(("/bin/x", "a"), "nobody")),
        ('k "/bin/x a" nobody nogroup', Script(("/bin/x", "a"), "nobody", "nogroup")),
        ('k "/bin/x a" nobody:nogroup', Script(("/bin/x", "a"), "nobody", "nogroup")),
        ('k "/bin/x a" nobody :nogroup', Script(("/bin/x", "a"), "nobody", ":nogroup")),
    ],
)
def test_script_is_a_command_with_optional_user_and_group(line, expected):
    at = cursor(line)
    assert at.script() == expected
    assert not at.has_more()
    assert len(at.diagnostics) == 0


@pytest.mark.parametrize(
    ("line", "said"), [(r'k "/bin/x a\ b"', "ends the argument there"), ('k "/bin/x \'a b"', "never closed")]
)
def test_command_that_keepalived_splits_differently_gets_a_note(line, said):
    at = cursor(line)
    assert at.script() == Script(("/bin/x", "a b"))
    assert [said in diagnostic.message for diagnostic in at.diagnostics] == [True]


@pytest.mark.parametrize("line", ['k ""', 'k "  "', "k \"''\""])
def test_an_empty_command_is_rejected(line):
    at = cursor(line)
    assert rejected(at, at.script) == (Severity.ERROR, "empty command", 3)


def test_a_missing_command_is_reported_as_missing():
    at = cursor("notify")
    assert rejected(at, at.script)[:2] == (Severity.MISSING, "'notify' needs a command")


def test_command_without_absolute_path_gets_a_note():
    at = cursor("k killall -0 haproxy")
    assert at.script().argv[0] == "killall"
    assert only_diagnostic(at) == (Severity.NOTE, "'killall' is not an absolute path: the program is looked up in PATH", 3)
