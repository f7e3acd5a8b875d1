"""Dashboard actions: each one is confirmed with its impact, and is applied only once."""

from __future__ import annotations

import asyncio
import html
import json
import re
from urllib.parse import urlencode

import pytest
from msgspec.structs import replace

from relevo.api import schema
from relevo.model import ServerMode
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import DirectorPeerSnapshot, Snapshot
from relevo.web.access_control import AccessPolicy
from relevo.web.app import Application
from relevo.web.daemon_client import SnapshotCache
from relevo.web.pages.confirm import Actions
from relevo.web.rendering import Layout, load_templates
from tests.unit.web.fake_client import FakeClient, FakeDaemon, snapshot

ALL = AccessPolicy(trusted=True)
FORM = "do=server&service=TCP+192.0.2.0%3A80&server=10.0.0.1%3A80&mode=drain"
DRAIN = schema.Server("TCP 192.0.2.0:80", "10.0.0.1:80", ServerMode.DRAIN, keep=True, by="10.1.1.1")


def hidden(page: str) -> str:
    """Return the encoded hidden fields of a page's form."""
    return urlencode(
        [(html.unescape(n), html.unescape(v)) for n, v in re.findall(r'type="hidden" name="(.*?)" value="(.*?)"', page)]
    )


def test_action_requires_confirmation():
    daemon = FakeDaemon()
    client = FakeClient(daemon, ALL, referer="http://127.0.0.1:9165/service?name=x")
    confirmation = client(f"/change?{FORM}")
    assert "Drain 10.0.0.1:80, so that it receives no new connections?" in confirmation.body
    assert 'name="reason" value=""' in confirmation.body
    assert "Remaining servers: 0 (total weight 0)." in confirmation.body
    assert "TCP 192.0.2.0:80 will go down." in confirmation.body
    assert [type(request) for request in daemon.requests] == [schema.Status]
    done = client("/do", "POST", f"{hidden(confirmation.body)}&reason=disk+swap&sure=yes".encode())
    assert (done.status, done.headers["location"]) == (303, "/service?name=x")
    assert daemon.requests[-1] == replace(DRAIN, reason="disk swap")
    assert client("/do", "POST", b"do=stop&sure=yes").status == 400
    assert client("/change?do=server&service=x&mode=drain").status == 400, "no server is selected"


def test_several_servers_are_changed_at_once():
    daemon = FakeDaemon(snapshot(4))
    confirmation = FakeClient(daemon, ALL)(f"/change?{FORM}&server=10.0.0.2%3A80").body
    assert "Drain 10.0.0.1:80, 10.0.0.2:80, so" in confirmation
    assert "Remaining servers: 1 (total weight 1)." in confirmation
    FakeClient(daemon, ALL)("/do", "POST", f"{hidden(confirmation)}&sure=yes".encode())
    assert daemon.requests[-1] == replace(DRAIN, server="10.0.0.1:80,10.0.0.2:80")


def test_changed_impact_repeats_the_confirmation():
    daemon = FakeDaemon(snapshot(4))
    confirmation = FakeClient(daemon, ALL)(f"/change?{FORM}").body
    daemon.snapshot = snapshot(3)
    again = FakeClient(daemon, ALL)("/do", "POST", f"{hidden(confirmation)}&sure=yes".encode())
    assert again.status == 303
    assert "The state has changed." in FakeClient(daemon, ALL)(again.headers["location"]).body
    assert {type(request) for request in daemon.requests} == {schema.Status}


def test_planned_failover_ends_on_a_page_with_the_moved_instances():
    daemon = FakeDaemon()
    client = FakeClient(daemon, ALL)
    client.application = Application(daemon, keepalived_metrics=False).with_access(ALL)
    location = client("/do", "POST", b"do=failover&instance=V&once=key&sure=yes&back=%2Fnode").headers["location"]
    page = client(location).body
    assert re.search(r"V moved to &lt;script.* \(192\.0\.2\.2\)\.", page)
    assert FakeClient(daemon, ALL)(location).headers["location"] == "/node", "a restarted dashboard no longer has the result"


async def test_double_click_sends_one_request():
    daemon = FakeDaemon()
    cache = SnapshotCache(daemon)
    actions = Actions(daemon, cache, Layout(load_templates(), cache))

    await asyncio.gather(*(actions._send_once("same key", DRAIN) for _ in range(2)))
    await actions._send_once("other key", DRAIN)
    assert daemon.requests == [DRAIN] * 2


def test_impact_on_a_group_sums_the_connections_of_all_members():
    state = snapshot(services=2)
    servers = tuple(replace(real, active=3) for real in state.balancer.services[0].servers)
    members = tuple(replace(member, name="[shop]:0", group="shop", servers=servers) for member in state.balancer.services)
    daemon = FakeDaemon(replace(state, balancer=replace(state.balancer, services=members)))
    row = FakeClient(daemon, ALL)("/service?name=TCP+192.0.2.1%3A80").body.partition('data-key="10.0.0.1:80"')[2]
    confirmation = FakeClient(daemon, ALL)(f"/change?{hidden(row.partition('</tr>')[0])}").body
    assert "Active connections: 6." in confirmation
    assert "will go down." in confirmation


def in_a_pair(peer_table: str = "1") -> Snapshot:
    """Return the state of lb1 with a drained server, and with a peer whose table has this digest."""
    state = snapshot()
    (service,) = state.balancer.services
    service = replace(service, servers=(replace(service.servers[1], override="drain"),))
    nodes = tuple(
        DirectorPeerSnapshot(name=name, address=address, services="1", table=table, heard_at=0)
        for name, address, table in (("lb1", "", "1"), ("lb2", "192.0.2.2", peer_table))
    )
    balancer = replace(state.balancer, directors=nodes, services=(service,), sync=None)
    return replace(state, router_id="lb1", cluster_commands=True, balancer=balancer)


def test_override_for_all_nodes_is_the_default_with_a_key_and_ends_on_a_page_with_each_result():
    without_key = FakeClient(FakeDaemon(replace(in_a_pair(), cluster_commands=False)), ALL)(f"/change?{FORM}").body
    assert ("all_nodes" in without_key, "The change applies only to lb1" in without_key) == (False, True)
    daemon = FakeDaemon(in_a_pair())
    client = FakeClient(daemon, ALL)
    client.application = Application(daemon, keepalived_metrics=False).with_access(ALL)
    confirmation = client(f"/change?{FORM}").body
    assert 'name="all_nodes" value="yes" checked> All nodes (lb1, lb2)' in confirmation
    assert 'value="no" checked> Only lb1' in client(f"/change?{FORM}&all_nodes=no").body
    page = client(client("/do", "POST", f"{hidden(confirmation)}&all_nodes=yes&sure=yes".encode()).headers["location"]).body
    assert [type(request) for request in daemon.requests if request.is_change] == [schema.ClusterServer]
    assert all(text in page for text in ("Change not confirmed on all nodes", "lb1: applied.", "lb2: FAILED: &lt;script"))


def test_api_returns_502_if_a_peer_does_not_confirm_an_override():
    body = b'{"service": "all", "server": "10.0.0.1", "mode": "drain", "all_nodes": true}'
    response = FakeClient(FakeDaemon(), ALL)("/api/v1/server", "POST", body)
    assert (response.status, [node["name"] for node in json.loads(response.body)["nodes"]]) == (502, ["lb1", "lb2"])


@pytest.mark.parametrize("tables_differ", [False, True])
def test_failover_confirmation_names_the_target_and_the_consequences(tables_differ):
    state = in_a_pair("2" if tables_differ else "1")
    name = state.vrrp.instances[0].name
    page = html.unescape(FakeClient(FakeDaemon(state), ALL)(f"/change?{urlencode({'do': 'failover', 'instance': name})}").body)
    assert " will move from lb1 to lb2." in page
    assert "Connections are not synchronised" in page
    assert ("may not be set on the new master: 10.0.0.1:80 drain." in page) == tables_differ


def test_weight_confirmation_names_the_server_and_shows_the_resulting_total():
    state = snapshot(3)
    (virtual,) = state.balancer.services
    named = replace(virtual, display_name="shop", servers=(replace(virtual.servers[1], display_name="web1"), virtual.servers[2]))
    daemon = FakeDaemon(replace(state, balancer=replace(state.balancer, services=(named,))))
    page = FakeClient(daemon, ALL)(f"/change?{FORM.replace('drain', 'weight')}&weight=5").body
    expected = ("Set the weight of web1 (10.0.0.1:80) to 5?", "shop (TCP 192.0.2.0:80)", "2 (total weight 6)", ">Set weight<")
    assert [text for text in expected if text not in page] == []


@pytest.mark.parametrize("changes", [{"state": "BACKUP"}, {"no_successor": Reason(ReasonKind.PEER_NOT_READY, ("lb2",))}])
def test_failover_that_would_be_rejected_has_no_button(changes):
    state = in_a_pair()
    state = replace(state, vrrp=replace(state.vrrp, instances=(replace(state.vrrp.instances[0], name="V", **changes),)))
    page = FakeClient(FakeDaemon(state), ALL)("/change?do=failover&instance=V").body
    assert ("The failover would be rejected" in page, 'name="sure"' in page) == (True, False)
