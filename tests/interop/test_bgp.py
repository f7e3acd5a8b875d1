"""BGP through BIRD, FRR and ExaBGP: available services are announced to a router, and external route changes are reverted."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from datetime import datetime
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, Service, Topology
from relevo.model.snapshot import BgpRouteSnapshot
from tests.interop.routing_daemons import RoutingDaemon, program
from tests.netns.conftest import wait_for_log
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

OURS, ROUTER, SERVER = "192.168.6.1", "192.168.6.2", "192.168.6.3"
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
    neighbor {OURS} as 64500;
    connect retry time 1; connect delay time 1; error wait time 1, 2;
    graceful restart off;  # it would keep the routes of a dead neighbour
    ipv4 {{ import all; export none; }};
}}
"""


class Rack:
    """A director with a routing daemon, its router, and a server."""

    def __init__(self, daemon: str) -> None:
        self.daemon = daemon
        self.ours, self.router = Host("director-1", OURS), Host("router", ROUTER)
        self.server = Host("server", SERVER, services=[Service("http", 80)])
        topology = Topology(
            IPv4Network("192.168.6.0/24"), [self.ours, self.router], [self.server], Host("client", "192.168.6.250")
        )
        self.cluster = Cluster(topology, NamespaceBackend())
        self.directory = Path(tempfile.mkdtemp(prefix="relevo-bgp-"))  # shared by daemons that run as different users
        self.directory.chmod(0o777)
        self.routing_daemon = RoutingDaemon(self.cluster, self.ours, daemon, self.directory, ROUTER)
        text = CONF.format(**self.routing_daemon.bgp_settings, server=SERVER)
        self.ours.file = str(self.directory / "relevo.conf")
        Path(self.ours.file).write_text(text)
        self.ours.configuration = compile_text(text, self.ours.file).configuration

    def start_router(self) -> None:
        (self.directory / "router.conf").write_text(ROUTER_CONF)
        argv = [program("bird"), "-f", "-c", str(self.directory / "router.conf"), "-s", str(self.directory / "router.ctl")]
        self.cluster.run_in(self.router, "router", argv, self.directory / "router.log")

    def change_route_manually(self, prefix: str, *, add: bool) -> None:
        """Add or remove a route directly in the routing daemon, as an administrator might."""
        match self.daemon:
            case "bird":
                file = self.directory / "routes" / "relevo.conf"
                text = file.read_text().replace("\n  route", f"\n  route {prefix} blackhole;\n  route", 1)
                if add:
                    file.write_text(text)
                _birdc(self.directory / "bird.ctl", "configure" if add else "disable relevo4")
            case "frr":
                next_hop = "blackhole tag 4210001" if add else self.next_hop_interface()
                self.vtysh("configure terminal", f"{'' if add else 'no '}ip route {prefix} {next_hop}")
            case "exabgp":
                with (self.directory / "hand").open("a") as hand:
                    hand.write(f"{'announce' if add else 'withdraw'} route {prefix} next-hop self\n")

    def vtysh(self, *commands: str) -> str:
        """Run vtysh commands on all FRR daemons."""
        argv = [program("vtysh"), "--vty_socket", str(self.directory), *(word for each in commands for word in ("-c", each))]
        return subprocess.run(argv, check=True, capture_output=True, text=True, timeout=10).stdout

    def next_hop_interface(self) -> str:
        """Return the next-hop interface of Relevo's static routes."""
        return re.findall(rf"ip route {ADDRESS} (\S+)", self.vtysh("show running-config"))[0]

    def router_routes(self, options: str = "") -> str:
        shown = _birdc(self.directory / "router.ctl", f"show route {options}".strip())
        return shown.replace("BGP.as_path", "bgp_path").replace("BGP.", "bgp_")  # BIRD 2 and 3 use different attribute names

    def route(self, prefix: str = ADDRESS) -> BgpRouteSnapshot:
        return next(each for each in self.cluster.snapshot(self.ours).bgp.routes if each.prefix == prefix)

    def wait_for_route(self, present: bool, limit_s: float, context: str = "") -> None:
        def arrived() -> bool:
            return (ADDRESS in self.router_routes()) is present

        try:
            wait_until(arrived, limit_s, f"the router {'has the' if present else 'has no'} route {context}")
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.cluster.log_text(self.ours)}\n{self.cluster.snapshot(self.ours).bgp}") from None

    def close(self) -> None:
        self.cluster.close()
        shutil.rmtree(self.directory)


def _birdc(control: Path, command: str) -> str:
    return subprocess.run(
        ["/usr/sbin/birdc", "-s", str(control), *command.split()], check=True, capture_output=True, text=True, timeout=5
    ).stdout


DAEMONS = ("bird", "frr", "exabgp")


def with_daemon(*default_daemons: str) -> pytest.MarkDecorator:
    """Run a test with these daemons, and with all daemons in ``make proof``."""
    params = [pytest.param(name, marks=() if name in default_daemons else pytest.mark.full) for name in DAEMONS]
    return pytest.mark.parametrize("rack", params, indirect=True)


@pytest.fixture
def rack(request: pytest.FixtureRequest) -> Iterator[Rack]:
    made = Rack(request.param)
    try:
        made.cluster.start_servers()
        made.start_router()
        made.cluster.start_director(made.ours)
        made.routing_daemon.start()
        yield made
    finally:
        made.close()


@with_daemon(*DAEMONS)
def test_route_follows_service_health_and_routing_daemon_restart(rack: Rack) -> None:
    rack.wait_for_route(True, 20, "after startup")
    attributes = rack.router_routes("all")
    assert "bgp_path: 64500 64500" in attributes
    assert "bgp_community: (64500,80)" in attributes
    assert "bgp_large_community: (64500, 1, 2)" in attributes
    assert "bgp_med: 20" in attributes
    wait_until(lambda: len(rack.route().neighbours) == 1, 5, "the director reports the route's neighbour")

    rack.cluster.stop_service(rack.server, rack.server.services[0])
    rack.wait_for_route(False, 5, "without a server")
    assert rack.route().reason == "quorum"
    rack.cluster.start_service(rack.server, rack.server.services[0])
    rack.wait_for_route(True, 10, "after the server has recovered")

    rack.routing_daemon.kill()
    rack.wait_for_route(False, 5, "without the routing daemon")
    rack.routing_daemon.start()
    rack.wait_for_route(True, 20, "after a restart of the routing daemon")


@with_daemon("frr", "exabgp")
def test_manual_route_changes_are_reverted_within_five_seconds(rack: Rack) -> None:
    rack.wait_for_route(True, 20)
    wait_until(lambda: len(rack.route().neighbours) == 1, 5, "the director reports the route's neighbour")
    rack.change_route_manually(ADDRESS, add=False)
    wait_for_log(rack.cluster, rack.ours, "were changed externally (192.0.2.80/32 missing): restoring them", 5)
    rack.wait_for_route(True, 5, "after its manual removal")
    rack.change_route_manually("192.0.2.99/32", add=True)
    if rack.daemon == "exabgp":  # ExaBGP does not report a route's owner, so Relevo leaves routes that it did not announce
        wait_until(lambda: "192.0.2.99" in rack.router_routes(), 5, "the router has the manually added route")
        rack.change_route_manually(ADDRESS, add=False)
        rack.wait_for_route(False, 5, "after its second manual removal")
        rack.wait_for_route(True, 5, "after its second manual removal")
        assert "192.0.2.99" in rack.router_routes()
        return
    wait_for_log(rack.cluster, rack.ours, "were changed externally (192.0.2.99/32 unexpected): restoring them", 5)
    wait_until(lambda: "192.0.2.99" not in rack.router_routes(), 5, "the manually added route is withdrawn")


@pytest.mark.parametrize("rack", ["bird"], indirect=True)
def test_failed_service_is_withdrawn_despite_a_syntax_error_in_bird_conf(rack: Rack) -> None:
    rack.wait_for_route(True, 20)
    file = rack.directory / "bird.conf"
    before = file.read_text()
    file.write_text(f"{before}\nprotocol bgp half {{")
    rack.cluster.stop_service(rack.server, rack.server.services[0])
    rack.wait_for_route(False, 7, "without a server")
    wait_until(lambda: "syntax error" in rack.cluster.snapshot(rack.ours).bgp.error, 3, "the error is reported")
    file.write_text(before)
    rack.cluster.start_service(rack.server, rack.server.services[0])
    rack.wait_for_route(True, 10, "after the server and the file are restored")


@pytest.mark.parametrize("rack", ["bird"], indirect=True)
def test_route_changes_neither_apply_pending_bird_edits_nor_cancel_undo(rack: Rack) -> None:
    rack.wait_for_route(True, 20)
    file, control = rack.directory / "bird.conf", rack.directory / "bird.ctl"
    file.write_text(re.sub(r"export filter \{.*?\}; \};", "export none; };", file.read_text()))
    for alive in (False, True):  # routes are withdrawn and announced without applying the edited filter
        (rack.cluster.start_service if alive else rack.cluster.stop_service)(rack.server, rack.server.services[0])
        rack.wait_for_route(alive, 7, "before the filter is applied")
    _birdc(control, "configure timeout 300")
    rack.wait_for_route(False, 5, "with the new filter")
    rack.cluster.stop_service(rack.server, rack.server.services[0])
    wait_until(lambda: rack.route().reason == "quorum", 5, "the server is down")
    rack.cluster.start_service(rack.server, rack.server.services[0])
    wait_until(lambda: not rack.route().reason, 10, "the server is up")
    assert "undo in" in _birdc(control, "configure status")
    _birdc(control, "configure undo")
    rack.wait_for_route(True, 5, "with the previous filter")


@pytest.mark.parametrize("rack", ["bird"], indirect=True)
def test_daemon_restart_does_not_reconfigure_bird(rack: Rack) -> None:
    rack.wait_for_route(True, 20)
    before = _reconfigured_at(rack)
    rack.cluster.terminate(rack.ours.name, signal.SIGKILL)
    rack.wait_for_route(False, 3, "after the daemon was killed")
    rack.cluster.start_director(rack.ours)
    rack.wait_for_route(True, 10, "after the restart")
    assert _reconfigured_at(rack) == pytest.approx(before, abs=0.1)


def _reconfigured_at(rack: Rack) -> float:
    """BIRD converts this time from the monotonic clock for each query, so its last digits vary."""
    (shown,) = re.findall("Last reconfiguration on (.*)", _birdc(rack.directory / "bird.ctl", "show status"))
    return datetime.fromisoformat(shown).timestamp()


@pytest.mark.full
@pytest.mark.parametrize("rack", ["frr"], indirect=True)
def test_routes_removed_by_frr_reload_are_restored_within_a_second(rack: Rack) -> None:
    """frr-reload.py removes lines that are not in frr.conf with one vtysh call each: route-map entries first, then routes."""
    rack.wait_for_route(True, 20)
    shown = rack.vtysh("show running-config")
    entries = re.findall(r"^route-map relevo .*", shown, re.MULTILINE)
    for line in [*dict.fromkeys(entries), f"ip route {ADDRESS} {rack.next_hop_interface()}"]:
        rack.vtysh("configure terminal", f"no {line}")
    missing_s, last = 0.0, time.monotonic()
    deadline = last + 6
    while last < deadline:  # bgpd processes a changed or new route-map only after 5 s
        present = ADDRESS in rack.router_routes()
        missing_s, last = missing_s + (0 if present else time.monotonic() - last), time.monotonic()
    assert missing_s < 1


@with_daemon("bird")
def test_routes_are_withdrawn_when_the_daemon_is_killed(rack: Rack) -> None:
    rack.wait_for_route(True, 20)
    rack.cluster.terminate(rack.ours.name, signal.SIGKILL)  # kills the whole process group
    rack.wait_for_route(False, 3, "after the daemon was killed")


@with_daemon("exabgp")
def test_stopping_node_announces_graceful_shutdown_before_withdrawing(rack: Rack) -> None:
    rack.wait_for_route(True, 20)
    os.kill(rack.cluster.pid(rack.ours.name) or 0, signal.SIGTERM)
    wait_until(lambda: "(65535,0)" in rack.router_routes("all").replace(" ", ""), 3, "the route has GRACEFUL_SHUTDOWN")
    rack.wait_for_route(False, 5, "after the daemon has stopped")
    wait_for_log(rack.cluster, rack.ours, "Stopped Relevo")
