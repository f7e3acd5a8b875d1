"""Runs health checks with a real keepalived. This requires a kernel with IPVS and a private network namespace."""

from __future__ import annotations

import os
import re
import selectors
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from relevo.planes import ipvs
from tests.interop.either_daemon import local_node, program_of
from tests.support.site import Node

STARTS_UP_VIP, STARTS_DOWN_VIP = "10.255.0.1", "10.255.0.2"
"""Each server is behind both VIPs: initially up behind the first, and initially down (``alpha``) behind the second."""
TIMEOUT_S = 90.0
"""Allows for an emulated host that runs all checks at once. The slowest response takes 8 s."""
VIRTUAL_SERVER = """
virtual_server {virtual} {port} {{
    delay_loop 600
    lb_algo rr
    lb_kind NAT
    protocol TCP
    retry 0
    warmup 0
    {alpha}
    {server}
}}
"""
_EVENT = re.compile(r"RS \S+ \[([0-9.]+)\]:tcp:(\d+) (UP|DOWN)")


def skip_without_ipvs() -> None:
    if reason := ipvs.unavailable_reason():
        pytest.skip(f"keepalived cannot run health checks: {reason}")


def keepalived_check_results(servers: Sequence[str], directory: Path) -> list[bool]:
    """Return whether each ``real_server`` block passes its check in keepalived. keepalived's log is printed."""
    events = directory / "events"
    text = f"global_defs {{\n    lvs_notify_fifo {events}\n}}\n"
    for port, server in enumerate(servers, 1):
        text += VIRTUAL_SERVER.format(virtual=STARTS_UP_VIP, port=port, alpha="", server=server)
        text += VIRTUAL_SERVER.format(virtual=STARTS_DOWN_VIP, port=port, alpha="alpha", server=server)
    os.mkfifo(events)
    with (
        open(os.open(events, os.O_RDWR | os.O_NONBLOCK), "rb") as fifo,
        local_node(directory, program_of("keepalived", "--check", "--log-detail")) as node,
    ):
        node.start_with(text)
        return _read_results(fifo.fileno(), node, servers)


def _read_results(fifo: int, node: Node, servers: Sequence[str]) -> list[bool]:
    """Read events until every server has made a transition from its initial state."""
    results: dict[int, bool] = {}
    text, deadline = "", time.monotonic() + TIMEOUT_S
    with selectors.DefaultSelector() as selector:
        selector.register(fifo, selectors.EVENT_READ)
        while waiting := [server for port, server in enumerate(servers, 1) if port not in results]:
            assert node.is_running, "keepalived has exited"
            assert time.monotonic() < deadline, f"no check result for {waiting}"
            if not selector.select(timeout=1.0):
                continue
            lines, _, text = (text + os.read(fifo, 65_536).decode()).rpartition("\n")
            for virtual, port, state in _EVENT.findall(lines):
                if (virtual, state) in ((STARTS_UP_VIP, "DOWN"), (STARTS_DOWN_VIP, "UP")):
                    passed = state == "UP"
                    assert results.setdefault(int(port), passed) == passed, (
                        f"conflicting check results for {servers[int(port) - 1]}"
                    )
    return [results[port] for port in sorted(results)]
