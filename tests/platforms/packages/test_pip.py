"""Installations with pip, outside the checkout."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import pytest

from tests.platforms.packages.commands import clone, only, run
from tests.system.nat import LIMIT_S, assert_failover, configuration
from tests.system.network import GuideNetwork

pytestmark = [pytest.mark.slow, pytest.mark.full]

PRIVATE_BPFFS = ("unshare", "--mount", "sh", "-c", 'mount -t bpf bpf /sys/fs/bpf && exec "$@"', "-")


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_pair_serves_the_vip_and_fails_over(source: str, release: Path, network: GuideNetwork, tmp_path: Path) -> None:
    wheel, command = only(release, "*.whl"), str(tmp_path / "venv/bin/relevo")
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    run(tmp_path / "venv/bin/pip", "install", wheel if source == "wheel" else f"git+{clone(tmp_path / 'git').as_uri()}")
    assert run(command, "--version") == f"Relevo v{wheel.name.split('-')[1]}\n"
    daemons = []
    for node in (1, 2):
        (file := tmp_path / f"{node}.conf").write_text(configuration(node))
        options = (f"--file={file}", f"--run-dir={tmp_path}/run{node}", f"--state-dir={tmp_path}/state{node}", "--log-console")
        host = network.add_host(f"lb{node}")
        network.attach(node, host.path)
        daemons.append(host.start([*PRIVATE_BPFFS, command, "run", *options], cwd="/"))

    def relevo(node: int, arguments: str) -> str:
        return run(command, *arguments.split(), f"--run-dir={tmp_path}/run{node}", check=False)

    assert_failover(network, partial(relevo, 1), partial(relevo, 2), daemons[0].terminate)
    assert daemons[0].wait(LIMIT_S) == 0
