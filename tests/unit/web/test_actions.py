"""Changes by the pages: nobody does anything that he was not told of, and nobody does it twice."""

from __future__ import annotations

import asyncio
import html
import re
from urllib.parse import urlencode

from msgspec.structs import replace

from relevo.api import schema
from relevo.model import ServerMode
from relevo.web.access_control import Access
from relevo.web.actions import Changing
from relevo.web.daemon_client import Feed
from relevo.web.layout import Frame
from relevo.web.rendering import load_templates
from tests.unit.web.fake_client import Asker, FakeDaemon, snapshot

ALL = Access(trusted=True)
FORM = "do=server&service=TCP+192.0.2.0%3A80&server=10.0.0.1%3A80&mode=drain"
DRAIN = schema.Server("TCP 192.0.2.0:80", "10.0.0.1:80", ServerMode.DRAIN, by="from 10.1.1.1")


def hidden(page: str) -> str:
    """What the form on a page would send."""
    return urlencode(
        [(html.unescape(n), html.unescape(v)) for n, v in re.findall(r'type="hidden" name="(.*?)" value="(.*?)"', page)]
    )


def test_a_form_asks_before_it_does_anything():
    daemon = FakeDaemon()
    asker = Asker(daemon, ALL, referer="http://127.0.0.1:9165/service?name=x")
    asked = asker(f"/change?{FORM}")
    assert "Give 10.0.0.1:80 no new connections?" in asked.body
    assert 'name="reason" value=""' in asked.body
    assert "0 servers remain, with weight 0." in asked.body
    assert "TCP 192.0.2.0:80 goes down." in asked.body
    assert [type(request) for request in daemon.asked] == [schema.Status]
    done = asker("/do", "POST", f"{hidden(asked.body)}&reason=disk+swap&sure=yes".encode())
    assert (done.status, done.headers["location"]) == (303, "/service?name=x")
    assert daemon.asked[-1] == replace(DRAIN, reason="disk swap")
    assert asker("/do", "POST", b"do=stop&sure=yes").status == 400
    assert asker("/change?do=server&service=x&mode=drain").status == 400, "no server is selected"


def test_a_form_of_a_former_release_is_understood():
    daemon = FakeDaemon()
    asker = Asker(daemon, ALL)
    assert asker("/do", "POST", FORM.encode()).headers["location"].startswith("/change?do=server&service=TCP")
    done = asker("/do", "POST", f"{FORM}&sure=yes&back=%2F%2Fevil.example.com%2Fx".encode())
    assert (done.status, done.headers["location"]) == (303, "/x")
    assert daemon.asked[-1] == DRAIN


def test_several_servers_are_changed_at_once():
    daemon = FakeDaemon(snapshot(4))
    asked = Asker(daemon, ALL)(f"/change?{FORM}&server=10.0.0.2%3A80").body
    assert "Give 10.0.0.1:80, 10.0.0.2:80 no new connections?" in asked
    assert "1 servers remain, with weight 1." in asked
    Asker(daemon, ALL)("/do", "POST", f"{hidden(asked)}&sure=yes".encode())
    assert daemon.asked[-1] == replace(DRAIN, server="10.0.0.1:80,10.0.0.2:80")


def test_who_agreed_to_something_else_is_asked_again():
    daemon = FakeDaemon(snapshot(4))
    asked = Asker(daemon, ALL)(f"/change?{FORM}").body
    daemon.shown = snapshot(3)
    again = Asker(daemon, ALL)("/do", "POST", f"{hidden(asked)}&sure=yes".encode())
    assert again.status == 303
    assert "This has changed meanwhile:" in Asker(daemon, ALL)(again.headers["location"]).body
    assert {type(request) for request in daemon.asked} == {schema.Status}


def test_who_presses_twice_does_it_once():
    daemon = FakeDaemon()
    feed = Feed(daemon)
    changing = Changing(daemon, feed, Frame(load_templates(), feed))

    async def press() -> None:
        await asyncio.gather(*(changing._once("the same question", DRAIN) for _ in range(2)))
        await changing._once("another question", DRAIN)

    asyncio.run(press())
    assert daemon.asked == [DRAIN] * 2


def test_the_question_says_what_remains_of_a_group_with_the_connections_of_all_its_members():
    shown = snapshot(services=2)
    servers = tuple(replace(real, active=3) for real in shown.balancer.services[0].servers)
    members = tuple(replace(member, name="[shop]:0", group="shop", servers=servers) for member in shown.balancer.services)
    daemon = FakeDaemon(replace(shown, balancer=replace(shown.balancer, services=members)))
    button = hidden(Asker(daemon, ALL)("/service?name=TCP+192.0.2.1%3A80").body)
    asked = Asker(daemon, ALL)(f"/change?{button}&server=10.0.0.1%3A80&mode=drain").body
    assert "Open connections there: 6." in asked
    assert "goes down." in asked
