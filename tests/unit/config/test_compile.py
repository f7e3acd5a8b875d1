import gc
import re

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.config import Compiled, Included, Severity, compile_text, exit_status, render
from relevo.config.text.diagnostics import MAX_DIAGNOSTICS
from relevo.config.text.parse_tree import Statement
from relevo.config.text.tokenizer import words
from relevo.model import Configuration
from tests.unit.config.compile_shortcuts import (
    CORPUS,
    INSTANCE,
    compile_corpus,
    compiled,
    corpus_files,
    corpus_text,
    messages,
    with_instance,
    with_server,
    with_service,
)

EXAMPLE = corpus_text(CORPUS / "two-node-nat-master.conf")
TOKENS = re.findall(r"[{}]|\n|[^\s{}]+", EXAMPLE)
WORDS = sorted(
    {*TOKENS, '"', "#", "!", "\\", "-1", "99999", "0", "", "\0", "\r", "include x", "quorum", "version 3", "HTTP_GET", "url"}
)


def check_positions(result: Compiled) -> None:
    """Assert that every diagnostic points inside the text and can be rendered."""
    for diagnostic in result.diagnostics:
        lines = result.sources[diagnostic.position.file]
        assert 1 <= diagnostic.position.line <= len(lines)
        assert 1 <= diagnostic.position.column <= len(lines[diagnostic.position.line - 1]) + 1
        assert diagnostic.position.length >= 1
        assert diagnostic.message
        assert str(diagnostic.position) in render(diagnostic, result.sources)


# -- the whole file ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("text", ["", "\n\n", "# a\n", "global_defs {\n}"])
def test_file_with_nothing_to_run_yet_is_only_a_note(text):
    result = compiled(text)
    assert messages(result) == ["note: nothing to run yet: no vrrp_instance and no virtual_server"]
    assert exit_status(result.diagnostics) == 0


@pytest.mark.parametrize(
    ("text", "torn"),
    [
        ("", "the file is empty"),
        ("# a\n", "the file is empty"),
        (INSTANCE, ""),
        (INSTANCE[: INSTANCE.rindex("}")], "test.conf:1:1: block 'vrrp_instance' is never closed"),
    ],
)
def test_truncated_file_is_detected(text, torn):
    assert compiled(text).diagnostics.truncation_reason == torn


@pytest.mark.parametrize("text", ["vrrp_instance A {\n}", "\x7fELF", "\0\1"])
def test_a_file_of_which_nothing_can_run_is_fatal(text):
    result = compiled(text)
    assert result.configuration.vrrp_instances == ()
    assert result.diagnostics.items[-1].severity is Severity.FATAL
    assert exit_status(result.diagnostics) == 4


def test_valid_file_has_no_diagnostics():
    result = with_instance("", "virtual_server 192.0.2.1 80 {\nprotocol TCP\nreal_server 10.0.0.1 80 {\nTCP_CHECK {\n}\n}\n}")
    assert messages(result) == []
    assert exit_status(result.diagnostics) == 0


@pytest.mark.parametrize("word", ["prioriti", "virtual_sever", "vrrp_instanse"])
def test_top_level_typo_is_reported_as_unknown_keyword(word):
    assert f"warning: unknown keyword '{word}' outside any block: ignored" in messages(compiled(f"{word} x\n{INSTANCE}"))


@pytest.mark.parametrize(
    ("typo", "meant"),
    [
        ("advert_in", "advert_int"),
        ("virtual_ipadress", "virtual_ipaddress"),
        ("vritual_router_id", "virtual_router_id"),
        ("no_preempt", "nopreempt"),
        ("virtual_router", "virtual_router_id"),  # a supported keyword is preferred
    ],
)
def test_typo_gets_a_suggestion(typo, meant):
    (diagnostic,) = with_instance(f"{typo} 1").diagnostics
    assert diagnostic.hint == f"did you mean '{meant}'?"


def test_a_block_without_a_keyword_is_reported_once():
    assert len(with_instance("{\npriority 3\n}").diagnostics) == 1


def test_missing_argument_determines_the_exit_status():
    result = with_instance("priority\nbogus\nnotify /x")
    assert {found.severity for found in result.diagnostics} == {Severity.MISSING, Severity.WARNING, Severity.SECURITY}
    assert exit_status(result.diagnostics) == 2


UNSAFE = "security: scripts run without enable_script_security: any user who can modify a script can gain root"


@pytest.mark.parametrize(
    ("result", "place"),
    [
        (with_instance("notify_master /m\nnotify_backup /b"), "test.conf:7:1"),
        (with_instance("", "vrrp_sync_group G {\ngroup {\nVI\n}\nnotify /n\n}"), "test.conf:13:1"),
        (with_service("quorum_up /u"), "test.conf:3:1"),
        (with_server("notify_down /d"), "test.conf:5:1"),
        (with_server("MISC_CHECK {\nmisc_path /c\n}"), "test.conf:6:1"),
        (with_service("", "global_defs {\nstartup_script /s\n}"), "test.conf:8:1"),
    ],
)
def test_scripts_without_script_security_are_reported_once(result, place):
    (unsafe,) = [found for found in result.diagnostics.items if "has only one member" not in found.message]
    assert (f"security: {unsafe.message}", str(unsafe.position)) == (UNSAFE, place)
    assert exit_status(result.diagnostics) == 6


def test_diagnostics_of_included_text_point_into_its_file():
    reader = {"a.conf": "vrrp_instance A {\n  prioritty 5\n}\n", "b.conf": INSTANCE}
    result = compile_text("include a.conf\ninclude b.conf", "main", lambda name, by: [Included(name, reader[name])])
    assert [str(found.position) for found in result.diagnostics] == ["a.conf:2:3", "a.conf:1:15"]
    assert [found.name for found in result.configuration.vrrp_instances] == ["VI"]
    assert sorted(result.sources) == ["a.conf", "b.conf", "main"]


def test_without_a_reader_includes_match_nothing():
    assert messages(compiled(f"include x\n{INSTANCE}")) == ["warning: no file matches 'x'"]


def test_a_file_of_a_hundred_thousand_lines_is_compiled_whole():
    server = "real_server 10.%d.%d.%d 80 {\nTCP_CHECK {\n}\n}\n"
    servers = "".join(server % (n >> 16, n >> 8 & 255, n & 255) for n in range(25_000))
    result = compiled(f"virtual_server 192.0.2.1 80 {{\nprotocol TCP\n{servers}}}\n")
    assert len(result.sources["test.conf"]) > 100_000
    assert len(result.configuration.virtual_servers[0].real_servers) == 25_000
    assert messages(result) == []


def test_the_tree_is_freed_with_the_compiler():
    """No reference cycle keeps the statements alive: a daemon would hold megabytes until the next garbage collection."""
    text = corpus_text(CORPUS / "every-service.conf") + corpus_text(CORPUS / "every-vrrp.conf")
    gc.collect()
    gc.disable()
    try:
        result = compile_text(text, "f")
        left = sum(isinstance(found, Statement) for found in gc.get_objects())
    finally:
        gc.enable()
    assert result.configuration.virtual_servers
    assert left == 0


def test_hundred_thousand_comments_empty_lines_and_extra_braces_compile():
    result = compiled("# x\n\n}\n" * 33_334 + INSTANCE)
    assert len(result.diagnostics) == MAX_DIAGNOSTICS + 1
    assert "32334 more" in list(result.diagnostics)[-1].message
    assert len(result.configuration.vrrp_instances) == 1


# -- properties -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("path", corpus_files(), ids=lambda path: path.stem)
def test_corpus_diagnostics_point_inside_the_text(path):
    check_positions(compile_corpus(path))


@given(st.text(max_size=300))
def test_any_text_compiles(text):
    check_positions(compile_text(text, "f"))


@given(st.lists(st.sampled_from(WORDS), max_size=80))
def test_any_words_of_the_language_compile(found):
    check_positions(compile_text(" ".join(found), "f"))


def mutate(tokens: list[str], kind: str, at: int, other: int) -> list[str]:
    at, other = at % len(tokens), other % len(tokens)
    if kind == "delete":
        return tokens[:at] + tokens[at + 1 :]
    if kind == "duplicate":
        return [*tokens[: at + 1], *tokens[at:]]
    if kind == "swap":
        tokens = list(tokens)
        tokens[at], tokens[other] = tokens[other], tokens[at]
        return tokens
    return [*tokens[:at], WORDS[other % len(WORDS)], *tokens[at:]]


MUTATIONS = st.lists(
    st.tuples(st.sampled_from(["delete", "duplicate", "swap", "insert"]), st.integers(0, 9999), st.integers(0, 9999)),
    min_size=1,
    max_size=12,
)


def mutated(mutations: list[tuple[str, int, int]]) -> str:
    tokens = TOKENS
    for mutation in mutations:
        tokens = mutate(tokens, *mutation)
    return " ".join(tokens)


@given(MUTATIONS)
def test_any_mutation_of_the_example_compiles_to_a_model_with_values_in_range(mutations):
    result = compile_text(mutated(mutations), "f")
    check_positions(result)
    encoded = msgspec.json.encode(result.configuration, enc_hook=str)
    assert msgspec.json.decode(encoded, type=Configuration) == result.configuration
    for instance in result.configuration.vrrp_instances:
        assert 1 <= instance.virtual_router_id <= 255
        assert 1 <= instance.priority <= 255
        assert instance.advert_interval_s > 0
    for service in result.configuration.virtual_servers:
        assert service.quorum >= 1
        assert 0 <= service.hysteresis < service.quorum
        assert len({server.endpoint for server in service.real_servers}) == len(service.real_servers)


CLEAN = (
    "two-node-nat-master",
    "cross-checks",
    "every-global-defs",
    "every-service",
    "ipv6-service",
    "misplaced",
    "not-yet",
    "packaged-default",
)
WHITESPACE = st.sampled_from([" ", "  ", "\t", " \t "])


@given(st.sampled_from(CLEAN), st.data())
def test_white_space_does_not_change_the_model(name, data):
    path = CORPUS / f"{name}.conf"
    space, indent, end = (
        data.draw(WHITESPACE),
        data.draw(st.sampled_from(["", " ", "\t\t"])),
        data.draw(st.sampled_from(["\n", "\r\n", "\n\n", " \n"])),
    )
    spaced = end.join(indent + respaced(line, space) for line in corpus_text(path).split("\n"))
    result = compile_text(spaced, path.name)
    assert result.configuration == compile_corpus(path).configuration
    assert [found.message for found in result.diagnostics] == [found.message for found in compile_corpus(path).diagnostics]


def respaced(line: str, space: str) -> str:
    """Return ``line`` with all whitespace outside quotes replaced."""
    return line if '"' in line else space.join(words(line))


@pytest.mark.parametrize("name", CLEAN)
def test_brace_placement_does_not_change_the_model(name):
    text, model = corpus_text(CORPUS / f"{name}.conf"), compile_corpus(CORPUS / f"{name}.conf").configuration
    for changed in (text.replace(" {\n", "{\n"), text.replace(" {\n", "\n{\n"), re.sub(r"\n\s*}(?=\n)", " }", text)):
        assert compile_text(changed, "f").configuration == model


@given(st.dictionaries(st.sampled_from("abc"), st.sampled_from(["include a", "include b", "include c", "x", ""]), min_size=1))
def test_include_expansion_terminates_for_any_files(texts):
    def reader(name: str, including: str) -> list[Included]:
        return [Included(name, texts[name])] if name in texts else []

    check_positions(compile_text("include a", "a", reader))


def test_text_with_lone_surrogates_compiles():
    compiled("vrrp_instance A {\nauthentication {\nauth_type PASS\nauth_pass a\udc80b\n}\n}")
