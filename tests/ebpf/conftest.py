"""Data planes that the tests share, because loading one takes more than a second."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from relevo.model import Endpoint
from tests.ebpf.packets import Director, clear_array
from tests.ebpf.rig import PORT, Network, Plane, Servers, running


@pytest.fixture(scope="package")
def loaded_director(ebpf: None) -> Iterator[Director]:
    created = Director()
    yield created
    created.close()


@pytest.fixture
def director(loaded_director: Director) -> Iterator[Director]:
    """The director with an empty table."""
    with loaded_director.activate():
        yield loaded_director


@pytest.fixture(scope="module")
def network(ebpf: None) -> Iterator[Network]:
    created = Network()
    yield created
    created.close()


@pytest.fixture(scope="module")
def servers(network: Network) -> Iterator[Servers]:
    """The servers A, B, C and D. The first two also have an IPv6 address."""
    created = Servers(network)
    created.serve("A", Endpoint("fd00:2::11", PORT))
    created.serve("B", Endpoint("fd00:2::12", PORT))
    yield created
    created.close()


@pytest.fixture(scope="module")
def loaded(network: Network) -> Iterator[Plane]:
    with running(network, "traffic") as plane:
        yield plane


@pytest.fixture
def plane(loaded: Plane) -> Iterator[Plane]:
    """A data plane for real traffic, with an empty table."""
    yield loaded
    loaded.clear()
    clear_array(loaded.plane.open()[0].maps["neighbours"])  # the next test may begin before a cached MTU expires
