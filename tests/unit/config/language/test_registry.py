import pkgutil
from typing import get_args

import msgspec
import pytest

from relevo.config import Diagnostics, Severity
from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, entries, integer, text, word_list
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import evaluate, in_braces, read
from relevo.config.language.inheritance import NO_BLOCKS, EnclosingBlocks
from relevo.config.language.keepalived_keywords import KEEPALIVED_KEYWORDS, REMOVED, added_in
from relevo.config.language.keyword_reference import blocks
from relevo.config.language.registry import Block, Keyword, Repeat
from relevo.config.services import checkers
from relevo.config.services.checks import CHECK_TYPES
from relevo.config.services.keywords import REAL_SERVER
from relevo.config.text.parse_tree import Statement, parse
from relevo.config.text.tokenizer import Line
from relevo.model import Check
from tests.unit.config.compile_shortcuts import INSTANCE, compiled, with_globals, with_server, with_service

ALL = list(blocks())
INNER = Block("inner", (Keyword("size", integer(0, 9, "a size"), "help"),))
OUTER = Block(
    "outer",
    (
        Keyword("colour", text("a colour"), "help"),
        Keyword("color", text("a colour"), "help", alias_of="colour", note="'color' is American"),
        Keyword("shade", text("a shade"), "help", note="'shade' is vague"),
        Keyword("tag", text("a tag"), "help", repeat=Repeat.EACH),
        Keyword("first", text("a word"), "help", repeat=Repeat.FIRST),
        Keyword("level", integer(1, 9, "a level"), "help", default=5, resets=True),
        Keyword("lid", text("a lid"), "help", prerequisite=("colour", "red")),
        Keyword("inner", in_braces(INNER), "help", repeat=Repeat.EACH),
        Keyword("whole", in_braces(INNER), "help", repeat=Repeat.JOIN),
        Keyword("names", word_list("NAME"), "help", repeat=Repeat.JOIN),
    ),
    header=lambda cursor, fields: fields.__setitem__("head", cursor.word("a head")),
)
TOP = Block("", (Keyword("outer", in_braces(OUTER), "help", repeat=Repeat.EACH),))


def evaluated(body: str) -> tuple[dict, Diagnostics]:
    diagnostics = Diagnostics()
    tree = parse(f"outer x {{\n{body}\n}}", "f", lambda pattern, including: [], diagnostics)
    cursor = Cursor(tree.statements[0], diagnostics)
    return read(OUTER, cursor), diagnostics


def reported(diagnostics: Diagnostics) -> list[tuple[str, str]]:
    return [(found.severity, found.message) for found in diagnostics]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("", {}),
        ("colour red", {"colour": "red"}),
        ("colour red\ncolour blue", {"colour": "blue"}),
        ("tag a\ntag b", {"tag": ["a", "b"]}),
        ("inner {\nsize 1\n}\ninner {\n}", {"inner": [{"size": 1}, {}]}),
        ("names {\na b\nc\n}", {"names": ("a", "b", "c")}),
        ("names {\na\n}\nnames {\nb\n}", {"names": ("a", "b")}),
        ("whole {\nsize 1\n}\nwhole {\n}", {"whole": {"size": 1}}),
        ("colour red\nlid x", {"colour": "red", "lid": "x"}),
    ],
)
def test_a_block_collects_its_keywords(body, expected):
    fields, diagnostics = evaluated(body)
    assert fields == {"head": "x", **expected}
    assert len(diagnostics) == 0


DUPLICATE_MESSAGE = "duplicate 'first' is ignored: the first occurrence applies, as in keepalived"


@pytest.mark.parametrize(
    ("body", "expected", "severity", "message", "hint"),
    [
        ("color red", {"colour": "red"}, "warning", "'color' is American", "write 'colour' instead"),
        ("shade red", {"shade": "red"}, "warning", "'shade' is vague", ""),
        ("tag a b c", {"tag": ["a"]}, "note", "the text from 'b' onwards on this line is ignored", ""),
        ("tag", {}, "missing", "'tag' needs a tag", "write: tag <tag>"),
        ("colour red {\n}", {"colour": "red"}, "error", "'colour' takes no block: ignored", ""),
        ("inner", {}, "error", "'inner' needs a block", "open it with '{' and close it with '}'"),
        ("names a b", {}, "error", "'names' needs a block", "open it with '{'"),
        ("names {\na {\n}\n}", {"names": ("a",)}, "error", "unexpected block in this list: ignored", ""),
        ("inner {\nsize 10\n}", {"inner": [{}]}, "error", "10 is out of range", "a size must be in the range 0..9"),
        ("first a\nfirst b", {"first": "a"}, "warning", DUPLICATE_MESSAGE, "remove one of the two"),
        ("level 10", {"level": 5}, "error", "10 is out of range: using 5", "a level must be in the range 1..9"),
        (
            "lid x",
            {},
            "warning",
            "'lid' is ignored because it must come after 'colour red', as in keepalived",
            "move or remove the line",
        ),
        ("colur red", {}, "warning", "unknown keyword 'colur' in 'outer': ignored", "did you mean 'colour'?"),
        ("colur {\n}", {}, "warning", "unknown keyword 'colur' in 'outer': ignored with its block", "did you mean 'colour'?"),
        ("zzz 1", {}, "warning", "unknown keyword 'zzz' in 'outer': ignored", "see relevo.conf(5)"),
        ("nat_mask 1", {}, "warning", f"keyword 'nat_mask' is ignored: {REMOVED['nat_mask']}", "remove the line"),
    ],
)
def test_invalid_line_is_reported_and_the_rest_of_the_block_applies(body, expected, severity, message, hint):
    fields, diagnostics = evaluated(f"{body}\ntag last")
    assert fields == {"head": "x", **expected, "tag": [*expected.get("tag", []), "last"]}
    assert [(found.severity, found.message, found.hint) for found in diagnostics] == [(severity, message, hint)]


@pytest.mark.parametrize(
    ("result", "message", "hint"),
    [
        (
            compiled(f"net_namespace_ipvs x\n{INSTANCE}"),
            "'net_namespace_ipvs' is not implemented yet: virtual servers are created in the daemon's namespace (net_namespace)",
            "see relevo.conf(5) for the support level of each keyword",
        ),
        (
            with_globals("vrrp_ipsets"),
            "'vrrp_ipsets' has no effect in Relevo: no_accept is implemented with Relevo's own nftables rules",
            "",
        ),
        (
            with_service("timeout 300"),
            "keyword 'timeout' does not belong in 'virtual_server': ignored",
            "it belongs in 'address_provider' or in 'vrrp_script'",
        ),
        (
            with_service("neighbor_ip 192.0.2.1"),
            "keyword 'neighbor_ip' does not belong in 'virtual_server': ignored",
            "it belongs in 'bfd_instance'",
        ),
        (
            with_server("TCP_CHECK {\nnb_get_retry 3\n}"),
            "unknown keyword 'nb_get_retry' in 'TCP_CHECK': ignored",
            "write 'retry'",
        ),
    ],
)
def test_diagnostic_for_a_keepalived_keyword_depends_on_its_block(result, message, hint):
    assert [(found.message, found.hint) for found in result.diagnostics] == [(message, hint)]


@pytest.mark.parametrize(
    ("word", "home"),
    [("garp_master_delay", "vrrp_instance"), ("connect_port", "TCP_CHECK"), ("router_id", "global_defs")],
)
def test_a_misplaced_keyword_is_not_reported_as_unsupported(word, home):
    _, diagnostics = evaluated(f"{word} 1")
    assert "not supported" not in diagnostics.items[0].message
    assert home in diagnostics.items[0].hint


def test_block_without_its_header_is_ignored():
    diagnostics = Diagnostics()
    tree = parse("outer {\ntag a\n}\nouter y {\n}", "f", lambda pattern, including: [], diagnostics)
    fields = Fields(Cursor(tree.statements[0], diagnostics), TOP)
    evaluate(tree.statements, fields)
    assert fields == {"outer": [{"head": "y"}]}
    assert reported(diagnostics) == [("missing", "'outer' needs a head")]


def test_field_diagnostic_points_at_value_keyword_or_block_header():
    fields, diagnostics = evaluated("colour red\ninner {\n}")
    for name in ("colour", "inner", "head", "absent"):
        fields.report(Severity.NOTE, name, name)
    assert fields.diagnostics is diagnostics
    assert [(found.message, str(found.position)) for found in diagnostics] == [
        ("colour", "f:2:8"),
        ("inner", "f:3:1"),
        ("head", "f:1:1"),
        ("absent", "f:1:1"),
    ]


class Coat(msgspec.Struct):
    colour: str
    size: int = 3
    warm_s: float = 1.0


class Lining(msgspec.Struct):
    weight: int


SHOP = Block("shop", (Keyword("size", integer(0, 9, "a size"), "help"), Keyword("hue", text("a hue"), "help")))
COAT = Block(
    "coat",
    (
        Keyword("colour", text("a colour"), "help", inherits=("shop.hue",)),
        Keyword("size", integer(0, 9, "a size"), "help", inherits=("shelf.size", "shop.size")),
        Keyword("warm", integer(0, 9, "warmth"), "help", target="warm_s"),
        Keyword("heavy", integer(0, 9, "a weight"), "help", target="weight", default=7),
        Keyword("pocket", text("a pocket"), "help"),
    ),
    (Coat, Lining),
)


def coat(**values: object) -> Fields:
    fields = Fields(Cursor(Statement("coat", [], Line("f", 1, "coat"), 0), Diagnostics()), COAT)
    fields.update(values)
    return fields


def shop(**values: object) -> EnclosingBlocks:
    fields = Fields(coat().cursor, SHOP)
    fields.update(values)
    return NO_BLOCKS.with_block(fields)


@pytest.mark.parametrize(
    ("own", "above", "expected"),
    [
        ({"colour": "red"}, {}, Coat("red")),
        ({"colour": "red", "size": 1, "warm": 2, "pocket": "x"}, {"size": 9, "hue": "blue"}, Coat("red", 1, 2)),
        ({}, {"size": 9, "hue": "blue"}, Coat("blue", 9)),
    ],
)
def test_model_receives_own_and_inherited_values(own, above, expected):
    fields = coat(**own)
    fields.enclosing = shop(**above)
    assert fields.into(Coat) == expected
    assert fields.into(Coat, colour="none").colour == "none"


def test_keyword_default_applies_if_the_model_has_none():
    assert coat().into(Lining) == Lining(7)
    assert coat(heavy=2).into(Lining) == Lining(2)


def test_the_effective_value_is_the_nearest_one():
    size, heavy, pocket = COAT.table["size"], COAT.table["heavy"], COAT.table["pocket"]
    fields = coat()
    fields.enclosing = shop(size=4)
    assert (fields.effective(size), fields.effective(heavy), fields.effective(pocket)) == (4, 7, None)
    assert coat(size=1).effective(size) == 1


def test_unknown_target_field_is_rejected():
    with pytest.raises(AssertionError, match="no model of the block has a field 'nowhere'"):
        Block("b", (Keyword("k", text("x"), "help", target="nowhere"),), (Coat,))


@pytest.mark.parametrize("body", ["names {\na b {\n}\nc\n}", "names { a b }"])
def test_entries_read_from_the_first_word_of_their_line(body):
    seen = []

    def reader(cursor):
        for line in entries(cursor):
            line.warn("first", word=1)
            seen.append(line.rest())

    diagnostics = Diagnostics()
    reader(Cursor(parse(body, "f", lambda pattern, including: [], diagnostics).statements[0], diagnostics))
    assert seen[0] == ["a", "b"]
    places = [found.position for found in diagnostics if found.message == "first"]
    lines = body.split("\n")
    assert [lines[place.line - 1][place.column - 1] for place in places] == [words[0] for words in seen]


@pytest.mark.parametrize(("body", "column"), [("names { eth0 weight }", 9), ("names {\n eth0 weight x y\n}", 2)])
def test_missing_value_of_an_entry_is_reported_at_its_first_word(body, column):
    diagnostics = Diagnostics()
    cursor = Cursor(parse(body, "f", lambda pattern, including: [], diagnostics).statements[0], diagnostics)
    line = next(entries(cursor))
    line.report(Severity.MISSING, "missing", word=0)
    assert diagnostics.items[0].position.column == column


# -- the tables themselves --------------------------------------------------------------------------------------------

every_block = pytest.mark.parametrize("block", ALL, ids=lambda block: block.name or "root")


def test_every_keyword_of_keepalived_is_in_the_block_where_keepalived_has_it():
    ours = {block.name: set(block.table) for block in ALL}
    ours["vrrp_track_file"] = ours["track_file"]  # the old spelling of the block
    absent = {(block, word) for block, words in KEEPALIVED_KEYWORDS.items() for word in words if word not in ours[block]}
    assert absent == set()


@every_block
def test_no_keyword_is_listed_twice_in_a_block(block):
    assert sorted(block.table) == sorted(keyword.name for keyword in block.keywords)


@every_block
def test_every_keyword_has_a_help_text(block):
    assert all(keyword.help.strip() for keyword in block.keywords)


@every_block
def test_every_alias_names_a_keyword_of_its_block(block):
    for keyword in block.keywords:
        if keyword.alias_of:
            assert keyword.alias_of in block.table
            assert keyword.note


@every_block
def test_inherited_keywords_exist(block):
    named = {found.name: found for found in ALL}
    for keyword in block.keywords:
        for outer, name in keyword.sources:
            assert name in named[outer].table, (block.name, keyword.name)


def test_the_table_has_every_keyword_of_keepalived_and_none_that_was_removed():
    words = {word for block in KEEPALIVED_KEYWORDS.values() for word in block}
    assert len(words) == 363
    assert not words & set(REMOVED)
    assert (added_in("", "vrrp_instance"), added_in("HTTP_GET", "sni_name")) == ("0.5.3", "after 2.4.3")


@pytest.mark.parametrize(
    ("block", "word", "release"),
    [
        ("vrrp_script", "timeout", "1.2.6"),
        ("virtual_server", "timeout", ""),
        ("virtual_server", "fall", ""),
        ("real_server", "alpha", "1.3.7"),
        ("virtual_server", "alpha", "1.1.16"),
        ("MISC_CHECK", "connect_port", ""),
        ("nothing", "alpha", ""),
    ],
)
def test_the_table_is_per_block(block, word, release):
    assert added_in(block, word) == release


@every_block
def test_every_argument_has_consistent_metadata(block):
    for keyword in block.keywords:
        argument = keyword.argument
        assert isinstance(argument, Argument)
        assert bool(argument.block) <= argument.takes_block
        assert not argument.unit or argument.limits


# -- checkers ---------------------------------------------------------------------------------------------------------


def test_each_type_of_check_has_a_kind_and_each_kind_a_type():
    assert {kind.block.models[0] for kind in CHECK_TYPES.values()} == set(get_args(Check))


@pytest.mark.parametrize("kind", CHECK_TYPES.values(), ids=lambda kind: kind.block.name)
def test_a_kind_is_a_keyword_of_a_real_server_and_makes_checks_of_its_type(kind):
    assert REAL_SERVER.table[kind.block.name].argument.block is kind.block
    bodies = {
        "MISC_CHECK": "misc_path /bin/true",
        "FILE_CHECK": "track_file f",
        "BFD_CHECK": "name b",
        "AGENT_CHECK": "connect_port 9",
    }
    body = bodies.get(kind.block.name, "url {\npath /\n}")
    before = "track_file f {\nfile /f\n}\nbfd_instance b {\nneighbor_ip 10.0.0.2\n}\n"
    (server,) = with_server(f"{kind.block.name} {{\n{body}\n}}", outside=before).configuration.virtual_servers[0].real_servers
    assert [type(check) for check in server.checks] == [kind.block.models[0]]


def test_every_checker_module_registers_itself():
    files = {module.name for module in pkgutil.iter_modules(checkers.__path__)}
    assert files - {"missing"} == {kind.build.__module__.rpartition(".")[2] for kind in CHECK_TYPES.values()}
