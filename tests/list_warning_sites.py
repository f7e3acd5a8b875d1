"""Lists every warning site in the source, and how it is reported: ``python -m tests.list_warning_sites``.

A warning must be a problem, a log line about a problem, or an incident (``relevo.fsm.reporting``). Any other log line of warning
severity is ``UNREPORTED``: it would appear in the log but not in ``relevo status``.
"""

from __future__ import annotations

import ast
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import relevo
from relevo.model.problem_kinds import IncidentKind, Kind

SOURCE: Final = Path(relevo.__file__).parent
UNREPORTED: Final = "UNREPORTED"
MECHANISMS: Final = {
    "RaiseProblem": "problem, raised",
    "raise_or_clear": "problem, raised",
    "set_problems": "problem, raised",
    "limited": "problem, raised",
    "_service_problem": "problem, raised",
    "Problem.of": "problem, derived from state",
    "_problem_of": "problem, derived from state",
    "_of_instance": "problem, derived from state",
    "_of_service": "problem, derived from state",
    "ProblemLog": "log line about a problem",
    "Incident": "incident",
    "internal_error": "incident",
}
IMPLIED: Final = {"limited": [Kind.PROCESS_LIMITED], "internal_error": [IncidentKind.INTERNAL_ERROR]}
REPORTING_MODULES: Final = ("fsm/reporting.py", "node/problem_registry.py", "alerts/log_output.py")
"""Modules that build and write the log lines of problems and incidents."""
COMMANDS: Final = ("cli/", "compat/", "lab/", "speakers/exabgp_process.py", "daemon/launch.py")
"""Programs that write to standard error for a user, before the daemon starts or outside it."""


class WarningSite(NamedTuple):
    """A statement that warns, with its reporting mechanism and the kinds that it refers to."""

    at: str
    mechanism: str
    kinds: list[Kind | IncidentKind]

    def __str__(self) -> str:
        descriptions = (f"{kind}: {kind.sentence if isinstance(kind, Kind) else kind.transient_reason}" for kind in self.kinds)
        return f"{self.at:<42} {self.mechanism:<30} {' | '.join(descriptions) or 'kind chosen at run time'}"


def warning_sites(name: str, text: str) -> Iterator[WarningSite]:
    """Yield the warning sites of a module."""
    tree = ast.parse(text)
    # Configuration diagnostics have their own ``Severity``, and are not log lines.
    logs = "from relevo.severity import" in text
    reported: set[ast.AST] = set()
    for node in ast.walk(tree):  # a call comes before its arguments
        if not isinstance(node, ast.Call | ast.Attribute):
            continue
        called = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
        if called in MECHANISMS:
            reported.update(ast.walk(node))
            yield WarningSite(f"{name}:{node.lineno}", MECHANISMS[called], IMPLIED.get(called) or _kinds(node))
        elif node not in reported and _warns(node, called, logs=logs, is_command=name.startswith(COMMANDS)):
            yield WarningSite(f"{name}:{node.lineno}", UNREPORTED, [])


def _kinds(call: ast.AST) -> list[Kind | IncidentKind]:
    names = (ast.unparse(node).split(".") for node in ast.walk(call) if isinstance(node, ast.Attribute))
    return [
        {"Kind": Kind, "IncidentKind": IncidentKind}[name[0]][name[1]] for name in names if name[0] in ("Kind", "IncidentKind")
    ]


def _warns(node: ast.AST, called: str, *, logs: bool, is_command: bool) -> bool:
    if isinstance(node, ast.Attribute):
        return logs and node.attr in ("WARNING", "ERROR") and ast.unparse(node.value) == "Severity"
    if not isinstance(node, ast.Call):
        return False
    if called == "Log" or called.endswith("log"):
        by_number = any(isinstance(argument, ast.Constant) and isinstance(argument.value, int) for argument in node.args[1:])
        return by_number or "WARNING" in ast.unparse(node.args[0] if node.args else node)
    others = ("warnings.warn", "logging.warning", "logging.error", "sys.stderr.write", "print")
    return (called in others and not is_command) or (logs and called == "Severity")


def all_sites() -> list[WarningSite]:
    """Return the warning sites of the whole source."""
    modules = {str(path.relative_to(SOURCE)): path for path in sorted(SOURCE.rglob("*.py"))}
    # ``build.py`` runs only when the package is built.
    running = {name: path for name, path in modules.items() if name not in REPORTING_MODULES and not name.endswith("build.py")}
    return [site for name, path in running.items() for site in warning_sites(name, path.read_text(encoding="utf-8"))]


if __name__ == "__main__":
    listed = all_sites()
    counts = ", ".join(f"{count} {mechanism}" for mechanism, count in Counter(site.mechanism for site in listed).most_common())
    sys.stdout.write("\n".join([*map(str, listed), f"{len(listed)} sites: {counts}", ""]))
