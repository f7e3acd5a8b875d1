"""Host name resolution with a timeout."""

from __future__ import annotations

import socket
import threading

import pytest

from relevo.host.processes.hostname import resolution_error


@pytest.mark.parametrize("name", ["localhost", "127.0.0.1", "::1"])
def test_resolvable_name_has_no_error(name: str) -> None:
    assert resolution_error(name, 10.0) == ""


@pytest.mark.parametrize("name", ["nonesuch.invalid", "a" * 300, "\udcff"])
def test_unresolvable_name_returns_resolver_error(name: str) -> None:
    assert resolution_error(name, 30.0) not in ("", "timed out after 30 s")


def test_hanging_lookup_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: released.wait(60) and [(0, 0, 0, "slow.example", ())])
    assert resolution_error("slow.example", 0.01) == "timed out after 0.01 s"
    released.set()
