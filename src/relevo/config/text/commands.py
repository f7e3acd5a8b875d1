r"""Splits the command of a script into the program and its arguments, by keepalived's rules. No shell is involved.

    command_words(r"/bin/check 'a b' c\td")  →  ("/bin/check", "a b", "c<tab>d")

The command is one word of its line (``source``), and is split again by other rules: single quotes group words too, and the
escapes of C work everywhere.
"""

from __future__ import annotations

import re
from typing import Final

from relevo.octets import text_of

_SCRIPT_WORD: Final = r"""(?s)\s*((?:"(?:\\.|[^"\\])*"?|'(?:\\.|[^'\\])*'?|\\.|[^\s"'\\])+)"""
_SCRIPT_PART: Final = r"""(?s)"((?:\\.|[^"\\])*)"?|'((?:\\.|[^'\\])*)'?|((?:\\c.|\\.|[^"'\\])+)"""
_INNER_QUOTES: Final = r"""(?s)'(?:\\.|[^'\\])*'|\\"((?:\\\\\\"|\\[^"]|[^\\])*)\\"|\\."""
"""Group 1 is what stands between two escaped quotes. The alternatives skip single quotes and other escapes."""
_ESCAPES = {"a": "\a", "b": "\b", "E": "\x1b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_ESCAPE: Final = r"(?s)\\([0-7]{1,3}|x[0-9A-Fa-f]{1,2}|c.|.)"


def script_words(text: str, *, escapes: bool = True) -> tuple[str, ...]:
    """Split a command as keepalived does for scripts: both kinds of quotes group words, and C escapes work in both.

    Without ``escapes`` they stay as they are written, for a word that is split again.
    """
    return tuple(_unquote(match.group(1), escapes) for match in re.finditer(_SCRIPT_WORD, text))


def command_words(command: str) -> tuple[str, ...]:
    r"""Split a command that stood in quotes, where ``\"`` is the only way to write the inner ones: ``"sh -c \"a b\""``.

    keepalived 2.2.7 takes a pair of them for quotes. In single quotes, and alone, ``\"`` is a character, as its manual says.
    """
    argv = script_words(re.sub(_INNER_QUOTES, _inner_quotes, command) if '\\"' in command else command)
    return tuple(word.partition("\0")[0] for word in argv)  # a NUL, written as \0, ends an argument of execve(2)


def unlike_keepalived(command: str) -> str:
    """Return what keepalived makes of a command that it splits otherwise; nothing for all others."""
    if "'" in command and "'" in re.sub(_INNER_QUOTES, "", command):
        return "a single quote is never closed: the argument ends with the command; keepalived drops the script"
    return "'\\ ' is a blank in the argument; keepalived 2.2.7 ends the argument there" if "\\ " in command else ""


def _inner_quotes(match: re.Match[str]) -> str:
    return match[0] if match[1] is None else '"' + match[1].replace(r"\\\"", r"\"") + '"'


def _unquote(word: str, escapes: bool) -> str:
    parts = map("".join, re.findall(_SCRIPT_PART, word))  # at most one of the three groups is not empty
    return "".join(re.sub(_ESCAPE, _escape, part) if escapes else part for part in parts)


def _escape(match: re.Match[str]) -> str:
    # As in C, a numeric escape is a byte: two of them may form one UTF-8 character.
    body = match.group(1)
    if body[0] in "01234567":
        return text_of(bytes((int(body, 8) & 0xFF,)))
    if body[0] == "x" and len(body) > 1:
        return text_of(bytes((int(body[1:], 16),)))
    if body[0] == "c" and len(body) > 1:
        return chr(ord(body[1]) & 0x1F)
    return _ESCAPES.get(body, body)
