"""Migrate a Debian pair from keepalived to Relevo, upgrade it, and migrate back, with a client request every 10 ms.

``pytest --log-cli-level=info`` shows how many requests fail in each step.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients import repeating
from tests.support.waiting import wait_until
from tests.system.client import HELD, Connection, surviving_connections
from tests.system.network import DR_SERVERS, MAIL_SERVER, VIP
from tests.system.queued_emails import QUEUED_EMAILS, STATE_DIR, assert_delivered_once, queued_emails
from tests.system.site import FILE, BootedSite

pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.full]

LOG = logging.getLogger(__name__)
INSTANCE = f"""
global_defs {{
    script_user root
    vrrp_garp_master_refresh 1
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 61
    priority %d
    virtual_ipaddress {{
        {VIP}/24
    }}
}}
"""
SERVICE = f"""
global_defs {{
    notification_email {{ admin@example.com }}
    notification_email_from relevo@example.com
    smtp_server {MAIL_SERVER}
    smtp_alert yes
    lvs_sync_daemon eth0 VI_1
}}
virtual_server {VIP} 80 {{
    protocol TCP
    lb_algo rr
    lb_kind DR
    delay_loop 1
    real_server {DR_SERVERS[0]} 80 {{ TCP_CHECK {{ connect_timeout 1 }} }}
}}
"""
"""Configured only while both nodes run Relevo, because keepalived cannot balance on a kernel without IPVS."""
LOCAL_PORT = 7
LOCAL_SERVICE = f"""systemd-run -q python3 -c 'import socket
server = socket.create_server(("", {LOCAL_PORT}))
while True:
    server.accept()[0].send(b"served")'"""
REQUEST_TIMEOUT_S = 0.2
PEER = "systemd-run -q --unit=peer -p KillMode=mixed {program} -n -f {file} -p /run/peer.pid"
"""The backup runs each program by its command line, and the master by its unit."""


class MigrationSite(BootedSite):
    """Both nodes have a local service behind the VIP."""

    def configure(self, more: str) -> None:
        for node, priority in zip(self.nodes, (150, 100), strict=True):
            node.configure(INSTANCE % priority + more)

    def _is_served(self) -> bool:
        try:
            connection = Connection(self, VIP, LOCAL_PORT, REQUEST_TIMEOUT_S)
        except OSError:
            return False
        connection.socket.close()
        return connection.server == "served"

    def step(self, name: str, *, master: str = ":", backup: str = ":") -> int:
        """Run commands and wait until the master has the VIP again; return the number of requests that failed in that time."""
        results: list[bool] = []
        with repeating(lambda: results.append(self._is_served())):
            self.nodes[0].run(master)
            self.nodes[1].run(backup)
            wait_until(self.nodes[0].has_vip, 30, f"{name}: the VIP is back")
            start = len(results)
            wait_until(lambda: results[start:][-20:] == [True] * 20, 30, f"{name}: requests succeed")
        LOG.info("%s: %d requests, %d failed", name, len(results), results.count(False))
        return results.count(False)


@pytest.fixture
def site(keepalived_image: Path) -> Iterator[MigrationSite]:
    with MigrationSite(keepalived_image) as built:
        built.boot(2)
        built.configure("")
        built.run(LOCAL_SERVICE)
        yield built


def test_migration_from_keepalived_upgrade_and_migration_back(site: MigrationSite) -> None:
    master, backup = site.nodes
    run, step = master.run, site.step
    backup.run(PEER.format(program="keepalived", file=FILE))
    run("systemctl enable --now keepalived")
    wait_until(master.has_vip, 30, "keepalived is master")

    assert step("Relevo is installed", master="dpkg -i /root/relevo.deb", backup="dpkg -i /root/relevo.deb") == 0
    assert "keepalived is running with this file" in run("relevo check")
    start_relevo = PEER.format(program="relevo-keepalived", file=FILE)
    assert step("the backup is replaced", backup=f"systemctl stop peer && {start_relevo}") == 0
    step("the master is replaced", master="systemctl disable --now keepalived && systemctl enable --now relevo-keepalived")
    assert run("pgrep -xc keepalived").strip() == "2", "monitoring counts these processes"
    assert "Entering MASTER STATE" in run("journalctl -u keepalived -t Keepalived_vrrp _PID=$(cat /run/keepalived.pid)")
    assert step("the package keepalived is upgraded", master="dpkg -i /var/cache/apt/archives/keepalived_*.deb") == 0
    assert step("the package keepalived is removed", master="dpkg -r keepalived") == 0
    assert step("the package keepalived is installed", master="dpkg -i /var/cache/apt/archives/keepalived_*.deb") == 0

    site.configure(SERVICE)
    assert step("both get a service", master="systemctl reload keepalived", backup="kill -HUP $(cat /run/peer.pid)") == 0
    wait_until(lambda: master.relevo("status").count("TCP_CHECK ok") == 1, 30, "its server is up")
    site.hosts[DR_SERVERS[0]].ip("link set eth0 down")
    wait_until(lambda: run(QUEUED_EMAILS.format(STATE_DIR)).count("DOWN") == 2, 30, "alerts are queued without a mail server")
    site.hosts[DR_SERVERS[0]].ip("link set eth0 up")
    for node, options in ((master, ""), (backup, "--run-dir /run/relevo-peer-*")):
        wait_until(lambda: "TCP_CHECK ok" in node.relevo(f"status {options}"), 30, "its server is up again")  # noqa: B023
    run(f"relevo server {VIP}:80 {DR_SERVERS[0]}:80 weight 7 --keep")
    with surviving_connections(site):
        wait_until(lambda: str(HELD) in backup.run("relevo sync status --run-dir /run/relevo-peer-*"), 20, "they are synced")
        step("Relevo is upgraded", master="relevo failover VI_1 && dpkg -i /root/next.deb")
    assert "weight 7" in master.relevo("status"), "the override is kept"
    waiting = queued_emails(master)
    emails = site.start_mail_server()
    wait_until(lambda: not queued_emails(master), 90, "the emails are sent")
    assert_delivered_once(waiting, emails, master.address)

    site.configure("")
    assert step("the service is removed", master="systemctl reload keepalived") == 0
    step("Relevo is removed", master="dpkg -r relevo && systemctl enable --now keepalived")
    assert step("Relevo is purged", master="dpkg -P relevo") == 0
    assert run("systemctl is-active keepalived").strip() == "active"
