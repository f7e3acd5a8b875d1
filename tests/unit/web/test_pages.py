"""The content of the dashboard's pages."""

import re

import msgspec
import pytest
from msgspec.structs import replace

from relevo.api import schema
from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import CheckSnapshot, DirectorPeerSnapshot, TrafficRates, Usage
from relevo.model.subject import Subject, SubjectKind
from relevo.observe.event_history import Event, EventKind
from relevo.observe.sample_history import ChartSamples, Series
from relevo.web.formatting import UNKNOWN
from relevo.web.pages import PAGES
from relevo.web.rows import service_rows, with_links
from tests.unit.observe.snapshots import REFUSED, node, router, server, service
from tests.unit.views import page, text_of
from tests.unit.web.fake_client import ALL, EVIL, NOW, FakeClient, FakeDaemon, snapshot

SERVICE = "/service?name=TCP+192.0.2.0:80"
SHOP = "/service?name=shop"
QUERIES = {"/service": "?name=TCP+192.0.2.0:80", "/server": "?service=TCP+192.0.2.0:80&name=10.0.0.0:80", "/search": "?find=10"}


def row_keys(body):
    return re.findall(r'<tr data-key="(10\.[^"]*|TCP[^"]*)"', body)


def checked(number, duration_s=0.002, failures=0, **changes):
    check = CheckSnapshot(kind="TCP_CHECK", target="x", up=True, state="up", duration_s=duration_s, failures=failures)
    return server(number, **{"checks": (check,), "display_name": f"web{number}"} | changes)


def shop(*servers, **changes):
    return service(*servers, display_name="shop", **changes)


class DaemonWithText(FakeDaemon):
    """A daemon that also has malicious text in its settings, and values for every chart."""

    async def request(self, request):
        if isinstance(request, schema.Settings):
            return msgspec.json.encode(schema.SettingsList([("virtual_server", []), ("HTTP_GET", [("path", EVIL)])]))
        if isinstance(request, schema.Charts):
            return msgspec.json.encode(ChartSamples([NOW], [Series(key, [1.0]) for key in request.keys]))
        return await super().request(request)


@pytest.mark.parametrize("path", PAGES)
@pytest.mark.parametrize("language", ["en", "es"])
def test_malicious_text_is_escaped_on_every_page(path, language):
    state = snapshot()
    (virtual,) = state.balancer.services
    virtual = replace(virtual, display_name=EVIL, servers=tuple(replace(real, display_name=EVIL) for real in virtual.servers))
    daemon = DaemonWithText(replace(state, balancer=replace(state.balancer, services=(virtual,))))
    response = FakeClient(daemon, ALL)(path + QUERIES.get(path, ""), accept_language=language)
    assert (response.status, f'<html lang="{language}">' in response.body) == (200, True)
    assert ["<script>alert" in response.body, "\x1b" in response.body, "&\"'" in response.body] == [False] * 3
    assert "&lt;script&gt;alert" in response.body


@pytest.mark.parametrize(
    "path", ["/service?name=gone", "/service", "/server?service=gone&name=x", f"/server?service={SERVICE[14:]}"]
)
def test_page_of_a_missing_object_returns_404(path):
    response = FakeClient(FakeDaemon(), ALL)(path)
    assert (response.status, "Not found." in response.body) == (404, True)


@pytest.mark.parametrize("query", ["sort=-", "sort=nonesuch", "page=-1", "page=" + "9" * 5000, "range=1y", "chart=master"])
def test_invalid_parameter_selects_the_default(query):
    client = FakeClient(FakeDaemon(), ALL)
    assert [client(f"{path}&{query}").status for path in ("/?", SERVICE)] == [200, 200]


def test_many_servers_are_paginated_and_can_be_filtered():
    client = FakeClient(FakeDaemon(snapshot(servers=1000)), ALL)
    first = client(SERVICE).body
    assert (len(row_keys(first)), row_keys(first)[0], "Page 1 of 20" in first) == (50, "10.0.0.0:80", True)
    assert "Page 20 of 20" in client(f"{SERVICE}&page=99999999").body
    assert row_keys(client(f"{SERVICE}&find=DOWN").body) == ["10.0.0.0:80"]


@pytest.mark.parametrize("path", ["/", "/cluster", "/problems", SERVICE, "/search?find=10.0"])
def test_page_size_does_not_grow_with_the_number_of_servers(path):
    small, large = (len(page(snapshot(servers=count, services=count), path)) for count in (51, 70))
    assert large < 1.05 * small


@pytest.mark.parametrize(("sort", "order"), [("duration", "2 1 3"), ("-duration", "1 2 3"), ("-name", "3 2 1")])
def test_table_is_sorted_with_unknown_values_last(sort, order):
    body = page(node(shop(checked(1, 0.02), checked(2, 0.01), checked(3, None))), f"{SHOP}&sort={sort}")
    assert row_keys(body) == [f"10.0.0.{number}:80" for number in order.split()]


@pytest.mark.parametrize(
    ("real", "state"),
    [
        (checked(1), "UP"),
        (checked(1, 0.19), "UP"),
        (checked(1, 0.2), "SLOW"),
        (checked(1, checks=(replace(REFUSED, suspended=True),)), "UNCHECKED"),
        (checked(1, checks=(replace(REFUSED, why=Reason(ReasonKind.NOT_RUN, ("x",))),)), "UNCHECKED"),
        (checked(1, failures=1), "RETRYING"),
        (checked(1, recent_checks="+-++-+-+"), "UNSTABLE"),
        (checked(1, recent_checks="+-+---++", unused=Reason(ReasonKind.NOT_IN_PLANE)), "UP"),
        (checked(1, unused=Reason(ReasonKind.OVERLOADED, ("8",))), "FULL"),
        (checked(1, checks=(CheckSnapshot(kind="TCP_CHECK", target="x", up=True, state="", awaited=True),)), "UNCHECKED"),
        (checked(1, 5.0, up=False), "DOWN"),
        (checked(1, 5.0, override="drain"), "DRAIN"),
    ],
)
def test_server_state_names_its_most_serious_symptom(real, state):
    assert service_rows(node(shop(real, checked(2))))[0].servers[0].state == state


@pytest.mark.parametrize(("usual_s", "slow_s"), [(0.125, 0.625), (0.5, 1.0)])
def test_server_is_slow_at_five_times_the_median_of_those_that_are_up_or_at_a_second(usual_s, slow_s):
    servers = *[checked(1, 9.0, up=False)] * 3, *[checked(2, usual_s)] * 2, checked(3, slow_s - 0.01), checked(4, slow_s)
    assert [row.state for row in service_rows(node(shop(*servers)))[0].servers][-2:] == ["UP", "SLOW"]


def test_problems_that_checks_do_not_detect_colour_their_server_and_service():
    def problem(kind, owner):
        return Problem(level=Level.WARNING, kind=kind, subject=str(owner), owners=(owner,))

    failing = problem(Kind.HANDSHAKES_FAILING, Subject(SubjectKind.SERVER, "10.0.0.2:80"))
    refusing = problem(Kind.CLIENTS_REFUSED, Subject(SubjectKind.SERVICE, "TCP 192.0.2.80:80"))
    (row,) = service_rows(node(shop(checked(1), checked(2)), raised_problems=(failing,)))
    assert [row.state, *(each.state for each in row.servers)] == ["DEGRADED", "UP", "FAILING"]
    assert [str(each.reason(NOW)) for each in row.servers] == ["", str(Reason("handshakes_failing"))]
    links = with_links(
        [refusing, problem(Kind.STARTING, Subject(SubjectKind.INSTANCE, "V")), replace(failing, owners=())], node(shop())
    )
    assert [link for _, link in links] == ["/service?name=TCP+192.0.2.80%3A80", "/cluster", ""]
    banner = (
        page(node(shop(checked(1), checked(2)), raised_problems=(failing,)))
        .partition('class="problems"')[2]
        .partition("</ul>")[0]
    )
    assert 'href="/server?service=TCP+192.0.2.80%3A80&amp;name=10.0.0.2%3A80"' in banner


def test_rows_have_their_labels_reasons_and_the_worst_marks():
    failed = server(1, up=False, in_plane=False, share=0.25, checks=(replace(REFUSED, up=True, last_result="ok"), REFUSED))
    (row,), (unnamed,) = service_rows(node(shop(*[checked(2)] * 20, failed))), service_rows(node(service(checked(2), failed)))
    boxes = [
        (box.title, box.detail, box.share, box.in_use)
        for box in (row.box(), unnamed.box(), *(each.box() for each in unnamed.marks))
    ]
    title = "TCP 192.0.2.80:80"
    assert boxes == [
        ("shop", title, None, True),
        (title, "", None, True),
        ("web2", "10.0.0.2:80", None, True),
        ("10.0.0.1:80", "", 0.25, False),
    ]
    assert [each.state for each in row.marks] == ["DOWN"] + ["UP"] * 19
    stale = checked(3, checks=(replace(REFUSED, why=Reason(ReasonKind.STOPPED)),))
    rows = service_rows(node(shop(failed, replace(failed, override="drain"), stale)))[0].servers
    refused = "TCP_CHECK: connection refused"
    assert [str(each.reason(NOW)) for each in rows] == [refused, f"drain; {refused}", "TCP_CHECK: stopped"]


@pytest.mark.parametrize(("override", "in_plane", "shown"), [("weight 7", 0, 7), ("weight 0", 0, 0), ("drain", 0, 2), ("", 5, 5)])
def test_weight_field_has_the_weight_that_is_set(override, in_plane, shown):
    state = node(shop(checked(1, override=override, weight=in_plane, declared_weight=2)))
    assert f'max="65535" value="{shown}"' in page(state, "/server?service=shop&name=web1")


def test_overview_shows_the_master_the_slowest_server_the_last_failover_and_the_nearest_limit():
    own, peer = (DirectorPeerSnapshot(name=name, services="", table="", heard_at=0, level="ok") for name in ("lb1", "lb2"))
    balancer = {"directors": (own, replace(peer, address="192.0.2.2")), "usage": {"connections": Usage(used=1, peak=1, limit=10)}}
    reason = Reason(ReasonKind.MASTER_TIMED_OUT, ("192.0.2.2", "0.4 s", Reason(ReasonKind.DAEMON_DIED)))
    virtual = shop(checked(1, usage=Usage(used=85, peak=90, limit=100)), checked(2, 2.5))
    text = text_of(page(node(virtual, balancer=balancer, router_id="lb1", **router(took_over_at=NOW, took_over=reason))))
    assert "lb1 MASTER lb2 BACKUP" in text
    assert "SLOW web2 (shop, 2500 ms)" in text
    assert "Slowest health checks web2 shop SLOW 2500 ms web1 shop 2 ms" in text
    assert re.search(r"Last failover lb2 → lb1 .* timed out after 0.4 s: its daemon crashed", text)
    assert "Capacity used 85 % Open and recently closed connections of web1: 85 of 100" in text


def test_unknown_and_unmeasured_figures_are_not_shown_as_zero():
    assert f"New connections/s {UNKNOWN}" in text_of(page(node(shop(checked(1))), SHOP))
    assert re.findall(r'data-label="New conn/s">([^<]*)', page(node(shop(checked(1))))) == [UNKNOWN]
    direct = shop(checked(1, forwarding="DR"), rates=TrafficRates(connections=20, refused=0, bytes_in=1000))
    assert "Traffic in 8 kbit/s Out: not measured" in text_of(page(node(direct), SHOP))


def test_ipv6_server_is_displayed_with_brackets():
    assert row_keys(page(node(shop(server(1, address="2001:db8::2"))), "/")) == ["TCP 192.0.2.80:80"]
    assert ">[2001:db8::2]:80</a>" in page(node(shop(server(1, address="2001:db8::2"))), SHOP)


class DaemonWithEvents(FakeDaemon):
    """A daemon in which a server went down."""

    async def request(self, request):
        if isinstance(request, schema.Events) and not request.wait_s:
            event = {"name": "[192.0.2.0]:tcp:80", "server": "[10.0.0.10]:tcp:80", "state": "DOWN", "reason": "no response"}
            return msgspec.json.encode(schema.EventList(NOW, [Event(number=1, at=NOW, kind=EventKind.SERVER, **event)]))
        return await super().request(request)


def test_server_page_omits_events_of_a_server_with_a_longer_address():
    client = FakeClient(DaemonWithEvents(snapshot(servers=11)), ALL)
    pages = [client(f"/server?service=TCP+192.0.2.0:80&name=10.0.0.{number}:80").body for number in (1, 10)]
    assert ["no response" in each for each in pages] == [False, True]


def test_cluster_diagram_shows_the_health_of_each_host():
    boxes = re.findall(r'class="box (\w+)[^>]*><b>(10[^<]*)', page(snapshot(), "/cluster"))
    assert boxes == [("bad", "10.0.0.0"), ("good", "10.0.0.1")]


@pytest.mark.parametrize(("plane", "needs_gateway"), [("ipvs", True), ("proxy", False)])
def test_servers_behind_the_proxy_need_no_gateway(plane, needs_gateway):
    state = snapshot()
    assert (
        "their default gateway" in page(replace(state, balancer=replace(state.balancer, plane=plane)), SERVICE)
    ) is needs_gateway
