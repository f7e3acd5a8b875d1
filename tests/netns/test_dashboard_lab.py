"""The dashboards of ``relevo lab up --web`` in a real browser, which reaches both nodes through two ports of 127.0.0.1."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.daemon.config.compile_file import compile_file
from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from relevo.lab.dashboards import Dashboards
from relevo.lab.topology import plan_topology
from relevo.model import Endpoint, ServerMode
from tests.netns.browser import chromium, emulate_screen, fresh_tab, press, text, wait_for_text
from tests.netns.conftest import START_LIMIT_S, wait_for_state
from tests.netns.example_cluster import VIP, client_of
from tests.support.daemon import LIMIT_S, write_key
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

EXAMPLE = Path(__file__).parents[2] / "examples" / "named-services"
SHOP, WEB1 = "/service?name=shop", "/server?service=shop&name=web1"
WEB1_ROW = "tr[data-key='192.168.6.11:80']"
DRAIN = "/change?do=server&service=shop&server=web1&mode=drain"
TEXTS = 'return [...document.querySelectorAll(arguments[0])].map((each) => each.innerText.split(/\\s+/).join(" "))'
CLIPPED = """
const outside = (inner, outer) => inner.left < outer.left - 1 || inner.right > outer.right + 1;
const isClipped = (element) => {
  const range = document.createRange();
  range.selectNodeContents(element);
  const box = range.getBoundingClientRect();
  for (let parent = element; parent; parent = parent.parentElement) {
    const isLimit = getComputedStyle(parent).overflowX !== "visible" || parent.matches("html, .card, .box, td");
    if (isLimit && outside(box, parent.getBoundingClientRect())) return true;
  }
  return false;
};
const elements = [...document.querySelectorAll(".badge, .chip, .state, .reason, .rows span, button, time")];
return elements.filter((each) => each.checkVisibility() && each.innerText && isClipped(each)).map((each) => each.outerHTML);
"""


class Lab(NamedTuple):
    cluster: Cluster
    master: str
    backup: str
    """The URLs of the dashboards, without a final slash."""

    def request(self, request: schema.Request) -> Any:
        return send_request(self.cluster.run_dir(self.cluster.topology.directors[0]), request, LIMIT_S)

    @contextmanager
    def without_server(self, address: str) -> Iterator[None]:
        """Kill a real server, and start it again at the end."""
        server = self.cluster.topology.server_at(address)
        self.cluster.stop_service(server, server.services[0])
        try:
            self._wait_for_server(address, up=False)
            yield
        finally:
            self.cluster.start_service(server, server.services[0])
        self._wait_for_server(address, up=True)

    def _wait_for_server(self, address: str, *, up: bool) -> None:
        def has_state() -> bool:
            return all(real.up is up for real in self.request(schema.Status()).balancer.servers if real.address == address)

        wait_until(has_state, LIMIT_S, f"{address} is {'up' if up else 'down'}")


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory, namespace_refusal: str) -> Iterator[Lab]:
    """The example with named services. The backup starts so late that the master has reported it as unreachable."""
    if namespace_refusal or os.geteuid() != 0:
        pytest.skip(namespace_refusal or "not root")
    directory = tmp_path_factory.mktemp("lab")
    key, files = write_key(directory / "key"), [directory / name for name in ("lb1.conf", "lb2.conf")]
    for file in files:
        content = (EXAMPLE / file.name).read_text().replace("/etc/relevo/cluster.key", str(key))
        file.write_text(content.replace("delay_loop 3", "delay_loop 1\n    retry 1\n    delay_before_retry 0.1"))
    topology = plan_topology([(str(file), compile_file(str(file)).configuration) for file in files])
    with Cluster(topology, NamespaceBackend(), web=True) as cluster:
        master, backup = cluster.topology.directors
        cluster.start_servers()
        cluster.start_director(master)
        wait_until(lambda: cluster.snapshot(master).balancer.unreachable_directors, START_LIMIT_S, "the backup is missed")
        cluster.start_director(backup)
        wait_for_state(cluster, master, "MASTER", START_LIMIT_S)
        wait_for_state(cluster, backup, "BACKUP", START_LIMIT_S)
        with cluster.backend.inside(cluster.topology.client):
            urls = Dashboards(cluster.backend, [master, backup]).addresses.values()
        yield Lab(cluster, *(url.rstrip("/") for url in urls))


@pytest.fixture(scope="module")
def shared_browser(lab: Lab) -> Iterator[Any]:
    stack = ExitStack()
    with lab.cluster.backend.inside(lab.cluster.topology.client):
        started = stack.enter_context(chromium())
    yield started
    with lab.cluster.backend.inside(lab.cluster.topology.client):
        stack.close()


@pytest.fixture
def session(lab: Lab, shared_browser: Any) -> Iterator[Any]:
    with lab.cluster.backend.inside(lab.cluster.topology.client), fresh_tab(shared_browser, lab.master):
        yield shared_browser
    lab.request(schema.ClusterServer("shop", "web1", ServerMode.READY))


def sign_in(session: Any, lab: Lab, node: str = "") -> None:
    session.get(f"{node or lab.master}/login")
    session.find_element("name", "token").send_keys(f"{lab.cluster.web_token()}\n")
    wait_for_text(session, "Sign out")


def texts(session: Any, selector: str) -> list[str]:
    return list(session.execute_script(TEXTS, selector))


def wait_for_element(session: Any, selector: str, *parts: str) -> None:
    """Wait until one of the selected elements contains all of these texts."""

    def is_shown() -> bool:
        return any(all(part in each for part in parts) for each in texts(session, selector))

    wait_until(is_shown, 20, lambda: f"{parts} in {texts(session, selector)}")


def test_incident_of_a_peer_that_started_late_is_marked_as_resolved(lab: Lab, session: Any) -> None:
    session.get(lab.master)
    wait_for_element(session, ".incident summary", "RESOLVED", "192.168.6.2", "UNREACHABLE")
    assert texts(session, ".incident summary .bad") == []


def test_override_does_not_hide_why_a_server_is_down(lab: Lab, session: Any) -> None:
    sign_in(session, lab)
    lab.request(schema.Server("shop", "web1", ServerMode.WEIGHT, 7))
    with lab.without_server("192.168.6.11"):
        session.get(lab.master + SHOP)
        wait_for_element(session, WEB1_ROW, "DOWN", "set to weight 7", "connection refused")
        session.get(lab.master + WEB1)
        assert "overrides its health checks" not in text(session)
        assert session.find_element("name", "weight").get_property("value") == "7"
        lab.request(schema.Server("shop", "web1", ServerMode.DRAIN))
        session.get(lab.master + SHOP)
        wait_for_element(session, WEB1_ROW, "DRAIN", "drained by", "connection refused")
        wait_for_element(session, ".facts p", "drained by", "connection refused")


def test_drain_is_an_event_of_its_server_and_service_on_both_nodes(lab: Lab, session: Any) -> None:
    lab.request(schema.ClusterServer("shop", "192.168.6.11", ServerMode.DRAIN, reason="new disk"))
    for url in (f"{lab.master}/events?find=web1", lab.master + SHOP, lab.master + WEB1, lab.backup + SHOP):
        session.get(url)
        wait_for_element(session, ".events tr", "drain", "web1", "new disk")
    session.get(f"{lab.master}/events?find=web2")
    assert "new disk" not in text(session)


def test_links_of_a_service_lead_to_its_own_events_and_connections(lab: Lab, session: Any) -> None:
    session.get(f"{lab.master}/events")
    with lab.without_server("192.168.6.21"):
        wait_for_element(session, ".events tr", "api1", "DOWN")
    session.get(lab.master + SHOP)
    session.find_element("link text", "All events").click()
    wait_for_text(session, "Since")
    assert ":8080" not in text(session)

    for port in (80, 8080):
        wait_until(lambda port=port: client_of(lab.cluster).identify_server(Endpoint(VIP, port)), LIMIT_S, "a response")  # type: ignore[misc]
    session.get(lab.master + SHOP)
    session.find_element("css selector", ".heading a[href^='/connections']").click()
    wait_for_element(session, "tbody tr", f"{VIP}:80 shop")
    assert ":8080" not in text(session)
    for query in ("virtual=api", "virtual=:8080", f"virtual={VIP}:8080&server=:8080"):
        session.get(f"{lab.master}/connections?{query}")
        assert set(texts(session, "td[data-label='Virtual server']")) == {f"{VIP}:8080 api"}, query


def test_reload_that_would_be_rejected_has_no_button(lab: Lab, session: Any) -> None:
    file = Path(lab.request(schema.Status()).file)
    original = file.read_text()
    sign_in(session, lab)
    try:
        for old, new, cause in (("lb_algo wrr", "lb_algo bogus", "bogus"), ("6.11 80 {", "6.11 81 {", "connection refused")):
            file.write_text(original.replace(old, new))
            session.get(f"{lab.master}/change?do=reload")
            wait_for_element(session, "main li", "The reload would be rejected", cause)
            assert texts(session, "main button") == []
    finally:
        file.write_text(original)
    session.refresh()
    assert texts(session, "main button") == ["Reload"]


def test_confirmation_continues_after_a_sign_out_in_another_tab(lab: Lab, session: Any) -> None:
    sign_in(session, lab)
    session.get(lab.master + DRAIN)
    session.find_element("name", "reason").send_keys("new fan")
    confirmation = session.current_window_handle
    session.switch_to.new_window("tab")
    session.get(lab.master)
    press(session, "Sign out")
    wait_for_text(session, "Sign in")
    session.switch_to.window(confirmation)
    press(session, "Drain")
    wait_for_text(session, "This action requires the write_token.")
    session.find_element("name", "token").send_keys(f"{lab.cluster.web_token()}\n")
    wait_for_text(session, "Drain web1")
    assert session.find_element("name", "reason").get_property("value") == "new fan"
    press(session, "Drain")
    wait_for_text(session, "Change applied on all nodes")


def test_path_without_a_page_does_not_show_json(lab: Lab, session: Any) -> None:
    for path in ("/nonesuch", "/do", "/logout", "/static/nonesuch.css"):
        session.get(lab.master + path)
        assert texts(session, "header .product") == ["Relevo"], text(session)


@pytest.mark.full
def test_page_that_was_opened_while_the_daemon_was_stopped_recovers(lab: Lab, session: Any) -> None:
    def shows_error() -> bool:  # the web process has a snapshot for one more second
        session.get(lab.backup)
        return "The node is not responding" in text(session)

    pid = lab.cluster.snapshot(lab.cluster.topology.directors[1]).pid
    os.kill(pid, signal.SIGSTOP)
    try:
        wait_until(shows_error, LIMIT_S, "the error page is shown")
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_for_text(session, "Virtual servers")


def test_each_port_of_a_host_has_its_own_sign_in(lab: Lab, session: Any) -> None:
    sign_in(session, lab)
    session.get(lab.backup)
    assert texts(session, ".account") == ["Español Sign in"]
    sign_in(session, lab, lab.backup)
    press(session, "Sign out")
    wait_for_text(session, "Sign in")
    session.get(lab.master)
    assert texts(session, ".account") == ["Español Sign out"]

    (cookie,) = session.get_cookies()
    session.add_cookie(cookie | {"value": "the-token-of-another-node"})
    session.refresh()
    assert texts(session, ".account") == ["Español Sign in"]


def test_focus_returns_to_the_button_after_an_action(lab: Lab, session: Any) -> None:
    session.execute_cdp_cmd("Emulation.setFocusEmulationEnabled", {"enabled": True})  # a headless window has no focus
    sign_in(session, lab)
    session.get(lab.master + SHOP)
    wait_for_element(session, f"{WEB1_ROW} button", "Drain")
    session.find_element("css selector", f"{WEB1_ROW} button").send_keys("\n")
    wait_for_element(session, "button.primary:focus", "Drain")
    session.switch_to.active_element.send_keys("\n")
    wait_for_element(session, "main a:focus", "Back")
    session.switch_to.active_element.send_keys("\n")
    wait_for_element(session, f"{WEB1_ROW} button:focus", "Ready")


def test_phone_shows_whole_states_and_events_in_spanish(lab: Lab, session: Any) -> None:
    sign_in(session, lab)
    session.get(lab.master + DRAIN)
    press(session, "Drain")
    wait_for_text(session, "Change applied on all nodes")
    session.get(f"{lab.master}/language/es")
    emulate_screen(session, 320, 700)
    clipped = {}
    with lab.without_server("192.168.6.12"):
        session.get(lab.master + SHOP)
        wait_for_text(session, "192.168.6.12:80 DOWN")
        for page in (lab.backup + "/events", *(lab.master + path for path in ("/", "/cluster", SHOP, WEB1, "/events"))):
            session.get(page)
            session.execute_script("document.querySelectorAll('details').forEach((each) => { each.open = true })")
            clipped[page] = session.execute_script(CLIPPED)
        wait_for_element(session, ".events tr", "web2", "DOWN", "conexión rechazada")
        words = set(" ".join(texts(session, ".events tr")).split())
    assert {page: elements for page, elements in clipped.items() if elements} == {}
    assert words.isdisjoint(("of", "from", "by", "done", "started", "connections")), words
