"""Notifications to systemd."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from relevo.host.processes import systemd


@pytest.mark.parametrize("abstract", [False, True])
def test_notify_reaches_systemd_and_ignores_missing_socket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, abstract: bool
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", f"{'@' * abstract}{tmp_path}/s")
    systemd.notify("no listener")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" * abstract + f"{tmp_path}/s")
        systemd.notify("READY=1")
        assert manager.recv(100, socket.MSG_DONTWAIT) == b"READY=1"
