"""Fixtures for the tests of the proxy data plane."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.unit.planes.proxy.harness import RELAYS, Backend, ProxyProcess, proxy_process


@pytest.fixture(params=RELAYS)
def relay(request: pytest.FixtureRequest) -> str:
    """The name of the relay backend."""
    return str(request.param)


@pytest.fixture
def plane(relay: str) -> Iterator[ProxyProcess]:
    """A proxy process, which must survive the test."""
    with proxy_process(relay=relay) as process:
        yield process
        assert process.running(), "the proxy process has died"


@pytest.fixture
def backend() -> Iterator[Callable[..., Backend]]:
    """A factory for servers that are closed at the end of the test."""
    made: list[Backend] = []

    def make(*arguments: object, **options: object) -> Backend:
        made.append(Backend(*arguments, **options))  # type: ignore[arg-type]
        return made[-1]

    yield make
    for one in made:
        one.close()
    assert [error for one in made for error in one.errors] == []
