"""Fixtures for a daemon on loopback addresses. Imports are lazy, so that only the tests that use them pay for them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.conftest import free_ports

if TYPE_CHECKING:
    from tests.unit.in_process_daemon import RunningDaemon


@pytest.fixture
def served_port() -> Iterator[int]:
    """A port on which only the first real server listens."""
    from tests.unit.in_process_daemon import FIRST, real_server

    (number,) = free_ports(1)
    with real_server(FIRST, number):
        yield number


@pytest.fixture
def running(tmp_path: Path, served_port: int) -> Iterator[RunningDaemon]:
    """A daemon without health checks, so that both real servers are in service."""
    from tests.unit.in_process_daemon import FIRST, SECOND, RunningDaemon, servers, service

    with RunningDaemon(tmp_path, service(served_port, FIRST, SECOND, check="")) as daemon:
        daemon.wait_for(lambda snapshot: servers(snapshot) == {FIRST: True, SECOND: True})
        yield daemon
