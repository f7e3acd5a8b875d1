"""Runs BIRD, FRR and ExaBGP on the hosts of a site or of the lab."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from relevo.lab.cluster import DIRECTOR_AS, EXPORT_FILTER, HIGH_PRIORITY, ROUTER_AS
from tests import conftest
from tests.support.network import END_WITH_PARENT, kill_group
from tests.support.site import Site
from tests.support.waiting import wait_until

NODE, ROUTER = "192.0.2.1", "192.0.2.2"
"""The addresses in a ``RouterSite``."""
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin:/usr/lib/frr"
CONTROLS = {"bird": "bird.ctl", "frr": "", "exabgp": "exabgp.sock"}
"""The value of ``control`` for each daemon, relative to its directory."""
ROUTES = "routes/relevo.conf"
BFD_INTERVAL_MS = 400
"""A failure is detected after 2 s. A busy host can pause a routing daemon for more than 0.1 s, whatever its priority."""
BIRD = """
router id {own};
protocol device {{ scan time 1; }}
include "{directory}/route*/relevo.conf";
protocol bfd {{ interface "*" {{ min rx interval {bfd_ms} ms; min tx interval {bfd_ms} ms; multiplier 5; }}; }}
protocol bgp 'rack-1' {{
    local {own} as {own_as};
    neighbor {router} as {router_as};
    connect retry time 1; connect delay time 1; error wait time 1, 2; bfd on;
    ipv4 {{ import none; export filter {{ {filter} }}; }};
}}
"""
FRR = """
bfd
 profile fast
  detect-multiplier 5
  receive-interval {bfd_ms}
  transmit-interval {bfd_ms}
 exit
exit
router bgp {own_as}
 bgp router-id {own}
 no bgp ebgp-requires-policy
 neighbor {router} remote-as {router_as}
 neighbor {router} timers connect 1
 neighbor {router} bfd
 neighbor {router} bfd profile fast
 address-family ipv4 unicast
  redistribute static route-map relevo
 exit-address-family
"""
EXABGP = """
process relevo {{ run {relevo} exabgp --socket {directory}/exabgp.sock; encoder text; }}
process hand {{ run /usr/bin/tail -n +1 -f {directory}/hand; encoder text; }}
neighbor {router} {{
    router-id {own}; local-address {own}; local-as {own_as}; peer-as {router_as}; hold-time 3;
    api {{ processes [ relevo, hand ]; }}
}}
"""
Inside = Callable[[], contextlib.AbstractContextManager[None]]


def program(name: str) -> str:
    """Return the path of a program, or skip the test if it is not installed."""
    return conftest.program(name, PATH)


def birdc(control: Path, command: str) -> str:
    argv = [program("birdc"), "-s", control, *command.split()]
    return subprocess.run(argv, check=True, capture_output=True, text=True, timeout=5).stdout


class RoutingDaemon:
    """The routing daemon of a host, whose network namespace ``inside`` enters."""

    def __init__(self, inside: Inside) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="relevo-routing-"))
        self.directory.chmod(0o777)  # each daemon runs as its own user
        self._inside = inside
        self._processes: list[subprocess.Popen[bytes]] = []

    @property
    def is_started(self) -> bool:
        return bool(self._processes)

    def start_bird(self, text: str) -> None:
        options = ("-f", "-u", "bird", "-g", "bird", "-s", self.directory / "bird.ctl")
        self._run("bird", program("bird"), *options, "-c", self._write("bird", text))

    def start_frr(self, **texts: str) -> None:
        """Start zebra and these daemons of FRR, each with its configuration."""
        has_mgmtd = shutil.which("mgmtd", path=PATH) is not None  # where it exists, mgmtd manages the static routes
        base = ("mgmtd", "zebra") if has_mgmtd else ("zebra",)
        for name, text in (dict.fromkeys(base, "") | texts).items():
            pid = self.directory / f"{name}.pid"
            options = ["-i", pid, "--vty_socket", self.directory, "-z", self.directory / "zserv", "-P", "0", "--log", "stdout"]
            options += ["--bfdctl", self.directory / "bfdd.sock"] if name == "bfdd" and not has_mgmtd else []
            options += ["-f", self._write(name, text)] if text else []
            self._run(name, program(name), *options)
            wait_until(pid.exists, 10, f"{name} is running")

    def start_frr_for_bgp(self, text: str) -> None:
        """``text`` is the combined configuration of bfdd and bgpd."""
        bfdd, _, _ = text.partition("router bgp")
        self.start_frr(staticd="", bfdd=bfdd, bgpd=text.removeprefix(bfdd))

    def start_exabgp(self, text: str) -> None:
        (self.directory / "hand").touch()
        settings = ("exabgp.daemon.user=root", "exabgp.log.destination=stderr", "exabgp.api.cli=false")
        self._run("exabgp", "env", *settings, program("exabgp"), self._write("exabgp", text))

    def birdc(self, command: str) -> str:
        return birdc(self.directory / "bird.ctl", command)

    def vtysh(self, *commands: str) -> str:
        """Run vtysh commands on all FRR daemons."""
        argv = [program("vtysh"), "--vty_socket", self.directory, *(word for each in commands for word in ("-c", each))]
        return subprocess.run(argv, check=True, capture_output=True, text=True, timeout=10).stdout

    def kill(self) -> None:
        """Kill all processes of the daemon, and remove the files that a clean exit would have removed."""
        while self._processes:
            kill_group(self._processes.pop())
        for pattern in ("*.pid", "*.vty", "zserv", "bfdd.sock"):
            for stale in self.directory.glob(pattern):
                stale.unlink()

    def close(self) -> None:
        self.kill()
        shutil.rmtree(self.directory)

    def _write(self, name: str, text: str) -> Path:
        file = self.directory / f"{name}.conf"
        file.write_text(text)
        return file

    def _run(self, name: str, *argv: str | Path) -> None:
        with self._inside(), (self.directory / f"{name}.log").open("a") as log:
            command = [*END_WITH_PARENT, *HIGH_PRIORITY, *argv]
            self._processes.append(subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True))


class BgpSpeaker(RoutingDaemon):
    """The routing daemon ``kind`` on a node with the address ``own``. The router is its BGP neighbour."""

    def __init__(self, inside: Inside, kind: str, own: str, router: str) -> None:
        super().__init__(inside)
        self.kind = kind
        self._values = {
            "own": own,
            "router": router,
            "own_as": DIRECTOR_AS,
            "router_as": ROUTER_AS,
            "directory": self.directory,
            "filter": EXPORT_FILTER,
            "bfd_ms": BFD_INTERVAL_MS,
        }

    @property
    def bgp_settings(self) -> dict[str, str]:
        """The values that a ``bgp`` block needs to connect to this daemon."""
        return {"daemon": self.kind, "control": str(self.directory / CONTROLS[self.kind]), "file": str(self.directory / ROUTES)}

    def start(self) -> None:
        match self.kind:
            case "bird":
                self.start_bird(BIRD.format(**self._values))
            case "frr":
                self.start_frr_for_bgp(FRR.format(**self._values))
            case "exabgp":
                self.start_exabgp(EXABGP.format(**self._values, relevo=program("relevo")))


class RouterSite(Site):
    """One node, and a router whose routing daemon is not started yet."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, nodes=1, has_client=False)
        (self.node,) = self.nodes
        self.router_host = self.add_lan_host("router", 2)
        self.router = self.enter_context(contextlib.closing(RoutingDaemon(self.router_host.inside)))

    def start_node(self, text: str) -> None:
        self.node.start_with(text)
        self.node.wait_for(lambda snapshot: snapshot.pid)

    def set_router_carrier(self, is_present: bool) -> None:
        self.switch.ip(f"link set {self.port_of(self.router_host)} {'up' if is_present else 'down'}")
