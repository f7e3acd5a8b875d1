"""One booted Debian system with this revision's package, shared by all tests in this directory."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import program
from tests.scale import sized
from tests.system.booted import BootedSystem, make_root

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="session")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program("dpkg-deb")
    if not Path("/usr/bin/python3").exists():
        pytest.skip("the package needs Debian's Python")
    command = [ROOT / "packaging" / "deb", tmp_path_factory.mktemp("deb")]
    environment = os.environ | sized({"DPKG_DEB_COMPRESSOR_LEVEL": "0"}, {})
    built = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert built.returncode == 0, built.stderr[-3000:]
    return Path(built.stdout.strip())


@pytest.fixture(scope="session")
def system(package: Path) -> Iterator[BootedSystem]:
    """The booted system. Its ``/root`` contains the package, a copy with a higher version, and the client and server script."""
    if os.geteuid() != 0:
        pytest.skip("not root: no system can be booted")
    given = os.environ.get("RELEVO_BOOTED", "")
    directory = Path(given or tempfile.mkdtemp(prefix="booted-", dir="/var/tmp"))
    try:
        if not given:
            make_root(directory)
        running = BootedSystem(directory)
        try:
            shutil.copy(package, directory / "root" / "relevo.deb")
            shutil.copy(Path(__file__).with_name("connections.py"), directory / "root")
            running.run("cd /root && rm -rf next && dpkg-deb -R relevo.deb next")
            running.run("cd /root && sed -i 's/^Version: .*/Version: 99/' next/DEBIAN/control")
            running.run("cd /root && dpkg-deb --root-owner-group -Zgzip -z1 --build next next.deb && rm -r next")
            yield running
        finally:
            running.close()
    finally:
        if not given:
            shutil.rmtree(directory, ignore_errors=True)
