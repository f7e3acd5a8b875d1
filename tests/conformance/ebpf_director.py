"""Fixtures that put the eBPF data plane into the director of a test network."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.planes.ebpf.loader.pins import remove_pins
from relevo.planes.ebpf.plane import EbpfPlane
from relevo.planes.registry import BPF_FILE_SYSTEM
from tests.blocking_plane import BlockingPlane
from tests.conformance.host_setups import HostSetup
from tests.conformance.selftest import SelftestNetwork
from tests.ebpf.rig import SMALL


class Director(BlockingPlane):
    """A data plane in the director namespace of a test network."""

    def __init__(self, topology: SelftestNetwork, path: Path | None = None) -> None:
        """If ``path`` is given, reuse the programs that are already loaded there."""
        if path is None:
            path = BPF_FILE_SYSTEM / "relevo" / f"selftest-{os.getpid()}"
            remove_pins(path)
        super().__init__(EbpfPlane(path, SMALL), topology)
        self.observe()

    def clear(self) -> None:
        """Empty and close the data plane. Its programs stay loaded for the next test."""
        super().clear()
        self._run(self.plane.close)

    def lo_forwarding(self) -> list[str]:
        """Return the IPv4 and the IPv6 forwarding sysctl of ``lo``."""
        with self.network.inside("director"):
            return [Path(f"/proc/sys/net/ipv{family}/conf/lo/forwarding").read_text().strip() for family in (4, 6)]

    def events(self) -> list[str]:
        """Return the texts of the problem events since the last call."""
        return [notice.text for notice in self.plane.events() if notice.subject]


@pytest.fixture(scope="module")
def loaded_programs() -> Iterator[Path]:
    path = BPF_FILE_SYSTEM / "relevo" / f"hosts-{os.getpid()}"
    remove_pins(path)
    yield path
    remove_pins(path)


@pytest.fixture
def director(topology: SelftestNetwork, loaded_programs: Path) -> Iterator[Director]:
    created = Director(topology, loaded_programs)
    yield created
    created.clear()


@pytest.fixture
def host(topology: SelftestNetwork, director: Director) -> Iterator[HostSetup]:
    with HostSetup(topology, director.apply, forwards_packets=True, refresh=director.observe) as created:
        yield created
