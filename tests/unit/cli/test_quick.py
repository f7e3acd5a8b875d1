"""Commands that scripts and monitoring run often: click reads their calls alike, and they load little."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from inspect import signature
from itertools import chain
from pathlib import Path

import click
import pytest

from relevo.cli import quick
from relevo.cli.commands import relevo

ROUTER = "vrrp_instance A {\ninterface lo\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.1\n}\n}\n"
SERVICE = "virtual_server 192.0.2.1 80 {\nprotocol TCP\nreal_server 10.0.0.1 80 {\nTCP_CHECK {\n}\n}\n}\n"
HEAVY = {"asyncio", "click", "dataclasses", "email", "hashlib", "http", "inspect", "logging", "shutil", "ssl", "subprocess"}
HEAVY |= {"platform"}
"""Modules that take milliseconds to load."""


@pytest.mark.parametrize("command", quick.OPTIONS)
def test_click_reads_a_usual_call_alike(command: str) -> None:
    known = relevo.get_command(click.Context(relevo), command)
    assert known is not None
    options = [[option, "--value"] if option in quick.WITH_VALUE else [option] for option in quick.OPTIONS[command]]
    for words in ([], ["a name"], *options, [*chain(*options), "a name"]):
        call = quick.called([command, *words])
        assert isinstance(call, partial)
        bound = signature(call.func).bind(*call.args, **call.keywords)
        bound.apply_defaults()
        assert bound.arguments == known.make_context(command, list(words)).params


@pytest.mark.parametrize("words", ["", "check --help", "check one two", "check --run-dir /run", "events -n 5", "events --"])
def test_every_other_call_is_left_to_click(words: str) -> None:
    assert quick.called(words.split()) is None


@pytest.mark.parametrize(
    ("words", "text", "needed", "unwanted"),
    [
        ("check --offline", ROUTER + SERVICE, "relevo.config", {"relevo.planes", "socket", "msgspec.json"}),
        ("check", ROUTER, "relevo.host.network.interfaces", {"relevo.planes", "relevo.node"}),
        ("status", "", "relevo.api.client", {"relevo.config", "relevo.planes"}),
        ("events", "", "relevo.api.client", {"relevo.config", "relevo.planes"}),
    ],
)
def test_a_command_that_runs_often_loads_only_what_it_needs(
    words: str, text: str, needed: str, unwanted: set[str], tmp_path: Path
) -> None:
    file = tmp_path / "test.conf"
    file.write_text(text)
    script = "import relevo; relevo.import_msgspec(parts_on_demand=True); from relevo.cli import quick"
    script += f"; command = quick.called({[*words.split(), str(file)]})"
    if text:  # else a daemon would be asked
        script += "; command()"
    done = subprocess.run([sys.executable, "-X", "importtime", "-c", script], capture_output=True, text=True, check=False)
    loaded = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines() if line.startswith("import time:")}
    assert needed in loaded, done.stderr
    assert loaded & (HEAVY | unwanted) == set(), (
        "monitoring runs this command every few seconds, and loading these modules takes longer than its work: "
        "import them in the functions that need them"
    )
