"""Runs ``async def`` tests, and has the fixtures for a daemon on loopback addresses.

Imports are lazy, so that only the tests that use them pay for them.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.conftest import free_ports

if TYPE_CHECKING:
    from tests.unit.in_process_daemon import RunningDaemon


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an ``async def`` test in a new event loop, within its ``time_limit`` if it has that marker."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    import asyncio

    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}
    limit = pyfuncitem.get_closest_marker("time_limit")
    asyncio.run(asyncio.wait_for(pyfuncitem.obj(**arguments), limit.args[0] if limit else None))
    return True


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


@pytest.fixture(scope="session")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    """The paths of a self-signed certificate for localhost and of its key."""
    from tests.unit.probes.certificates import self_signed

    return self_signed(tmp_path_factory.mktemp("tls"))
