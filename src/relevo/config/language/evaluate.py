"""Evaluates the statements of a block: looks up each keyword, parses its arguments, and stores the value in ``Fields``.

An invalid line is ignored and the others still apply, as in keepalived: a node with most of its configuration is better than
none. Line order matters: some keywords only take effect after another one, and for most repeated keywords the last one wins.

A configuration with ten thousand servers repeats the same few lines, so ``evaluate`` has two fast paths: one for an argument that
the keyword has parsed before, and one for a block that is only appended to a list. Every other line goes through
``_evaluate_statement``, which applies all rules and would give the same result in these two cases.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.argument_types import Argument
from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.registry import Block, Keyword, Repeat, SupportLevel
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Grammar, Statement

MAX_CACHED: Final = 1024
"""The size limit of a keyword's value cache: unique values such as server names would otherwise fill the memory."""


def in_braces(declared: Block) -> Argument[Fields]:
    """An argument that is a block of keywords, with the words before its opening brace."""
    return Argument(partial(read, declared), f"{declared.syntax} {{ … }}".strip(), takes_block=True, block=declared)


def repeated_block(declared: Block, help_text: str, **options: Any) -> Keyword[Any]:
    """The keyword that opens a block of the same name, each occurrence of which is a separate value."""
    return Keyword(declared.name, in_braces(declared), help_text, repeat=Repeat.EACH, **options)


def grammar_of(declared: Block | None) -> Grammar:
    """Return, recursively, which keywords of a block open blocks; ``declared`` is ``None`` for a list of free-form lines."""
    keyword_defs = () if declared is None else [each for each in declared.keywords if each.is_repairable]
    return {
        keyword_def.name: grammar_of(keyword_def.argument.block) if keyword_def.argument.takes_block else None
        for keyword_def in keyword_defs
    }


def read(declared: Block, cursor: Cursor) -> Fields:
    fields = Fields(cursor, declared)
    if declared.header is not None:
        declared.header(cursor, fields)
    statements = cursor.statement.block
    if statements is not None:
        evaluate(statements, fields)
    elif not declared.may_omit_braces:
        raise cursor.reject(f"'{declared.name}' needs a block", "open it with '{' and close it with '}'", word=0)
    return fields


def evaluate(statements: list[Statement], fields: Fields) -> None:
    """Evaluate every statement into ``fields``; an invalid statement is reported and ignored."""
    table, origin = fields.block.table, fields.origin
    for statement in statements:
        keyword = table.get(statement.keyword)
        if keyword is None:
            if statement.keyword or statement.block is None:  # a brace without a keyword has already been reported
                from relevo.config.language.suggestions import report_unknown  # most files have none

                report_unknown(fields.block, statement, fields.diagnostics)
            continue
        cached, args = keyword.value_cache, statement.args
        if len(args) == 1 and args[0] in cached and statement.block is None:  # a repeated `weight 1` needs no cursor
            key = keyword.key
            fields[key], origin[key] = cached[args[0]], statement
        elif keyword.is_list_item:  # `real_server … { … }`: none of the rules of ``_evaluate_statement`` applies to it
            cursor = Cursor(statement, fields.cursor.diagnostics)
            try:
                value = keyword.argument.read(cursor)
            except Rejected:
                continue
            if cursor.position < len(args):
                _report_extra_arguments(keyword, cursor)
            fields.setdefault(keyword.key, []).append(value)
            origin[keyword.key] = statement
        else:
            _evaluate_statement(keyword, statement, fields)


def _evaluate_statement(keyword: Keyword[Any], statement: Statement, fields: Fields) -> None:
    diagnostics = fields.cursor.diagnostics
    if keyword.note:
        hint = f"write '{keyword.alias_of}' instead" if keyword.alias_of else ""
        diagnostics.add(Severity.WARNING, statement.position(), keyword.note, hint, keyword.name)
    if keyword.prerequisite is not None and not _check_prerequisite(keyword, fields, statement):
        return
    if keyword.repeat is Repeat.JOIN and keyword.argument.block is not None and keyword.key in fields:
        evaluate(statement.block or [], fields[keyword.key])  # a repeated block continues the first
        return
    default = default_of(fields.block, keyword) if keyword.resets else None
    cursor = Cursor(statement, diagnostics, "" if default is None else f"{default:g}")
    diagnostics_before = diagnostics.added
    try:
        value = keyword.argument.read(cursor)
    except Rejected:  # the cursor has recorded the reason
        if not keyword.resets:
            return
        value = default
    else:
        if cursor.position < len(statement.args) or (statement.block is not None and not keyword.argument.takes_block):
            _report_extra_arguments(keyword, cursor)
    if keyword.support is not SupportLevel.SUPPORTED:  # the argument was still parsed, so that an invalid one is reported
        _report_unsupported(keyword, value, cursor, fields)
        return
    _store(fields, keyword, value, cursor)
    # Only cache values without a diagnostic. ``added`` also counts the diagnostics beyond the list's limit.
    if len(statement.args) == 1 and diagnostics.added == diagnostics_before:
        _cache_value(keyword, statement.args[0], value)


def _cache_value(keyword: Keyword[Any], word: str, value: Any) -> None:
    quotes = any(character in word for character in "'\"\\")  # their meaning depends on whether the word is quoted
    if type(word) is str and not quotes and len(keyword.value_cache) < MAX_CACHED and keyword.cacheable:
        keyword.value_cache[word] = value


def _store(fields: Fields, keyword: Keyword[Any], value: Any, cursor: Cursor) -> None:
    """Store a value according to the keyword's repeat policy, and record its statement for later diagnostics."""
    key, repeat = keyword.key, keyword.repeat
    if repeat is Repeat.EACH:
        fields.setdefault(key, []).append(value)
    elif key not in fields:
        fields[key] = value
    elif keyword.merge is not None:
        fields[key] = keyword.merge(fields[key], value, cursor)
    elif repeat is Repeat.JOIN:
        fields[key] = (*fields[key], *value)
    elif repeat is Repeat.FIRST:
        message = f"duplicate '{keyword.name}' is ignored: the first occurrence applies, as in keepalived"
        cursor.report(Severity.WARNING, message, "remove one of the two", word=0)
        return
    else:
        fields[key] = value
    fields.origin[key] = cursor.statement


# -- names after the keyword of a block: ``vrrp_instance VI_1 { … }`` -------------------------------------------------


def read_name(cursor: Cursor, fields: Fields) -> None:
    """Read the name; keepalived ignores any further words."""
    fields["name"] = cursor.word("a name")
    cursor.rest()
    fields.origin["name"] = cursor.statement


def read_single_word_name(cursor: Cursor, fields: Fields) -> None:
    """Read the name of an instance or a group. keepalived ignores the whole block if more words follow."""
    fields["name"] = cursor.word("a name")
    if cursor.has_more():
        message = f"'{' '.join(cursor.rest())}' after the name is ignored; keepalived would ignore the whole block"
        cursor.warn(message, "write one word, or quote the name", word=2)
    fields.origin["name"] = cursor.statement


def name_of(fields: Fields) -> str:
    return str(fields["name"])


# -- diagnostics -------------------------------------------------------------------------------------------------------


def _report_unsupported(keyword: Keyword[Any], value: Any, cursor: Cursor, fields: Fields) -> None:
    if keyword.support is SupportLevel.NO_EFFECT:
        cursor.report(Severity.NOTE, f"'{keyword.name}' has no effect in Relevo: {keyword.reason}", word=0)
    elif keyword.conditional:
        fields[keyword.key], fields.origin[keyword.key] = value, cursor.statement
    else:
        report_missing(keyword, cursor)


def report_missing(keyword: Keyword[Any], cursor: Cursor) -> None:
    """Warn that the function of a keyword is missing."""
    message = f"'{keyword.name}' is not implemented yet: {keyword.reason or 'it is ignored'}"
    cursor.report(Severity.WARNING, message, "see relevo.conf(5) for the support level of each keyword", word=0)


def _check_prerequisite(keyword: Keyword[Any], fields: Fields, statement: Statement) -> bool:
    """Whether the keyword that ``keyword`` needs precedes it; keepalived reads a block from top to bottom."""
    assert keyword.prerequisite is not None
    other, value = keyword.prerequisite
    if other in fields and value in ("", fields[other]):
        return True
    needed = f"{other} {value}".strip()
    message = f"'{keyword.name}' is ignored because it must come after '{needed}', as in keepalived"
    fields.diagnostics.add(Severity.WARNING, statement.position(), message, "move or remove the line", keyword.name)
    return False


def _report_extra_arguments(keyword: Keyword[Any], cursor: Cursor) -> None:
    """Report words and blocks that the keyword did not read: keepalived silently ignores them."""
    statement, diagnostics = cursor.statement, cursor.diagnostics
    if cursor.position < len(statement.args):
        word = statement.args[cursor.position]
        ignored = "the text after the secret" if keyword.secret else f"the text from '{word}' onwards"
        position = statement.position(cursor.position + 1)
        diagnostics.add(Severity.NOTE, position, f"{ignored} on this line is ignored", "", keyword.name)
    if statement.block is not None and not keyword.argument.takes_block:
        # In `weight 3 HTTP_GET { … }`, the block belongs to the ignored words.
        hint = "start the next keyword on a new line" if cursor.position < len(statement.args) else ""
        diagnostics.add(Severity.ERROR, statement.position(), f"'{keyword.name}' takes no block: ignored", hint)
