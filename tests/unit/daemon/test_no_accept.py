"""The rules of ``no_accept`` exist before the first VIP, and none is left behind."""

import asyncio
import subprocess
from unittest.mock import AsyncMock, Mock

import pytest

from relevo.config import compile_text
from relevo.daemon import no_accept
from relevo.daemon.no_accept import Firewall
from relevo.firewall import no_accept_rules
from relevo.node.vrrp.effects import LocalAddresses
from tests.conftest import program
from tests.unit.config.compile_shortcuts import with_instance
from tests.unit.daemon.fake_daemon import FakeDaemon

NO_ACCEPT = """
global_defs {
    nftables %s
}
vrrp_instance VI {
    interface lo
    virtual_router_id 1
    no_accept
    virtual_ipaddress {
        192.0.2.1
    }
}
"""


async def test_rules_exist_from_before_the_first_vip_until_the_stop(tmp_path, monkeypatch):
    apply = AsyncMock(side_effect=["busy", "", "", ""])
    monkeypatch.setattr(no_accept_rules, "apply", apply)
    monkeypatch.setattr(no_accept, "NetlinkMonitor", Mock())
    daemon, vips = FakeDaemon(tmp_path), frozenset({"192.0.2.1"})
    daemon.configuration = with_instance("no_accept").configuration
    component = Firewall(daemon)
    await component.open()
    for local in (frozenset(), frozenset(), vips):  # a retry, no change, and a takeover
        component._local = local
        await component._update_rules()
    await component.shutdown()
    dropped_and_absent = [(call.args[1], call.args[3]) for call in apply.call_args_list]
    assert dropped_and_absent == [(vips, vips), (vips, vips), (vips, set()), (set(), set())]


def test_new_no_accept_table_replaces_the_previous_one(tmp_path, monkeypatch):
    """Leftover rules would survive the daemon, and block traffic to the address when it is used later."""
    tables = {}

    async def apply(settings, addresses, proxied=(), absent=()):
        tables[settings.table] = sorted(addresses)
        return ""

    async def work():
        daemon = FakeDaemon(tmp_path)
        component = Firewall(daemon)
        seen = []
        for table in ("first", "second"):
            daemon.configuration = compile_text(NO_ACCEPT % table, "a.conf").configuration
            component.receive(LocalAddresses(frozenset(("192.0.2.1",)), frozenset()))
            await asyncio.gather(*daemon._tasks)
            seen.append(dict(tables))
        await component.shutdown()
        return seen

    monkeypatch.setattr(no_accept_rules, "apply", apply)
    assert asyncio.run(work()) == [{"first": ["192.0.2.1"]}, {"first": [], "second": ["192.0.2.1"]}]
    assert tables == {"first": [], "second": []}


@pytest.mark.usefixtures("lone_host")
@pytest.mark.parametrize("change", ["flush ruleset", "flush chain inet own output", "flush ruleset; SAVED"])
async def test_rules_return_after_a_firewall_reload(change, tmp_path, monkeypatch):
    """The saved ruleset is that of a backup, so its sets lack the VIP."""

    def nft(commands):
        return subprocess.run([program("nft"), "-f-"], input=commands, capture_output=True, text=True, check=True).stdout

    async def until(condition):
        async with asyncio.timeout(10):
            while not condition():
                await asyncio.sleep(0.01)

    monkeypatch.setattr(no_accept, "VERIFY_DELAY_S", 0.0)
    daemon = FakeDaemon(tmp_path)
    daemon.configuration = compile_text(NO_ACCEPT % "own", "a.conf").configuration
    component = Firewall(daemon)
    component.report = report = Mock()
    await component.open()
    saved = nft("list ruleset")
    component._local = frozenset({"192.0.2.1"})
    await component._update_rules()
    await until(lambda: component._handles)
    nft(change.replace("SAVED", saved))
    await until(lambda: "restored them" in str(report.call_args))
    assert "192.0.2.1" in nft("list set inet own ip_held")
    assert nft("list ruleset").count("drop") == saved.count("drop")
    await component.shutdown()
    assert nft("list ruleset") == ""
