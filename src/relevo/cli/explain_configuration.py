"""The parts of ``relevo explain`` that need the compiler: the reference of a keyword, and the timers of a file."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import NoReturn

from msgspec.structs import replace

from relevo.cli.load_config import compile_or_exit
from relevo.cli.output import echo, echo_error, json_of
from relevo.config.language.keyword_reference import Entry
from relevo.config.language.keyword_reference import similar as similar_keywords
from relevo.config.language.registry import SupportLevel
from relevo.errors import UnknownName
from relevo.observe.failover_timing import timers


def exit_unknown(subject: str, problem: str, similar: Sequence[str] = ()) -> NoReturn:
    """Exit with an error for a subject that is neither a keyword nor a running object."""
    suggestions = [*similar, *similar_keywords(subject)]
    hint = f"did you mean {', '.join(suggestions)}?" if suggestions else "see relevo.conf(5) for all keywords"
    echo_error(UnknownName(problem, hint=f"'{subject}' is not a keyword either; {hint}"))
    sys.exit(1)


def explain_keyword(entries: list[Entry], as_json: bool) -> None:
    if as_json:
        echo(json_of(entries))
        return
    identical: dict[Entry, list[Entry]] = {}  # most keywords mean the same in several blocks, and are described once
    for entry in entries:
        identical.setdefault(replace(entry, block="", since=""), []).append(entry)
    echo("\n\n".join(map(_describe_keyword, identical.values())))


def _describe_keyword(entries: list[Entry]) -> str:
    """Describe a keyword whose entry is identical in several blocks."""
    entry = entries[0]
    where = "in " + ", ".join(other.block for other in entries) if entry.block else "outside any block"
    release = f"keepalived {entry.since}" if entry.since else ""
    limits = f"{entry.limits} {entry.unit}".strip()
    rows = [
        ("context", where),
        ("meaning", entry.meaning),
        ("range", limits),
        ("default", entry.default.replace("`", "")),
        ("origin", "Relevo extension" if entry.ours else release),
        ("prefer", entry.instead),
    ]
    if entry.standing is not SupportLevel.SUPPORTED:
        rows.append(("support", f"{entry.standing.value}: {entry.why}" if entry.why else entry.standing.value))
    head = f"{entry.keyword} {entry.syntax}".rstrip()
    return "\n".join([head, *(f"  {name:<9} {text}" for name, text in rows if text)])


def explain_timers(file: str, as_json: bool, config_id: str | None) -> None:
    reactions = timers(compile_or_exit(file, config_id).configuration)
    if as_json:
        echo(json_of(reactions))
        return
    width = max((len(timer.what) for reaction in reactions for timer in reaction.timers), default=0)
    for reaction in reactions:
        echo(reaction.name)
        for timer in reaction.timers:
            echo(f"  {timer.what:<{width}}  within {timer.after_s:7.2f} s = {timer.sum}")
