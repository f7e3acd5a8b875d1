"""Exports diagnostics as JSON, and as a SARIF log for GitHub, GitLab and editors."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from relevo import __version__
from relevo.config.text.diagnostics import Diagnostic, Severity
from relevo.config.text.position import Position, Step

_LEVELS: Final = {Severity.NOTE: "note", Severity.WARNING: "warning"}
"""SARIF has three levels: everything else is an error."""
_SCHEMA: Final = "https://json.schemastore.org/sarif-2.1.0.json"


def diagnostic_as_dict(diagnostic: Diagnostic) -> dict[str, object]:
    position = diagnostic.position
    return {
        "severity": diagnostic.severity.value,
        "file": position.file,
        "line": position.line,
        "column": position.column,
        "length": position.length,
        "chain": [_step_as_dict(step) for step in position.chain],
        "keyword": diagnostic.keyword,
        "message": diagnostic.message,
        "hint": diagnostic.hint,
    }


def _step_as_dict(step: Step) -> dict[str, object]:
    plain: dict[str, object] = {"how": step.kind.value, "file": step.file, "line": step.line}
    return plain | {"text": step.text} if step.text else plain


def sarif(diagnostics: Iterable[Diagnostic]) -> dict[str, Any]:
    """Return diagnostics as a SARIF 2.1.0 log (OASIS). The keyword is the rule; the hint follows the message."""
    diagnostics = list(diagnostics)
    rules = {rule: number for number, rule in enumerate(dict.fromkeys(map(_rule, diagnostics)))}
    driver = {"name": "relevo", "version": __version__, "rules": [{"id": rule} for rule in rules]}
    results = [_result(diagnostic, rules[_rule(diagnostic)]) for diagnostic in diagnostics]
    run = {"tool": {"driver": driver}, "columnKind": "unicodeCodePoints", "results": results}
    return {"$schema": _SCHEMA, "version": "2.1.0", "runs": [run]}


def _rule(diagnostic: Diagnostic) -> str:
    return f"{diagnostic.severity.value}/{diagnostic.keyword or 'file'}"


def _result(diagnostic: Diagnostic, index: int) -> dict[str, Any]:
    text = f"{diagnostic.message}\n{diagnostic.hint}" if diagnostic.hint else diagnostic.message
    result: dict[str, Any] = {
        "ruleId": _rule(diagnostic),
        "ruleIndex": index,
        "level": _LEVELS.get(diagnostic.severity, "error"),
        "message": {"text": text},
        "locations": [_location(diagnostic.position)],
    }
    if diagnostic.position.chain:
        result["relatedLocations"] = [
            {**_location(Position(step.file, step.line)), "message": {"text": str(step)}} for step in diagnostic.position.chain
        ]
    return result


def _location(position: Position) -> dict[str, Any]:
    region = {"startLine": max(1, position.line), "startColumn": max(1, position.column)}
    region["endColumn"] = region["startColumn"] + max(1, position.length)
    return {"physicalLocation": {"artifactLocation": {"uri": position.file}, "region": region}}
