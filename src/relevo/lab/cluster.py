"""Runs a topology on a stage. Servers and directors are processes, and nothing of them is left at the end:

    with Cluster(plan(files), choose_stage("auto")) as cluster:
        cluster.start_servers()
        cluster.start_director(cluster.topology.directors[0])

The file of a director is adapted to the stage, and its daemon is the real one.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import sys
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NoReturn

import msgspec
from msgspec.structs import replace

from relevo.api import schema
from relevo.api.client import ask
from relevo.daemon.config.configuration import flat_text
from relevo.errors import ControlError, LabError
from relevo.host import libc
from relevo.lab import servers
from relevo.lab.adapt_config import Changes, rewrite, switch_name
from relevo.lab.backends import LOCALHOST, Stage
from relevo.lab.dashboards import block
from relevo.lab.namespaces import netlink
from relevo.lab.processes import Processes, log_to
from relevo.lab.topology import Host, Service, Topology
from relevo.non_utf8 import bytes_of
from relevo.observe.snapshot import Snapshot
from relevo.planes import registry
from relevo.planes.ebpf.pins import remove_pins

START_S = 120.0
"""Seconds that a server or a daemon may take to start; on an emulated machine that others slow down, it was half a minute."""
ANSWER_S = 10.0
"""Seconds for an answer of a daemon, whose machine may be slow."""


class Cluster(Processes):
    """The running lab. Use it as a context manager: leaving it ends every process and removes every file.

    Checks run ``speed_up`` times as often as the files say; with ``web``, directors have dashboards.
    """

    def __init__(self, topology: Topology, stage: Stage, *, speed_up: float = 1.0, web: bool = False) -> None:
        super().__init__(stage)
        self.web = web
        self.speed_up = speed_up
        self.topology = stage.build(topology)  # first: it may refuse, and would leave the folders behind
        self.folder = Path(tempfile.mkdtemp(prefix="relevo-lab-"))
        self.shared = Path(tempfile.mkdtemp(prefix="relevo-lab-shared-"))
        self.shared.chmod(0o755)  # scripts and BIRD run as other users
        self._owner = os.getpid()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        if os.getpid() == self._owner:  # and not a forked child that an exception takes out of the context
            self.close()

    def close(self) -> None:
        """Kill every process; remove the machines and the files."""
        self.end_all()
        for director in self.topology.directors:  # an eBPF data plane outlives its daemon
            remove_pins(registry.pin_folder(self.run_dir(director)))
        self.stage.close()
        shutil.rmtree(self.folder, ignore_errors=True)
        shutil.rmtree(self.shared, ignore_errors=True)

    # -- servers -----------------------------------------------------------------------------------------------

    def start_servers(self) -> None:
        """Start every server that is not a director, and the router if there is one."""
        if self.topology.router is not None:
            self._start_router(self.topology.router)
        for host in self.topology.hosts():
            for service in host.services:
                self.start_service(host, service)

    def start_service(self, host: Host, service: Service) -> None:
        """Start one server and wait until it listens."""
        folder = self._folder(host, service)
        folder.mkdir(parents=True, exist_ok=True)
        address = self._listening_address(host, service)
        self._start(_key(host, service), host, lambda: servers.serve(service.kind, host.name, address, service.port, folder))
        if service.kind != "udp":
            self._wait_for_port(host, address, service)

    def _listening_address(self, host: Host, service: Service) -> str:
        if host.virtual:
            return "0.0.0.0"  # noqa: S104 - its namespace has only its own addresses, the virtual ones among them
        return LOCALHOST if service.kind == "inbox" and self.stage.name != "loopback" else host.address

    def stop_service(self, host: Host, service: Service) -> None:
        """Kill one server, as a crash would."""
        self.end(_key(host, service), signal.SIGKILL)

    def inbox(self, director: Host) -> list[dict[str, Any]]:
        """Return the mails that ``director`` has sent."""
        return servers.inbox_records(self._folder(director, director.inbox)) if director.inbox else []

    def _folder(self, host: Host, service: Service) -> Path:
        return self.folder / f"{host.name}-{service.port}"

    def _wait_for_port(self, host: Host, address: str, service: Service) -> None:
        until = time.monotonic() + START_S
        while True:
            with self.stage.inside(host):
                probe = socket.socket()  # it belongs to the namespace in which it was made
            with probe:
                probe.settimeout(1.0)
                if probe.connect_ex((address, service.port)) == 0:
                    return
            if time.monotonic() > until or not self.running(_key(host, service)):
                raise LabError(f"the {service.kind} server of {host.name} does not answer on port {service.port}")
            time.sleep(0.02)

    # -- directors ---------------------------------------------------------------------------------------------

    def start_director(self, director: Host) -> None:
        """Start the daemon of a director with its file, adapted to the stage."""
        file, log = self._adapted_file(director), self.log_file(director)
        run_dir, state_dir = self.run_dir(director), self.folder / f"{director.name}-state"

        def become_daemon() -> NoReturn:
            libc.die_with_parent(signal.SIGTERM)  # it has workers to end, and a data plane to take out of service
            log_to(log)
            options = ["-f", file, "--run-dir", str(run_dir), "--state-dir", str(state_dir), "--log-console"]
            if director.config_id is not None:
                options += ["-i", director.config_id]
            os.execv(sys.executable, [sys.executable, "-m", "relevo", "run", *options])

        self._start(director.name, director, become_daemon)
        self._wait_for_daemon(director)

    def _adapted_file(self, director: Host) -> str:
        """Return the path of a director's file, or of a copy with what has to be different here.

        It also starts the director's BIRD, and creates the files by which the lab has scripts succeed or fail.
        """
        changes = self.stage.changes(self.topology, director)
        if self.speed_up != 1.0:
            changes = replace(changes, speed_up=self.speed_up)
        if self.topology.router is not None:
            changes = replace(changes, routing=self.start_routing(director))
        if director.configuration is not None and (scripts := director.configuration.trackers.scripts):
            changes = replace(changes, switches=str(self._shared_folder(director)))
            for script in scripts:
                self.set_script(director, script.name, passes=True)
        if changes == Changes() and not self.web and not director.text:
            return director.file
        copy = self.folder / f"{director.name}.conf"
        text = rewrite(director.text or flat_text(director.file, director.config_id), changes)
        copy.write_bytes(bytes_of(text + (block(self.stage, director) if self.web else "")))
        return str(copy)

    def _wait_for_daemon(self, director: Host) -> None:
        until = time.monotonic() + START_S
        while time.monotonic() < until:
            with contextlib.suppress(ControlError, msgspec.MsgspecError):
                self.snapshot(director)  # its balancer answers once the plane is loaded
                return
            if not self.running(director.name):
                break
            time.sleep(0.02)
        raise LabError(f"{director.name} did not start:\n{self.log_text(director)[-2000:]}")

    def stop_director(self, director: Host) -> None:
        """Stop a daemon gracefully (SIGTERM) and wait for its end."""
        self.end(director.name, signal.SIGTERM)

    def crash_director(self, director: Host) -> None:
        """Crash the machine of a director: freeze its daemon, cut the link, kill its processes.

        The freeze comes first, because a director that sees its link go down mails that it is in FAULT. The inbox stays, for
        the mails that have arrived.
        """
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._processes[director.name], signal.SIGSTOP)
        self.stage.set_link(director, connected=False)
        self.end(director.name, signal.SIGKILL)
        self.end(f"{director.name}-bird", signal.SIGKILL)
        self.stage.drop_virtual_addresses(director)
        for service in director.services:
            if service.kind != "inbox":
                self.stop_service(director, service)

    def revive_director(self, director: Host) -> None:
        """Connect a crashed machine again, and start its servers and its daemon."""
        self.stage.set_link(director, connected=True)
        for service in director.services:
            if not self.running(_key(director, service)):
                self.start_service(director, service)
        self.start_director(director)

    def set_script(self, director: Host, name: str, *, passes: bool) -> None:
        """Have a ``vrrp_script`` of a director succeed or fail from now on."""
        file = self._shared_folder(director) / switch_name(name)
        if passes:
            file.touch()
        else:
            file.unlink(missing_ok=True)

    def snapshot(self, director: Host) -> Snapshot:
        """Return a director's snapshot; ``ControlError`` when it does not answer."""
        return ask(self.run_dir(director), schema.Status(), ANSWER_S)

    def worker_pid(self, director: Host, role: str) -> int:
        """Process id of the worker ``role``: director, balancer or proxy."""
        return next(worker.pid for worker in self.snapshot(director).workers if worker.role == role)

    def run_dir(self, director: Host) -> Path:
        """Folder of a director's sockets."""
        return self.folder / f"{director.name}-run"

    def log_file(self, director: Host) -> Path:
        return self.folder / f"{director.name}.log"

    def log_text(self, director: Host) -> str:
        """Return what a director has logged so far."""
        try:
            return self.log_file(director).read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            return ""

    def _shared_folder(self, director: Host) -> Path:
        folder = self.shared / director.name
        folder.mkdir(mode=0o755, exist_ok=True)
        return folder

    # -- routing -----------------------------------------------------------------------------------------------

    def _start_router(self, router: Host) -> None:
        with self.stage.inside(router):
            for name, value in ROUTER_SYSCTLS.items():
                Path(f"/proc/sys/net/ipv4/{name}").write_text(str(value), encoding="ascii")
        self.run_router(router)

    def run_router(self, router: Host) -> None:
        """Start what speaks BGP on the router."""
        self._run_bird(router, of_router(self.topology))

    def start_routing(self, director: Host) -> dict[str, str]:
        """Start BIRD on a director, if it does not run; return what the ``bgp`` block says to reach it."""
        file = self._shared_folder(director) / "routes" / "relevo.conf"
        if not self.running(f"{director.name}-bird"):
            self._run_bird(director, of_director(self.topology, director, file))
        return {"daemon": "bird", "control": str(self.control(director)), "file": str(file)}

    def _run_bird(self, host: Host, text: str) -> None:
        folder = self._shared_folder(host)
        (folder / "bird.conf").write_text(text, encoding="ascii")
        argv = [*HIGH_PRIORITY, bird(), "-f", "-c", str(folder / "bird.conf"), "-s", str(self.control(host))]
        self.run_in(host, f"{host.name}-bird", argv, self.folder / f"{host.name}-bird.log")

    def control(self, host: Host) -> Path:
        """Return the control socket of the BIRD on a machine."""
        return self._shared_folder(host) / "bird.ctl"

    def next_hops(self, prefix: str) -> list[Host]:
        """Return the directors over which the router spreads connections to a prefix."""
        assert self.topology.router is not None
        with self.stage.inside(self.topology.router), netlink() as ip:
            listed = ip.get_routes(family=socket.AF_INET6 if ":" in prefix else socket.AF_INET)
            routes = [route for route in listed if f"{route.get_attr('RTA_DST')}/{route['dst_len']}" == prefix]
        gateways = set()
        for route in routes:
            gateways |= {route.get_attr("RTA_GATEWAY")}  # of a route with one way; with several, each has its own
            gateways |= {dict(hop["attrs"])["RTA_GATEWAY"] for hop in route.get_attr("RTA_MULTIPATH") or ()}
        return [director for director in self.topology.directors if director.address in gateways]


def _key(host: Host, service: Service) -> str:
    return f"{host.name}:{service.port}" + ("/udp" if service.kind == "udp" else "")  # a name server has both at one port


# BIRD's configurations for a cluster whose directors announce their addresses (``bgp``). ``cluster`` starts the daemons.
#
#     client ── router ══ BGP, BFD ══ director-1, director-2, …
#
# The router spreads connections over the directors that it hears of (ECMP), and notices within a tenth of a second when one is
# silent. The BIRD of a director passes on the routes that Relevo writes into a file.


OWN_AS, ROUTER_AS = 64500, 64501
ROUTER_SYSCTLS: Final = {
    "ip_forward": 1,
    "fib_multipath_hash_policy": 1,  # ports count too when connections are spread
    "conf/all/send_redirects": 0,  # a redirect would bind a client to one director; either of these two would allow it
    "conf/eth0/send_redirects": 0,
}
HIGH_PRIORITY: Final = ("/usr/bin/env", "nice", "-n", "-20")
"""Stands before the command of a routing daemon: on a busy machine, BFD would take one that waits for the processor for dead."""
EXPORT_FILTER: Final = 'if proto = "relevo4" then { if defined(bgp_med) then bgp_med = bgp_med; accept; } reject;'
"""Lets Relevo's routes out, and no others. BIRD sends the MED of a route only if the filter assigns it."""
_BFD: Final = 'protocol bfd { interface "*" { min rx interval 20 ms; min tx interval 20 ms; multiplier 5; }; }'
_QUICK_SESSION: Final = "connect retry time 1; connect delay time 1; error wait time 1, 2; graceful restart off; bfd on;"


def bird() -> str:
    """Return the path of BIRD; ``LabError`` without one."""
    path = shutil.which("bird", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if path is None:
        raise LabError("this cluster announces routes: the lab needs BIRD", hint="apt-get install bird2")
    return path


def of_router(topology: Topology) -> str:
    """Return BIRD's configuration for the router, with a session to every director."""
    assert topology.router is not None
    text = f"""
        router id {topology.router.address};
        protocol device {{}}
        protocol kernel {{ merge paths on; ipv4 {{ import none; export all; }}; }}
        {_BFD}"""
    for director in topology.directors:
        text += f"""
        protocol bgp {name_of(director)} {{
            local {topology.router.address} as {ROUTER_AS}; neighbor {director.address} as {OWN_AS}; {_QUICK_SESSION}
            ipv4 {{ import all; export none; }};
        }}"""
    return text


def of_director(topology: Topology, director: Host, file: Path) -> str:
    """Return BIRD's configuration for a director; ``file`` has the routes that Relevo writes."""
    assert topology.router is not None
    # BIRD starts before Relevo writes the file. It refuses to include a missing one, but accepts a pattern that matches nothing.
    pattern = f"{str(file.parent)[:-1]}?/{file.name}"
    return f"""
        router id {director.address};
        protocol device {{ scan time 1; }}
        include "{pattern}";
        {_BFD}
        protocol bgp router_of_the_lab {{
            local {director.address} as {OWN_AS}; neighbor {topology.router.address} as {ROUTER_AS}; {_QUICK_SESSION}
            ipv4 {{ import none; export filter {{ {EXPORT_FILTER} }}; }};
        }}"""


def name_of(director: Host) -> str:
    """Return the name of a director's session on the router: names in BIRD have no hyphen."""
    return director.name.replace("-", "_")
