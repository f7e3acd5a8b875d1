"""BGP through BIRD, FRR and ExaBGP: available services are announced to a router, and external route changes are reverted."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from relevo.model.snapshot import BgpRouteSnapshot
from tests.interop.routing_daemons import NODE, ROUTER, BgpSpeaker, RouterSite
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

ADDRESS = "192.0.2.80/32"
CONF = """
global_defs {{
    data_plane memory
}}
bgp {{
    daemon {daemon}
    control {control}
    file {file}
    drain_time 5
    announce 192.0.2.80 community 64500:80 community 64500:1:2 med 20 prepend 64500
    announce 2001:db8::80
}}
virtual_server 192.0.2.80 80 {{
    protocol TCP
    lb_kind DR
    delay_loop 0.2
    real_server {server} 80 {{
        TCP_CHECK {{
            connect_timeout 1
        }}
    }}
}}
virtual_server 2001:db8::80 80 {{
    protocol TCP
    lb_kind DR
    real_server 2001:db8::1 80 {{
    }}
}}
"""
ROUTER_CONF = f"""
router id {ROUTER};
protocol device {{}}
protocol bgp director {{
    local {ROUTER} as 64501;
    neighbor {NODE} as 64500;
    connect retry time 1; connect delay time 1; error wait time 1, 2;
    graceful restart off;  # it would keep the routes of a dead neighbour
    ipv4 {{ import all; export none; }};
}}
"""


class BgpSite(RouterSite):
    """A node with the routing daemon ``kind``, its router, and a server."""

    def __init__(self, directory: Path, kind: str) -> None:
        super().__init__(directory)
        self.speaker = self.enter_context(contextlib.closing(BgpSpeaker(self.node.host.inside, kind, NODE, ROUTER)))
        self.server = self.serve(self.add_lan_host("server", 3), 80, lambda _: None)

    def start(self) -> None:
        self.router.start_bird(ROUTER_CONF)
        self.start_node(CONF.format(**self.speaker.bgp_settings, server=self.address(3)))
        self.speaker.start()

    def change_route_manually(self, prefix: str, *, add: bool) -> None:
        """Add or remove a route directly in the routing daemon, as an administrator might."""
        match self.speaker.kind:
            case "bird":
                file = self.speaker.directory / "routes" / "relevo.conf"
                text = file.read_text().replace("\n  route", f"\n  route {prefix} blackhole;\n  route", 1)
                if add:
                    file.write_text(text)
                self.speaker.birdc("configure" if add else "disable relevo4")
            case "frr":
                next_hop = "blackhole tag 4210001" if add else self.next_hop_interface()
                self.speaker.vtysh("configure terminal", f"{'' if add else 'no '}ip route {prefix} {next_hop}")
            case "exabgp":
                with (self.speaker.directory / "hand").open("a") as hand:
                    hand.write(f"{'announce' if add else 'withdraw'} route {prefix} next-hop self\n")

    def next_hop_interface(self) -> str:
        """Return the next-hop interface of Relevo's static routes."""
        return re.findall(rf"ip route {ADDRESS} (\S+)", self.speaker.vtysh("show running-config"))[0]

    def router_routes(self, options: str = "") -> str:
        shown = self.router.birdc(f"show route {options}")
        return shown.replace("BGP.as_path", "bgp_path").replace("BGP.", "bgp_")  # BIRD 2 and 3 use different attribute names

    def route(self, prefix: str = ADDRESS) -> BgpRouteSnapshot:
        return next(each for each in self.node.snapshot().bgp.routes if each.prefix == prefix)

    def wait_for_route(self, present: bool, limit_s: float, context: str = "") -> None:
        def describe() -> str:
            return f"the router {'has the' if present else 'has no'} route {context}\n{self.logs()}\n{self.node.snapshot().bgp}"

        wait_until(lambda: (ADDRESS in self.router_routes()) is present, limit_s, describe)


DAEMONS = ("bird", "frr", "exabgp")


def with_daemon(*default_daemons: str) -> pytest.MarkDecorator:
    """Run a test with these daemons, and with all daemons in ``make proof``."""
    params = [pytest.param(name, marks=() if name in default_daemons else pytest.mark.full) for name in DAEMONS]
    return pytest.mark.parametrize("site", params, indirect=True)


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[BgpSite]:
    with BgpSite(tmp_path, request.param) as site:
        site.start()
        yield site


@with_daemon(*DAEMONS)
def test_route_follows_service_health_and_routing_daemon_restart(site: BgpSite) -> None:
    site.wait_for_route(True, 20, "after startup")
    attributes = site.router_routes("all")
    assert "bgp_path: 64500 64500" in attributes
    assert "bgp_community: (64500,80)" in attributes
    assert "bgp_large_community: (64500, 1, 2)" in attributes
    assert "bgp_med: 20" in attributes
    wait_until(lambda: len(site.route().neighbours) == 1, 5, "the director reports the route's neighbour")

    site.server.stop()
    site.wait_for_route(False, 5, "without a server")
    assert site.route().reason == "quorum"
    site.server.start()
    site.wait_for_route(True, 10, "after the server has recovered")

    site.speaker.kill()
    site.wait_for_route(False, 5, "without the routing daemon")
    site.speaker.start()
    site.wait_for_route(True, 20, "after a restart of the routing daemon")


@with_daemon("frr", "exabgp")
def test_manual_route_changes_are_reverted_within_five_seconds(site: BgpSite) -> None:
    site.wait_for_route(True, 20)
    wait_until(lambda: len(site.route().neighbours) == 1, 5, "the director reports the route's neighbour")
    site.change_route_manually(ADDRESS, add=False)
    site.node.wait_for_log("were changed externally (192.0.2.80/32 missing): restoring them", 5)
    site.wait_for_route(True, 5, "after its manual removal")
    site.change_route_manually("192.0.2.99/32", add=True)
    if site.speaker.kind == "exabgp":  # ExaBGP does not report a route's owner, so Relevo leaves routes that it did not announce
        wait_until(lambda: "192.0.2.99" in site.router_routes(), 5, "the router has the manually added route")
        site.change_route_manually(ADDRESS, add=False)
        site.wait_for_route(False, 5, "after its second manual removal")
        site.wait_for_route(True, 5, "after its second manual removal")
        assert "192.0.2.99" in site.router_routes()
        return
    site.node.wait_for_log("were changed externally (192.0.2.99/32 unexpected): restoring them", 5)
    wait_until(lambda: "192.0.2.99" not in site.router_routes(), 5, "the manually added route is withdrawn")


@pytest.mark.parametrize("site", ["bird"], indirect=True)
def test_failed_service_is_withdrawn_despite_a_syntax_error_in_bird_conf(site: BgpSite) -> None:
    site.wait_for_route(True, 20)
    file = site.speaker.directory / "bird.conf"
    before = file.read_text()
    file.write_text(f"{before}\nprotocol bgp half {{")
    site.server.stop()
    site.wait_for_route(False, 7, "without a server")
    wait_until(lambda: "syntax error" in site.node.snapshot().bgp.error, 3, "the error is reported")
    file.write_text(before)
    site.server.start()
    site.wait_for_route(True, 10, "after the server and the file are restored")


@pytest.mark.parametrize("site", ["bird"], indirect=True)
def test_route_changes_neither_apply_pending_bird_edits_nor_cancel_undo(site: BgpSite) -> None:
    site.wait_for_route(True, 20)
    file = site.speaker.directory / "bird.conf"
    file.write_text(re.sub(r"export filter \{.*?\}; \};", "export none; };", file.read_text()))
    for alive in (False, True):  # routes are withdrawn and announced without applying the edited filter
        (site.server.start if alive else site.server.stop)()
        site.wait_for_route(alive, 7, "before the filter is applied")
    site.speaker.birdc("configure timeout 300")
    site.wait_for_route(False, 5, "with the new filter")
    site.server.stop()
    wait_until(lambda: site.route().reason == "quorum", 5, "the server is down")
    site.server.start()
    wait_until(lambda: not site.route().reason, 10, "the server is up")
    assert "undo in" in site.speaker.birdc("configure status")
    site.speaker.birdc("configure undo")
    site.wait_for_route(True, 5, "with the previous filter")


@pytest.mark.parametrize("site", ["bird"], indirect=True)
def test_daemon_restart_does_not_reconfigure_bird(site: BgpSite) -> None:
    site.wait_for_route(True, 20)
    before = _reconfigured_at(site)
    site.node.kill()
    site.wait_for_route(False, 3, "after the daemon was killed")
    site.node.start()
    site.node.wait_for(lambda snapshot: snapshot.pid)
    site.wait_for_route(True, 10, "after the restart")
    assert _reconfigured_at(site) == pytest.approx(before, abs=0.1)


def _reconfigured_at(site: BgpSite) -> float:
    """BIRD converts this time from the monotonic clock for each query, so its last digits vary."""
    (shown,) = re.findall("Last reconfiguration on (.*)", site.speaker.birdc("show status"))
    return datetime.fromisoformat(shown).timestamp()


@pytest.mark.full
@pytest.mark.parametrize("site", ["frr"], indirect=True)
def test_routes_removed_by_frr_reload_are_restored_within_a_second(site: BgpSite) -> None:
    """frr-reload.py removes lines that are not in frr.conf with one vtysh call each: route-map entries first, then routes."""
    site.wait_for_route(True, 20)
    shown = site.speaker.vtysh("show running-config")
    entries = re.findall(r"^route-map relevo .*", shown, re.MULTILINE)
    for line in [*dict.fromkeys(entries), f"ip route {ADDRESS} {site.next_hop_interface()}"]:
        site.speaker.vtysh("configure terminal", f"no {line}")
    missing_s, last = 0.0, time.monotonic()
    deadline = last + 6
    while last < deadline:  # bgpd processes a changed or new route-map only after 5 s
        present = ADDRESS in site.router_routes()
        missing_s, last = missing_s + (0 if present else time.monotonic() - last), time.monotonic()
    assert missing_s < 1


@with_daemon("bird")
def test_routes_are_withdrawn_when_the_daemon_is_killed(site: BgpSite) -> None:
    site.wait_for_route(True, 20)
    site.node.kill()  # kills the whole process group
    site.wait_for_route(False, 3, "after the daemon was killed")


@with_daemon("exabgp")
def test_stopping_node_announces_graceful_shutdown_before_withdrawing(site: BgpSite) -> None:
    site.wait_for_route(True, 20)
    site.node.process.terminate()
    wait_until(lambda: "(65535,0)" in site.router_routes("all").replace(" ", ""), 3, "the route has GRACEFUL_SHUTDOWN")
    site.wait_for_route(False, 5, "after the daemon has stopped")
    site.node.wait_for_log("Stopped Relevo", 10)
