"""Served ports on a source address of the node are reserved, so that the kernel does not use them for its own traffic."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.planes import ephemeral_ports
from relevo.planes.ephemeral_ports import RANGE, RESERVED, EphemeralPorts
from tests.conftest import shell

OWN, VIP, SERVER = "192.0.2.1", "192.0.2.80", "192.0.2.11"


@pytest.fixture(autouse=True)
def addresses(lone_host: None) -> None:
    for address in (OWN, VIP):
        shell(f"ip address add {address}/24 dev eth0")
    RANGE.write_text("50000 53999")


def ports(first: int, last: int = 0, address: str = OWN) -> ServiceKey:
    return ServiceKey(Protocol.UDP, Endpoint(address, first), last_port=last)


def reserved() -> str:
    return RESERVED.read_text().strip()


def test_kernel_does_not_select_a_served_port() -> None:
    assert EphemeralPorts().exclude_services([ports(40_000, 50_999), ports(80)], [SERVER]) == []
    for _ in range(100):
        with socket.socket(type=socket.SOCK_DGRAM) as query:
            query.bind(("", 0))
            assert query.getsockname()[1] > 50_999


def test_ports_of_a_separate_vip_are_not_reserved() -> None:
    assert EphemeralPorts().exclude_services([ports(1, 65_535, VIP)], [SERVER]) == []
    assert reserved() == ""


def test_reload_and_shutdown_remove_only_the_added_ports() -> None:
    RESERVED.write_text("8080,50010")
    kernel_ports = EphemeralPorts()
    kernel_ports.exclude_services([ports(50_000, 50_099)], [])
    assert reserved() == "8080,50000-50099"
    kernel_ports.exclude_services([ports(51_000)], [])
    assert reserved() == "8080,50010,51000"
    kernel_ports.restore()
    assert reserved() == "8080,50010"


@pytest.mark.parametrize(
    ("large", "named", "small"), [(ports(51_000, 65_535), "51000-53999", "50051"), (ports(0), "50000-53999", "")]
)
def test_overlap_that_would_leave_too_few_ports_is_a_problem(large: ServiceKey, named: str, small: str) -> None:
    (problem,) = EphemeralPorts().exclude_services([large, ports(50_051)], [SERVER])
    assert problem.subject == "ip_local_port_range"
    assert f"ports {named} of {OWN}" in problem.text
    assert reserved() == small


def test_ports_that_the_administrator_has_reserved_are_no_problem() -> None:
    RESERVED.write_text("50100-53999")
    assert EphemeralPorts().exclude_services([ports(50_100, 65_535)], [SERVER]) == []


def test_failure_to_reserve_is_a_problem(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(ephemeral_ports, "RESERVED", tmp_path)
    (problem,) = EphemeralPorts().exclude_services([ports(50_051)], [SERVER])
    assert "cannot set net.ipv4.ip_local_reserved_ports" in problem.text
