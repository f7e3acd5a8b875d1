"""The Debian package on a booted system: installation, upgrade under traffic, use in place of keepalived, and removal."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from tests.system.client import surviving_connections
from tests.system.nat import LONE_NODE, wait_for_state
from tests.system.site import BootedNode, BootedSite

pytestmark = [pytest.mark.slow, pytest.mark.full]

START_S = 30
RECORD = "/var/lib/relevo/record"
"""A file that scripts can write under both units."""


@pytest.fixture(scope="module")
def booted(keepalived_image: Path) -> Iterator[BootedNode]:
    with BootedSite(keepalived_image) as site:
        (node,) = site.boot(1)
        node.file("/root/conf").write_text(LONE_NODE)
        node.configure(LONE_NODE)
        yield node


def test_lintian_reports_no_errors_or_warnings(booted: BootedNode) -> None:
    output = booted.run("lintian /root/relevo.deb", check=False).splitlines()
    assert [line for line in output if re.match(r"[EW]: ", line)] == []


def test_service_runs_unprivileged_and_keeps_connections_across_reload_and_upgrade(booted: BootedNode) -> None:
    booted.run("dpkg -i /root/relevo.deb")
    assert booted.run("systemctl is-active relevo", check=False).strip() == "inactive", "installing does not start it"
    booted.run("systemctl start relevo")
    assert booted.run("ps -o user= -C relevo-vrrp").split() == ["relevo"]
    wait_for_state(booted.relevo, "MASTER", START_S)
    with surviving_connections(booted.network):
        booted.run("systemctl reload relevo")  # the file has a warning
        assert "Reloaded the configuration" in booted.run("journalctl -u relevo")
        booted.configure("\n")
        assert "configuration unchanged" in booted.run("! systemctl reload relevo && journalctl -u relevo -n 20")
        booted.configure(LONE_NODE)
        before = booted.main_pid()
        booted.run("dpkg -i /root/next.deb")
        assert booted.main_pid() != before, "the new version runs"
        wait_for_state(booted.relevo, "MASTER", START_S)


def test_systemd_security_exposure_is_below_5(booted: BootedNode) -> None:
    output = booted.run("systemd-analyze security relevo --no-pager")
    exposure = re.search(r"exposure level for relevo.service: ([0-9.]+)", output)
    assert exposure is not None
    assert float(exposure[1]) < 5


def test_lab_drill_runs_from_the_package(booted: BootedNode) -> None:
    output = booted.run("relevo lab drill --speed-up 20 /usr/share/doc/relevo/examples/two-node-nat/*.conf")
    assert re.search(r"^(\d+) of \1 steps passed", output, re.MULTILINE)


def test_service_starts_under_the_name_keepalived(booted: BootedNode) -> None:
    booted.run("systemctl stop relevo; systemctl enable relevo-keepalived; systemctl start keepalived")
    wait_for_state(booted.relevo, "MASTER", START_S)
    assert "relevo-keepalived" in booted.run("systemctl status keepalived --no-pager")
    booted.run("systemctl reload keepalived")
    booted.run("sed -i 's/real_server/real_sever/' /etc/keepalived/keepalived.conf")
    assert "real_sever" in booted.run("! systemctl reload keepalived && journalctl -u relevo-keepalived -n 20")
    booted.run("systemctl restart keepalived")
    wait_until(lambda: " UP " in booted.relevo("status"), 30, "the restart keeps the servers of the rejected file")
    booted.run("cp /root/conf /etc/keepalived/keepalived.conf; systemctl stop keepalived; systemctl disable relevo-keepalived")


@pytest.mark.parametrize(("unit", "user"), [("relevo", "relevo"), ("relevo-keepalived", "relevo-dbus")])
def test_packaged_policy_allows_the_dbus_service(booted: BootedNode, unit: str, user: str) -> None:
    booted.run(f"sed 's/lvs_id BOOTED/enable_dbus/' /root/conf >/etc/keepalived/keepalived.conf; systemctl start {unit}")
    try:
        service = "org.keepalived.Vrrp1"
        state = f"busctl get-property {service} /org/keepalived/Vrrp1/Instance/eth0/51/IPv4 {service}.Instance State"
        wait_until(lambda: booted.run(state, check=False).strip() == '(us) 2 "Master"', 30, "the bus shows the state")
        assert booted.run("ps -o user:20= -C relevo-dbus").split() == [user]
    finally:
        booted.run(f"systemctl stop {unit}; cp /root/conf /etc/keepalived/keepalived.conf")


@pytest.mark.parametrize("stop", ["systemctl stop {}", "relevo stop"])
@pytest.mark.parametrize("unit", ["relevo", "relevo-keepalived"])
def test_service_that_a_script_started_gets_sigterm_after_the_stop_script(booted: BootedNode, unit: str, stop: str) -> None:
    scripts = {
        "service": f"trap 'echo terminated >>{RECORD}; exit' TERM; echo started >{RECORD}; while :; do sleep 0.1; done",
        "master": "setsid /usr/local/bin/service >/dev/null 2>&1 &",
        "stop": f"sleep 0.5; echo stopped >>{RECORD}",
    }
    for name, text in scripts.items():
        booted.file(f"/usr/local/bin/{name}").write_text(f"#!/bin/sh\n{text}\n")
    notify = "notify_master /usr/local/bin/master\nnotify_stop /usr/local/bin/stop"
    booted.configure(LONE_NODE.replace("version 3", f"version 3\n{notify}"))
    try:
        booted.run(f"chmod 755 /usr/local/bin/*; rm -f {RECORD}; systemctl start {unit}")
        wait_until(lambda: booted.run(f"cat {RECORD}", check=False) == "started\n", 30, "notify_master has started the service")
        booted.run(stop.format(unit))
        wait_until(lambda: booted.run(f"systemctl is-active {unit}", check=False) == "inactive\n", 30, "the unit has stopped")
        assert booted.run(f"cat {RECORD}").split() == ["started", "stopped", "terminated"]
    finally:
        booted.run(
            f"systemctl stop {unit}; cd /usr/local/bin; rm {' '.join(scripts)}; cp /root/conf /etc/keepalived/keepalived.conf"
        )


def test_keepalived_unit_reads_sysconfig_and_lets_scripts_set_the_hostname(booted: BootedNode) -> None:
    script = 'startup_script "/bin/hostname renamed" root'
    booted.file("/root/other").write_text(LONE_NODE.replace("lvs_id BOOTED", script))
    hostname = booted.run("hostname").strip()
    booted.run("""mkdir -p /etc/sysconfig; echo 'KEEPALIVED_OPTIONS="-D -f /root/other"' >/etc/sysconfig/keepalived""")
    try:
        booted.run("systemctl start relevo-keepalived")
        assert booted.run("hostname") == "renamed\n"
    finally:
        booted.run(f"systemctl stop relevo-keepalived; rm -r /etc/sysconfig; hostname {hostname}")


def test_purge_leaves_no_files_processes_or_vips(booted: BootedNode) -> None:
    booted.run("systemctl start relevo")
    wait_for_state(booted.relevo, "MASTER", START_S)
    booted.run("systemctl enable relevo-keepalived")
    booted.run("dpkg --purge relevo")
    assert booted.run("find /etc/systemd -xtype l -name 'keepalived*'") == "", "the keepalived alias is removed"
    assert booted.run("pgrep -a relevo", check=False) == ""
    assert not booted.has_vip()
    files = "find / -xdev -path /root -prune -o -path /var/log -prune -o -name '*relevo*' -print"
    left = f"{files}; ls -d /sys/fs/bpf/relevo /run/relevo"
    assert [line for line in booted.run(left, check=False).splitlines() if "No such file" not in line] == []
