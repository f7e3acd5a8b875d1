"""``reset_connections`` in a ``virtual_server``: idle clients learn that a new master lacks their connections.

``tests/uml/test_server_resets.py`` runs the tests that need IPVS.
"""

from __future__ import annotations

import pytest

from tests.conformance.ending import is_reset
from tests.support.daemon import LIMIT_S
from tests.support.site import VIP, Site, exchange_data
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

SERVER, GATEWAY, PORT, OTHER_PORT = "10.84.0.11", "10.84.0.1", 6443, 6444
FILE = """
global_defs {{
    data_plane {plane}
    {settings}
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id 51
    nopreempt
    virtual_ipaddress {{
        {vip}/24
        {gateway}/24 dev eth1
    }}
}}
local_address_group gateway {{
    {gateway}
}}
"""
DIRECTORS = "directors 192.0.2.1 192.0.2.2\ndirectors_key file:{key}\n"
SERVICE = "virtual_server {vip} {port} {{\n protocol TCP\n {lines}\n real_server {server} {server_port} {{\n }}\n}}\n"


class ResettingSite(Site):
    def start_with(self, plane, services, settings=DIRECTORS):
        """``services`` has the lines of each port. Return the master and the backup."""
        self.listener = self.listen(self.add_nat_server(SERVER, GATEWAY), PORT)
        text = FILE.format(plane=plane, settings=settings.format(key=self.key), vip=VIP, gateway=GATEWAY)
        for port, lines in services.items():
            text += SERVICE.format(vip=VIP, port=port, lines=lines, server=SERVER, server_port=PORT)
        for number, node in enumerate(self.nodes, 2):
            self.connect(node.host, "inside", f"10.84.0.{number}/24", interface="eth1")
            node.file.write_text(text)
            node.start()
        for node in self.nodes:
            node.wait_for_servers(len(services))
        master = self.wait_for_holder()
        return master, self.peer_of(master)

    def open_used_session(self, port):
        session = self.open_session(port, self.listener)
        exchange_data(session)
        return session

    def crash_when_shared(self, master, backup, count):
        wait_until(lambda: backup.snapshot().shared_connections.get(VIP) == count, LIMIT_S, master.log)
        self.unplug(master.host, "eth1")
        self.crash(master)


@pytest.fixture
def site(tmp_path):
    with ResettingSite(tmp_path, forwarding=True) as built:
        yield built


def test_idle_client_is_reset_after_a_crash_only_with_the_keyword(site, plane):
    master, backup = site.start_with(plane, {PORT: "lb_kind NAT\nreset_connections", OTHER_PORT: "lb_kind NAT"})
    without_keyword, with_keyword = site.open_used_session(OTHER_PORT), site.open_used_session(PORT)
    site.crash_when_shared(master, backup, 1)
    wait_until(lambda: is_reset(with_keyword.first), LIMIT_S, backup.log)
    backup.wait_for_log("1 of 1 confirmed")
    assert not is_reset(without_keyword.first)


def test_idle_client_is_reset_after_a_planned_failover_without_directors(site, plane):
    master, _ = site.start_with(plane, {PORT: "lb_kind NAT\nreset_connections"}, settings="")
    session = site.open_used_session(PORT)
    master.run("failover", "VI_1")
    wait_until(lambda: is_reset(session.first), LIMIT_S, master.log)


@pytest.mark.usefixtures("ebpf")
def test_connection_that_sync_has_transferred_is_not_reset(site):
    lines = "lb_kind FULLNAT\nreset_connections"
    sync = DIRECTORS + "lvs_sync_daemon eth0 VI_1\nlvs_sync_key file:{key}"
    master, backup = site.start_with("ebpf", {PORT: f"{lines}\nladdr_group_name gateway", OTHER_PORT: lines}, sync)
    backup.wait_for_sync()
    transferred, lost = site.open_used_session(PORT), site.open_used_session(OTHER_PORT)
    wait_until(lambda: f"{VIP}:{PORT}" in backup.command("connections").stdout, LIMIT_S, backup.log)
    site.crash_when_shared(master, backup, 2)
    wait_until(lambda: is_reset(lost.first), LIMIT_S, backup.log)
    backup.wait_for_log("1 of 1 confirmed")
    exchange_data(transferred)
