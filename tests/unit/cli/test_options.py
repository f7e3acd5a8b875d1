"""Renamed options: the deprecated flag still works, and only the current one is documented."""

from __future__ import annotations

import click
import pytest

from relevo.cli import lab, plan, reload
from tests import interface

RENAMED = [
    (reload.reload, "--rollback", "--former", []),
    (plan.plan, "--rollback", "--former", []),
    (lab.up, "--backend", "--stage", ["loopback", __file__]),
    (lab.drill, "--backend", "--stage", ["loopback", __file__]),
    (lab.up, "--speed-up", "--hurry", ["5", __file__]),
    (lab.drill, "--speed-up", "--hurry", ["5", __file__]),
]


@pytest.mark.parametrize(("command", "flag", "deprecated", "rest"), RENAMED)
def test_deprecated_flag_has_the_effect_of_the_current_one(
    command: click.Command, flag: str, deprecated: str, rest: list[str]
) -> None:
    def parsed(*words: str) -> dict[str, object]:
        return command.make_context("relevo", list(words)).params

    assert parsed(deprecated, *rest) == parsed(flag, *rest) != parsed(*rest[1:])


@pytest.mark.parametrize(("command", "flag", "deprecated"), [row[:3] for row in RENAMED])
def test_deprecated_flag_is_in_the_interface_but_not_in_the_help(command: click.Command, flag: str, deprecated: str) -> None:
    text = command.get_help(click.Context(command))
    assert (flag in text, deprecated in text) == (True, False)
    assert {flag, deprecated} <= {word for line in interface.commands(command, "relevo") for word in line.split()}
