"""The dashboard of the two-node NAT example in a real browser."""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo

import pytest

from relevo.lab.backends import Namespaces
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.model import Endpoint
from tests.netns.browser import browser
from tests.netns.conftest import FILES, build, run_all, wait_until
from tests.scale import sized

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

WEB = Endpoint("192.168.6.240", 80)
HERE = "http://127.0.0.1:9165"
PAGES = (
    "/",
    "/wiring",
    "/events",
    "/connections",
    "/search?find=192",
    "/change?do=reload",
    "/service?name=TCP+192.168.6.240%3A80",
    "/login",
)
SERVICE = "/service?name=TCP+192.168.6.240%3A80"
SELECT = """
const cell = [...document.querySelectorAll("tbody a")].find((each) => each.textContent === arguments[0]);
getSelection().selectAllChildren(cell);
"""
FORMER = """
window.isFormer = true;
new EventSource("/live?of=/").onmessage = ({data}) => {
  for (const [name, html] of Object.entries(JSON.parse(data))) {
    const part = document.getElementById(name);
    if (part) part.innerHTML = html;
  }
};
"""
SERVER = "/server?service=TCP+192.168.6.240%3A80&name=192.168.6.4%3A80"
COLOUR = 'return getComputedStyle(document.querySelector("#service p")).color'
EDGES = """
const cells = [...document.querySelectorAll("td")].filter((cell) => cell.textContent.includes(arguments[0]));
return cells.map((cell) => cell.getBoundingClientRect().right);
"""


def with_web(folder: Path) -> tuple[str, ...]:
    """Write the example's files with a dashboard on 127.0.0.1."""
    token = folder / "token"
    token.write_text("change it\n")
    token.chmod(0o600)
    written = []
    for file in map(Path, FILES):
        changed = folder / file.name
        changed.write_text(file.read_text() + f"web {{\n    listen 127.0.0.1\n    write_token {token}\n}}\n")
        written.append(str(changed))
    return tuple(written)


@pytest.fixture(scope="module")
def shown(tmp_path_factory: pytest.TempPathFactory, namespace_refusal: str) -> Iterator[Cluster]:
    if namespace_refusal or os.geteuid() != 0:
        pytest.skip(namespace_refusal or "not root: runs again inside a user namespace, see test_as_user")
    with build(Namespaces(), with_web(tmp_path_factory.mktemp("web"))) as cluster:
        yield run_all(cluster)


def text(opened: Any) -> str:
    return str(opened.execute_script("return document.body ? document.body.innerText : ''")).replace("\t", " ")


def sign_in(opened: Any) -> None:
    opened.get(HERE + "/login")
    opened.find_element("name", "token").send_keys("change it\n")
    wait_until(lambda: "Sign out" in text(opened), 10, "the user is signed in")


def mark_of(opened: Any, server: str) -> Any:
    return opened.find_element("css selector", f"input[type=checkbox][value='{server}']")


def press(opened: Any, button: str) -> None:
    """Click a button; retry if a live update replaces it at the same moment."""
    gone = pytest.importorskip("selenium.common.exceptions").WebDriverException

    def pressed() -> bool:
        try:
            opened.find_element("xpath", f"//button[.='{button}']").click()
        except gone:
            return False
        return True

    wait_until(pressed, 10, f"the button {button} is clicked")


def test_page_updates_live_and_requests_no_other_host(shown: Cluster) -> None:
    with browser(shown, shown.topology.directors[0]) as opened:
        opened.get(HERE)
        assert "VI_1 MASTER" in text(opened)
        server = next(each for each in shown.topology.servers if each.address == "192.168.6.4")
        shown.stop_service(server, server.services[0])
        try:
            wait_until(lambda: "1/2" in text(opened), 20, "the page shows that a server is down, without a reload")
        finally:
            shown.start_service(server, server.services[0])
        wait_until(lambda: "1/2" not in text(opened), 20, "the page shows that the server is up again")
        asked = [json.loads(line["message"])["message"] for line in opened.get_log("performance")]
        urls = [each["params"]["request"]["url"] for each in asked if each["method"] == "Network.requestWillBeSent"]
        assert {urlsplit(url).netloc for url in urls if url.startswith("http")} == {"127.0.0.1:9165"}
        assert [line for line in opened.get_log("browser") if line["level"] == "SEVERE"] == []


def test_live_updates_preserve_selection_focus_and_checkboxes(shown: Cluster) -> None:
    """While counters change, the selection, the focus and a checkbox are preserved, and a click reaches its target."""
    with browser(shown, shown.topology.directors[0]) as opened:
        sign_in(opened)
        opened.get(HERE + SERVICE)
        mark = mark_of(opened, "192.168.6.5:80")
        mark.click()
        opened.find_element("id", "search").send_keys("half a wo")
        opened.execute_script(SELECT, "192.168.6.4:80")
        client = Client(shown.stage, shown.topology.client)
        ends, seen = time.monotonic() + sized(8, 60), set()
        while time.monotonic() < ends:
            client.who(WEB)
            seen.add(text(opened))
        assert len(seen) > 3, "the page changes meanwhile"
        assert opened.execute_script("return String(getSelection())") == "192.168.6.4:80"
        assert opened.execute_script("return document.activeElement.value") == "half a wo"
        assert mark.is_selected()
        press(opened, "Drain")
        assert "Drain 192.168.6.5:80 (no new connections)?" in text(opened)
        opened.back()
        assert mark_of(opened, "192.168.6.5:80"), "going back shows no resubmission prompt"


def test_many_open_windows_all_load(shown: Cluster) -> None:
    with browser(shown, shown.topology.directors[0]) as opened:
        for _ in range(9):
            opened.switch_to.new_window("window")
            opened.set_page_load_timeout(10)
            opened.get(HERE)
            wait_until(lambda: "VI_1" in text(opened), 5, "the page has loaded")


def test_page_from_a_previous_release_reloads_itself(shown: Cluster) -> None:
    """The old page subscribes to HTML fragments and inserts them into the document."""
    with browser(shown, shown.topology.directors[0]) as opened:
        opened.get(HERE)
        opened.execute_script(FORMER)
        wait_until(lambda: opened.execute_script("return window.isFormer") is None, 10, "the page has reloaded")


def test_search_finds_a_server_and_links_to_its_page(shown: Cluster) -> None:
    with browser(shown, shown.topology.directors[0]) as opened:
        opened.get(HERE)
        opened.find_element("tag name", "body").send_keys("/")
        opened.switch_to.active_element.send_keys("192.168.6.4\n")
        wait_until(lambda: "UP 192.168.6.4:80 · TCP 192.168.6.240:80" in text(opened), 10, "the server is found")
        opened.find_element("link text", "192.168.6.4:80").click()
        assert opened.current_url == HERE + SERVER


def test_drain_requires_the_token_and_a_confirmation(shown: Cluster) -> None:
    with browser(shown, shown.topology.directors[0]) as opened:
        opened.get(HERE + SERVER)
        assert "Drain" not in text(opened)
        sign_in(opened)
        for wanted, state in (("Drain", "DRAIN"), ("Ready", "UP")):
            opened.get(HERE + SERVER)
            press(opened, wanted)
            wait_until(lambda: opened.find_elements("name", "reason"), 10, "the confirmation page is shown")
            opened.find_element("name", "reason").send_keys("disk swap")
            press(opened, "Yes")
            wait_until(lambda state=state: f"{state} TCP" in text(opened), 10, f"the page shows {state}")  # type: ignore[misc]
        assert opened.current_url == HERE + SERVER


def test_events_are_shown_and_filtered_in_the_browser_time_zone(shown: Cluster) -> None:
    director = shown.topology.directors[0]
    started = datetime.fromtimestamp(shown.snapshot(director).director.instances[0].since_at, ZoneInfo("Asia/Kathmandu"))
    with browser(shown, director) as opened:
        opened.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": "Asia/Kathmandu"})
        opened.get(HERE + "/events")
        opened.find_element("name", "since").send_keys(f"{started - timedelta(minutes=1):%H:%M}")
        opened.find_element("name", "until").send_keys(f"{started + timedelta(minutes=1):%H:%M}\n")
        wait_until(lambda: "zone=345" in opened.current_url, 10, "the zone is sent")
        # The event is recorded shortly after the transition.
        minutes = "|".join(f"{started + timedelta(seconds=later):%H:%M}" for later in (0, 5))
        wait_until(lambda: bool(re.search(rf"({minutes}):\d\d\s+VI_1\s+MASTER", text(opened))), 10, "local time is shown")


def test_pages_work_without_javascript_and_in_spanish(shown: Cluster) -> None:
    with browser(shown, shown.topology.directors[0], scripts=False, language="es") as opened:
        opened.get(HERE)
        assert "VI_1 MASTER" in text(opened)
        assert "Servidores virtuales" in text(opened)
        opened.find_element("link text", "TCP 192.168.6.240:80").click()
        assert "192.168.6.5:80 UP" in text(opened)
        opened.find_element("link text", "English").click()
        assert "Real servers" in text(opened)


def test_phone_layout_shows_failure_reasons_and_a_degraded_service(shown: Cluster) -> None:
    server = shown.topology.server_at("192.168.6.4")
    with browser(shown, shown.topology.directors[0]) as opened:
        sign_in(opened)
        opened.get(HERE + SERVICE)
        colour = opened.execute_script(COLOUR)
        shown.stop_service(server, server.services[0])
        try:
            wait_until(lambda: "192.168.6.4:80 DOWN" in text(opened), 20, "the server is down")
            wait_until(lambda: opened.execute_script(COLOUR) != colour, 5, "the service summary is no longer green")
            for width in (320, 400):
                phone = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
                opened.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
                for page in ("/", SERVICE, SERVER, "/events"):
                    opened.get(HERE + page)
                    edges = opened.execute_script(EDGES, "connection refused")
                    assert edges, page
                    assert max(edges) <= width, page
        finally:
            shown.start_service(server, server.services[0])
        wait_until(lambda: "- UP" in shown.inbox(shown.topology.directors[0])[-1]["text"], 20, "the server is up again")


@pytest.mark.parametrize("dark", [False, True])
def test_pages_have_no_accessibility_violations(shown: Cluster, dark: bool) -> None:
    axe = pytest.importorskip("axe_core_python")
    source = (Path(axe.__file__).parent / "axe.min.js").read_text(encoding="utf-8")
    with browser(shown, shown.topology.directors[0], dark=dark) as opened:
        for page in (*PAGES, SERVER):
            opened.get(HERE + page)
            opened.execute_cdp_cmd("Page.setBypassCSP", {"enabled": True})
            opened.execute_script(source)
            found = opened.execute_async_script("axe.run().then(arguments[0])")
            assert [(each["id"], each["nodes"][0]["html"]) for each in found["violations"]] == [], page
