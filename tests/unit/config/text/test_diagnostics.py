import itertools
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.config import Compiled, Diagnostic, Diagnostics, Severity, exit_status, render
from relevo.config.text.diagnostics import MAX_DIAGNOSTICS
from relevo.config.text.mask_secrets import KnownSecrets, masked_line, masked_message
from relevo.config.text.position import Position
from tests.unit.config.compile_shortcuts import INSTANCE, compiled, rendered, with_globals, with_instance

HERE = Position("f.conf", 1)


def diagnostic(severity: Severity, place: Position = HERE, message: str = "m", hint: str = "") -> Diagnostic:
    return Diagnostic(severity, place, message, hint)


@pytest.mark.parametrize(
    ("severities", "status"),
    [
        ([], 0),
        (["note"], 0),
        (["warning"], 5),
        (["error"], 5),
        (["security"], 6),
        (["missing"], 2),
        (["fatal"], 4),
        (["note", "warning"], 5),
        (["error", "security", "note"], 6),
        (["missing", "security", "error"], 2),
        (["missing", "fatal", "error"], 2),
    ],
)
def test_exit_status_is_that_of_the_most_severe_diagnostic(severities, status):
    for order in itertools.permutations(severities):
        assert exit_status(diagnostic(Severity(severity)) for severity in order) == status


def test_position_is_formatted_as_file_line_column():
    assert str(Position("a/b.conf", 3, 7, 2)) == "a/b.conf:3:7"


def test_diagnostics_iterate_in_insertion_order():
    diagnostics = Diagnostics()
    diagnostics.add(Severity.ERROR, Position("f", 2), "second")
    diagnostics.add(Severity.NOTE, Position("f", 1), "first", "hint", "word")
    assert len(diagnostics) == 2
    assert [found.message for found in diagnostics] == ["second", "first"]
    assert list(diagnostics)[1] == Diagnostic(Severity.NOTE, Position("f", 1), "first", "hint", "word")


def test_diagnostics_are_sorted_by_file_order_line_and_column():
    diagnostics = Diagnostics()
    for file, line, column in (("z", 2, 1), ("a", 1, 1), ("z", 1, 9), ("z", 1, 2)):
        diagnostics.add(Severity.NOTE, Position(file, line, column), "")
    assert [str(found.position) for found in diagnostics.in_order()] == ["z:1:2", "z:1:9", "z:2:1", "a:1:1"]


def excerpt(line: str, column: int, length: int) -> tuple[str, str]:
    text = render(diagnostic(Severity.ERROR, Position("f", 1, column, length)), {"f": [line]})
    _, source, carets = text.split("\n")
    return source, carets


def test_diagnostic_is_rendered_with_line_carets_and_hint():
    place = Position("f.conf", 2, 7, 5)
    text = render(diagnostic(Severity.WARNING, place, "odd", "fix it"), {"f.conf": ["x", "state SLAVE {\r"]})
    assert text.split("\n") == [
        "f.conf:2:7: warning: odd",
        "    2 | state SLAVE {",
        "      |       ^^^^^",
        "      = hint: fix it",
    ]


@pytest.mark.parametrize("sources", [{}, {"f.conf": []}, {"other": ["x"]}])
def test_diagnostic_without_source_line_has_no_excerpt(sources):
    assert render(diagnostic(Severity.ERROR), sources) == "f.conf:1:1: error: m"


def test_line_numbers_of_six_digits_keep_the_caret_in_place():
    lines = [""] * 123455 + ["ab"]
    _, source, carets = render(diagnostic(Severity.ERROR, Position("f", 123456, 2, 1)), {"f": lines}).split("\n")
    assert source.index("b") == carets.index("^")


def test_tabs_before_the_word_are_tabs_before_the_caret():
    source, carets = excerpt("\tweight\t-1", 9, 2)
    assert source == "    1 | \tweight\t-1"
    assert carets == "      | \t      \t^^"


@pytest.mark.parametrize("column", [1, 2, 80, 81, 82, 5000, 9998, 9999, 10000, 10001])
def test_long_line_is_cut_around_the_position(column):
    line = "".join(chr(0x4E00 + number) for number in range(10_000))  # every character is another one
    source, carets = excerpt(line, column, 1)
    assert len(source) <= 170
    assert carets.count("^") == 1
    assert source[carets.index("^") :][:1] == line[column - 1 : column]


@pytest.mark.parametrize(("length", "carets"), [(0, 1), (1, 1), (3, 3), (4, 3), (100_000, 3)])
def test_carets_do_not_run_past_the_line(length, carets):
    assert excerpt("abcdef", 4, length)[1].count("^") == carets


@pytest.mark.parametrize("column", [4, 5, 100])
def test_position_past_the_line_end_still_gets_a_caret(column):
    assert excerpt("abc", column, 1)[1].count("^") == 1


def test_control_characters_of_the_file_do_not_reach_the_terminal():
    assert excerpt("a\x1b[2J\x07b", 1, 1)[0] == "    1 | a\ufffd[2J\ufffdb"


def test_control_characters_in_a_word_do_not_reach_the_terminal():
    assert "\x1b" not in rendered(compiled("ab\x1b[2J\n"))


@given(st.text(st.characters(exclude_characters="\n"), max_size=400), st.integers(1, 500), st.integers(0, 500))
def test_any_position_can_be_rendered(line, column, length):
    text = render(diagnostic(Severity.NOTE, Position("f", 1, column, length)), {"f": [line]})
    assert len(text.split("\n")) == 3
    assert "^" in text


def text_of(result: Compiled) -> str:
    """Return all diagnostics as rendered text, plus their raw fields. There must be at least one."""
    assert len(result.diagnostics)
    return rendered(result) + "".join(f"{f.message} {f.hint} {f.keyword}" for f in result.diagnostics)


@pytest.mark.parametrize(
    "body",
    [
        "authentication {\nauth_type PASS\nauth_pass hush-hush\n}",
        "authentication {\nauth_type PASS\nauth_pass a hush-hush\n}",
        "authentication {\nauth_type PAS auth_pass hush-hush\n}",
        'authentication {\nauth_type PASS\nauth_pass "hush-hush" b\n}',
        "authentication { auth_type PASS auth_pas hush }",
        "authentication {\nauth_type PASS\nauth_pas hush\n}",
        "authentication {\nauth_type PASS\nauth_psas hush\n}",
        "authentication {\nauth_type PASS\nauht_pass hush\n}",
        "authentication {\nauth_type PASS\nauthpass=hush\n}",
        "authentication {\nauth_type PASS\nauth_pass hush\n{\n}\n}",
        'auth_pas "hush',
        "priority 1 auth_pass hush",
        "hush_key hush-hush",
    ],
)
def test_secrets_are_not_in_diagnostics(body):
    assert "hush" not in text_of(with_instance(body)).replace("hush_key", "")


@pytest.mark.parametrize(
    "line",
    [
        "$AUTH_PASS=hush",
        "$PASSWORD=hush hush",
        "$VRRP_SECRET=hush",
        "$key=hush\\",
        "auth_pass hush",
        "passwd hush",
        '$A_PASS="hush"',
    ],
)
def test_top_level_secrets_are_not_in_diagnostics(line):
    assert "hush" not in text_of(compiled(f"{line} # \u00a0\n{line}\u00a0\n{INSTANCE}"))


@pytest.mark.parametrize(
    "text",
    [
        "$P=hush\n{INSTANCE}authentication {\nauth_type PASS\nauth_pass $P x\n}",
        "$P=hush\u00a0\n{INSTANCE}authentication {\nauth_type PASS\nauth_pass ${P}x extra\n}",
        "$LINE=auth_pass hush extra\n{INSTANCE}authentication {\nauth_type PASS\n$LINE\n}",
        "$P=hush\n{INSTANCE}authentication {\nauth_type PASS\n$P auth_pas $P\n}",
        "$AUTH=hush\n{INSTANCE}nonsense $AUTH",
        "$BODY=auth_type PASS \\\nauth_pas hush \\\nauth_pass hush\n\n{INSTANCE}authentication {\n$BODY\n}",
        "~LST(p, hush, hushhush) $S=$p\n{INSTANCE}authentication {\nauth_type PASS\nauth_pass $p $S\n}",
    ],
)
def test_secrets_from_macro_definitions_are_not_in_diagnostics(text):
    instance = "vrrp_instance V {\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.1\n}\n"
    assert "hush" not in text_of(compiled(text.replace("{INSTANCE}", instance) + "\n}\n"))


@pytest.mark.parametrize(
    "line", ["lvs_sync_key hush", "lvs_sync_kye hush", "lvs_sync_key", "smtp_password hush", "smtp_pasword hush"]
)
def test_keys_and_passwords_are_not_in_diagnostics(line):
    assert "hush" not in text_of(with_globals(line))


@pytest.mark.parametrize("line", ["keys 1 hex:{}", "hex:{}", "auth_hmac hex:{}"])
def test_hex_key_is_masked_in_any_position(line):
    assert "5a5a" not in text_of(with_instance("auth_hmac {\n" + line.format("5a" * 32) + "\n}"))


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("virtual_router_id 51x", "51x"),
        ("auth_type PASSS", "PASSS"),
        ("cache_bypass one", "one"),
        ("notify /etc/pass.sh x", "x"),
        ("track_script {", "{"),
    ],
)
def test_non_secret_values_are_not_masked(line, shown):
    assert masked_line(line) == line
    assert shown in masked_line(line)


@pytest.mark.parametrize(
    ("message", "line", "expected"),
    [
        ("'ab' is 1", "auth_pass ab", "'***' is 1"),
        ("'a' has a place", "auth_pass a", "'***' has a place"),
        ("unknown keyword '$P_PASS=abc'", "$P_PASS=abc", "unknown keyword '$P_PASS=***'"),
        ("'abc' behind abcdef", "auth_pass abcdef abc", "'***' behind ***"),
        ("'abc' is odd", "priority abc", "'abc' is odd"),
    ],
)
def test_a_message_is_masked_by_the_secrets_of_its_line(message, line, expected):
    assert masked_message(message, line) == expected


@pytest.mark.parametrize(
    ("compile_with", "lines", "secret"),
    [
        (with_instance, "authentication {{\nauth_type PASS\nauth_pass {}\n}}", "keepalived"),
        (with_instance, "auth_hmac {{\nkey 1 {}\nactive_key 1\n}}", "bytes"),
        (with_globals, "smtp_password {}", "password"),
        (with_globals, "webhook {}", "invalid"),
    ],
)
def test_message_about_a_secret_does_not_show_that_it_is_one_of_its_words(compile_with, lines, secret):
    def messages(value):
        return [(each.message, each.hint, each.keyword) for each in compile_with(lines.format(value)).diagnostics]

    assert any(secret in message for message, _, _ in messages(secret))
    assert messages(secret) == messages("q" * len(secret))


@pytest.mark.parametrize(
    ("compile_with", "lines"),
    [
        (with_instance, "authentication {\nauth_type PASS\nauth_pass hush\n}"),
        (with_instance, "authentication {\nauth_type PASS\nauth_pass hush-hush\n}"),
        (with_instance, "auth_hmac {\nkey 1 " + 8 * "hush" + "\nactive_key 1\n}"),
        (with_globals, "webhook https://192.0.2.1/hush"),
    ],
)
def test_secrets_are_not_in_the_repr_of_the_result(compile_with, lines):
    result = compile_with(lines)
    assert result.configuration is not None
    for shown in (result, result.diagnostics, result.configuration):
        assert "hush" not in repr(shown)


def test_diagnostics_beyond_the_limit_are_only_counted():
    result = compiled("nonsense\n" * 5000 + "vrrp_instance V {\n  virtual_router_id\n}\n")
    first = next(iter(result.diagnostics))
    alike = [diagnostic for diagnostic in result.diagnostics if diagnostic.severity is first.severity]
    assert len(alike) == MAX_DIAGNOSTICS + 1
    assert re.fullmatch(r"40\d\d more messages of this severity are omitted, starting here", alike[-1].message)
    assert alike[-1].position.line == MAX_DIAGNOSTICS + 1
    assert exit_status(result.diagnostics) == 2, "a later diagnostic of a higher severity must not be omitted"


def test_omitted_diagnostic_is_reported_again_in_the_next_file():
    """Only arguments without a diagnostic are cached, and an omitted diagnostic also prevents caching."""
    blocks = "".join(f"vrrp_instance V{n} {{\n  garp_master_repeat 471{n % 9}2\n}}\n" for n in range(MAX_DIAGNOSTICS + 50))
    late = "vrrp_instance W {\n  garp_master_repeat 4713\n}\n"
    compiled(blocks + late)
    assert any("at most 100" in diagnostic.message for diagnostic in compiled(late).diagnostics)


@pytest.mark.parametrize(
    "line", ["webhok https://hooks.example.com/T0/SECRET", "https://hooks.example.com/T0/SECRET", "x y https://a/SECRET"]
)
def test_url_is_masked_in_any_position(line):
    assert "SECRET" not in rendered(compiled(f"global_defs {{\n{line}\n}}\n"))


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [("a abcdef b", "a ****** b", "a *** b"), ("abcdefgh", "********", "***"), ("abc ^]-x ab", "*** ***x ab", "*** ***x ab")],
)
def test_known_secrets_are_masked_whole_where_they_overlap(text, line, message):
    secrets = KnownSecrets(["abc", "abcdef", "efgh", "^]-", "ab"])
    assert (secrets.masked(text), secrets.masked(text, "***")) == (line, message)
