"""The test networks of the conformance tests."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests.conformance.selftest import Topology
from tests.ebpf.rig import Network, Servers


@pytest.fixture
def topology() -> Iterator[Topology]:
    with contextlib.closing(Topology()) as created:
        yield created


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    with contextlib.closing(Network()) as created:
        yield created


@pytest.fixture(scope="module")
def servers(network: Network) -> Iterator[Servers]:
    with contextlib.closing(Servers(network)) as created:
        yield created
