"""Fixtures of the proxy plane's tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.unit.planes.proxy.rig import RELAYS, Backend, Process, proxy_process


@pytest.fixture(params=RELAYS)
def relay(request: pytest.FixtureRequest) -> str:
    """Who moves the bytes."""
    return str(request.param)


@pytest.fixture
def plane(relay: str) -> Iterator[Process]:
    """A proxy plane's process, which must have survived the test."""
    with proxy_process(relay=relay) as process:
        yield process
        assert process.running(), "the plane's process has died"


@pytest.fixture
def backend() -> Iterator[Callable[..., Backend]]:
    """Makes servers that end with the test."""
    made: list[Backend] = []

    def make(*arguments: object, **options: object) -> Backend:
        made.append(Backend(*arguments, **options))  # type: ignore[arg-type]
        return made[-1]

    yield make
    for one in made:
        one.close()
    assert [error for one in made for error in one.errors] == []
