"""Upgrade a director from Debian 12 to 13 under traffic, with only the package built for Debian 12 available."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.booted import ENVIRONMENT, debian_image
from tests.system.client import surviving_connections
from tests.system.nat import LONE_NODE, wait_for_state
from tests.system.site import BootedSite

pytestmark = [pytest.mark.slow, pytest.mark.full]

APT = "DEBIAN_FRONTEND=noninteractive apt-get --yes -o Dpkg::Options::=--force-confold"


@pytest.fixture(scope="module")
def downloaded(package: Path) -> Iterator[Path]:
    """Debian 12 with the Debian 13 packages in its APT cache, because the booted system cannot reach a mirror."""
    with debian_image(relevo=package) as root:
        shutil.copy("/etc/hosts", root / "etc")
        download = f"sed -i s/bookworm/trixie/ /etc/apt/sources.list && apt-get update && {APT} --download-only full-upgrade"
        done = subprocess.run(["chroot", root, *ENVIRONMENT, "sh", "-c", download], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr[-2000:]
        yield root


@pytest.mark.parametrize("unit", ["relevo", "relevo-keepalived"])
def test_dist_upgrade_moves_the_service_to_the_new_python_and_keeps_connections(downloaded: Path, unit: str) -> None:
    with BootedSite(downloaded) as site:
        (node,) = site.boot(1)
        node.configure(LONE_NODE)
        node.run(f"dpkg -i /root/relevo.deb && systemctl enable --now {unit}")
        wait_for_state(node.relevo, "MASTER", 30)
        with surviving_connections(site):
            before = node.main_pid(unit)
            node.run("dpkg -i /var/cache/apt/archives/python3-minimal_3.11*.deb")
            assert node.main_pid(unit) == before, "an update within one Python version causes no restart"

            node.run(f"{APT} full-upgrade && {APT} autoremove")
            versions = node.run(f"cut -d. -f1 /etc/debian_version; readlink /proc/{node.main_pid(unit)}/exe")
            assert versions.split() == ["13", "/usr/bin/python3.13"]
            suffixes = node.run("find /usr/lib/relevo -name '*.pyc' | grep -o 'cpython-3[0-9]*.pyc$' | sort -u")
            assert suffixes.split() == ["cpython-313.pyc"]
            wait_for_state(node.relevo, "MASTER", 30)
            node.run("relevo reload")
        node.run("dpkg --purge relevo && test ! -e /usr/lib/relevo")
