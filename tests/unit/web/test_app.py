"""API responses to valid and invalid requests, and pages with malicious names."""

from __future__ import annotations

import asyncio
import re

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from relevo.api import schema
from relevo.errors import ControlError, DaemonFault, NoAnswer, UnknownName
from relevo.model import ServerMode
from relevo.observe.event_history import Event, EventKind
from relevo.observe.health import Verdict
from relevo.observe.rates import Sample
from relevo.observe.snapshot import Snapshot
from relevo.web.access_control import Access
from relevo.web.api_arguments import SomeEvents
from relevo.web.api_routes import BASE
from relevo.web.daemon_client import OTHERS_S
from relevo.web.events import Events
from relevo.web.pages import KINDS
from relevo.web.request_body import MAX_BODY
from tests.unit.observe.test_health import DOWN, node, server, service
from tests.unit.web.fake_client import EVIL, NOW, Asker, FakeDaemon, snapshot

ALL = Access(trusted=True)


def test_request_reaches_the_daemon_with_the_client_address():
    daemon = FakeDaemon()
    body = b'{"service": "all", "server": "10.0.0.2", "mode": "weight", "weight": 3, "keep": true, "reason": "slow"}'
    assert Asker(daemon, ALL)(f"{BASE}/server", "POST", body).status == 200
    assert daemon.asked == [schema.Server("all", "10.0.0.2", ServerMode.WEIGHT, 3, True, "slow", by="from 10.1.1.1")]


def test_health_returns_503_for_critical_problems():
    for shown, status, level in (
        (node(service(server(1))), 200, "ok"),
        (node(service(server(1), server(2, **DOWN))), 200, "warning"),
        (node(service(server(1, **DOWN))), 503, "critical"),
    ):
        answer = Asker(FakeDaemon(shown))(f"{BASE}/health")
        assert answer.status == status
        assert Asker(FakeDaemon(shown))(f"{BASE}/health?name=VI_1").status == 200
        assert msgspec.json.decode(answer.body, type=Verdict).level == level


def test_health_level_warning_returns_503_for_warnings():
    asker = Asker(FakeDaemon(node(service(server(1), server(2, **DOWN)))))
    assert [asker(f"{BASE}/health?level={level}").status for level in ("critical", "warning")] == [200, 503]
    assert Asker(FakeDaemon(node(service(server(1)))))(f"{BASE}/health?level=warning").status == 200


def test_large_response_is_compressed_if_the_client_accepts_gzip():
    daemon = FakeDaemon(snapshot(servers=100))
    plain = Asker(daemon)(f"{BASE}/status")
    packed = Asker(daemon, **{"accept-encoding": "gzip, br"})(f"{BASE}/status")
    assert "content-encoding" not in plain.headers
    assert packed.headers["content-encoding"] == "gzip"
    assert int(packed.headers["content-length"]) < int(plain.headers["content-length"]) / 10


@pytest.mark.parametrize("path", ["/summary", "/services", "/servers?limit=10", "/openapi.json"])
def test_matching_etag_returns_304(path):
    daemon = FakeDaemon(snapshot(servers=100, services=2))
    first = Asker(daemon)(BASE + path)
    balancer = msgspec.structs.replace(daemon.shown.balancer, check_lateness_s=0.25)
    daemon.shown = msgspec.structs.replace(daemon.shown, taken_at=NOW + 1, balancer=balancer)
    for known in (first.headers["etag"], f'"other", {first.headers["etag"]}', first.headers["etag"].removeprefix("W/"), "*"):
        again = Asker(daemon)(BASE + path, if_none_match=known, accept_encoding="gzip")
        assert (again.status, again.body, again.headers["etag"]) == (304, "", first.headers["etag"])
    assert Asker(daemon)(BASE + path, if_none_match='"other"').body == first.body


def test_volatile_responses_have_no_etag():
    for path in ("/status", "/health", "/events"):
        answer = Asker(FakeDaemon())(BASE + path)
        assert ("etag" in answer.headers, answer.headers["cache-control"]) == (False, "no-store")


def test_server_failure_changes_the_etag():
    tags = {Asker(FakeDaemon(node(service(server(1, **state)))))(f"{BASE}/servers").headers["etag"] for state in ({}, DOWN)}
    assert len(tags) == 2


def test_status_filters_by_name():
    asker = Asker(FakeDaemon(node(service(server(1)), service(server(2), address="192.0.2.81"))))
    selected = msgspec.json.decode(asker(f"{BASE}/status?name=192.0.2.81:80").body, type=Snapshot)
    assert [service.address for service in selected.balancer.services] == ["192.0.2.81"]
    assert asker(f"{BASE}/status?name=nothing").status == 404


@pytest.mark.parametrize(
    ("path", "method", "body", "status", "message"),
    [
        ("/nothing", "GET", b"", 404, "path not found"),
        ("/reload", "GET", b"", 405, "method GET is not allowed"),
        ("/events?limit=0", "GET", b"", 400, "limit"),
        ("/events?limit=x", "GET", b"", 400, "limit"),
        ("/events?other=1", "GET", b"", 400, "other"),
        ("/connections?client=10.0.0.999", "GET", b"", 400, "10.0.0.999"),
        ("/connections/drop", "POST", b"{}", 400, "every connection"),
        ("/trace?client=10.0.0.1&virtual=::1&virtual_port=80", "GET", b"", 400, "same IP version"),
        ("/events?limit=1&limit=2", "GET", b"", 400, "limit: an argument must not be repeated"),
        ("/events?kind=nonsense", "GET", b"", 400, "kind: Invalid enum value 'nonsense'; valid values: bfd, daemon,"),
        ("/events?started_at=nan", "GET", b"", 400, "started_at"),
        ("/events/stream?name=a&name=b", "GET", b"", 400, "name"),
        ("/events/stream?after=1", "GET", b"", 400, "valid arguments: name, kind"),
        ("/health?level=ok", "GET", b"", 400, "valid values: critical, warning"),
        ("/summary?name=x", "GET", b"", 400, "valid arguments: counters"),
        ("/servers?limit=0", "GET", b"", 400, "limit"),
        ("/servers?limit=" + "9" * 5000, "GET", b"", 400, "limit"),
        ("/servers?page=2", "GET", b"", 400, "valid arguments: counters, after, limit,"),
        ("/servers?after=" + "9" * 257, "GET", b"", 400, "after"),
        ("/servers?state=down", "GET", b"", 400, "valid values: DOWN, DRAIN,"),
        ("/servers?counters=perhaps", "GET", b"", 400, "counters"),
        ("/status?name=" + "x" * 257, "GET", b"", 400, "name"),
        ("/server", "POST", b"", 400, "truncated"),
        ("/server", "POST", b"[" * 50_000, 400, ""),
        ("/server", "POST", b"{}", 400, "service"),
        ("/server", "POST", b'{"service": "a", "server": "b", "mode": "explode"}', 400, "explode"),
        ("/server", "POST", b'{"service": "a", "server": "b", "mode": "weight"}', 400, "weight is required"),
        ("/server", "POST", b" " * (MAX_BODY + 1), 413, "exceeds the limit"),
    ],
)
def test_invalid_request_returns_a_specific_error(path, method, body, status, message):
    daemon = FakeDaemon()
    answer = Asker(daemon, ALL)(BASE + path, method, body)
    assert (answer.status, daemon.asked) == (status, [])
    assert message in msgspec.json.decode(answer.body)["error"]


@pytest.mark.parametrize(("kind", "status"), [(ControlError, 409), (UnknownName, 404), (NoAnswer, 503), (DaemonFault, 500)])
def test_daemon_errors_map_to_http_statuses(kind, status):
    daemon = FakeDaemon()
    daemon.refuses = kind("test error")
    answer = Asker(daemon, ALL)(f"{BASE}/failover", "POST", b'{"instance": "VI_1"}')
    assert (answer.status, msgspec.json.decode(answer.body)) == (status, {"error": "test error"})
    assert Asker(daemon, ALL)("/metrics").status == 503
    assert Asker(daemon, ALL)("/").status == 503


@pytest.mark.parametrize("path", [*KINDS, "/connections"])
@pytest.mark.parametrize("language", ["en", "es"])
def test_malicious_names_are_escaped_on_every_page(path, language):
    name = {"/service": "?name=TCP+192.0.2.0:80", "/server": "?service=TCP+192.0.2.0:80&name=10.0.0.0:80"}.get(path, "")
    answer = Asker(FakeDaemon(), ALL)(path + name, accept_language=language)
    assert answer.status == 200
    assert f'<html lang="{language}">' in answer.body
    assert "<script>alert" not in answer.body
    assert "\x1b" not in answer.body
    assert "&lt;script&gt;alert" in answer.body


@pytest.mark.parametrize(
    "path", ["/service?name=gone", "/server?service=gone&name=x", "/server?service=TCP+192.0.2.0:80&name=gone"]
)
def test_page_of_a_missing_object_returns_404(path):
    answer = Asker(FakeDaemon(), ALL)(path)
    assert answer.status == 404
    assert "Not found." in answer.body


def test_metrics_parse_as_prometheus_text():
    text = Asker(FakeDaemon(), ALL)("/metrics").body
    samples = {sample.name: sample for family in text_string_to_metric_families(text) for sample in family.samples}
    assert samples["relevo_vrrp_adverts_dropped_total"].labels == {"vrrp_instance": EVIL, "reason": "ttl"}
    assert samples["relevo_server_up"].labels["remote_port"] == "80"
    assert samples["keepalived_ip_ttl_errors_total"].value == 7
    assert samples["keepalived_vrrp_state"].labels["ip_address"] == "192.0.2.0"


def test_scrape_accepts_a_recently_collected_snapshot():
    daemon = FakeDaemon()
    assert Asker(daemon, ALL)("/metrics").status == 200
    assert daemon.asked == [schema.Status(age_s=OTHERS_S)]


def test_a_service_with_many_servers_has_pages_and_a_search():
    asker = Asker(FakeDaemon(snapshot(servers=1000)), ALL)
    first = asker("/service?name=TCP+192.0.2.0:80").body
    assert first.count("/server?") == 100
    assert "1/10" in first
    assert "10/10" in asker("/service?name=TCP+192.0.2.0:80&page=99999999").body
    assert asker("/service?name=TCP+192.0.2.0:80&find=DOWN").body.count("/server?") == 1


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_static_files_are_cacheable(method):
    page = Asker(FakeDaemon(), ALL)("/").body
    address = page.partition('rel="stylesheet" href="')[2].partition('"')[0]
    answer = Asker(FakeDaemon(), ALL)(address, method)
    assert (answer.status, answer.headers["cache-control"]) == (200, "public, max-age=31536000, immutable")
    assert Asker(FakeDaemon(), ALL)("/static/../app.py").status == 404


def test_stream_event_id_keeps_every_digit_of_the_start_time():
    """With a rounded start time, a client that reconnects would receive all events again."""
    began = NOW + 0.1234567

    class News:
        async def after(self, *_: object) -> tuple[float, list[Event]]:
            return began, [Event(number=7, at=NOW, kind=EventKind.INSTANCE, name="VI_1", state="MASTER")]

    sent = asyncio.run(anext(Events(FakeDaemon(), News(), None).happening(SomeEvents(), None, None)))
    shown, number = sent.partition(b"id: ")[2].partition(b"\n")[0].split(b":")
    assert (float(shown), number) == (began, b"7")


class Counting(FakeDaemon):
    """A daemon that has counters for its first virtual server only."""

    async def ask(self, request: schema.Request) -> bytes:
        if isinstance(request, schema.Rates):
            samples = [Sample(NOW - 10, 100), Sample(NOW, 150)]
            return msgspec.json.encode(schema.RateHistory({"TCP 192.0.2.0:80": samples}))
        return await super().ask(request)


def test_pages_show_the_rates_of_those_virtual_servers_that_have_counters():
    asker = Asker(Counting(snapshot(services=2)), ALL)
    before_wide = re.findall(r'<td class="number wide">(\d+)</td>\s*<td class="wide">', asker("/").body)
    assert before_wide == ["1", "5", "1"], "quorum and rate of the first service, only quorum of the second"
    assert "New connections: 5/s, peak 5/s" in asker("/service?name=TCP+192.0.2.0:80").body


def test_ipv6_server_is_displayed_with_brackets():
    shown = snapshot()
    (virtual,) = shown.balancer.services
    servers = (msgspec.structs.replace(virtual.servers[1], address="2001:db8::2"),)
    balancer = msgspec.structs.replace(shown.balancer, services=(msgspec.structs.replace(virtual, servers=servers),))
    daemon = FakeDaemon(msgspec.structs.replace(shown, balancer=balancer))
    assert "[2001:db8::2]:80" in Asker(daemon, ALL)("/service?name=TCP+192.0.2.0:80").body


class Remembering(FakeDaemon):
    """A daemon in which a server went down."""

    async def ask(self, request: schema.Request) -> bytes:
        if isinstance(request, schema.Events) and not request.wait_s:
            event = {"name": "[192.0.2.0]:tcp:80", "server": "[10.0.0.10]:tcp:80", "state": "DOWN", "reason": "no response"}
            events = schema.EventList(NOW, [Event(number=1, at=NOW, kind=EventKind.SERVER, **event)])
            return msgspec.json.encode(events)
        return await super().ask(request)


def test_server_page_omits_events_of_a_server_with_a_longer_address():
    asker = Asker(Remembering(snapshot(servers=11)), ALL)
    pages = [asker(f"/server?service=TCP+192.0.2.0:80&name=10.0.0.{number}:80").body for number in (1, 10)]
    assert ["no response" in page for page in pages] == [False, True]


def test_access_list_change_is_all_or_nothing():
    daemon = FakeDaemon()
    asker = Asker(daemon, ALL)
    for body, why in ((b"{}", "no addresses given"), (b'{"deny": ["192.0.2.0/24", "office"]}', "'office'")):
        refused = asker(f"{BASE}/access", "POST", body)
        assert (refused.status, why in refused.body) == (400, True)
    assert daemon.asked == []
    assert asker(f"{BASE}/access", "POST", b'{"deny": ["192.0.2.0/24"], "forget": ["2001:db8::1"]}').status == 200
    assert asker(f"{BASE}/access?limit=5").status == 200
    who = "from 10.1.1.1"
    assert daemon.asked == [schema.Access(deny=["192.0.2.0/24"], forget=["2001:db8::1"], by=who), schema.Access(limit=5, by=who)]
