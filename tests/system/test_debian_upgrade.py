"""Upgrade a director from Debian 12 to 13 under traffic, with only the package built for Debian 12 available."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from tests.system.booted import DIRECTOR, ENVIRONMENT, BootedSystem, make_root
from tests.system.installed_node import CONFIGURATION, HELD, NETWORK, status

pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.full]

APT = "DEBIAN_FRONTEND=noninteractive apt-get --yes -o Dpkg::Options::=--force-confold"


@pytest.fixture(scope="module")
def downloaded(package: Path) -> Iterator[Path]:
    """Debian 12 with the Debian 13 packages in its APT cache, because the booted system cannot reach a mirror."""
    if os.geteuid() != 0:
        pytest.skip("not root: no system can be booted")
    with tempfile.TemporaryDirectory(prefix="booted-", dir="/var/tmp") as directory:
        make_root(root := Path(directory, "root"), DIRECTOR)
        shutil.copy(package, root / "root" / "relevo.deb")
        shutil.copy(Path(__file__).with_name("connections.py"), root / "root")
        shutil.copy("/etc/hosts", root / "etc")
        download = f"sed -i s/bookworm/trixie/ /etc/apt/sources.list && apt-get update && {APT} --download-only full-upgrade"
        done = subprocess.run(["chroot", root, *ENVIRONMENT, "sh", "-c", download], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr[-2000:]
        yield root


@pytest.fixture
def director(downloaded: Path) -> Iterator[BootedSystem]:
    root = downloaded.with_name("director")
    subprocess.run(["cp", "-a", downloaded, root], check=True)
    system = BootedSystem(root)
    try:
        system.run(NETWORK + "mkdir -p /etc/keepalived")
        (root / "etc/keepalived/keepalived.conf").write_text(CONFIGURATION)
        system.run("systemd-run -q --unit=server ip netns exec server python3 /root/connections.py serve 8000")
        yield system
    finally:
        system.close()
        shutil.rmtree(root, ignore_errors=True)


@pytest.mark.parametrize("unit", ["relevo", "relevo-keepalived"])
def test_dist_upgrade_moves_the_service_to_the_new_python_and_keeps_connections(director: BootedSystem, unit: str) -> None:
    run, held = director.run, director.root / "root" / "held"
    run(f"dpkg -i /root/relevo.deb && systemctl enable --now {unit}")
    wait_until(lambda: "VI_1: MASTER" in status(director) and " UP " in status(director), 30, "the service is up")
    client = f"ip netns exec client python3 /root/connections.py hold 10.5.0.100 80 {HELD} /root/over"
    run(f"systemd-run -q --unit=client -p StandardOutput=truncate:/root/held {client}")
    wait_until(lambda: held.exists() and "held" in held.read_text(), 20, "the connections are open")
    daemon = f"systemctl show --value -p MainPID {unit}"
    before = run(daemon)
    run("dpkg -i /var/cache/apt/archives/python3-minimal_3.11*.deb")
    assert run(daemon) == before, "an update within one Python version causes no restart"

    run(f"{APT} full-upgrade && {APT} autoremove")
    assert run(f"cut -d. -f1 /etc/debian_version; readlink /proc/$({daemon})/exe").split() == ["13", "/usr/bin/python3.13"]
    assert run("find /usr/lib/relevo -name '*.pyc' | grep -o 'cpython-3[0-9]*.pyc$' | sort -u").split() == ["cpython-313.pyc"]
    wait_until(lambda: "VI_1: MASTER" in status(director) and " UP " in status(director), 30, "the service is up again")
    run("relevo reload && touch /root/over")
    wait_until(lambda: "broken" in held.read_text(), 20, "the clients exit")
    assert held.read_text().splitlines()[-1] == f"{HELD} held, 0 broken"
    run("dpkg --purge relevo && test ! -e /usr/lib/relevo")
