"""The dashboard of the two-node NAT example in a real browser."""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo

import pytest

from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from tests.netns.browser import chromium, emulate_colour_scheme, emulate_screen, fresh_tab, press, text
from tests.netns.conftest import build, run_all
from tests.netns.example_cluster import WEB, WEB_URL, client_of, with_web
from tests.scale import sized
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

PAGES = (
    "/",
    "/cluster",
    "/problems",
    "/events",
    "/connections",
    "/search?find=192",
    "/change?do=reload",
    "/change?do=server&service=192.168.6.240%3A80&server=192.168.6.4&mode=drain",
    "/service?name=TCP+192.168.6.240%3A80",
    "/login",
)
SERVICE = "/service?name=TCP+192.168.6.240%3A80"
SELECT = """
const cell = [...document.querySelectorAll("tbody a")].find((each) => each.textContent === arguments[0]);
getSelection().selectAllChildren(cell);
"""
SERVER = "/server?service=TCP+192.168.6.240%3A80&name=192.168.6.4%3A80"
COLOUR = 'return getComputedStyle(document.querySelector("h1 .badge")).color'
EDGES = """
const cells = [...document.querySelectorAll("td, .banner p")].filter((cell) => cell.textContent.includes(arguments[0]));
return cells.map((cell) => cell.getBoundingClientRect().right);
"""


@pytest.fixture(scope="module")
def web_cluster(tmp_path_factory: pytest.TempPathFactory, namespace_refusal: str) -> Iterator[Cluster]:
    if namespace_refusal or os.geteuid() != 0:
        pytest.skip(namespace_refusal or "not root")
    with build(NamespaceBackend(), with_web(tmp_path_factory.mktemp("web"))) as cluster:
        yield run_all(cluster)


@pytest.fixture(scope="module")
def shared_browser(web_cluster: Cluster) -> Iterator[Any]:
    """Chromium on the master. Starting it takes longer than most of the tests."""
    inside = partial(web_cluster.backend.inside, web_cluster.topology.directors[0])
    stack = ExitStack()
    with inside():
        started = stack.enter_context(chromium())
    yield started
    with inside():
        stack.close()


@pytest.fixture
def session(web_cluster: Cluster, shared_browser: Any) -> Iterator[Any]:
    with web_cluster.backend.inside(web_cluster.topology.directors[0]), fresh_tab(shared_browser, WEB_URL):
        yield shared_browser


def sign_in(session: Any) -> None:
    session.get(WEB_URL + "/login")
    session.find_element("name", "token").send_keys("change it\n")
    wait_until(lambda: "Sign out" in text(session), 10, "the user is signed in")


def checkbox_of(session: Any, server: str) -> Any:
    return session.find_element("css selector", f"input[type=checkbox][value='{server}']")


def test_page_updates_live_and_requests_no_other_host(web_cluster: Cluster, session: Any) -> None:
    session.get(WEB_URL)
    assert "LVS_EXAMPLE_01 MASTER" in text(session)
    session.find_element("css selector", "details summary").click()
    server = next(each for each in web_cluster.topology.servers if each.address == "192.168.6.4")
    web_cluster.stop_service(server, server.services[0])
    try:
        wait_until(lambda: "1/2" in text(session), 20, "the page shows that a server is down, without a reload")
    finally:
        web_cluster.start_service(server, server.services[0])
    wait_until(lambda: "1/2" not in text(session), 20, "the page shows that the server is up again")
    assert session.find_elements("css selector", "details[open]"), "updates keep an incident expanded"
    log_entries = [json.loads(line["message"])["message"] for line in session.get_log("performance")]
    urls = [each["params"]["request"]["url"] for each in log_entries if each["method"] == "Network.requestWillBeSent"]
    assert {urlsplit(url).netloc for url in urls if url.startswith("http")} == {"127.0.0.1:9165"}
    assert [line for line in session.get_log("browser") if line["level"] == "SEVERE"] == []


def test_live_updates_preserve_selection_focus_and_checkboxes(web_cluster: Cluster, session: Any) -> None:
    """While counters change, the selection, the focus and a checkbox are preserved, and a click reaches its target."""
    sign_in(session)
    session.get(WEB_URL + SERVICE)
    mark = checkbox_of(session, "192.168.6.5:80")
    mark.click()
    session.find_element("id", "search").send_keys("half a wo")
    session.execute_script(SELECT, "192.168.6.4:80")
    client = client_of(web_cluster)
    ends, seen = time.monotonic() + sized(8, 60), set()
    while time.monotonic() < ends:
        client.identify_server(WEB)
        seen.add(text(session))
        time.sleep(0.1)  # the page changes once per second; a tight loop would occupy a CPU
    assert len(seen) > 3, "the page changes meanwhile"
    assert session.execute_script("return String(getSelection())") == "192.168.6.4:80"
    assert session.execute_script("return document.activeElement.value") == "half a wo"
    assert mark.is_selected()
    press(session, "Drain", within="//form[@id='selected']")
    question = "Drain 192.168.6.5:80, "
    wait_until(lambda: question in text(session), 20, "the confirmation page has loaded")
    session.back()
    assert checkbox_of(session, "192.168.6.5:80"), "going back shows no resubmission prompt"


@pytest.mark.full
def test_many_open_windows_all_load(session: Any) -> None:
    for _ in range(9):
        session.switch_to.new_window("window")
        session.set_page_load_timeout(10)
        session.get(WEB_URL)
        wait_until(lambda: "MASTER" in text(session), 5, "the page has loaded")


def test_search_finds_a_server_and_links_to_its_page(session: Any) -> None:
    session.get(WEB_URL)
    session.find_element("tag name", "body").send_keys("/")
    session.switch_to.active_element.send_keys("192.168.6.4\n")
    wait_until(lambda: " 192.168.6.4:80 TCP 192.168.6.240:80" in text(session), 10, "the server is found")
    session.find_element("link text", "192.168.6.4:80").click()
    assert session.current_url == WEB_URL + SERVER


def test_drain_requires_the_token_and_a_confirmation(session: Any) -> None:
    session.get(WEB_URL + SERVICE)
    assert "Drain" not in text(session)
    sign_in(session)
    session.get(WEB_URL + SERVICE)
    for wanted, confirmation, state in (("Drain", "Drain", "DRAIN"), ("Ready", "Return to service", "UP")):
        press(session, wanted, within="//tr[@data-key='192.168.6.4:80']")
        wait_until(lambda: session.find_elements("name", "reason"), 10, lambda: f"{session.current_url}\n{text(session)}")
        session.find_element("name", "reason").send_keys("disk swap")
        press(session, confirmation)
        wait_until(lambda state=state: f"192.168.6.4:80 {state}" in text(session), 10, f"the page shows {state}")  # type: ignore[misc]
    assert session.current_url == f"{WEB_URL}{SERVICE}#do-192.168.6.4%3A80"


def test_chart_values_can_be_read_with_the_keyboard(session: Any) -> None:
    keys = pytest.importorskip("selenium.webdriver").Keys
    session.get(WEB_URL)
    chart = session.find_element("css selector", ".chart")
    wait_until(lambda: bool(chart.get_attribute("data-times")), 30, "the chart has a sample")
    chart.send_keys(keys.LEFT)
    assert re.search(r"\d\d:\d\d:\d\d\sTCP 192.168.6.240:80: ", session.find_element("css selector", ".tooltip").text)


def test_events_are_shown_and_filtered_in_the_browser_time_zone(web_cluster: Cluster, session: Any) -> None:
    director = web_cluster.topology.directors[0]
    started = datetime.fromtimestamp(web_cluster.snapshot(director).vrrp.instances[0].since_at, ZoneInfo("Asia/Kathmandu"))
    session.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Kathmandu"})
    session.get(WEB_URL + "/events")
    session.find_element("name", "since").send_keys(f"{started - timedelta(minutes=1):%H:%M}")
    session.find_element("name", "until").send_keys(f"{started + timedelta(minutes=1):%H:%M}\n")
    wait_until(lambda: "zone=345" in session.current_url, 10, "the zone is sent")
    # The event is recorded shortly after the transition.
    minutes = "|".join(f"{started + timedelta(seconds=later):%H:%M}" for later in (0, 5))
    wait_until(lambda: bool(re.search(rf"({minutes}):\d\d\s+VI_1\s+MASTER", text(session))), 10, "local time is shown")


def test_pages_work_without_javascript_and_in_spanish(web_cluster: Cluster) -> None:
    with web_cluster.backend.inside(web_cluster.topology.directors[0]), chromium(scripts=False, language="es") as session:
        session.get(WEB_URL)
        assert "LVS_EXAMPLE_01 MASTER" in text(session)
        assert "Servidores virtuales" in text(session)
        session.find_element("link text", "TCP 192.168.6.240:80").click()
        assert "192.168.6.5:80 UP" in text(session)
        session.find_element("link text", "English").click()
        assert "Real servers" in text(session)
        assert "lb_algo wrr lb_kind NAT" in text(session), "the effective configuration is shown"


def test_phone_layout_shows_failure_reasons_and_a_degraded_service(web_cluster: Cluster, session: Any) -> None:
    server = web_cluster.topology.server_at("192.168.6.4")
    sign_in(session)
    session.get(WEB_URL + SERVICE)
    colour = session.execute_script(COLOUR)
    web_cluster.stop_service(server, server.services[0])
    try:
        wait_until(lambda: "192.168.6.4:80 DOWN" in text(session), 20, "the server is down")
        wait_until(lambda: session.execute_script(COLOUR) != colour, 5, "the service summary is no longer green")
        for width in (320, 400):
            emulate_screen(session, width, 800)
            for page in ("/", SERVICE, SERVER, "/events"):
                session.get(WEB_URL + page)
                edges = session.execute_script(EDGES, "connection refused")
                assert edges, page
                assert max(edges) <= width, page
            for page in (*PAGES, SERVER):
                session.get(WEB_URL + page)
                assert session.execute_script("return document.documentElement.scrollWidth") <= width, page
    finally:
        web_cluster.start_service(server, server.services[0])
    wait_until(lambda: "- UP" in web_cluster.inbox(web_cluster.topology.directors[0])[-1]["text"], 20, "the server is up again")


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.full)])
def test_pages_have_no_accessibility_violations(session: Any, dark: bool) -> None:
    axe = pytest.importorskip("axe_core_python")
    source = (Path(axe.__file__).parent / "axe.min.js").read_text(encoding="utf-8")
    emulate_colour_scheme(session, dark=dark)
    sign_in(session)
    for page in (*PAGES, SERVER):
        session.get(WEB_URL + page)
        session.execute_cdp_cmd("Page.setBypassCSP", {"enabled": True})
        session.execute_script(source)
        found = session.execute_async_script("axe.run().then(arguments[0])")
        assert [(each["id"], each["nodes"][0]["html"]) for each in found["violations"]] == [], page
