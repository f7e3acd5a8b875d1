"""What the dashboard's script, links and buttons ask for, besides pages."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from relevo.api import schema
from relevo.errors import ControlError
from relevo.web.access_control import Access
from relevo.web.action_forms import order
from tests.unit.web.fake_client import Asker, FakeDaemon, snapshot

LOCKED = Access("read-token-read-token", "write-token-write-token")


def test_a_browser_that_has_seen_nothing_gets_every_part_of_its_page() -> None:
    answer = Asker(FakeDaemon())("/changes?of=/")
    assert (answer.status, answer.headers["cache-control"], bool(json.loads(answer.body)["parts"])) == (200, "no-store", True)


@pytest.mark.parametrize("path", ["/changes?of=/nonesuch", "/changes?of=/service%3Fname%3Dnonesuch", "/static/nonesuch.css"])
def test_what_is_not_there(path: str) -> None:
    assert Asker(FakeDaemon())(path).status == 404


def test_the_script_learns_that_the_daemon_is_silent() -> None:
    daemon = FakeDaemon()
    daemon.refuses = ControlError("no answer")
    assert Asker(daemon)("/changes?of=/").status == 503


def test_who_has_not_signed_in_learns_not_even_the_name_of_the_node() -> None:
    daemon = FakeDaemon()
    stranger = Asker(daemon, LOCKED)
    assert (stranger("/changes?of=/").status, stranger("/live").status) == (401, 401)
    form = stranger("/login?back=/events")
    assert (form.status, 'value="/events"' in form.body, daemon.shown.router_id in form.body) == (200, True, False)


def test_signing_out_ends_the_cookie() -> None:
    answer = Asker(FakeDaemon())("/logout", "POST", origin="http://127.0.0.1:9165")
    assert (answer.status, "Max-Age=0" in answer.headers["set-cookie"]) == (303, True)


@pytest.mark.parametrize(("code", "remembered"), [("es", True), ("xx", False)])
def test_a_language_is_remembered_and_leads_back_to_the_page(code: str, remembered: bool) -> None:
    answer = Asker(FakeDaemon())(f"/language/{code}", referer="http://127.0.0.1:9165/events")
    assert (answer.status, answer.headers["location"]) == (303, "/events")
    assert (f"={code}; HttpOnly" in answer.headers.get("set-cookie", "")) is remembered


@pytest.mark.parametrize(
    ("form", "asked"),
    [
        ({"do": ["failover"], "instance": ["V"]}, schema.Failover("V")),
        ({"do": ["back"], "instance": ["V"]}, schema.Failover("V", back=True)),
        ({"do": ["alert"]}, schema.TestAlert()),
        ({"do": ["failover"]}, None),
    ],
)
def test_what_a_button_orders(form: dict[str, list[str]], asked: object) -> None:
    change = order(form)
    assert (change and change[0]) == asked


@pytest.mark.parametrize(("path", "status"), [("/changes?of=//[", 404), ("/login?back=//[", 200)])
def test_an_address_that_is_none_leads_nowhere(path: str, status: int) -> None:
    assert Asker(FakeDaemon())(path).status == status


def test_connections_that_are_not_known_are_not_counted_as_none() -> None:
    daemon = FakeDaemon()
    daemon.refuses = ControlError("no answer")
    page = Asker(daemon)("/connections").body
    assert ("no answer" in page, "Connections: 0" in page) == (True, False)


@pytest.mark.parametrize(("plane", "needs_gateway"), [("ipvs", True), ("proxy", False)])
def test_servers_behind_the_proxy_need_no_gateway(plane: str, needs_gateway: bool) -> None:
    shown = snapshot()
    daemon = FakeDaemon(replace(shown, balancer=replace(shown.balancer, plane=plane)))
    assert ("their default gateway" in Asker(daemon)("/wiring").body) is needs_gateway
