"""The layout of a configuration file: indentation and blanks. Words, comments and the order of lines stay.

::

    vrrp_instance VI_1              vrrp_instance VI_1 {
    {                      ───▶         state MASTER
      state  MASTER                 }
      }

The meaning is the same before and after, and a file that has the layout is left as it is.
"""

from __future__ import annotations

import re
from typing import Final

from relevo.config.text.preprocess import INCLUDES
from relevo.config.text.source import CLOSE, OPEN, Brace, located_words, open_quote, without_comment

INDENT: Final = "    "
_SPECIAL = re.compile(r"[$~@]|\\\s*\Z")
"""In a line that defines, uses, repeats or goes on, blanks may be part of a value."""
_DEFINES = re.compile(r"(?:@\^?\S*[ \t]+)*\$[A-Za-z_]\w*=", re.ASCII)
_CONDITION = re.compile(r"@(\^?)([^\s^]\S*)[ \t]+")
_USE = re.compile(r"\$\{[^}]*\}?")
"""A use of a definition, whose braces open no block."""


def formatted(text: str) -> str:
    """Return ``text`` in the layout: four blanks for each open block, one blank between words, no two empty lines in a row.

    Braces stay on their lines, except that one on a line of its own moves up to the keyword that it belongs to.
    Definitions of several lines are kept as they are written.
    """
    out: list[str] = []
    nesting = _Nesting()
    defining = False  # a definition goes on in this line
    for written in text.removeprefix("\ufeff").split("\n"):
        line, code = _spaced(written), without_comment(written)
        if defining:
            out.append(written if open_quote(written) else written.rstrip())
            defining = code.endswith("\\") or bool(line and not code)  # a line with only a comment does not end it
        elif not line:
            if out and out[-1]:
                out.append("")
        elif _DEFINES.match(code):
            out.append(line)
            defining = code.endswith("\\")
        elif line == "{" and _can_take_brace(out):
            out[-1] += " {"
            nesting.take(line)
        else:
            out.append(INDENT * nesting.take(line) + line)
    joined = "\n".join(out).strip("\n")
    return f"{joined}\n" if joined else ""


class _Nesting:
    """Counts the open blocks for each node: ``@a vrrp_instance A {`` and ``@b vrrp_instance B {`` open one block, not two."""

    def __init__(self) -> None:
        self._depths = {"": 0}  # by id; the empty one stands for the nodes that no line has named yet

    def take(self, line: str) -> int:
        """Return the depth at which a line stands, and count its braces."""
        nodes = list(self._depths)
        if condition := _CONDITION.match(line):
            negated, named = condition.groups()
            self._depths.setdefault(named, self._depths[""])
            nodes = [node for node in self._depths if (node == named) is not bool(negated)]
            line = line[condition.end() :]
        words = [] if _includes(line) else [word for word, _, _ in located_words(_USE.sub("$", line))]
        closing = next((number for number, word in enumerate(words) if word is not CLOSE), len(words))
        indent = max(self._depths[node] for node in nodes) - closing  # braces at its beginning close before it
        for brace in (word for word in words if isinstance(word, Brace)):
            for node in nodes:
                self._depths[node] = max(0, self._depths[node] + (1 if brace is OPEN else -1))
        return max(0, indent)


def _spaced(written: str) -> str:
    """Return a line with one blank between what blanks separate, and its comment in the column where it stands.

    A line with definitions or an open quote keeps its own blanks.
    """
    if open_quote(written):
        return written.lstrip()
    stripped = written.strip()
    if _includes(stripped) or _SPECIAL.search(without_comment(stripped)):
        return stripped
    parts: list[str] = []
    end, former = 1, ""
    for word, column, length in located_words(stripped):
        raw = stripped[column - 1 : column - 1 + length]
        apart = parts and (column > end or isinstance(word, Brace) or isinstance(former, Brace))
        parts.append(f" {raw}" if apart else raw)
        end, former = column + length, word
    code, comment = "".join(parts), stripped[end - 1 :].strip()
    if not code or not comment:
        return code + comment
    # People align comments. In which column one stands behind a tab, their editor knows alone.
    column = 0 if "\t" in stripped else len(stripped) - len(comment)
    return f"{code.ljust(column - 1)} {comment}"


def _includes(line: str) -> bool:
    """Whether a line names a file, in which braces are alternatives."""
    first = line.split(maxsplit=1)[:1]
    return bool(first) and first[0] in INCLUDES


def _can_take_brace(out: list[str]) -> bool:
    """Whether the last line is a keyword whose block may open behind it."""
    former = out[-1] if out else ""
    if not former or _includes(former) or open_quote(former) or _SPECIAL.search(former):
        return False
    return without_comment(former) == former.strip() and not isinstance(located_words(former)[-1][0], Brace)
