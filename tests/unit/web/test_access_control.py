"""Access control: the permission table, host names, and cross-site requests."""

from __future__ import annotations

import msgspec
import pytest

from relevo.api import schema
from relevo.web.access_control import AccessPolicy, cookie_name, request_token
from relevo.web.api.routes import BASE, OPERATIONS
from relevo.web.pages import PAGES
from tests.unit.web.fake_client import FakeClient, FakeDaemon

NOTHING, READER, WRITER = "", "see", "change"
BODIES = {
    "/failover": {"instance": "VI_1"},
    "/server": {"service": "all", "server": "10.0.0.2", "mode": "drain"},
    "/connections/drop": {"all": True},
    "/access": {"deny": ["192.0.2.0/24"]},
}
QUERIES = {"/trace": "?client=10.0.0.9&virtual=10.0.0.80&virtual_port=80"}
TOKENS = {
    "none": AccessPolicy(),
    "read": AccessPolicy(READER),
    "write": AccessPolicy(write_token=WRITER),
    "both": AccessPolicy(READER, WRITER),
    "socket": AccessPolicy(READER, WRITER, trusted=True),
}
"""For each token configuration: the (read, write) statuses without a token, with the read token and with the write token."""
TABLE = {
    "none": ((200, 403), (200, 403), (200, 403)),
    "read": ((401, 401), (200, 403), (401, 401)),
    "write": ((200, 401), (200, 403), (200, 200)),
    "both": ((401, 401), (200, 403), (200, 200)),
    "socket": ((200, 200), (200, 200), (200, 200)),
}


@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda operation: operation.path)
@pytest.mark.parametrize("configured", TABLE)
def test_permission_table_applies_to_every_operation(configured, operation):
    for token, statuses in zip((NOTHING, READER, WRITER), TABLE[configured], strict=True):
        daemon = FakeDaemon()
        headers = {"authorization": f"Bearer {token}"} if token else {}
        body = msgspec.json.encode(BODIES.get(operation.path, {}))
        response = FakeClient(daemon, TOKENS[configured])(
            BASE + operation.path + QUERIES.get(operation.path, ""), operation.method, body, **headers
        )
        assert response.status == statuses[operation.method == "POST"], (token, response.body)
        assert bool(daemon.requests) is (response.status == 200)


@pytest.mark.parametrize("path", [*PAGES, "/metrics", "/connections", "/changes?of=/", f"{BASE}/events/stream"])
def test_request_without_token_gets_no_data(path):
    daemon = FakeDaemon()
    response = FakeClient(daemon, AccessPolicy(READER))(path)
    assert response.status in (303, 401)
    assert response.headers.get("location", "/login").startswith("/login")
    assert daemon.requests == []


@pytest.mark.parametrize("header", ["Basic eDpjaGFuZ2U=", "bearer change", "BEARER  change", "Basic eDpjaGFuZ2Ug"])
def test_token_is_accepted_as_bearer_or_basic_password(header):
    assert FakeClient(FakeDaemon(), AccessPolicy(READER, WRITER))(f"{BASE}/reload", "POST", authorization=header).status == 200


@pytest.mark.parametrize("header", ["Basic !", "Basic eA==", "Basic /w==", "Bearer", "Digest change", "change"])
def test_malformed_authorization_header_is_rejected(header):
    assert FakeClient(FakeDaemon(), AccessPolicy(READER))(f"{BASE}/status", authorization=header).status == 401


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("127.0.0.1:9165", 200),
        ("[::1]:9165", 200),
        ("localhost", 200),
        ("LB.example.com:9165", 200),
        ("evil.example.com:9165", 421),
        ("127.0.0.1.evil.example.com", 421),
        ("", 421),
    ],
)
def test_unknown_host_name_is_rejected(host, status):
    assert FakeClient(FakeDaemon(), AccessPolicy(host_names=("lb.example.com",)))(f"{BASE}/status", host=host).status == status


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"sec_fetch_site": "same-origin", "origin": "http://127.0.0.1:9165"}, 200),
        ({"sec_fetch_site": "cross-site"}, 403),
        ({"sec_fetch_site": "same-site"}, 403),
        ({"origin": "http://evil.example.com"}, 403),
        ({"origin": "null"}, 403),
    ],
)
def test_cross_site_request_with_cookie_is_rejected(headers, status):
    daemon = FakeDaemon()
    client = FakeClient(daemon, AccessPolicy(READER, WRITER), cookie=f"relevo_token_9165={WRITER}")
    confirmed = client.confirmed_form("do=reload")
    daemon.requests.clear()
    assert client(f"{BASE}/reload", "POST", **headers).status == status
    assert client("/do", "POST", confirmed, **headers).status == (303 if status == 200 else status)
    assert [type(request) for request in daemon.requests] == [schema.Reload, schema.Plan, schema.VerifiedReload] * (status == 200)


@pytest.mark.parametrize(("host", "status"), [("127.0.0.1:9165", 403), ("upstream", 421)])
def test_proxy_that_rewrites_host_gets_a_configuration_hint(host, status):
    client = FakeClient(
        FakeDaemon(), AccessPolicy(READER, WRITER, ("lb.example.com",)), origin="https://lb.example.com", accept="text/html"
    )
    response = client("/login", "POST", f"token={WRITER}".encode(), host=host)
    assert (response.status, response.headers["content-type"]) == (status, "text/plain; charset=utf-8")
    assert "proxy_set_header Host $host;" in response.body
    assert "host_name" in response.body
    assert client("/login", "POST", f"token={WRITER}".encode(), host="lb.example.com").status == 303


def test_sign_in_sets_an_httponly_cookie():
    client = FakeClient(FakeDaemon(), AccessPolicy(READER, WRITER))
    assert client("/login", "POST", b"token=wrong").status == 403
    response = client("/login", "POST", b"token=change&back=%2Fservice%3Fname%3Dx")
    assert response.headers["location"] == "/service?name=x", "the originally requested page"
    assert response.status == 303
    assert response.headers["set-cookie"] == "relevo_token_9165=change; HttpOnly; Path=/; SameSite=strict"


def test_sign_in_through_a_tls_proxy_sets_a_secure_cookie():
    client = FakeClient(FakeDaemon(), AccessPolicy(READER, WRITER, ("lb.example.com",)), origin="https://lb.example.com")
    assert client("/login", "POST", b"token=change", host="lb.example.com").headers["set-cookie"].endswith("; Secure")


@pytest.mark.parametrize("others", ['prefs={"a":1}; ', "a[]=1; ", "name=José; ", "consent=a b c; "])
def test_cookies_of_other_applications_are_ignored(others):
    assert request_token({"cookie": f"{others}relevo_token={WRITER}"}) == WRITER


@pytest.mark.parametrize(
    ("host", "name"), [("[::1]:9166", "relevo_token_9166"), ("[::1]", "relevo_token"), ("127.0.0.1:9;x", "relevo_token")]
)
def test_cookie_is_named_after_a_valid_port(host, name):
    assert cookie_name({"host": host}) == name
