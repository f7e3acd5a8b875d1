"""Exit handling of commands."""

from __future__ import annotations

import os
import sys

import pytest

from relevo.cli import main


@pytest.mark.parametrize("closed", ["stdout", "stderr"])
def test_closed_output_does_not_change_the_exit_status(closed: str, monkeypatch: pytest.MonkeyPatch) -> None:
    ended: list[int] = []
    monkeypatch.setattr(os, "_exit", ended.append)
    monkeypatch.setattr(sys, closed, None)
    main._exit_fast(3)
    assert ended == [3]
