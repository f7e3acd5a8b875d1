"""Maintenance of real servers with ``relevo server --wait``, under traffic."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.cli.server import IDLE_S
from tests.netns.maintenance_rig import DOWNLOAD, REQUEST, TIMEOUT_S, Rig

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    with contextlib.closing(Rig(tmp_path, 7)) as built:
        yield built


def finish(command: subprocess.Popen[str]) -> tuple[int, list[str]]:
    output, _ = command.communicate(timeout=TIMEOUT_S)
    return command.returncode, output.splitlines()


@pytest.mark.parametrize("plane", ["ebpf", "proxy"])
def test_drain_waits_for_a_half_closed_download_but_not_for_finished_connections(rig: Rig, plane: str) -> None:
    rig.start("lb1", plane)
    assert {rig.request() for _ in range(21)} == {server.address for server in rig.servers}
    download, address = rig.connect(DOWNLOAD)
    with download:
        download.shutdown(socket.SHUT_WR)
        status, lines = finish(rig.server_command("lb1", "all", address, "drain", "--wait", "--timeout", str(IDLE_S + 3)))
        assert (status, lines[-1].endswith("may still be in use" if plane == "ebpf" else "1 connection left")) == (1, True), lines
        next(server for server in rig.servers if server.address == address).end_download.set()
        while download.recv(1 << 16):
            pass
    status, lines = finish(rig.server_command("lb1", "all", address, "drain", "--wait", "--timeout", "30"))
    assert (status, lines[-1]) == (0, "0 connections left")


@pytest.mark.parametrize("plane", ["ebpf", "proxy"])
def test_drain_does_not_wait_for_a_connection_that_the_server_has_closed(rig: Rig, plane: str) -> None:
    rig.start("lb1", plane)
    sock, address = rig.connect(REQUEST)
    with sock:
        if plane == "ebpf":  # with DR, the node sees only the client's FIN
            sock.shutdown(socket.SHUT_WR)
        status, lines = finish(rig.server_command("lb1", "all", address, "drain", "--wait", "--timeout", "30"))
    assert (status, lines[-1]) == (0, "0 connections left")
