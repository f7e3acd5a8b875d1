"""A daemon on loopback addresses, for tests of what asks one. Only those tests wait for its modules to be imported."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.conftest import free_ports

if TYPE_CHECKING:
    from tests.unit.in_process_daemon import Running


@pytest.fixture
def served_port() -> Iterator[int]:
    """A port at which the first real server listens, and the second does not."""
    from tests.unit.in_process_daemon import FIRST, real_server

    (number,) = free_ports(1)
    with real_server(FIRST, number):
        yield number


@pytest.fixture
def running(tmp_path: Path, served_port: int) -> Iterator[Running]:
    """A daemon that has both real servers in service, as it checks none."""
    from tests.unit.in_process_daemon import FIRST, SECOND, Running, servers, service

    with Running(tmp_path, service(served_port, FIRST, SECOND, check="")) as daemon:
        daemon.shows(lambda snapshot: servers(snapshot) == {FIRST: True, SECOND: True})
        yield daemon
