"""The drill of ``make demo``, from a wheel, on the Python versions that Debian 12 and 13 do not have."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.conftest import program
from tests.releases.builds import ROOT

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.usefixtures("ebpf")]


def run(*command: str | Path) -> str:
    done = subprocess.run(command, cwd="/", capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-3000:]
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program("micromamba")
    directory = tmp_path_factory.mktemp("wheel")
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", directory, f"git+{ROOT.as_uri()}")
    (built,) = directory.iterdir()
    return built


@pytest.mark.parametrize("version", ["3.12", "3.14"])
def test_drill_passes(version: str, wheel: Path, tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="python-", dir="/var/tmp") as directory:
        Path(directory).chmod(0o755)  # the workers run as other users
        prefix = Path(directory, "python")
        channel = ("--override-channels", "--channel", "conda-forge")
        run(program("micromamba"), "create", "--yes", "--prefix", prefix, *channel, f"python={version}", "pip")
        run(prefix / f"bin/python{version}", "-m", "pip", "install", wheel)
        files = [ROOT / "examples/two-node-nat" / name for name in ("master.conf", "backup.conf")]
        options = ("--backend", "namespaces", "--speed-up", "20", "--json", "--keep-logs", tmp_path)
        steps = json.loads(run(prefix / "bin/relevo", "lab", "drill", *options, *files))
    assert {step["passed"] for step in steps} == {True}
    logs = "".join(file.read_text() for file in tmp_path.rglob("*.log"))
    assert "Entering MASTER STATE" in logs
    assert re.findall(r".*(?:Traceback|\wWarning).*", logs) == []
