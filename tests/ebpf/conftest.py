"""Data planes that the tests share, because loading one takes more than a second."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from relevo.model import Endpoint
from relevo.planes.ebpf.layout import SettingFlag
from relevo.planes.ebpf.ring_buffer import RingBuffer
from relevo.planes.ebpf.sync.sync_import import SyncImport
from tests.ebpf.packets import Director, clear_array
from tests.ebpf.rig import PORT, DirectorNetwork, Plane, Servers, running
from tests.unit.conftest import pytest_pyfunc_call

__all__ = ["pytest_pyfunc_call"]  # a test may be an ``async def``


@pytest.fixture(scope="package")
def loaded_director(ebpf: None) -> Iterator[Director]:
    with contextlib.closing(Director()) as created:
        yield created


@pytest.fixture
def director(loaded_director: Director) -> Iterator[Director]:
    """The director with an empty table."""
    with loaded_director.activate():
        yield loaded_director


@pytest.fixture
def importer(director: Director) -> SyncImport:
    return SyncImport(director.instance, director.table)


@pytest.fixture
def ring(director: Director) -> Iterator[RingBuffer]:
    """The empty sync ring, to which the programs export."""
    director.settings.flags |= SettingFlag.SYNC
    with contextlib.closing(RingBuffer(director.instance.maps["sync_ring"])) as opened:
        opened.discard_all()
        yield opened


@pytest.fixture(scope="module")
def network(ebpf: None) -> Iterator[DirectorNetwork]:
    with DirectorNetwork() as created:
        yield created


@pytest.fixture(scope="module")
def servers(network: DirectorNetwork) -> Iterator[Servers]:
    """The servers A, B, C and D. The first two also have an IPv6 address."""
    created = Servers(network)
    created.serve("A", Endpoint("fd00:2::11", PORT))
    created.serve("B", Endpoint("fd00:2::12", PORT))
    yield created
    created.close()


@pytest.fixture(scope="module")
def loaded(network: DirectorNetwork) -> Iterator[Plane]:
    with running(network, "traffic") as plane:
        yield plane


@pytest.fixture
def plane(loaded: Plane) -> Iterator[Plane]:
    """A data plane for real traffic, with an empty table."""
    yield loaded
    loaded.clear()
    clear_array(loaded.plane.open()[0].maps["neighbours"])  # the next test may begin before a cached MTU expires
