"""The words of a command line, as the original has popt read them.

Letters may stand in one word, and the last may have its argument there too: ``-Ln``, ``-t192.0.2.1:80``. Long names may have it
behind ``=``. Words that are neither options nor their arguments are kept for the end, wherever they stand.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from relevo.compat.ipvsadm.options import COMMAND_LETTERS, COMMAND_WORDS, LETTERS, OPTIONS, REFUSED, Argument, Usage

TRY_HELP: Final = "Try `ipvsadm -h' or 'ipvsadm --help' for more information."


class Words:
    """Words to read: first the ``command``, then each ``option``. ``others`` are neither."""

    def __init__(self, words: Sequence[str]) -> None:
        self._words = list(words)
        self._word = ""  # one such as -Ln: a message names all of it, whichever letter is wrong
        self._letters = ""  # what is left of it
        self.others: list[str] = []

    def command(self) -> str:
        """Return the command, which must be the first option."""
        while self._words and not (self._words[0].startswith("-") and len(self._words[0]) > 1):
            self.others.append(self._words.pop(0))
        word = self.next_word()
        if word.startswith("--"):
            name, _, value = word[2:].partition("=")
            command = COMMAND_WORDS.get(name, "")
            if value:
                self._words.insert(0, value)
        else:
            command = COMMAND_LETTERS.get(word[1], "")
            self._word, self._letters = word, word[2:]
        if not command:
            raise Usage(TRY_HELP, REFUSED)
        return command

    def next_word(self) -> str:
        """Return the next word, whatever it looks like; ``Usage`` if there is none."""
        if not self._words:
            raise Usage(TRY_HELP, REFUSED)
        return self._words.pop(0)

    def option(self) -> tuple[str, str] | None:
        """Return the next option and its argument, ``None`` at the end."""
        while not self._letters:
            if not self._words:
                return None
            word = self._words.pop(0)
            if word.startswith("--") and len(word) > 2:
                return self._long(word)
            if word.startswith("-") and len(word) > 1:
                self._word, self._letters = word, word[1:]
            else:
                self.others.append(word)
        letter, self._letters = self._letters[0], self._letters[1:]
        if letter in COMMAND_LETTERS:
            raise Usage(f"invalid option `{self._word}'")
        name = LETTERS.get(letter)
        if name is None:
            raise Usage(f"{self._word}: unknown option", REFUSED)
        if OPTIONS[name].argument is Argument.NONE:
            return name, ""
        attached, self._letters = self._letters.removeprefix("="), ""
        return name, attached or self._argument(name, self._word)

    def _long(self, word: str) -> tuple[str, str]:
        name, equals, value = word[2:].partition("=")
        if name in COMMAND_WORDS:
            raise Usage(f"invalid option `{word}'")
        if name not in OPTIONS:
            raise Usage(f"{word}: unknown option", REFUSED)
        if OPTIONS[name].argument is Argument.NONE or equals:
            return name, value
        return name, self._argument(name, word)

    def _argument(self, name: str, as_written: str) -> str:
        """Take the next word as the argument of an option. An optional argument, as of ``-p``, must not begin with a dash."""
        if OPTIONS[name].argument is Argument.OPTIONAL:
            return self._words.pop(0) if self._words and not self._words[0].startswith("-") else ""
        if not self._words:
            raise Usage(f"{as_written}: missing argument", REFUSED)
        return self._words.pop(0)
