"""Commands that scripts and monitoring run often do not import slow modules."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROUTER = "vrrp_instance A {\ninterface lo\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.1\n}\n}\n"
SERVICE = "virtual_server 192.0.2.1 80 {\nprotocol TCP\nreal_server 10.0.0.1 80 {\nTCP_CHECK {\n}\n}\n}\n"
HEAVY = {"asyncio", "dataclasses", "email", "hashlib", "http", "logging", "ssl", "subprocess"}
"""Modules that take milliseconds to load."""
NOT_IN_CLIENTS = {"relevo.config", "relevo.planes", "relevo.lab", "relevo.api.schema", "relevo.model.exports"}


@pytest.mark.parametrize(
    ("words", "text", "needed", "unwanted"),
    [
        ("check --offline", ROUTER + SERVICE, "relevo.config", {"relevo.planes", "socket"}),
        ("check", ROUTER, "relevo.host.network.interfaces", {"relevo.planes", "relevo.node"}),
        *((words, "", "relevo.api.client", NOT_IN_CLIENTS) for words in ("status", "events", "explain")),
    ],
)
def test_frequent_command_imports_no_slow_modules(words: str, text: str, needed: str, unwanted: set[str], tmp_path: Path) -> None:
    file = tmp_path / "test.conf"
    file.write_text(text)
    arguments = [*words.split(), str(file) if text else "--help"]  # without --help, the command would connect to a daemon
    script = f"from relevo.cli.commands import run; run({arguments})"
    done = subprocess.run([sys.executable, "-X", "importtime", "-c", script], capture_output=True, text=True, check=False)
    loaded = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines() if line.startswith("import time:")}
    assert needed in loaded, done.stderr
    assert loaded & (HEAVY | unwanted) == set(), (
        "monitoring runs this command every few seconds, and loading these modules takes longer than its work: "
        "import them in the functions that need them"
    )


def test_doctor_imports_no_data_plane_before_it_examines_one() -> None:
    script = "import sys, relevo.cli.doctor.command; print(*sys.modules)"
    loaded = set(subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split())
    assert loaded & {"pyroute2", "relevo.planes.ebpf", "relevo.planes.ipvs", "relevo.daemon.supervisor"} == set()
