"""The configuration examples in the model's module docstrings must be valid."""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator
from importlib import import_module
from textwrap import dedent

import pytest

import relevo.model
from relevo.config import Severity, compile_text, render
from tests.unit.config.compile_shortcuts import INSTANCE


def examples() -> Iterator[tuple[str, str]]:
    """Yield the name and the indented docstring lines of each module whose docstring contains a configuration block."""
    for module in pkgutil.iter_modules(relevo.model.__path__):
        docstring = import_module(f"relevo.model.{module.name}").__doc__ or ""
        example = "\n".join(line for line in docstring.splitlines() if line.startswith("    "))
        if "{" in example:
            yield module.name, f"{dedent(example)}\n"


EXAMPLES = dict(examples())


def test_examples_are_found() -> None:
    assert {"checks", "services", "vrrp"} <= EXAMPLES.keys()


@pytest.mark.parametrize("name", EXAMPLES)
def test_example_compiles_without_errors_or_warnings(name: str) -> None:
    text = EXAMPLES[name]
    if "vrrp_instance" not in text and "virtual_server" not in text:  # a file with nothing to run is rejected
        text += INSTANCE
    result = compile_text(text, f"{name}.conf")
    findings = [finding for finding in result.diagnostics.in_order() if finding.severity is not Severity.NOTE]
    assert not findings, "\n".join(render(finding, result.sources) for finding in findings)
