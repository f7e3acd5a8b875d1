"""The Debian package and the RPM on booted systems: installation, failover, upgrade and removal.

The RPM also runs on Debian, with Debian's ``rpm``. Empty packages tell its database which dependencies the system provides.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.platforms.packages.commands import ROOT, only, run
from tests.platforms.packages.network import NODES, VIP, NatNetwork, Relevo, await_state, configuration, echoes
from tests.system.booted import DIRECTOR, BootedSystem, make_root

pytestmark = [pytest.mark.slow, pytest.mark.full]

FILE = "/etc/keepalived/keepalived.conf"
OBSOLETE = "/usr/lib/relevo/lib/python3.11/site-packages/obsolete"
"""A Python package that only the older version contains."""
OTHER_RPMS = {
    "system": "Provides: /bin/sh coreutils findutils glibc libgcc libseccomp pcre2 systemd python3.11\n%description\n%files",
    "python3.12": """%description
%install
mkdir -p %buildroot/usr/bin
ln -s python3.11 %buildroot/usr/bin/python3.12
%files
/usr/bin/python3.12""",
    "keepalived": f"""%description
%install
mkdir -p %buildroot/etc/keepalived %buildroot/usr/lib/systemd/system
echo sample >%buildroot{FILE}
cd %buildroot/usr/lib/systemd/system
printf '[Service]\\nExecStart=true\\n[Install]\\nWantedBy=multi-user.target\\n' >keepalived.service
%files
%dir /etc/keepalived
%config(noreplace) {FILE}
/usr/lib/systemd/system/keepalived.service""",
}


@dataclass(frozen=True)
class Manager:
    """The commands of a package manager. ``install`` takes the name of a file in /root, and also upgrades."""

    install: str
    verify: str
    remove: str


DPKG = Manager("dpkg --install /root/{}.deb", "dpkg --verify relevo", "dpkg --remove relevo")
RPM = Manager("rpm --upgrade /root/{}.rpm", "rpm --verify relevo", "rpm --erase relevo")
both_managers = pytest.mark.parametrize("manager", [DPKG, RPM], ids=["deb", "rpm"])
Boot = Callable[[int], BootedSystem]


def build_rpm(spec: Path, top: Path, target: Path, *macros: str) -> None:
    run("rpmbuild", "-bb", *(f"--define={macro}" for macro in (f"_topdir {top}", *macros)), spec)
    shutil.move(only(top, "RPMS/*/*.rpm"), target)


def build_older_packages(home: Path, top: Path) -> None:
    """Repack both packages without compression, with a lower version and with ``OBSOLETE``."""
    run("dpkg-deb", "--raw-extract", home / "relevo.deb", top / "deb")
    (top / "tree").mkdir()
    run("sh", "-c", f"rpm2archive -n - <{home}/relevo.rpm | tar -x", cwd=top / "tree")
    for tree in ("deb", "tree"):
        run("install", "-D", "/dev/null", f"{top}/{tree}{OBSOLETE}/__init__.py")
    run("sed", "-i", "s/^Version: .*/Version: 0.1/", top / "deb/DEBIAN/control")
    run("dpkg-deb", "-Znone", "--build", top / "deb", home / "older.deb")
    (top / "bundled").write_text("%global _binary_payload w0.gzdio\n")
    build_rpm(ROOT / "packaging/rpm/relevo.spec", top, home / "older.rpm", "package_version 0.1", "pythons python3.12 python3.11")


@pytest.fixture(scope="module")
def clean_root(release: Path, tmpfs: Path) -> Path:
    """A minimal system that has the packages in /root."""
    top, root = tmpfs, tmpfs / "root"
    make_root(root, f"{DIRECTOR},rpm")
    shutil.copy(only(release, f"*_{run('dpkg', '--print-architecture').strip()}.deb"), root / "root/relevo.deb")
    shutil.copy(only(release, "*.rpm"), root / "root/relevo.rpm")
    build_older_packages(root / "root", top)
    for name, body in OTHER_RPMS.items():
        (top / "spec").write_text(f"Name: {name}\nVersion: 1\nRelease: 1\nSummary: none\nLicense: none\n{body}\n")
        build_rpm(top / "spec", top, root / f"root/{name}.rpm")
    (root / "usr/lib/systemd/system-preset/99-default.preset").write_text("disable *\n")  # as on Fedora and RHEL
    (root / "root/.rpmmacros").write_text("%_dbpath /var/lib/rpm\n")
    return root


@pytest.fixture
def boot(clean_root: Path, network: NatNetwork) -> Boot:
    """Return a function that boots a copy of the root as a node, with its configuration but without Relevo."""

    def boot_node(node: int) -> BootedSystem:
        root = clean_root.with_name(f"node{node}")
        run("cp", "-a", clean_root, root)
        network.callback(shutil.rmtree, root)
        (root / "root/conf").write_text(configuration(node))
        system = BootedSystem(root)
        network.callback(system.close)
        network.attach(node, f"/proc/{system.init_pid()}/ns/net")
        system.run(f"{RPM.install.format('system')} && install -D -m 644 /root/conf {FILE}")
        return system

    return boot_node


def relevo(system: BootedSystem) -> Relevo:
    return lambda arguments: system.run(f"relevo {arguments}", check=False)


def main_pid(system: BootedSystem, unit: str) -> int:
    return int(system.run(f"systemctl show --value --property MainPID {unit}"))


@both_managers
def test_pair_fails_over_and_removal_keeps_configuration_and_state(manager: Manager, boot: Boot, network: NatNetwork) -> None:
    master, backup = map(boot, NODES)
    for system, unit in (master, "relevo"), (backup, "relevo-keepalived"):
        system.run(manager.install.format("relevo"))
        states = system.run(f"systemctl is-enabled {unit}; systemctl is-active {unit}", check=False)
        assert states.split() == ["disabled", "inactive"]
        system.run(f"systemctl enable --now {unit}")
    await_state(relevo(master), "MASTER")
    assert master.run("ps -o user= -C relevo-vrrp").split() == ["relevo"]
    assert master.run(manager.verify) == ""
    master.run("/usr/lib/relevo/bin/python3 -c 'import relevo.probes.mysql, relevo.probes.pgsql'")
    master.run(f"relevo server {VIP}:80 10.6.0.2:8000 weight 7 --keep --reason before-removal")

    network.assert_failover(relevo(master), relevo(backup), lambda: master.run(manager.remove))
    backup.run(manager.remove)
    for system in master, backup:
        assert system.run("pgrep -a relevo; find /etc /usr /sys/fs/bpf -name '*relevo*' -o -lname '*relevo*'") == ""
        assert VIP not in system.run("ip address")
        system.run(f"cmp /root/conf {FILE}")
    master.run(f"{manager.install.format('relevo')} && systemctl start relevo")
    await_state(relevo(master), "MASTER")
    assert "before-removal" in master.run("relevo status --json")


@both_managers
def test_upgrade_restarts_the_service_and_keeps_connections(manager: Manager, boot: Boot, network: NatNetwork) -> None:
    system = boot(1)
    system.run(f"{manager.install.format('older')} && systemctl enable --now relevo")
    await_state(relevo(system), "MASTER")
    connection, before = network.open_connection(), main_pid(system, "relevo")
    system.run(manager.install.format("relevo"))
    await_state(relevo(system), "MASTER")
    assert main_pid(system, "relevo") != before
    assert echoes(connection)
    system.run(f"systemctl is-enabled relevo && test ! -e {OBSOLETE}")
    assert system.run("find /usr/lib/relevo -name 'supervisor.*.pyc'"), "the bytecode is compiled"


@both_managers
@pytest.mark.parametrize(
    ("unit", "mistake", "reason"),
    [
        ("relevo", f"chmod 600 {FILE}", "Permission denied"),
        ("relevo-keepalived", "echo includem /missing >>/root/conf", "/missing"),
    ],
    ids=["unreadable", "invalid"],
)
def test_upgrade_with_a_bad_configuration_leaves_the_daemon_running(
    manager: Manager, unit: str, mistake: str, reason: str, boot: Boot, network: NatNetwork
) -> None:
    system = boot(1)
    system.run("""mkdir /etc/sysconfig && echo 'KEEPALIVED_OPTIONS="-f /root/conf"' >/etc/sysconfig/keepalived""")
    system.run(f"{manager.install.format('older')} && systemctl start {unit}")
    await_state(relevo(system), "MASTER")
    connection, before = network.open_connection(), main_pid(system, unit)
    output = system.run(f"{mistake} && {manager.install.format('relevo')}")
    assert main_pid(system, unit) == before
    assert reason in output and f"{unit}.service was not restarted" in output
    assert echoes(connection) and echoes(network.open_connection())


def test_rpm_coexists_with_keepalived_and_follows_the_installed_pythons(boot: Boot) -> None:
    system = boot(1)
    system.run("rpm --install /root/{keepalived,python3.12}.rpm && systemctl enable keepalived")
    system.run(f"{RPM.install.format('relevo')} && systemctl is-enabled keepalived")
    system.run(f"rpm --erase keepalived && cmp /root/conf {FILE} && systemctl start relevo")
    assert system.run("readlink /usr/lib/relevo/bin/python3") == "/usr/bin/python3.12\n"
    before = main_pid(system, "relevo")
    system.run("rpm --erase python3.12")
    assert system.run("readlink /usr/lib/relevo/bin/python3") == "/usr/bin/python3.11\n"
    assert main_pid(system, "relevo") not in (0, before)
    assert "or python3.11) is needed by" in system.run("! rpm --erase system")
