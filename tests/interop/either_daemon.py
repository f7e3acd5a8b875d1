"""Selects Relevo or keepalived by name, and runs one test with both: one VRRP instance in a private network namespace."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.conftest import program, shell
from tests.support.daemon import RELEVO
from tests.support.network import CurrentHost
from tests.support.site import Node

OWN, VIP = "10.4.0.1", "10.4.0.100"

Start = Callable[[str], Node]
"""Starts a daemon with a configuration."""


def program_of(name: str, *keepalived_options: str) -> tuple[str, ...]:
    """Return ``Node.program`` for "relevo" or "keepalived". Skip the test if keepalived is not installed."""
    return RELEVO if name == "relevo" else (program("keepalived"), *keepalived_options)


def keepalived_command_of(name: str) -> str:
    """Return the executable of "relevo" or "keepalived" that accepts keepalived's command line."""
    return str(Path(sys.executable).with_name("relevo-keepalived")) if name == "relevo" else program("keepalived")


@contextlib.contextmanager
def local_node(directory: Path, command: tuple[str, ...] = RELEVO) -> Iterator[Node]:
    """Yield a node in the current namespace. After the block, its daemon is stopped and its log is printed."""
    node = Node(CurrentHost(), directory, OWN, VIP, command)
    try:
        yield node
    finally:
        node.stop()
        sys.stdout.write(node.log())


def configuration(global_defs: str = "", instance: str = "", interface: str = "eth0") -> str:
    return f"""
        global_defs {{
            {global_defs}
        }}
        vrrp_instance V {{
            interface {interface}
            version 3
            virtual_router_id 41
            advert_int 0.05
            {instance}
            virtual_ipaddress {{
                {VIP}/24
            }}
        }}
    """


def has_vip() -> bool:
    return f"{VIP}/" in shell("ip -o address")


def vrrp_pid(node: Node) -> int:
    if node.runs_keepalived:
        return int((node.directory / "vrrp_pid").read_text())
    return node.worker_pid("vrrp")


@pytest.fixture
def host(lone_host: None) -> None:
    shell(f"ip address add {OWN}/24 dev eth0")


@pytest.fixture(params=["relevo", pytest.param("keepalived", marks=pytest.mark.full)])
def start(request: pytest.FixtureRequest, host: None, tmp_path: Path) -> Iterator[Start]:
    with local_node(tmp_path, program_of(request.param, "--vrrp")) as node:

        def start_with(text: str) -> Node:
            node.start_with(text)
            return node

        yield start_with
