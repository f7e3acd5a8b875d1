"""Expands the macros of keepalived.conf(5): conditional lines (``@id``), defined names (``$NAME``) and loops (``~SEQ``, ``~LST``).

``Expander.expand`` turns one line of the file into any number of lines::

    $SERVER=real_server 10.0.0.$N 80 { \\
        TCP_CHECK { \\
        } \\
    }
    @lb1 priority 150                  only on the node lb1
    ~SEQ(N, 1, 9) $SERVER              nine servers, of four lines each

Substitution is repeated until no defined name is left; an undefined name stays as it is. Of a definition of several lines the
first is substituted, and the others follow. A definition may refer to itself, so every loop here has a limit. ``definitions``
stores the names, and ``repetitions`` parses the heads of loops.

Large files consist of loops, whose rounds mostly differ in nothing but the number. So a round is tried once with a mark in place
of the number. If it yields plain lines and changes nothing, it is the ``Template`` of the other rounds, which then cost no more
than written lines. A line that stands in the file again and again is copied likewise, until a definition changes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import groupby
from typing import Final

import msgspec

from relevo.config.text.definitions import DEFINITION, Definition, Definitions, name_in, uses
from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.place import How, Place, Step
from relevo.config.text.secrets import masked_line, secret_start
from relevo.config.text.source import MAX_LINE_LENGTH, Line, located_words, without_comment, words

MAX_REPLACED: Final = 1000
"""Substitutions in one line. More mean that a definition refers to itself."""
MAX_SCANNED: Final = 16 * MAX_LINE_LENGTH
"""Characters that the substitutions in one line may scan again: a quarter of a million takes 20 ms."""
MAX_DEPTH: Final = 64
"""How deeply loops and multi-line definitions may nest."""
MAX_LINES: Final = 1_000_000
"""Lines that all macros of a configuration may generate, and rounds of all its loops."""
MAX_STEPS: Final = 8
"""Definitions that a finding lists as the origin of a line."""

SPECIAL: Final = re.compile(r"[$@~]")
"""A line without these characters needs no expansion."""
_CONDITION: Final = r"(?s)@(\^?)([^ \t]*)[ \t]+(.*)"
_NAME_IN_HEAD: Final = r"(?a)@[^ \t]*\$|\$\w+="
"""A condition whose id has a name in it, or a definition. One that a substitution has made gets its names substituted first."""
_MARK: Final = "\0"
"""Stands for the number of a loop in a trial. No text has it: a line with a NUL is refused before it comes here."""
_LOOPS: Final = ("~SEQ", "~LST")
_LOOP_HINTS: Final = {
    "~SEQ": "write ~SEQ(NAME, FIRST, STEP, LAST) …",
    "~LST": "write ~LST(NAME, VALUE, VALUE) … or ~LST({N,M}, {1,2}, …) …",
}


class ExpandedLine(Line):
    """A line after expansion. ``written`` is the line in the file, to which findings point."""

    written: str = ""

    def place(self, word: int | None = None) -> Place:
        """Return the place of a word in the written line; of the whole line if the words cannot be matched up."""
        chain = self.chain
        if not self.written.rstrip().endswith(self.text):
            chain = (Step(How.BECOMES, self.file, self.number, masked_line(self.text)), *chain)
        written, expanded = located_words(self.written), located_words(self.text)
        skipped = len(written) - len(expanded)  # the words of an @id prefix
        words_match = skipped == 0 or (skipped > 0 and words(self.written)[skipped:] == words(self.text))
        if word is not None and written and words_match:
            _, column, length = written[min(word + skipped, len(written) - 1)]
            return Place(self.file, self.number, column, length, chain)
        bare = self.written.strip()
        return Place(self.file, self.number, self.written.find(bare) + 1, max(1, len(bare)), chain)


class Copied(msgspec.Struct, frozen=True, gc=False):
    """Consecutive plain lines that a ``written`` line has produced, and for each the definitions through which it came."""

    written: Line
    texts: Sequence[str]
    chains: list[tuple[Step, ...]]


class Template(msgspec.Struct, frozen=True):
    """The plain lines to which a text expands every time. ``rounds`` counts those of the loops in it."""

    texts: list[str]
    chains: list[tuple[Step, ...]]
    rounds: int


class Origin(msgspec.Struct, frozen=True, gc=False):
    """Where a text stems from: the written ``line`` of a file in ``folder``, through the includes and definitions in ``chain``."""

    line: Line
    folder: str
    chain: tuple[Step, ...]
    depth: int = 0
    """The loops and multi-line definitions around the text."""

    def through(self, definition: Definition) -> Origin:
        """Return the origin of the text after ``definition`` is substituted in it."""
        if not definition.file:
            return self
        return Origin(self.line, self.folder, _with_step(self.chain, definition.file, definition.number), self.depth)

    def deeper(self) -> Origin:
        """Return the origin of the body of a loop, or of the further lines of a definition."""
        return Origin(self.line, self.folder, self.chain, self.depth + 1)


class Expander:
    """Expands the lines of a configuration in order. ``node`` is the id that conditions are compared with."""

    def __init__(self, node: str, definitions: Definitions, findings: Findings) -> None:
        self._node = node
        self._definitions = definitions
        self._findings = findings
        self._generated = 0  # lines, for ``MAX_LINES``
        self._rounds = 0  # likewise: a round need not generate a line
        self._stopped = False  # a limit was exceeded: all further lines are dropped
        self._reported: set[str] = set()  # undefined names that already have a finding
        self._uncopyable: set[str] = set()  # bodies of loops that have no template: an outer loop asks again and again
        self._seen: set[tuple[str, str]] = set()  # files and texts of written lines, since a definition has changed
        self._templates: dict[tuple[str, str], Template | None] = {}  # of those that came again

    def expand(self, line: Line, folder: str) -> Iterator[Line | Copied]:
        """Yield the lines to which ``line`` expands. ``folder`` is that of its file."""
        text = without_comment(line.text)
        if self._definitions.collecting:
            if text or not line.text.strip():  # an empty line ends the definition; a line with only a comment does not
                self._definitions.collect(text)
        elif text and not self._stopped:
            key, origin = (line.file, text), Origin(line, folder, line.chain)
            if key in self._seen and key not in self._templates:
                self._templates[key] = self._template(text, origin, self._definitions)
            self._seen.add(key)
            template = self._templates.get(key)
            if template is None:
                yield from self._expand(text, origin)
            elif template.texts and self._may_generate(len(template.texts), line):
                yield Copied(line, template.texts, template.chains)

    def forget_lines(self) -> None:
        """Drop the templates of written lines, because the same text may have another expansion or chain from here on."""
        self._seen.clear()
        self._templates.clear()

    # -- one text ----------------------------------------------------------------------------------------------

    def _expand(self, text: str, origin: Origin) -> Iterator[Line | Copied]:
        if origin.depth > MAX_DEPTH:
            self._abort(origin.line, f"definitions and repetitions stand more than {MAX_DEPTH} deep in one another")
        if self._stopped:
            return
        result, substitutions = self._substitute(text, origin)
        if substitutions:
            _, origin = substitutions[-1]
        if result.startswith(_LOOPS):
            yield from self._repeat(result, origin)
        elif result == text and origin.depth == 0:  # it is as it was written
            self._note_undefined(origin.line)
            yield origin.line
        elif result and self._is_within_limits(result, origin.line):
            self._register_secrets(result, [definition for definition, _ in substitutions])
            written = origin.line
            expanded = ExpandedLine(written.file, written.number, result, origin.chain, written.text)
            self._note_undefined(expanded)
            yield expanded
        for definition, its_origin in reversed(substitutions):  # a later one stands in the first line of an earlier one
            if len(definition.lines) > 1:
                yield from self._follow(definition.lines[1:], its_origin.deeper())

    def _substitute(self, text: str, origin: Origin) -> tuple[str, list[tuple[Definition, Origin]]]:
        """Substitute names until the text is a loop or has none left; it is empty if nothing of it is for the parser.

        Return it with the definitions that were used, each with the origin that it led to.
        """
        substitutions: list[tuple[Definition, Origin]] = []
        scanned = 0
        # Each round substitutes one name. The result may be a condition, a definition or a loop, so it is examined again.
        while True:
            scanned += len(text)
            names_first = substitutions and text.startswith(("@", "$")) and re.match(_NAME_IN_HEAD, text)
            use = self._definitions.first_use(text, origin.folder) if names_first else None
            if use is None:
                text = self._apply_conditions(text)
                if text.startswith("$") and (defined := re.match(DEFINITION, text)):
                    self.forget_lines()
                    self._definitions.define(defined[1], text[defined.end() :], origin.line)
                    return "", substitutions
                use = None if text.startswith(_LOOPS) else self._definitions.first_use(text, origin.folder)
            if use is None:
                return text, substitutions
            if len(substitutions) >= MAX_REPLACED or len(text) > MAX_LINE_LENGTH or scanned > MAX_SCANNED:
                self._abort(origin.line, f"the line does not come to an end: ${name_in(use.match)} probably contains itself")
                return "", []
            text, origin = without_comment(use.substituted()), origin.through(use.definition)
            substitutions.append((use.definition, origin))

    def _apply_conditions(self, text: str) -> str:
        """Strip the leading ``@id`` and ``@^id`` conditions; return an empty string if one excludes this node."""
        while text.startswith("@"):
            match = re.match(_CONDITION, text)
            if match is None:
                return ""
            negated, node, rest = match.groups()
            if _MARK in node:  # the id depends on the round: the ``@`` stays, so that the trial fails
                break
            is_this_node = bool(node) and node == self._node
            if is_this_node == bool(negated):
                return ""
            text = rest
        return text

    def _follow(self, lines: tuple[str, ...], origin: Origin) -> Iterator[Line | Copied]:
        """Yield the expansion of the further ``lines`` of a definition. Most need none, and are passed on together."""
        for are_plain, texts in _stretches(lines):
            if not are_plain:
                for text in texts:
                    yield from self._expand(text, origin)
            elif self._may_generate(len(texts), origin.line):
                yield Copied(origin.line, texts, [origin.chain] * len(texts))

    def _register_secrets(self, text: str, used: list[Definition]) -> None:
        """Have the secret of an expanded line masked, also in the definitions that it came from."""
        if secret := text[secret_start(text) :]:
            self._findings.secrets.update(map(str, words(secret)[:1] or [secret]))
            self._findings.secrets.update(part for definition in used for part in definition.lines if part and part in secret)

    def _note_undefined(self, line: Line) -> None:
        """Report each undefined name once. A line with a secret is skipped, because the name may be part of the secret."""
        if "$" not in line.text or secret_start(line.text) < len(line.text):
            return
        for match in uses().finditer(line.text.rstrip()):
            name = name_in(match)
            if name not in self._reported:
                self._reported.add(name)
                place = Place(line.file, line.number, match.start() + 1, len(match[0]), line.chain)
                message = f"${name} is not defined: it is taken as it is written, as in keepalived"
                hint = f"define it above: ${name}=…"
                self._findings.add(Severity.NOTE, line.place() if isinstance(line, ExpandedLine) else place, message, hint)

    # -- loops -------------------------------------------------------------------------------------------------

    def _repeat(self, text: str, origin: Origin) -> Iterator[Line | Copied]:
        from relevo.config.text.repetitions import listed, sequence  # imported late: few files have loops

        keyword = text[:4]
        loop = sequence(text, lambda limits: self._limits(limits, origin.folder)) if keyword == "~SEQ" else listed(text)
        if loop is None:
            message = f"invalid {keyword}: the line is ignored"
            self._findings.add(Severity.ERROR, origin.line.place(), message, _LOOP_HINTS[keyword], keyword)
            return
        self.forget_lines()
        self._count_rounds(loop.rounds, origin.line)  # beforehand: a refusal need not take the time of a million lines
        # A number cannot turn a line into something else, as a value of ``~LST`` can. Finding the template costs one round.
        may_copy = keyword == "~SEQ" and loop.rounds > 2
        inside, mark = origin.deeper(), f"{_MARK}{origin.depth}{_MARK}"
        for values in loop.values:
            if self._stopped:
                return
            for name, value in zip(loop.names, values, strict=True):
                self._definitions.assign(name, value)
            yield from self._expand(loop.body, inside)
            if may_copy and loop.body not in self._uncopyable and not self._stopped:
                # Where the number would be part of a name or the limit of a loop, its mark leaves a ``$`` or a finding.
                marked = self._definitions.for_trial()
                marked.assign(loop.names[0], mark)
                if template := self._template(loop.body, inside, marked):
                    numbers = [number for (number,) in loop.values]  # those of the remaining rounds
                    self._definitions.assign(loop.names[0], numbers[-1])
                    yield from self._copies(template, mark, numbers, origin.line)
                    return
                self._uncopyable.add(loop.body)

    def _limits(self, text: str, folder: str) -> str:
        """Substitute the names in the numbers of a ``~SEQ``, such as the variable of an outer loop."""
        for _ in range(MAX_DEPTH):
            use = self._definitions.first_use(text, folder)
            if use is None or len(use.definition.lines) > 1:
                break
            text = use.substituted()
        return text

    # -- copies ------------------------------------------------------------------------------------------------

    def _template(self, text: str, origin: Origin, definitions: Definitions) -> Template | None:
        """Have another expander try ``text``; return ``None`` unless it yields plain lines, and does nothing else."""
        trial = Expander(self._node, definitions.for_trial(), Findings())
        trial._uncopyable = self._uncopyable
        texts: list[str] = []
        chains: list[tuple[Step, ...]] = []
        for part in trial._expand(text, origin):
            if isinstance(part, Copied):
                texts += part.texts
                chains += part.chains
            elif _is_plain(part.text):
                texts.append(part.text)
                chains.append(part.chain)
            else:
                return None
        return Template(texts, chains, trial._rounds) if trial._definitions.is_untouched() and not trial._findings.added else None

    def _copies(self, template: Template, mark: str, numbers: list[str], line: Line) -> Iterator[Copied]:
        self._count_rounds(template.rounds * len(numbers), line)
        if template.texts and self._may_generate(len(template.texts) * len(numbers), line):
            texts = [text.replace(mark, number) for number in numbers for text in template.texts]
            yield Copied(line, texts, template.chains * len(numbers))

    # -- limits ------------------------------------------------------------------------------------------------

    def _is_within_limits(self, text: str, line: Line) -> bool:
        if len(text) > MAX_LINE_LENGTH:
            self._abort(line, f"the line has {len(text)} characters after its definitions are replaced")
        return self._may_generate(1, line)

    def _may_generate(self, count: int, line: Line) -> bool:
        self._generated += count
        if self._generated > MAX_LINES:
            self._abort(line, f"definitions and repetitions make more than {MAX_LINES} lines")
        return not self._stopped

    def _count_rounds(self, rounds: int, line: Line) -> None:
        self._rounds += rounds
        if self._rounds > MAX_LINES:
            self._abort(line, f"definitions and repetitions make more than {MAX_LINES} lines")

    def _abort(self, line: Line, why: str) -> None:
        if not self._stopped:
            self._stopped = True
            hint = "look at the definitions that it uses"
            self._findings.add(Severity.FATAL, line.place(), f"{why}: the rest is left out", hint)


def _is_plain(text: str) -> bool:
    """Whether a line is without macro, secret and include."""
    return not SPECIAL.search(text) and secret_start(text) == len(text) and "include" not in text


@lru_cache(maxsize=64)  # a loop uses the same definitions in every round
def _stretches(lines: tuple[str, ...]) -> list[tuple[bool, tuple[str, ...]]]:
    """Group consecutive lines by whether they are plain."""
    return [(are_plain, tuple(texts)) for are_plain, texts in groupby(lines, _is_plain)]


@lru_cache(maxsize=64)  # likewise
def _with_step(chain: tuple[Step, ...], file: str, number: int) -> tuple[Step, ...]:
    step = Step(How.EXPANDED, file, number)
    if step in chain or sum(earlier.how is How.EXPANDED for earlier in chain) >= MAX_STEPS:
        return chain
    return (step, *chain)
