"""Lists every warning site in the source, and how it is reported: ``python -m tests.list_warning_sites``.

A warning must be a problem, a log line about a problem, or an incident (``relevo.fsm.reporting``). Any other log line of warning
severity is ``UNTOLD``: it would appear in the log but not in ``relevo status``.
"""

from __future__ import annotations

import ast
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import relevo
from relevo.model.problems import Kind, Mishap

SOURCE: Final = Path(relevo.__file__).parent
UNTOLD: Final = "UNREPORTED"
WAYS: Final = {
    "Hold": "problem, raised",
    "hold_if": "problem, raised",
    "hold_these": "problem, raised",
    "limited": "problem, raised",
    "Condition.of": "problem, derived from state",
    "Symptom": "log line about a problem",
    "Incident": "incident",
    "own_fault": "incident",
}
IMPLIED: Final = {"limited": [Kind.PROCESS_LIMITED], "own_fault": [Mishap.OWN_FAULT]}
MEANS: Final = ("fsm/reporting.py", "node/problem_registry.py", "alerts/journal.py")
"""Modules that build and write the log lines of problems and incidents."""
COMMANDS: Final = ("cli/", "compat/", "lab/", "speakers/exabgp_process.py", "daemon/launch.py")
"""Programs that write to standard error for a user, before the daemon starts or outside it."""


class Place(NamedTuple):
    """A statement that warns, with its reporting mechanism and the kinds that it refers to."""

    at: str
    way: str
    kinds: list[Kind | Mishap]

    def __str__(self) -> str:
        said = (f"{kind}: {kind.sentence if isinstance(kind, Kind) else kind.why_over}" for kind in self.kinds)
        return f"{self.at:<42} {self.way:<30} {' | '.join(said) or 'kind chosen at run time'}"


def places(name: str, text: str) -> Iterator[Place]:
    """Yield the warning sites of a module."""
    tree = ast.parse(text)
    # Configuration diagnostics have their own ``Severity``, and are not log lines.
    logs = "from relevo.severity import" in text
    told: set[ast.AST] = set()
    for node in ast.walk(tree):  # a call comes before its arguments
        if not isinstance(node, ast.Call | ast.Attribute):
            continue
        called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
        if called in WAYS:
            told.update(ast.walk(node))
            yield Place(f"{name}:{node.lineno}", WAYS[called], IMPLIED.get(called) or _kinds(node))
        elif node not in told and _warns(node, called, logs=logs, speaks=name.startswith(COMMANDS)):
            yield Place(f"{name}:{node.lineno}", UNTOLD, [])


def _kinds(call: ast.AST) -> list[Kind | Mishap]:
    names = (ast.unparse(node).split(".") for node in ast.walk(call) if isinstance(node, ast.Attribute))
    return [{"Kind": Kind, "Mishap": Mishap}[name[0]][name[1]] for name in names if name[0] in ("Kind", "Mishap")]


def _warns(node: ast.AST, called: str, *, logs: bool, speaks: bool) -> bool:
    if isinstance(node, ast.Attribute):
        return logs and node.attr in ("WARNING", "ERROR") and ast.unparse(node.value) == "Severity"
    if not isinstance(node, ast.Call):
        return False
    if called == "Log" or called.endswith("log"):
        by_number = any(isinstance(argument, ast.Constant) and isinstance(argument.value, int) for argument in node.args[1:])
        return by_number or "WARNING" in ast.unparse(node.args[0] if node.args else node)
    others = ("warnings.warn", "logging.warning", "logging.error", "sys.stderr.write", "print")
    return (called in others and not speaks) or (logs and called == "Severity")


def everywhere() -> list[Place]:
    """Return the warning sites of the whole source."""
    modules = {str(path.relative_to(SOURCE)): path for path in sorted(SOURCE.rglob("*.py"))}
    # ``build.py`` runs only when the package is built.
    running = {
        name: path for name, path in modules.items() if name not in MEANS and not name.endswith(("build.py", "build_objects.py"))
    }
    return [place for name, path in running.items() for place in places(name, path.read_text(encoding="utf-8"))]


if __name__ == "__main__":
    listed = everywhere()
    counts = ", ".join(f"{count} {way}" for way, count in Counter(place.way for place in listed).most_common())
    sys.stdout.write("\n".join([*map(str, listed), f"{len(listed)} sites: {counts}", ""]))
