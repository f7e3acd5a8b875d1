"""The parse tree of a file, and its repair if the braces do not match."""

import pytest

from relevo.config import Diagnostics, Included, Severity
from relevo.config.text.includes import INCLUDES, MAX_INCLUDE_DEPTH
from relevo.config.text.parse_tree import MAX_BLOCK_DEPTH, Statement, Tree, parse
from relevo.config.text.position import Position, Step, StepKind
from relevo.config.text.tokenizer import MAX_LINE_LENGTH, Line
from tests.unit.config.compile_shortcuts import INSTANCE, compiled, messages

SERVICE = "virtual_server 192.0.2.1 %d {\nprotocol TCP\n%s}\n"
SERVER = "real_server 10.0.0.%d 80 {\nweight 2\nTCP_CHECK {\nretry 2\n}\n}\n"

WHOLE = INSTANCE + SERVICE % (80, SERVER % 1 + SERVER % 2) + SERVICE % (443, SERVER % 3)
LINES = WHOLE.splitlines()
EXPECTED = compiled(WHOLE).configuration


def nothing(pattern: str, including: str) -> list[Included]:
    return []


def parsed(text: str, reader=nothing) -> tuple[Tree, Diagnostics]:
    diagnostics = Diagnostics()
    return parse(text, "f", reader, diagnostics), diagnostics


def shape(statements: list[Statement]) -> list[object]:
    """Statements as lists of words, a block as a list at the end."""
    return [[s.keyword, *s.args] + ([] if s.block is None else [shape(s.block)]) for s in statements]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", []),
        ("\n\n# x\n", []),
        ("a", [["a"]]),
        ("a b c\nd", [["a", "b", "c"], ["d"]]),
        ("a {\n}", [["a", []]]),
        ("a\n{\nb\n}\nc", [["a", [["b"]]], ["c"]]),
        ("a{b c}", [["a", [["b", "c"]]]]),
        ("a { b { c } } d", [["a", [["b", [["c"]]]]], ["d"]]),
        ("a {\nb {\nc\n}}", [["a", [["b", [["c"]]]]]]),
        ("a {\n} b {\n}", [["a", []], ["b", []]]),
        ('a "{" b', [["a", "{", "b"]]),
        ("a {\r\n  b\r\n}\r\n", [["a", [["b"]]]]),
    ],
)
def test_well_formed_text_becomes_statements_and_blocks(text, expected):
    tree, diagnostics = parsed(text)
    assert shape(tree.statements) == expected
    assert len(diagnostics) == 0


@pytest.mark.parametrize(
    ("text", "expected", "message", "line"),
    [
        ("a {\nb", [["a", [["b"]]]], "block 'a' is never closed", 1),
        ("a\n}\nb", [["a"], ["b"]], "'}' has no matching '{'", 2),
        ("{\na\n}", [["", [["a"]]]], "'{' without a keyword before it", 1),
        ("a {\n}\n{\nb\n}", [["a", []], ["", [["b"]]]], "'{' without a keyword before it", 3),
        ('a "b', [["a", "b"]], "quote is never closed", 1),
        ("a\nb\0c\nd", [["a"], ["d"]], "line contains a NUL character: ignored", 2),
        ("a\n" + "b" * (MAX_LINE_LENGTH + 1), [["a"]], f"line is too long ({MAX_LINE_LENGTH + 1} characters): ignored", 2),
    ],
)
def test_malformed_text_is_reported_and_the_rest_is_parsed(text, expected, message, line):
    tree, diagnostics = parsed(text)
    assert shape(tree.statements) == expected
    assert [(found.message, found.position.line) for found in diagnostics] == [(message, line)]
    assert all(found.hint for found in diagnostics)


def test_a_line_may_be_as_long_as_the_limit():
    tree, diagnostics = parsed("b" * MAX_LINE_LENGTH)
    assert len(tree.statements) == 1
    assert len(diagnostics) == 0


def test_blocks_may_nest_as_deep_as_the_limit():
    deep = "a {\n" * MAX_BLOCK_DEPTH + "}\n" * MAX_BLOCK_DEPTH
    assert len(parsed(deep)[1]) == 0
    assert [found.message for found in parsed(f"b {{\n{deep}}}")[1]] == [f"blocks nested deeper than {MAX_BLOCK_DEPTH}"]


def test_every_unclosed_block_is_reported():
    diagnostics = parsed("a {\nb {\nc {\n}")[1]
    assert [found.keyword for found in diagnostics] == ["a", "b"]


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("a {\n  b {\n    x\n  c {\n  }\n}\n", 2),
        ("a {\n  b {\n  }\n  c {\n    d {\n  }\n}\n", 5),
        ("a {\n\tb {\n\t\tx\n\tc {\n\t}\n}\n", 2),
        ("a {\n  b {\n  }\n", 1),
    ],
)
def test_missing_brace_is_located_by_indentation(text, line):
    assert [found.position.line for found in parsed(text)[1]] == [line]


def test_position_has_the_full_include_chain():
    tree, _ = parsed("x\ninclude g", files(g="include h", h="a"))
    chain = tree.statements[1].position().chain
    assert [str(step) for step in chain] == ["included from g:1", "included from f:2"]


@pytest.mark.parametrize(
    ("text", "column", "code"), [("a\u00a0b", 2, "U+00A0"), ("\u3000a b", 1, "U+3000"), ("a b\u2003", 4, "U+2003")]
)
def test_unicode_space_is_whitespace_with_a_warning(text, column, code):
    tree, diagnostics = parsed(text)
    assert tree.statements[0].keyword == "a"
    assert [found.message[:6] for found in diagnostics] == [code]
    assert diagnostics.items[0].position.column == column


@pytest.mark.parametrize("password", ["ab\u00a0cd", "ab\u00a0", "\u3000ab"])
def test_unicode_space_is_part_of_a_password_as_in_keepalived(password):
    tree, diagnostics = parsed(f"authentication {{\n auth_pass {password} # comment\n}}")
    assert tree.statements[0].block[0].args == [password]
    assert [found.message[:21] for found in diagnostics] == ["the password contains"]


@pytest.mark.parametrize("text", ["a # password b\u00a0c", "a # \u00a0", 'a "b\u00a0c"', "a é"])
def test_unicode_space_in_comment_or_quotes_is_not_reported(text):
    assert len(parsed(text)[1]) == 0


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        (0, Position("f", 1, 5, 3)),
        (1, Position("f", 1, 9, 5)),
        (2, Position("f", 1, 15, 1)),
        (3, Position("f", 1, 16, 1)),
        (9, Position("f", 1, 16, 1)),
    ],
)
def test_statement_positions_are_those_of_its_words(word, expected):
    tree, _ = parsed('a { bcd "e f" g')
    assert tree.statements[0].block[0].position(word) == expected


def test_a_statement_on_a_line_without_words_is_placed_at_its_beginning():
    assert Statement("", [], Line("f", 1, "# x"), 0).position() == Position("f", 1)


@pytest.mark.parametrize(("text", "column"), [("a }", 3), ("  {", 3), ("a { } {", 7)])
def test_brace_diagnostic_points_at_the_brace(text, column):
    assert parsed(text)[1].items[0].position.column == column


# -- include ----------------------------------------------------------------------------------------------------------


def files(**texts: str):
    return lambda pattern, including: [Included(pattern, texts[pattern])] if pattern in texts else []


@pytest.mark.parametrize("keyword", INCLUDES)
def test_included_file_replaces_the_include_line(keyword):
    tree, diagnostics = parsed(f"a {{\n{keyword} g\nc\n}}", files(g="b\n"))
    assert shape(tree.statements) == [["a", [["b"], ["c"]]]]
    assert len(diagnostics) == 0


def test_statements_of_an_included_file_are_placed_in_it():
    tree, _ = parsed("include g", files(g="\n  b"))
    assert tree.statements[0].position() == Position("g", 2, 3, 1, (Step(StepKind.INCLUDED_FROM, "f", 1),))
    assert tree.sources == {"f": ["include g"], "g": ["", "  b"]}


def test_a_pattern_may_match_several_files_and_each_is_read_with_its_own_includer():
    requests = []

    def reader(pattern, including):
        requests.append((pattern, including))
        return [Included("x", "include z"), Included("y", "b")] if pattern == "*" else [Included("z", "a")]

    tree, _ = parsed("include *", reader)
    assert shape(tree.statements) == [["a"], ["b"]]
    assert requests == [("*", "f"), ("z", "x")]


def test_a_block_may_be_closed_by_an_included_file():
    tree, diagnostics = parsed("a {\ninclude g", files(g="b\n}\n"))
    assert shape(tree.statements) == [["a", [["b"]]]]
    assert len(diagnostics) == 0


@pytest.mark.parametrize(
    ("text", "severity", "message", "column"),
    [
        ("include", Severity.MISSING, "'include' needs a file name", 1),
        ("include x", Severity.WARNING, "no file matches 'x'", 9),
        ("includer x", Severity.WARNING, "no file matches 'x'", 10),
        ("includem x", Severity.FATAL, "no file matches 'x'", 10),
        ("includem x*", Severity.WARNING, "no file matches 'x*'", 10),
        ("includew x*", Severity.FATAL, "no file matches 'x*'", 10),
        ("includew {x,y}", Severity.WARNING, "no file matches '{x,y}'", 10),
        ("includeb {x,y}", Severity.FATAL, "no file matches '{x,y}'", 10),
        ("includea {x,y}", Severity.FATAL, "no file matches '{x,y}'", 10),
        ("includer locked", Severity.FATAL, "cannot include '/etc/locked': Permission denied", 10),
        ("include locked", Severity.WARNING, "cannot include '/etc/locked': Permission denied", 9),
    ],
)
def test_include_failures_are_reported(text, severity, message, column):
    def reader(pattern, including):
        return [Included("/etc/locked", error="Permission denied")] if pattern == "locked" else []

    tree, diagnostics = parsed(f"{text}\na", reader)
    assert shape(tree.statements) == [["a"]]
    assert [(found.severity, found.message, found.position.column) for found in diagnostics] == [(severity, message, column)]
    assert [found.keyword for found in diagnostics] == [text.split()[0]]


def test_an_include_loop_ends_and_is_reported():
    diagnostics = parsed("a\ninclude g", files(g="include f", f="a\ninclude g"))[1]
    assert any(found.severity is Severity.ERROR and "include" in found.message for found in diagnostics)


def test_files_may_include_files_as_deep_as_the_limit():
    def reader(pattern, including):
        depth = int(pattern)
        return [Included(pattern, f"include {depth + 1}" if depth < MAX_INCLUDE_DEPTH else "a")]

    tree, diagnostics = parsed("include 1", reader)
    assert shape(tree.statements) == [["a"]]
    assert len(diagnostics) == 0


class TooMany(Exception):
    pass


def each_other(pattern: str) -> list[Included]:
    """Two files, both of which include both."""
    return [Included("a.conf", "include *.conf"), Included("b.conf", "include *.conf")]


def twice_the_next(pattern: str) -> list[Included]:
    """A file that includes another twice, and so on down: no loop, but doubling."""
    return [Included(pattern, f"include {int(pattern) + 1}\n" * 2)]


@pytest.mark.parametrize(("pattern", "answer"), [("*.conf", each_other), ("0", twice_the_next)])
def test_branching_includes_terminate(pattern, answer):
    requests = []

    def reader(pattern, including):
        requests.append(pattern)
        if len(requests) > 50_000:
            raise TooMany
        return answer(pattern)

    assert len(parsed(f"include {pattern}", reader)[1]) > 0


def test_a_pattern_with_braces_reaches_the_reader_whole():
    requests = []
    parsed("include conf.d/{a,b}.conf", lambda pattern, including: requests.append(pattern) or [])
    assert requests == ["conf.d/{a,b}.conf"]


def test_too_many_statements_stop_parsing(monkeypatch):
    monkeypatch.setattr("relevo.config.text.parse_tree.MAX_STATEMENTS", 10)
    tree, diagnostics = parsed("a { b c }\n" * 1000)
    assert len(tree.statements) == 6
    assert [(found.severity, found.message) for found in diagnostics] == [
        (Severity.FATAL, "the configuration has more than 10 statements")
    ]


def test_too_many_lines_are_rejected_before_parsing(monkeypatch):
    monkeypatch.setattr("relevo.config.text.preprocess.MAX_LINES", 10)
    tree, diagnostics = parsed("a\ninclude x\ninclude x\nb", lambda pattern, including: [Included(pattern, "c\nd\ne")])
    assert [statement.keyword for statement in tree.statements] == ["a", "c", "d", "e", "c", "d", "e", "b"]
    assert len(diagnostics) == 0
    tree, diagnostics = parsed("a\n" * 10)
    assert tree.statements == []
    assert [(found.severity, found.message) for found in diagnostics] == [
        (
            Severity.FATAL,
            "the configuration and its includes have more than 10 lines: this file and all later includes are not read",
        )
    ]
    assert diagnostics.truncation_reason == ""


def test_secret_search_is_limited_to_the_maximum_line_length(monkeypatch):
    searched = []
    monkeypatch.setattr("relevo.config.text.diagnostics.masked_message", lambda text, line: searched.append(len(line)) or text)
    parsed("b " * MAX_LINE_LENGTH)
    assert set(searched) == {MAX_LINE_LENGTH}


def changed(lines: dict[int, str]) -> str:
    return "\n".join(lines.get(number, line) for number, line in enumerate(LINES))


def with_brace(brace: str) -> list[int]:
    return [number for number, line in enumerate(LINES) if line.endswith(brace)]


@pytest.mark.parametrize("number", with_brace("{"))
def test_missing_opening_brace_is_repaired(number: int) -> None:
    result = compiled(changed({number: LINES[number][:-1]}))
    assert (result.configuration, result.diagnostics.truncation_reason) == (EXPECTED, "")
    assert [(diagnostic.severity, diagnostic.position.line) for diagnostic in result.diagnostics] == [("warning", number + 1)]


@pytest.mark.parametrize("number", [number for number, line in enumerate(LINES) if line != "192.0.2.1"])
def test_a_brace_that_opens_nothing_is_ignored(number: int) -> None:
    result = compiled(changed({number: LINES[number] + "\n{"}))
    assert (result.configuration, result.diagnostics.truncation_reason) == (EXPECTED, "")
    assert messages(result) == ["warning: '{' opens no block: ignored, as in keepalived"]


def test_missing_and_extra_brace_do_not_cancel_out() -> None:
    first, *_, last = with_brace("{")
    assert compiled(changed({first: LINES[first] + " {", last: LINES[last][:-1]})).configuration == EXPECTED


@pytest.mark.parametrize("number", with_brace("}"))
def test_missing_closing_brace_is_repaired_and_marks_the_file_truncated(number: int) -> None:
    result = compiled(changed({number: ""}))
    assert result.configuration == EXPECTED
    assert "is never closed" in result.diagnostics.truncation_reason


@pytest.mark.parametrize("text", [WHOLE, WHOLE.replace("VI {", "VI"), WHOLE.replace("VI {", "VI { {")])
def test_file_ending_inside_a_block_is_truncated_despite_other_repairs(text: str) -> None:
    for length in range(text.rindex("protocol"), text.rindex("}\n}\n")):
        assert compiled(text[:length]).diagnostics.truncation_reason, text[:length]


def test_block_with_commented_out_keyword_is_ignored() -> None:
    result = compiled(WHOLE + "# " + (SERVICE % (25, SERVER % 4)).replace(" {", "\n{", 1))
    assert (result.configuration, messages(result)) == (EXPECTED, ["error: '{' without a keyword before it"])
