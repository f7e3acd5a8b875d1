"""Completion in bash and fish, where click's own takes an address apart. It is loaded only when a shell asks.

bash splits its words at colons (``COMP_WORDBREAKS``), so that ``192.0.2.80:80`` is three of them, and replaces only the last.
Here the line itself is read, and the shell gets what follows the last colon.
"""

from __future__ import annotations

import os
import re
import shlex
from typing import Final

from click.shell_completion import BashComplete, CompletionItem, FishComplete, add_completion_class

_PIECE: Final = re.compile(r"""\\.?|'[^']*'|"(?:\\.|[^"\\])*"|['"].*|.""", re.DOTALL)
"""A character, with its backslash if it has one, or a quotation, which may be open at the end of the line."""
_SPECIAL: Final = re.compile(r"[^\w./:,@%+=\[\]-]")
"""What needs a backslash. The brackets of an IPv6 address do not: a pattern that matches no file stays as it is."""


class Bash(BashComplete):
    """Reads the line up to the cursor."""

    source_template = """\
%(complete_func)s() {
    local kind value
    COMPREPLY=()
    while IFS=, read -r kind value; do
        case $kind in
            dir) compopt -o dirnames ;;
            file) compopt -o default ;;
            plain) COMPREPLY+=("$value") ;;
        esac
    done < <(env COMP_LINE="${COMP_LINE:0:COMP_POINT}" COMP_WORDBREAKS="$COMP_WORDBREAKS" %(complete_var)s=bash_complete "$1")
}
complete -o nosort -F %(complete_func)s %(prog_name)s
"""
    _kept = ""
    """The beginning of the last word, which bash does not replace."""
    _quoted = False
    """Whether the cursor is inside quotes, which bash closes."""

    def get_completion_args(self) -> tuple[list[str], str]:
        """Return the words before the last one, and that."""
        if "COMP_LINE" not in os.environ:  # a shell that still has the function of a former release
            return super().get_completion_args()
        breaks = set(os.environ.get("COMP_WORDBREAKS", "")) & set(":=,")
        words = [""]
        for piece in _PIECE.findall(os.environ["COMP_LINE"].lstrip()):
            if piece.isspace():
                words += [""] if words[-1] else []
                self._kept = ""
                continue
            try:
                words[-1] += "".join(shlex.split(piece))
            except ValueError:  # a quote or a backslash that waits for more
                self._quoted = piece[0] != "\\"
                self._kept = words[-1] if self._quoted else self._kept
                words[-1] += piece[1:]
            if piece in breaks:
                self._kept = words[-1]
        self._kept = re.sub(r"^--[\w-]+=", "", self._kept)  # click completes the value of an option without its name
        return words[1:-1], words[-1]

    def format_completion(self, item: CompletionItem) -> str:
        """Return the kind of an item, and the text that bash puts into the line."""
        text = str(item.value).removeprefix(self._kept)
        escaped = text if self._quoted or "COMP_LINE" not in os.environ else _SPECIAL.sub(r"\\\g<0>", text)
        return f"{item.type},{escaped}"


class Fish(FishComplete):
    """Keeps the commas between several servers."""

    source_template = FishComplete.source_template.replace('string split ","', 'string split --max 1 ","')


def register() -> None:
    """Have click use these."""
    add_completion_class(Bash)
    add_completion_class(Fish)
