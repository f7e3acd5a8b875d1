"""Partial, filtered and malformed responses, and expiring credentials, for each discovery source."""

import asyncio
import contextlib
import time
from types import SimpleNamespace

import dns.resolver
import pytest

from relevo.discovery import consul, etcd, http, kubernetes, resolve_hosts
from relevo.discovery.base import sanitise_result
from relevo.discovery.dns import KEEP_TRANSPORT_S, ROTATION_WINDOW, DnsClient, RotationMerger
from relevo.model import Protocol
from relevo.model.discovery import FoundServer, PartialAnswer, Source, SourceKind
from tests.unit.discovery.fake_sources import FakeHttpServer, collect, key, record_delays, watching

ONE, TWO, THREE = (FoundServer(f"10.0.0.{n}", 80) for n in (1, 2, 3))


@pytest.fixture
def serve(monkeypatch):
    """Return a function that starts a ``FakeHttpServer``, with all delays removed."""
    record_delays(monkeypatch)
    monkeypatch.setattr("relevo.discovery.polling.AUTH_BACKOFF_S", (0.0,))
    return lambda *answers: FakeHttpServer(monkeypatch, *answers)


# -- Consul ------------------------------------------------------------------------------------------------------------


def instance(address, **service):
    return {"Node": {"Address": address}, "Service": {"ID": "web", "Port": 80, "Weights": {"Passing": 1}, **service}}


BOTH = [instance("10.0.0.1"), instance("10.0.0.2")]


def test_servers_hidden_by_consul_acls_are_kept(serve):
    filtered = {"x-consul-results-filtered-by-acls": "true"}
    serve((200, {}, BOTH), (200, filtered, []), (200, filtered, [instance("10.0.0.3")]), (200, {}, BOTH[:1]))
    answers = collect(consul, 4, "t", name="web")
    assert answers == [
        (ONE, TWO),
        PartialAnswer((ONE, TWO), consul.ACL_FILTERED),
        PartialAnswer((ONE, TWO, THREE), consul.ACL_FILTERED),
        (ONE,),
    ]


@pytest.mark.parametrize(
    ("headers", "token", "problem"),
    [
        ({"x-consul-results-filtered-by-acls": "true"}, "t", "ACLs hide servers"),
        ({"x-consul-default-acl-policy": "deny"}, "", "no token was sent"),
        ({"x-consul-knownleader": "false"}, "t", "agent has no leader"),
    ],
)
def test_empty_consul_response_is_explained_by_its_headers(serve, headers, token, problem):
    serve((200, headers, []))
    (answer,) = collect(consul, 1, token, name="web")
    assert problem in getattr(answer, "problem", answer)


def test_consul_streaming_backend_without_a_leader_is_not_a_problem(serve):
    serve((200, {"x-consul-knownleader": "false", "x-consul-query-backend": "streaming"}, BOTH))
    assert collect(consul, 1, name="web") == [(ONE, TWO)]


def test_consul_instance_without_a_port_is_skipped(serve):
    serve((200, {}, [*BOTH, instance("10.0.0.3", Port=None, ID="odd"), None]))
    (answer,) = collect(consul, 1, name="web")
    assert answer.servers == (ONE, TWO)
    assert answer.problem.startswith("instance odd: missing address or port; instance ?: ")


# -- rejected credentials ------------------------------------------------------------------------------------------------


def test_auth_error_includes_the_message_and_masks_the_token(serve):
    serve((403, {}, {"message": "ACL not found: secret-1"}))
    assert collect(consul, 1, "secret-1", name="web") == ["status 403: ACL not found: ***"]


@pytest.mark.parametrize(
    ("module", "status", "message"),
    [(http, 401, ""), (consul, 403, ""), (kubernetes, 403, "long " * 99), (etcd, 400, "etcdserver: user name is empty")],
    ids=["http", "consul", "kubernetes", "etcd"],
)
def test_auth_error_without_a_token_has_a_hint(serve, module, status, message):
    serve((status, {}, {"message": message}))
    (answer,) = collect(module, 1, name="web/shop")
    assert sanitise_result(answer).endswith("configure 'token file:PATH'")


@pytest.mark.parametrize("old", ["old", ""])
@pytest.mark.parametrize(("status", "times"), [(401, 1), (403, 1), (503, 30)])
async def test_rejected_request_is_retried_when_the_token_changes(monkeypatch, status, times, old):
    token, pauses = [old], []

    async def sleep(seconds, real=asyncio.sleep):
        pauses.append(seconds)
        if len(pauses) == 30:
            token[0] = "new"
        await real(0)

    server = FakeHttpServer(monkeypatch, *[(status, {}, {})] * 40)
    monkeypatch.setattr(asyncio, "sleep", sleep)
    async with watching(http, lambda: token[0]) as answers:
        async for _ in answers:
            if token[0] == "new":
                break
    sent = [headers.get("Authorization", "").removeprefix("Bearer ") for _, headers, _ in server.requests]
    assert sent == [old] * times + ["new"]


# -- etcd --------------------------------------------------------------------------------------------------------------


def listed(*keys):
    return 200, {}, {"header": {"revision": "7"}, "kvs": list(keys)}


CREATED = {"result": {"created": True}}


def test_invalid_etcd_key_is_reported_and_a_lock_is_ignored(serve):
    lock = key("/web/lock/694d77aa9e38260f", lease=str(0x694D77AA9E38260F))
    server = serve(listed(key("/web/1", "10.0.0.1:80"), key("/web/note", "10.0.0.300"), lock))
    problem, remark = "key /web/note: line 1: invalid server '10.0.0.300'", "ignoring lock keys: /web/lock"
    assert collect(etcd, 1, "abc.9", name="/web/") == [PartialAnswer((ONE,), problem, remark)]
    assert server.requests[0][1] == {"Grpc-Metadata-hasleader": "true", "Authorization": "abc.9"}


def test_empty_leased_key_is_a_problem_unless_it_is_a_lock(serve):
    def put(name):
        return {"result": {"events": [{"kv": key(name, lease="255")}]}}

    for name, problem, remarks in (
        ("/web/deploy/ff", "", True),
        ("/web/10.0.0.2:80", "key /web/10.0.0.2:80: the server list is empty", False),
    ):
        serve(listed(key("/web/1", "10.0.0.1:80")), (200, {}, put(name)))
        answer = collect(etcd, 2, name="/web/")[-1]
        assert (answer.servers, answer.problem, bool(answer.remark)) == ((ONE,), problem, remarks)


def test_etcd_logs_in_again_when_the_token_expires(serve):
    good, expired = listed(key("/web/1", "10.0.0.1:80")), (401, {}, {"message": "etcdserver: invalid auth token"})
    tokens = [(200, {}, {"token": f"t.{n}"}) for n in (1, 2)]
    server = serve(tokens[0], good, (200, {}, CREATED), expired, tokens[1], good)
    assert set(collect(etcd, 3, "relevo:hunter2", name="/web/")) == {(ONE,)}
    assert [path for path, *_ in server.requests].count("v3/auth/authenticate") == 2
    assert server.requests[0][2] == {"name": "relevo", "password": "hunter2"}
    assert server.requests[-1][1]["Authorization"] == "t.2"


def test_etcd_permission_error_does_not_trigger_an_immediate_login(serve):
    serve((200, {}, {"token": "t.1"}), listed(key("/web/1", "10.0.0.1:80")), (403, {}, {"message": "denied"}))
    assert collect(etcd, 2, "relevo:hunter2", name="/web/")[-1] == PartialAnswer((ONE,), "status 403: denied")


def test_wrong_etcd_password_is_not_retried_in_a_loop(serve):
    wrong = (400, {}, {"message": "etcdserver: authentication failed, invalid user ID or password"})
    serve(wrong, wrong)
    (answer,) = collect(etcd, 1, "relevo:hunter2", name="/web/")
    assert answer == "status 400: etcdserver: authentication failed, invalid user ID or password"


def test_etcd_watch_restarts_before_its_token_expires(serve, monkeypatch):
    monkeypatch.setattr(etcd, "WATCH_RESTART_S", 0.01)
    good = listed(key("/web/1", "10.0.0.1:80"))
    server = serve(*[good, (200, {}, CREATED, ...)] * 2, good)
    collect(etcd, 5, "abc.9", name="/web/")
    assert [path.rpartition("/")[2] for path, *_ in server.requests] == ["range", "watch", "range", "watch", "range"]


def test_etcd_leader_loss_is_a_problem_and_keeps_the_servers(serve):
    good, lost = listed(key("/web/1", "10.0.0.1:80")), {"error": {"message": "etcdserver: no leader"}}
    serve(good, (200, {}, CREATED, lost), good, (200, {}, CREATED))
    answers = collect(etcd, 5, name="/web/")
    assert answers[2:] == [PartialAnswer((ONE,), "etcdserver: no leader")] * 2 + [(ONE,)], (
        "the problem lasts until a new watch starts"
    )


# -- Kubernetes ----------------------------------------------------------------------------------------------------------


def kubernetes_servers(*ports, name="default/web", **more):
    endpoints = [{"addresses": ["10.0.0.1"]}, {"addresses": ["10.0.0.2"], "conditions": {"ready": False}}]
    described = [dict(zip(("port", "name", "protocol"), each, strict=False)) for each in ports]
    source = Source(kind=SourceKind.KUBERNETES, at="http://192.0.2.1", name=name, **{"protocol": Protocol.TCP, **more})
    return kubernetes.servers_of({"web-1": {"ports": described, "endpoints": endpoints}}, source)


HTTPS, HTTP3, METRICS = (8443, "https", "TCP"), (8443, "http3", "UDP"), (9100, "metrics")


@pytest.mark.parametrize("name", ["default/web", "default/web:8443"])
def test_tcp_and_udp_may_share_a_number(name):
    assert kubernetes_servers(HTTPS, HTTP3, name=name) == (FoundServer("10.0.0.1", 8443),)
    assert kubernetes_servers(HTTPS, (9443, "http3", "UDP"), name=name) == (FoundServer("10.0.0.1", 8443),)
    assert kubernetes_servers(HTTPS, HTTP3, name=name, protocol=None) == (FoundServer("10.0.0.1", 8443),)


def test_several_ports_need_a_configured_port_or_raise_a_problem():
    assert kubernetes_servers(HTTPS, METRICS, port=8443) == (FoundServer("10.0.0.1"),)
    assert kubernetes_servers(HTTPS, METRICS, name="default/web:metrics") == (FoundServer("10.0.0.1", 9100),)
    answer = kubernetes_servers(HTTPS, METRICS)
    assert (answer.servers, "several ports" in answer.problem) == ((FoundServer("10.0.0.1"),), True)


def test_unknown_kubernetes_service_is_reported():
    source = Source(kind=SourceKind.KUBERNETES, at="http://192.0.2.1", name="default/wbe:http")
    assert kubernetes.servers_of({}, source) == PartialAnswer((), "no EndpointSlices found for service default/wbe")


def test_endpoints_without_the_requested_port_are_reported():
    assert kubernetes_servers(HTTPS, name="default/web:80") == "some endpoints have no TCP port 80, only TCP 8443 https"
    assert kubernetes_servers(HTTP3) == "some endpoints have no TCP port, only UDP 8443 http3"


def test_forbidden_watch_stays_a_problem_although_listing_succeeds(serve):
    slices = {"metadata": {"resourceVersion": "1"}, "items": []}
    slices["items"] = [{"metadata": {"name": "web-1"}, "ports": [{"port": 80}], "endpoints": [{"addresses": ["10.0.0.1"]}]}]
    serve(*[(200, {}, slices), (403, {}, {"message": "cannot watch resource"})] * 2)
    answers = collect(kubernetes, 4, "token", name="default/web")
    assert answers == [(ONE,), *[PartialAnswer((ONE,), "status 403: cannot watch resource")] * 3]


# -- HTTP ----------------------------------------------------------------------------------------------------------------


def test_paginated_response_is_reported_as_partial(serve):
    serve((200, {"link": '<https://192.0.2.1/?page=2>; rel="next"'}, ["10.0.0.1:80"]))
    (answer,) = collect(http, 1)
    assert (answer.servers, "first page" in answer.problem) == ((ONE,), True)


# -- host names instead of addresses ----------------------------------------------------------------------------------------


async def test_host_names_are_re_resolved_and_keep_their_addresses_on_failure(monkeypatch):
    monkeypatch.setattr(resolve_hosts, "REFRESH_S", 0)
    known = iter([["10.0.0.1"], ["10.0.0.1", "10.0.0.2"], OSError(-3, "Temporary failure in name resolution"), []])

    async def source():
        yield (FoundServer("web.example", 80), THREE)
        await asyncio.Event().wait()

    async def look_up(name, *_, **__):
        assert name == "web.example"
        found = next(known)
        if isinstance(found, OSError):
            raise found
        return [(2, 1, 6, "", (address, 0)) for address in found]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    async with asyncio.timeout(5), contextlib.aclosing(resolve_hosts.with_addresses(source())) as answers:
        first, second, third = [await anext(answers) for _ in range(3)]
    assert (first, second) == ((ONE, THREE), (ONE, TWO, THREE))
    assert third == PartialAnswer((ONE, TWO, THREE), "cannot resolve web.example: Temporary failure in name resolution")


# -- DNS -----------------------------------------------------------------------------------------------------------------


class FakeNameServer:
    """A fake name server with one result per transport: ``tcp``, ``edns`` or ``plain`` UDP. An exception is raised."""

    def __init__(self, **transports):
        self.transports, self.requests = transports, []

    def resolver(self):
        made = SimpleNamespace(edns=False)

        async def resolve(_name, _kind, tcp=False, **_):
            transport = "tcp" if tcp else "edns" if made.edns else "plain"
            self.requests.append(transport)
            found = self.transports[transport]
            if isinstance(found, Exception):
                raise found
            return found

        made.resolve, made.use_edns = resolve, lambda *_: setattr(made, "edns", True)
        return made


def query_at(server, monkeypatch, *steps):
    """Query at each step's time, after applying its transport changes. Return the results."""
    client, found = DnsClient(server.resolver), []
    for at, transports in steps:
        server.transports |= transports
        monkeypatch.setattr(time, "monotonic", lambda at=at: 1000.0 + at)
        try:
            found.append(asyncio.run(client.resolve("web", "A")))
        except dns.resolver.NoNameservers:
            found.append(None)
    return found


SERVER_FAILURE = dns.resolver.NoNameservers()


def test_dns_does_not_fall_back_to_udp_soon_after_tcp_worked(monkeypatch):
    server = FakeNameServer(tcp=10, edns=3, plain=3)
    assert query_at(server, monkeypatch, (0, {}), (1, {"tcp": SERVER_FAILURE}), (KEEP_TRANSPORT_S, {})) == [10, None, 3]


def test_dns_falls_back_to_udp_and_then_to_udp_without_edns(monkeypatch):
    server = FakeNameServer(tcp=SERVER_FAILURE, edns=SERVER_FAILURE, plain=3)
    assert query_at(server, monkeypatch, (0, {}), (1, {})) == [3, 3]
    assert server.requests == ["tcp", "edns", "plain", "edns", "plain"], "TCP is not tried each time"


def test_rotating_responses_are_merged_until_the_rotation_stops():
    rotation = RotationMerger()
    for answer in ((ONE, TWO), (TWO,), (ONE, TWO), (TWO, THREE), (THREE,)):
        assert rotation.merge(answer) == answer, "servers disappear, return and are replaced"
    for answer in ((ONE, TWO), (TWO, THREE), (ONE, THREE)):
        last = rotation.merge(answer)
    assert (last.servers, "merged" in last.problem) == ((ONE, TWO, THREE), True)
    assert rotation.merge(()) == ()
    for _ in range(ROTATION_WINDOW):
        last = rotation.merge((ONE,))
    assert last == (ONE,)


def test_failover_and_failback_are_not_merged():
    rotation = RotationMerger()
    for answer in ((ONE,), (TWO,), (ONE,), (ONE,), (TWO,)):
        assert rotation.merge(answer) == answer
