"""How each discovery source processes responses, tested without a network."""

import asyncio
import errno
import os

import dns.message
import dns.name
import dns.rdataclass
import dns.rdatatype
import dns.resolver
import dns.rrset
import pytest

from relevo.discovery import consul, etcd, file, json_stream, kubernetes
from relevo.discovery import dns as names
from relevo.discovery.polling import DEFAULT_INTERVAL_S
from relevo.model import Endpoint
from relevo.model.discovery import FoundServer, Source, SourceKind
from tests.unit.discovery.fake_sources import FakeHttpServer, collect, key, record_delays, watching

RESET = OSError(errno.ECONNRESET, "connection reset")


class FakeResolver:
    """A fake resolver that responds once ``concurrent`` queries are pending. Record types in ``silent`` then time out."""

    def __init__(self, *records, concurrent=1, silent=()):
        self.records = [dns.rrset.from_text(*each) for each in records]
        self.concurrent = concurrent
        self.silent = silent
        self.with_ipv6 = set()
        self.open = 0
        self.enough = asyncio.Event()

    async def resolve(self, name, kind):
        kind = dns.rdatatype.RdataType.make(kind)
        if kind != dns.rdatatype.SRV:
            self.open += 1
            if self.open == self.concurrent:
                self.enough.set()
            await self.enough.wait()
        if kind in self.silent:
            raise dns.resolver.LifetimeTimeout(timeout=10, errors=[])
        requests = dns.message.make_query(name, kind)
        response = dns.message.make_response(requests)
        response.answer += [each for each in self.records if each.rdtype in (kind, dns.rdatatype.CNAME)]
        response = dns.message.from_wire(response.to_wire())
        answer = dns.resolver.Answer(requests.question[0].name, kind, dns.rdataclass.IN, response)
        if answer.rrset is None:
            raise dns.resolver.NoAnswer(response=response)
        return answer


async def resolved(resolver, name):
    async with asyncio.timeout(5):
        return await names.resolve(resolver, name)


async def test_shortest_ttl_in_the_cname_chain_applies():
    alias = ("app.example.", 5, "IN", "CNAME", "blue.example.")
    address = ("blue.example.", 3600, "IN", "A", "10.0.0.1")
    assert await resolved(FakeResolver(alias, address), "app.example.") == ((FoundServer("10.0.0.1"),), 5.0)


async def test_ttl_of_an_srv_alias_applies():
    alias = ("_http.app.example.", 5, "IN", "CNAME", "_http.blue.example.")
    service = ("_http.blue.example.", 300, "IN", "SRV", "0 0 80 a.example.")
    records = (alias, service, ("a.example.", 300, "IN", "A", "10.0.0.1"))
    assert await resolved(FakeResolver(*records, concurrent=2), "_http.app.example.") == ((FoundServer("10.0.0.1", 80),), 5.0)


async def test_srv_targets_are_resolved_concurrently_for_both_ip_versions():
    records = [("_http._tcp.example.", 60, "IN", "SRV", *(f"0 {n} 80 web-{n}.example." for n in (1, 2, 3)))]
    records += [(f"web-{n}.example.", 30, "IN", "A", f"10.0.0.{n}") for n in (1, 2, 3)]
    found, ttl_s = await resolved(FakeResolver(*records, concurrent=6, silent={dns.rdatatype.AAAA}), "_http._tcp.example.")
    assert sorted(found) == [FoundServer(f"10.0.0.{n}", 80, n) for n in (1, 2, 3)]
    assert ttl_s == 30.0


async def test_failed_aaaa_query_does_not_remove_servers():
    server = FakeResolver(("web.example.", 30, "IN", "A", "10.0.0.1"), ("web.example.", 30, "IN", "AAAA", "2001:db8::1"))
    found, _ = await resolved(server, "web.example.")
    assert found == (FoundServer("10.0.0.1"), FoundServer("2001:db8::1"))
    server.silent = {dns.rdatatype.AAAA}
    with pytest.raises(dns.resolver.LifetimeTimeout):
        await resolved(server, "web.example.")


async def test_srv_target_without_addresses_is_skipped():
    records = [("_http._tcp.example.", 60, "IN", "SRV", *(f"0 0 80 web-{n}.example." for n in (1, 2)))]
    records += [("web-1.example.", 30, "IN", "A", "10.0.0.1")]
    assert (await resolved(FakeResolver(*records), "_http._tcp.example."))[0] == (FoundServer("10.0.0.1", 80),)


@pytest.fixture
def delays(monkeypatch):
    return record_delays(monkeypatch)


def fake_watch(monkeypatch, module, listing, *documents, error=None):
    """Make ``module`` list ``listing``. Its watch then yields ``documents`` and ends, with ``error`` if there is one."""

    async def listed(_source, _token):
        return listing.copy(), 7

    async def changes(*_, **__):
        for document in documents:
            yield document
        if error:
            raise error

    monkeypatch.setattr(module, "_list", listed)
    monkeypatch.setattr(module, "stream_documents", changes)


async def test_file_is_reread_when_its_permissions_change(monkeypatch, tmp_path):
    monkeypatch.setattr(file, "POLL_INTERVAL_S", 0.001)
    path = tmp_path / "servers"
    path.write_text("10.0.0.1\n")
    async with watching(file, at=os.fspath(path)) as answers:
        first = await anext(answers)
        before = path.stat()
        while path.stat().st_ctime_ns == before.st_ctime_ns:  # the kernel's timestamps are coarse
            path.chmod(0o644)
        assert await anext(answers) == first == (FoundServer("10.0.0.1"),)


def test_fifo_is_reported_as_not_a_regular_file(delays, tmp_path):
    path = tmp_path / "servers"
    os.mkfifo(path)
    with open(path, "r+b", buffering=0):  # a writer that has written nothing yet
        assert collect(file, 1, at=os.fspath(path)) == ["not a regular file"]


def test_etcd_change_parses_one_value_and_simultaneous_changes_are_batched(monkeypatch):
    read = []

    def reading(data, read_listing=etcd.parse_server_list):
        read.append(data)
        return read_listing(data)

    events = [{"kv": key("5", "10.0.0.5")}, {"type": "DELETE", "kv": key("1")}, {"kv": key("2", "10.0.0.9")}]
    listing = [key(f"{n}", f"10.0.0.{n}") for n in range(1, 5)]
    fake_watch(monkeypatch, etcd, listing, *({"result": {"events": [event]}} for event in events))
    monkeypatch.setattr(etcd, "parse_server_list", reading)
    assert collect(etcd, 2, name="/")[1] == tuple(FoundServer(f"10.0.0.{n}") for n in (9, 3, 4, 5))
    assert read[4:] == [b"10.0.0.5", b"10.0.0.9"]


def test_deleted_etcd_server_stays_deleted_when_the_watch_fails(delays, monkeypatch):
    deleted = {"result": {"events": [{"type": "DELETE", "kv": key("1")}]}}
    fake_watch(monkeypatch, etcd, [key("1", "10.0.0.1"), key("2", "10.0.0.2")], deleted, error=RESET)
    results = collect(etcd, 3, name="/")
    assert results[1] == (FoundServer("10.0.0.2"),)
    assert results[2].servers == results[1]


async def test_first_change_is_immediate_and_later_ones_are_batched():
    async def found():
        for number in range(4):
            yield number
            for _ in range(10):
                await asyncio.sleep(0)

    assert [batch async for batch in json_stream.batched(found())] == [[0], [1, 2, 3]]


async def test_stream_error_is_raised_after_the_pending_events(monkeypatch):
    monkeypatch.setattr(json_stream, "BATCH_S", 0)
    results = []

    async def ending():
        yield 1
        yield 2
        raise ValueError("a line is too long")

    with pytest.raises(ValueError, match="a line is too long"):
        async for batch in json_stream.batched(ending()):
            results.append(batch)
    assert results == [[1, 2]]


def test_name_is_queried_again_when_its_ttl_expires(delays, monkeypatch):
    async def resolve(*_):
        return (), 60.0

    monkeypatch.setattr(names, "resolve", resolve)
    for every_s in (0.0, 7.0):
        collect(names, 2, at="web.example", every_s=every_s, server=Endpoint("192.0.2.1", 53))
    assert delays == [60.0, 7.0]


def test_name_servers_are_reloaded_after_a_failure(delays, monkeypatch):
    requests = []

    async def resolve(client, _):
        client._make_resolvers()
        requests.append(client._by_tcp)
        raise dns.resolver.NXDOMAIN

    monkeypatch.setattr(names, "resolve", resolve)
    collect(names, 2, at="web.example", server=Endpoint("192.0.2.1", 53))
    assert requests[0] is not requests[1]


def test_consul_requests_are_rate_limited(delays, monkeypatch):
    instances = [{"Service": {"Address": "10.0.0.1", "Port": 80, "Weights": {"Passing": 1}}}]
    FakeHttpServer(monkeypatch, (200, {"x-consul-index": "7"}, instances), *[(200, {}, instances)] * 2)
    assert collect(consul, 3, name="web") == [(FoundServer("10.0.0.1", 80),)] * 3
    assert delays == [consul.MIN_INTERVAL_S, DEFAULT_INTERVAL_S], "without an index, Consul does not block"


@pytest.mark.parametrize(("module", "empty"), [(etcd, []), (kubernetes, {})])
def test_watch_that_ends_immediately_delays_the_next_list(delays, monkeypatch, module, empty):
    fake_watch(monkeypatch, module, empty)
    collect(module, 2, name="default/web")
    assert delays == [json_stream.RELIST_DELAY_S]


def test_replaced_kubernetes_endpoint_stays_replaced_when_the_watch_fails(delays, monkeypatch):
    def slice_with(address):
        return {"metadata": {"name": "web-1"}, "endpoints": [{"addresses": [address]}]}

    modified = {"type": "MODIFIED", "object": slice_with("10.0.0.2")}
    fake_watch(monkeypatch, kubernetes, {"web-1": slice_with("10.0.0.1")}, modified, error=RESET)
    results = collect(kubernetes, 3, name="default/web")
    assert results[1] == (FoundServer("10.0.0.2"),)
    assert results[2].servers == results[1]


def test_backoff_does_not_grow_while_kubernetes_rejects_the_token(delays, monkeypatch):
    monkeypatch.setattr("relevo.discovery.polling.AUTH_BACKOFF_S", (0.0, 3600.0))
    slices = {"metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": "a"}, "endpoints": [{"addresses": ["::1"]}]}]}
    FakeHttpServer(monkeypatch, (401, {}, {}), *[(403, {}, {})] * 3, (200, {}, slices))
    assert not isinstance(collect(kubernetes, 5, name="default/web")[-1], str)
    assert len(delays) == 4


def test_kubernetes_port_is_not_part_of_the_service_name(monkeypatch):
    server = FakeHttpServer(monkeypatch, (200, {}, {"items": [], "metadata": {"resourceVersion": "7"}}))
    asyncio.run(kubernetes._list(Source(kind=SourceKind.KUBERNETES, at="http://192.0.2.1", name="default/web:http"), str))
    assert server.requests[0][0].endswith("/namespaces/default/endpointslices?labelSelector=kubernetes.io%2Fservice-name%3Dweb")


def test_file_is_not_read_while_it_is_being_written(tmp_path, monkeypatch):
    path = tmp_path / "servers"
    path.write_text("10.0.0.1\n")
    texts = iter(["10.0.0.2\n10.0.", "10.0.0.2\n10.0.0.3\n"])

    async def sleep(_, real=asyncio.sleep):
        if text := next(texts, ""):
            path.write_text(text)
        await real(0)

    monkeypatch.setattr(asyncio, "sleep", sleep)
    results = collect(file, 2, at=os.fspath(path))
    assert results == [(FoundServer("10.0.0.1"),), (FoundServer("10.0.0.2"), FoundServer("10.0.0.3"))]


async def documents_of_a_watch(**options):
    async with asyncio.timeout(5):
        return [each async for each in json_stream.stream_documents("http://192.0.2.1", headers={}, **options)]


async def test_watch_ends_on_410_and_raises_on_403(monkeypatch):
    FakeHttpServer(monkeypatch, *[(status, {}, {"a": 1}) for status in (200, 410, 403, 200)])
    assert await documents_of_a_watch() == [{}, {"a": 1}]
    assert await documents_of_a_watch() == []
    with pytest.raises(ValueError, match="status 403"):
        await documents_of_a_watch()


async def test_idle_watch_ends_after_the_relist_interval(monkeypatch):
    FakeHttpServer(monkeypatch, (200, {}, ...))
    assert await documents_of_a_watch(duration_s=0.01) == [{}]
