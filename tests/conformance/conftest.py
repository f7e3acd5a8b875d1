"""The test networks of the conformance tests."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests.blocking_plane import BlockingPlane
from tests.conformance.ending import EndingRig
from tests.conformance.selftest import SelftestNetwork
from tests.ebpf.rig import DirectorNetwork, Servers


@pytest.fixture
def topology() -> Iterator[SelftestNetwork]:
    with SelftestNetwork() as created:
        yield created


@pytest.fixture(scope="module")
def network() -> Iterator[DirectorNetwork]:
    with DirectorNetwork() as created:
        yield created


@pytest.fixture(scope="module")
def servers(network: DirectorNetwork) -> Iterator[Servers]:
    with contextlib.closing(Servers(network)) as created:
        yield created


@pytest.fixture
def rig(topology: SelftestNetwork, director: BlockingPlane) -> Iterator[EndingRig]:
    """The test's module or class provides ``director``."""
    with EndingRig(topology, director) as created:
        yield created
