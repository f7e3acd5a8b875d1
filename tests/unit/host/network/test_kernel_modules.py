"""Error messages from loading a kernel module."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from relevo.host.network import kernel_modules


@pytest.mark.parametrize(
    ("user", "script", "reason"),
    [
        (0, 'test "$*" = "-q ip_vs"', ""),
        (0, "exit 1", "kernel module ip_vs not found"),
        (0, "echo not signed >&2; exit 1", "not signed"),
        (0, "", "modprobe is not installed"),
        (1000, "true", "only root may load modules"),
    ],
)
def test_load_returns_the_failure_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, user: int, script: str, reason: str
) -> None:
    monkeypatch.setattr(kernel_modules, "PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: user)
    if script:
        (tmp_path / "modprobe").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "modprobe").chmod(0o755)
    assert kernel_modules.load("ip_vs") == reason
