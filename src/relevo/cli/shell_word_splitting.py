"""Completion for bash and fish, because click's own support splits addresses. It is imported only for completion requests.

bash splits words at colons (``COMP_WORDBREAKS``), so ``192.0.2.80:80`` is three words, of which it replaces only the last. This
module parses the line itself, and returns only the text after the last colon.
"""

from __future__ import annotations

import os
import re
import shlex
from typing import Final

from click.shell_completion import BashComplete, CompletionItem, FishComplete, add_completion_class

_PIECE: Final = re.compile(r"""\\.?|'[^']*'|"(?:\\.|[^"\\])*"|['"].*|.""", re.DOTALL)
"""One character, with its backslash if any, or a quoted string, which may be unterminated at the end of the line."""
_SPECIAL: Final = re.compile(r"[^\w./:,@%+=\[\]-]")
"""Characters that need a backslash. The brackets of an IPv6 address do not: a glob that matches no file is left as it is."""


class Bash(BashComplete):
    """Splits the line up to the cursor into words. click calls ``get_completion_args``, then ``format_completion``."""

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
    _fixed_prefix = ""
    """The beginning of the last word, which bash does not replace."""
    _quoted = False
    """Whether the cursor is inside quotes, which bash closes."""

    def get_completion_args(self) -> tuple[list[str], str]:
        """Return the complete arguments before the cursor, and the word that is being typed."""
        breaks = set(os.environ.get("COMP_WORDBREAKS", "")) & set(":=,")
        words = [""]
        for piece in _PIECE.findall(os.environ["COMP_LINE"].lstrip()):
            if piece.isspace():
                if words[-1]:
                    words.append("")
                self._fixed_prefix = ""
            else:
                words[-1] += self._unquoted(piece, word_so_far=words[-1])
                if piece in breaks:
                    self._fixed_prefix = words[-1]
        # click completes the value of an option without its name.
        self._fixed_prefix = re.sub(r"^--[\w-]+=", "", self._fixed_prefix)
        return words[1:-1], words[-1]

    def _unquoted(self, piece: str, word_so_far: str) -> str:
        """Remove the quotes or the backslash from a piece. After an open quote, bash replaces only the quoted text."""
        try:
            return "".join(shlex.split(piece))
        except ValueError:  # the line ends within quotes, or after a backslash
            self._quoted = not piece.startswith("\\")
            if self._quoted:
                self._fixed_prefix = word_so_far
            return piece[1:]

    def format_completion(self, item: CompletionItem) -> str:
        """Return the type of an item and the text that bash inserts."""
        text = str(item.value).removeprefix(self._fixed_prefix)
        escaped = text if self._quoted or "COMP_LINE" not in os.environ else _SPECIAL.sub(r"\\\g<0>", text)
        return f"{item.type},{escaped}"


class Fish(FishComplete):
    """Preserves the commas in a list of servers."""

    source_template = FishComplete.source_template.replace('string split ","', 'string split --max 1 ","')


def register() -> None:
    """Replace click's own classes for bash and fish."""
    add_completion_class(Bash)
    add_completion_class(Fish)
