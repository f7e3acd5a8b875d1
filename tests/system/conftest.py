"""One booted Debian system with this revision's package, shared by all tests in this directory."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.booted import BootedSystem, make_root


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
