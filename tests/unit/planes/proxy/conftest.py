"""Fixtures for the tests of the proxy data plane."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.unit.planes.proxy.harness import Backend, ProxyProcess, proxy_process


@pytest.fixture
def plane() -> Iterator[ProxyProcess]:
    """A proxy process, which must survive the test."""
    with proxy_process() as process:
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
