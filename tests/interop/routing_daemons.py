"""Runs BIRD, FRR and ExaBGP on lab hosts, each with the router as its BGP neighbour."""

from __future__ import annotations

import os
import shutil
import signal
import sys
import tempfile
from ipaddress import IPv4Network
from pathlib import Path

from relevo.config import compile_text
from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import DIRECTOR_AS, EXPORT_FILTER, HIGH_PRIORITY, ROUTER_AS, Cluster
from relevo.lab.topology import Host, Topology
from tests import conftest
from tests.support.waiting import wait_until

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


def program(name: str) -> str:
    """Return the path of a program, or skip the test if it is not installed."""
    return conftest.program(name, PATH)


def run_frr(cluster: Cluster, host: Host, directory: Path, bgpd: str) -> None:
    """Start the FRR daemons on a host. ``bgpd`` is the combined configuration of bfdd and bgpd."""
    bfdd, _, _ = bgpd.partition("router bgp")
    texts = {"zebra": "", "staticd": "", "bfdd": bfdd, "bgpd": bgpd.removeprefix(bfdd)}
    has_mgmtd = shutil.which("mgmtd", path=PATH) is not None  # where it exists, mgmtd manages the static routes
    texts = {"mgmtd": "", **texts} if has_mgmtd else texts
    for name, text in texts.items():
        conf, pid = directory / f"{name}.conf", directory / f"{name}.pid"
        conf.write_text(text)
        shared = ["--vty_socket", str(directory), "-z", str(directory / "zserv"), "-P", "0", "--log", "stdout"]
        shared += ["--bfdctl", str(directory / "bfdd.sock")] if name == "bfdd" and not has_mgmtd else []
        argv = [*HIGH_PRIORITY, program(name), *(["-f", str(conf)] if text else []), "-i", str(pid), *shared]
        cluster.run_in(host, f"{host.name}-{name}", argv, directory / f"{name}.log")
        wait_until(pid.exists, 10, f"{name} is running")


class RoutingDaemon:
    """The routing daemon of one director. ``directory`` must be world-writable, because each daemon runs as its own user."""

    def __init__(self, cluster: Cluster, host: Host, kind: str, directory: Path, router: str) -> None:
        self.kind = kind
        self.directory = directory
        self._cluster = cluster
        self._host = host
        self._values = {
            "own": host.address,
            "router": router,
            "own_as": DIRECTOR_AS,
            "router_as": ROUTER_AS,
            "directory": directory,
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
                self._run(
                    "bird", [program("bird"), "-f", "-u", "bird", "-g", "bird", "-s", str(self.directory / "bird.ctl")], BIRD
                )
            case "frr":
                run_frr(self._cluster, self._host, self.directory, FRR.format(**self._values))
            case "exabgp":
                (self.directory / "hand").touch()
                settings = ["exabgp.daemon.user=root", "exabgp.log.destination=stderr", "exabgp.api.cli=false"]
                text = EXABGP.replace("{relevo}", program("relevo"))
                self._run("exabgp", ["/usr/bin/env", *settings, program("exabgp")], text)

    def _run(self, name: str, argv: list[str], text: str) -> None:
        conf = self.directory / f"{name}.conf"
        conf.write_text(text.format(**self._values))
        argv += ["-c", str(conf)] if name == "bird" else [str(conf)]
        self._cluster.run_in(self._host, f"{self._host.name}-{name}", [*HIGH_PRIORITY, *argv], self.directory / f"{name}.log")

    def kill(self) -> None:
        """Kill all processes of the daemon, and remove the files that a clean exit would have removed."""
        for name in ("bird", "exabgp", "bgpd", "bfdd", "staticd", "zebra", "mgmtd"):
            self._cluster.terminate(f"{self._host.name}-{name}", signal.SIGKILL)
        for stale in (
            *self.directory.glob("*.pid"),
            *self.directory.glob("*.vty"),
            self.directory / "zserv",
            self.directory / "bfdd.sock",
        ):
            stale.unlink(missing_ok=True)


class RouterLab:
    """A LAN with Relevo, configured by ``text``, on the host ``ours``, and another implementation on the host ``theirs``."""

    def __init__(self, text: str) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="relevo-frr-"))  # the frr user cannot access the lab's directory
        self.ours, self.theirs = Host("director-1", "192.168.6.251"), Host("router", "192.168.6.252")
        topology = Topology(IPv4Network("192.168.6.0/24"), [self.ours, self.theirs], [], Host("client", "192.168.6.250"))
        self.cluster = Cluster(topology, NamespaceBackend())
        self.ours.file = str(self.cluster.directory / "director.in.conf")
        Path(self.ours.file).write_text(text)
        self.ours.configuration = compile_text(text, self.ours.file).configuration

    def run_frr_daemon(self, name: str, text: str, *options: str) -> None:
        """Start zebra, and the FRR daemon ``name`` with the configuration ``text``."""
        programs = {daemon: program(daemon) for daemon in ("zebra", name)}
        (self.directory / "zebra.conf").write_text("")
        (self.directory / f"{name}.conf").write_text(text)
        for path in (self.directory, *self.directory.iterdir()):
            shutil.chown(path, "frr", "frr")
        for daemon, more in (("zebra", ()), (name, options)):
            argv = [programs[daemon], "-f", str(self.directory / f"{daemon}.conf"), "-i", str(self.directory / f"{daemon}.pid")]
            argv += ["--vty_socket", str(self.directory), "-z", str(self.directory / "zserv"), "-P", "0", "--log", "stdout"]
            self.cluster.run_in(self.theirs, daemon, [*argv, *more], self.cluster.directory / f"{daemon}.log")
            wait_until((self.directory / f"{daemon}.pid").exists, 10, f"{daemon} is running")

    def close(self) -> None:
        self.cluster.close()
        shutil.rmtree(self.directory)
