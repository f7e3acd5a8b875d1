"""Reports characters that make a line mean something else than it seems to: editors and web pages leave them in files.

These are byte-order marks, no-break spaces, curly quotes, bytes of another encoding, control characters, and a quote without its
partner. Where a character is replaced, one other takes its place, so that findings still point at the columns of the file.
"""

from __future__ import annotations

from typing import Final

from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.place import Place, Step
from relevo.config.text.secrets import secret_start
from relevo.config.text.source import Line, control_characters, located_words, odd_blanks, open_quote
from relevo.octets import MARK, has_foreign

_CURLY_QUOTES: Final = frozenset("\u201c\u201d\u201e\u2018\u2019\u201a")
_REPLACEMENT: Final = "\N{REPLACEMENT CHARACTER}"


def without_marks(lines: list[str], file: str, chain: tuple[Step, ...], findings: Findings) -> list[str]:
    """Return a copy of ``lines`` with a blank for each byte-order mark. Concatenated files have such marks in the middle."""
    cleaned = list(lines)
    for number, line in enumerate(lines, 1):
        if line.startswith(MARK):
            cleaned[number - 1] = f" {line[1:]}"
            message = "the file has a byte-order mark here: keepalived misreads what is behind it"
            findings.add(Severity.NOTE, Place(file, number, chain=chain), message, "save it as UTF-8 without a mark")
    return cleaned


def checked(line: Line, findings: Findings) -> Line:
    """Report the suspicious characters of a line. Return the line itself, or a new one if it has control characters."""
    if not line.text.isascii():
        _check_blanks(line, findings)
        _check_encoding(line, findings)
        _check_curly_quotes(line, findings)
    # Control characters could steer a terminal, or end a line of a protocol. A secret keeps them, as it is never shown.
    columns = control_characters(line.text)
    if columns and secret_start(line.text) == len(line.text):
        line = _with_replacements(line, columns, findings)
    if '"' in line.text and (column := open_quote(line.text)):
        findings.add(Severity.WARNING, _at(line, column), "quote is never closed", 'add the closing "')
    return line


def _check_blanks(line: Line, findings: Findings) -> None:
    blanks = odd_blanks(line.text)
    if blanks:
        import unicodedata  # imported late: few files have such a blank

        column, character = blanks[0]
        name = unicodedata.name(character, "an odd blank").lower()
        message = f"U+{ord(character):04X} ({name}) is taken for a blank; keepalived takes it for part of a word"
        findings.add(Severity.WARNING, _at(line, column), message, "write an ordinary blank")


def _check_encoding(line: Line, findings: Findings) -> None:
    if not has_foreign(line.text):
        return
    words = [word for word, _, _ in located_words(line.text)]
    index = next((index for index, word in enumerate(words) if has_foreign(word)), None)
    if index is not None:  # otherwise the bytes are in a comment
        message = f"'{words[0]}' has a byte that is no UTF-8: it is used as it is written, as by keepalived"
        hint = "keep the files of all nodes in one encoding: in another one the same letter is another byte"
        findings.add(Severity.NOTE, line.place(index), message, hint)


def _check_curly_quotes(line: Line, findings: Findings) -> None:
    for word, column, _ in located_words(line.text):
        if word[:1] in _CURLY_QUOTES:
            message = f'{word[0]} is a part of the word, in keepalived too: only " groups words'
            findings.add(Severity.NOTE, _at(line, column), message, 'write "')
            return


def _with_replacements(line: Line, columns: list[int], findings: Findings) -> Line:
    characters = list(line.text)
    message = f"control character \\x{ord(characters[columns[0] - 1]):02x} in a word: {_REPLACEMENT} is used"
    findings.add(Severity.WARNING, _at(line, columns[0]), message, "remove it")
    for column in columns:
        characters[column - 1] = _REPLACEMENT
    return Line(line.file, line.number, "".join(characters), line.chain)


def _at(line: Line, column: int) -> Place:
    return Place(line.file, line.number, column, chain=line.chain)
