r"""Splits the command of a script into the program and its arguments, by keepalived's rules. No shell is involved.

    command_words(r"/bin/check 'a b' c\td")  →  ("/bin/check", "a b", "c<tab>d")

The parser has read the whole command as one word of its line. This module splits that word again, by other rules: single quotes
group words too, and the escapes of C work inside and outside of quotes. A quote that is never closed ends with the command.
"""

from __future__ import annotations

import re
from typing import Final

from relevo.non_utf8 import decode_lossless

# The patterns are compiled on first use: most files have no script.
_IN_DOUBLE: Final = r'(?:\\.|[^"\\])*'
_IN_SINGLE: Final = r"(?:\\.|[^'\\])*"
_WORD: Final = rf"""(?sx) (?: "{_IN_DOUBLE}"? | '{_IN_SINGLE}'? | \\. | [^\s"'\\] )+"""
_PART_OF_WORD: Final = rf"""(?sx) "(?P<double>{_IN_DOUBLE})"? | '(?P<single>{_IN_SINGLE})'? | (?P<bare>(?:\\c.|\\.|[^"'\\])+)"""
_ESCAPED_QUOTES: Final = rf"""(?sx)
      '{_IN_SINGLE}'                                  # skipped: an escaped quote in single quotes is a character
    | \\" (?P<inner>(?:\\\\\\"|\\[^"]|[^\\])*) \\"    # a pair of escaped quotes, and the text between them
    | \\.                                             # skipped: any other escape
    """
_ESCAPE: Final = r"(?sx) \\ (?: (?P<octal>[0-7]{1,3}) | x(?P<hex>[0-9A-Fa-f]{1,2}) | c(?P<control>.) | (?P<other>.) )"
_QUOTED: Final = rf"""(?sx) "{_IN_DOUBLE}"? | '{_IN_SINGLE}'? | \\."""
_OPERATOR: Final = r"""(?x)
      && | \|\| | \$\( | `
    | ^\| | \|$ | \|(?=(?:/\S*/)?(?:e?grep|wc|awk|sed|cut|head|tail|jq|tee|logger)$)   # inside a word, | is common in patterns
    | ;$ | ^&$
    | ^[0-9&]?>>?(?!=) | >>?(?=/) | ^<(?=/|$)
    """
_DELIMITER_OPTION: Final = r"(?:\S*/)?(?:cut|g?awk|sort) (?:.* )?-[dFt] ?[|;]"
"""A command up to a field delimiter that looks like an operator."""
_OWN_OPERATORS: Final = {"test": "< >", "[": "< >", "expr": "< > | &", "find": ";"}
"""Programs that take some operators as arguments."""
_WRAPPERS: Final = ("env", "nice", "runuser", "sshpass", "sudo", "timeout")
"""Programs whose arguments include another command."""
_LETTER_ESCAPES: Final = {"a": "\a", "b": "\b", "E": "\x1b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}


def script_words(text: str, *, escapes: bool = True) -> tuple[str, ...]:
    """Split a text into words, and remove their quotes. ``escapes=False`` leaves escapes as they are, for a second splitting."""
    return tuple(_unquoted(word, escapes=escapes) for word in re.findall(_WORD, text))


def command_words(command: str) -> tuple[str, ...]:
    r"""Split a command that was quoted, where ``\"`` is the only way to write the inner ones: ``"sh -c \"a b\""``.

    keepalived 2.2.7 treats a pair of them as quotes. In single quotes, and alone, ``\"`` is a character, as documented.
    """
    if '\\"' in command:
        command = re.sub(_ESCAPED_QUOTES, _as_plain_quotes, command)
    return tuple(word.partition("\0")[0] for word in script_words(command))  # a NUL, written as \0, ends an argument of execve(2)


def keepalived_difference(command: str) -> str:
    """Return a message if keepalived splits the command differently; else an empty string."""
    if "'" in command and "'" in re.sub(_ESCAPED_QUOTES, "", command):
        return (
            "a single quote is never closed: the argument extends to the end of the command; keepalived would ignore the script"
        )
    if "\\ " in command:
        return "'\\ ' is a space inside the argument; keepalived 2.2.7 ends the argument there"
    return ""


def shell_operator(command: str) -> str:
    """Return the first operator, such as ``|``, that a shell would interpret and that is probably not meant as an argument."""
    accepted: list[str] = []
    words = re.findall(_WORD, re.sub(_ESCAPED_QUOTES, _as_plain_quotes, command))
    for number, word in enumerate(words):
        may_be_program = number == 0 or words[0].rpartition("/")[2] in _WRAPPERS
        unquoted, program = re.sub(_QUOTED, "_", word), word.rpartition("/")[2] if may_be_program else ""
        if program == "ssh":  # the remote shell interprets the rest
            break
        is_redirection = number == 0 and word[0] in "<>"  # Relevo executes a leading redirection itself
        operator = None if is_redirection else re.search(_OPERATOR, unquoted)
        if operator and operator[0] not in accepted and not re.fullmatch(_DELIMITER_OPTION, " ".join(words[: number + 1])):
            return operator[0]
        accepted += _OWN_OPERATORS.get(program, "").split()
    return ""


def _as_plain_quotes(match: re.Match[str]) -> str:
    """Remove one level of escaping from a pair of escaped quotes, and from the quotes between them."""
    if match["inner"] is None:
        return match[0]
    inner = match["inner"].replace(r"\\\"", r"\"")
    return f'"{inner}"'


def _unquoted(word: str, *, escapes: bool) -> str:
    parts = (part["double"] or part["single"] or part["bare"] or "" for part in re.finditer(_PART_OF_WORD, word))
    return "".join(unescape(part) if escapes else part for part in parts)


def unescape(text: str) -> str:
    """Replace the escapes of C with their characters."""
    return re.sub(_ESCAPE, _unescaped, text)


def _unescaped(escape: re.Match[str]) -> str:
    # As in C, a numeric escape is a byte: two of them may form one UTF-8 character.
    if escape["octal"]:
        return decode_lossless(bytes((int(escape["octal"], 8) & 0xFF,)))
    if escape["hex"]:
        return decode_lossless(bytes((int(escape["hex"], 16),)))
    if escape["control"]:  # \cA is Ctrl-A
        return chr(ord(escape["control"]) & 0x1F)
    return _LETTER_ESCAPES.get(escape["other"], escape["other"])
