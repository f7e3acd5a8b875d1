"""Who may do what: the table of rights, names that lead here, and requests of other sites."""

from __future__ import annotations

import msgspec
import pytest

from relevo.api import schema
from relevo.web.access_control import Access, shown_token
from relevo.web.api_routes import BASE, OPERATIONS
from relevo.web.pages import KINDS
from tests.unit.web.fake_client import Asker, FakeDaemon

NOTHING, READER, WRITER = "", "see", "change"
BODIES = {
    "/failover": {"instance": "VI_1"},
    "/server": {"service": "all", "server": "10.0.0.2", "mode": "drain"},
    "/connections/drop": {"all": True},
    "/access": {"deny": ["192.0.2.0/24"]},
}
QUERIES = {"/trace": "?client=10.0.0.9&virtual=10.0.0.80&virtual_port=80"}
TOKENS = {
    "none": Access(),
    "read": Access(READER),
    "write": Access(write_token=WRITER),
    "both": Access(READER, WRITER),
    "socket": Access(READER, WRITER, trusted=True),
}
"""Each kind of socket and block, with what somebody without a token, a reader and a writer get for reading and changing."""
TABLE = {
    "none": ((200, 403), (200, 403), (200, 403)),
    "read": ((401, 401), (200, 403), (401, 401)),
    "write": ((200, 401), (200, 403), (200, 200)),
    "both": ((401, 401), (200, 403), (200, 200)),
    "socket": ((200, 200), (200, 200), (200, 200)),
}


@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda operation: operation.path)
@pytest.mark.parametrize("declared", TABLE)
def test_every_cell_of_the_table_of_rights(declared, operation):
    for token, statuses in zip((NOTHING, READER, WRITER), TABLE[declared], strict=True):
        daemon = FakeDaemon()
        headers = {"authorization": f"Bearer {token}"} if token else {}
        body = msgspec.json.encode(BODIES.get(operation.path, {}))
        answer = Asker(daemon, TOKENS[declared])(
            BASE + operation.path + QUERIES.get(operation.path, ""), operation.method, body, **headers
        )
        assert answer.status == statuses[operation.method == "POST"], (token, answer.body)
        assert bool(daemon.asked) is (answer.status == 200)


@pytest.mark.parametrize("path", [*KINDS, "/metrics", "/connections", "/live?of=/", f"{BASE}/events/stream"])
def test_without_the_token_nothing_is_shown(path):
    daemon = FakeDaemon()
    answer = Asker(daemon, Access(READER))(path)
    assert answer.status in (303, 401)
    assert answer.headers.get("location", "/login").startswith("/login")
    assert daemon.asked == []


@pytest.mark.parametrize("shown", ["Basic eDpjaGFuZ2U=", "bearer change", "BEARER  change", "Basic eDpjaGFuZ2Ug"])
def test_a_token_may_be_a_password(shown):
    assert Asker(FakeDaemon(), Access(READER, WRITER))(f"{BASE}/reload", "POST", authorization=shown).status == 200


@pytest.mark.parametrize("shown", ["Basic !", "Basic eA==", "Basic /w==", "Bearer", "Digest change", "change"])
def test_a_mangled_token_is_none(shown):
    assert Asker(FakeDaemon(), Access(READER))(f"{BASE}/status", authorization=shown).status == 401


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
def test_a_name_of_somebody_else_that_leads_here_is_refused(host, status):
    assert Asker(FakeDaemon(), Access(host_names=("lb.example.com",)))(f"{BASE}/status", host=host).status == status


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
def test_another_site_cannot_use_the_cookie_of_a_browser(headers, status):
    daemon = FakeDaemon()
    asker = Asker(daemon, Access(READER, WRITER), cookie=f"relevo_token={WRITER}")
    assert asker(f"{BASE}/reload", "POST", **headers).status == status
    assert asker("/do", "POST", b"do=reload&sure=yes", **headers).status == (303 if status == 200 else status)
    assert [type(request) for request in daemon.asked] == [schema.Reload] * 2 * (status == 200)


@pytest.mark.parametrize(("host", "status"), [("127.0.0.1:9165", 403), ("upstream", 421)])
def test_behind_a_proxy_that_hides_the_name_a_browser_is_told_what_to_do(host, status):
    asker = Asker(FakeDaemon(), Access(READER, WRITER, ("lb.example.com",)), origin="https://lb.example.com", accept="text/html")
    answer = asker("/login", "POST", f"token={WRITER}".encode(), host=host)
    assert (answer.status, answer.headers["content-type"]) == (status, "text/plain; charset=utf-8")
    assert "proxy_set_header Host $host;" in answer.body
    assert "host_name" in answer.body
    assert asker("/login", "POST", f"token={WRITER}".encode(), host="lb.example.com").status == 303


def test_who_signs_in_gets_a_cookie_that_no_script_reads():
    asker = Asker(FakeDaemon(), Access(READER, WRITER))
    assert asker("/login", "POST", b"token=wrong").status == 403
    answer = asker("/login", "POST", b"token=change&back=%2Fservice%3Fname%3Dx")
    assert answer.headers["location"] == "/service?name=x", "where somebody wanted to go"
    assert answer.status == 303
    assert answer.headers["set-cookie"] == "relevo_token=change; HttpOnly; Path=/; SameSite=strict"


@pytest.mark.parametrize("others", ['prefs={"a":1}; ', "a[]=1; ", "name=José; ", "consent=a b c; "])
def test_cookies_of_other_programs_of_this_host_do_not_matter(others):
    assert shown_token({"cookie": f"{others}relevo_token={WRITER}"}) == WRITER
