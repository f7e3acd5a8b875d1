"""Runs a topology on a lab backend. Servers and directors are processes, which are all removed on exit:

    with Cluster(plan_topology(files), choose_backend("auto")) as cluster:
        cluster.start_servers()
        cluster.start_director(cluster.topology.directors[0])

Each director runs the real daemon, with its configuration file adapted to the backend.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import signal
import socket
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from relevo.api import schema
from relevo.api.client import send_request
from relevo.daemon.config.compile_file import flat_text
from relevo.errors import ControlError, LabError
from relevo.lab import servers
from relevo.lab.adapt_config import Changes, adapt_config, script_flag_name
from relevo.lab.backends import LOCALHOST, Backend
from relevo.lab.dashboards import web_block
from relevo.lab.namespaces import netlink
from relevo.lab.processes import Processes
from relevo.lab.topology import Host, Service, Topology
from relevo.model.snapshot import Snapshot
from relevo.non_utf8 import encode_lossless
from relevo.planes import registry
from relevo.planes.ebpf.loader.pins import remove_pins

DIRECTORY_PREFIX: Final = "relevo-lab-"
START_TIMEOUT_S = 120.0
"""Start timeout of a server or daemon. On a loaded, emulated host a start has taken 30 s."""
REPLY_TIMEOUT_S = 10.0
"""Timeout for a daemon's reply on its control socket; the host may be slow."""


class Cluster(Processes):
    """The running lab. Use it as a context manager: on exit it terminates every process and removes every file.

    Health checks run ``speed_up`` times as often as configured. With ``web``, the directors serve their dashboards.
    """

    def __init__(self, topology: Topology, backend: Backend, *, speed_up: float = 1.0, web: bool = False) -> None:
        super().__init__(backend)
        self.web = web
        self.speed_up = speed_up
        self.topology = backend.build(topology)  # first: a failure must not leave the directories behind
        self.directory = Path(tempfile.mkdtemp(prefix=DIRECTORY_PREFIX))
        self.shared = Path(tempfile.mkdtemp(prefix="relevo-lab-shared-"))
        self.shared.chmod(0o755)  # scripts and BIRD run as other users
        self._owner = os.getpid()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        if os.getpid() == self._owner:  # skip the clean-up if an exception unwinds a forked child
            self.close()

    def close(self) -> None:
        """Kill every process, and remove the hosts and the files."""
        self.kill_all()
        for director in self.topology.directors:  # an eBPF data plane stays loaded after its daemon exits
            remove_pins(registry.pin_directory(self.run_dir(director)))
        self.backend.close()
        shutil.rmtree(self.directory, ignore_errors=True)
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
        directory = self._directory(host, service)
        directory.mkdir(parents=True, exist_ok=True)
        address = self._listening_address(host, service)
        self._start(_key(host, service), host, lambda: servers.serve(service, host.name, address, directory))
        if service.kind != "udp":
            self._wait_for_port(host, address, service)

    def _listening_address(self, host: Host, service: Service) -> str:
        if host.vips or (host.other_links and service.kind != "inbox"):
            return "0.0.0.0"  # noqa: S104 - the namespace has only this host's addresses, including the VIPs
        return LOCALHOST if service.kind == "inbox" and self.backend.name != "loopback" else host.address

    def stop_service(self, host: Host, service: Service) -> None:
        """Kill one server, as a crash would."""
        self.terminate(_key(host, service), signal.SIGKILL)

    def inbox(self, director: Host) -> list[dict[str, Any]]:
        return servers.inbox_records(self._directory(director, director.inbox)) if director.inbox else []

    def _directory(self, host: Host, service: Service) -> Path:
        return self.directory / f"{host.name}-{service.port}"

    def _wait_for_port(self, host: Host, address: str, service: Service) -> None:
        until = time.monotonic() + START_TIMEOUT_S
        while True:
            with self.backend.inside(host):
                probe = socket.socket()  # a socket stays in the namespace in which it was created
            with probe:
                probe.settimeout(1.0)
                if probe.connect_ex((address, service.port)) == 0:
                    return
            if time.monotonic() > until or not self.running(_key(host, service)):
                raise LabError(f"the {service.kind} server on {host.name} does not accept connections on port {service.port}")
            time.sleep(0.02)

    # -- directors ---------------------------------------------------------------------------------------------

    def start_director(self, director: Host) -> None:
        """Start a director's daemon with its configuration file, adapted to the backend."""
        run_dir, state_dir = self.run_dir(director), self.directory / f"{director.name}-state"
        argv = [sys.executable, "-m", "relevo", "run", "-f", self._adapted_file(director)]
        argv += ["--run-dir", str(run_dir), "--state-dir", str(state_dir), "--log-console"]
        if director.config_id is not None:
            argv += ["-i", director.config_id]
        # Not SIGKILL: the daemon must stop its workers and its data plane.
        self.run_in(director, director.name, argv, self.log_file(director), signal.SIGTERM)
        self._wait_for_daemon(director)

    def _adapted_file(self, director: Host) -> str:
        """Return the path of a director's file, or of an adapted copy if changes are needed.

        This also starts the director's BIRD, and creates the files that control whether its scripts succeed.
        """
        changes = self.backend.changes(self.topology, director)
        if self.speed_up != 1.0:
            changes = replace(changes, speed_up=self.speed_up)
        if self.topology.router is not None:
            changes = replace(changes, routing=self.start_routing(director))
        if director.configuration is not None and (scripts := director.configuration.trackers.scripts):
            changes = replace(changes, script_flag_directory=str(self._shared_directory(director)))
            for script in scripts:
                self.set_script(director, script.name, passes=True)
        if director.missing_keys:
            changes = replace(changes, key_files=dict.fromkeys(director.missing_keys, str(self._secret_file("generated.key"))))
        if changes == Changes() and not self.web and not director.text:
            return director.file
        copy = self.directory / f"{director.name}.conf"
        text = adapt_config(director.text or flat_text(director.file, director.config_id), changes)
        if self.web:
            text += web_block(self.backend, director, self._secret_file("web.token"))
        copy.write_bytes(encode_lossless(text))
        return str(copy)

    def web_token(self) -> str:
        """Return the ``write_token`` of the dashboards."""
        return self._secret_file("web.token").read_text(encoding="ascii")

    def _secret_file(self, name: str) -> Path:
        """Return the file of a random secret that all directors share."""
        file = self.directory / name
        if not file.exists():
            file.touch(mode=0o600)
            file.write_text(secrets.token_hex(24), encoding="ascii")  # 48 bytes suit every kind of key
        return file

    def _wait_for_daemon(self, director: Host) -> None:
        until = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < until:
            with contextlib.suppress(ControlError, msgspec.MsgspecError):
                self.snapshot(director)  # the balancer process replies once the data plane is loaded
                return
            if not self.running(director.name):
                break
            time.sleep(0.02)
        raise LabError(f"{director.name} did not start:\n{self.log_text(director)[-2000:]}")

    def stop_director(self, director: Host) -> None:
        """Stop a daemon gracefully (SIGTERM) and wait until it exits."""
        self.terminate(director.name, signal.SIGTERM)

    def crash_director(self, director: Host) -> None:
        """Simulate the crash of a director's host: freeze its daemon, disconnect its links and kill its processes.

        The daemon is frozen first, because it would otherwise detect the link failure and send an email about the FAULT state.
        The inbox keeps running, with the emails that it has received.
        """
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._processes[director.name], signal.SIGSTOP)
        self.backend.set_link(director, connected=False)
        self.terminate(director.name, signal.SIGKILL)
        self.terminate(f"{director.name}-bird", signal.SIGKILL)
        self.backend.drop_virtual_addresses(director)
        for service in director.services:
            if service.kind != "inbox":
                self.stop_service(director, service)

    def revive_director(self, director: Host) -> None:
        """Reconnect a crashed host, and start its servers and its daemon."""
        self.backend.set_link(director, connected=True)
        for service in director.services:
            if not self.running(_key(director, service)):
                self.start_service(director, service)
        self.start_director(director)

    def set_script(self, director: Host, name: str, *, passes: bool) -> None:
        """Make a director's ``vrrp_script`` succeed or fail from now on."""
        file = self._shared_directory(director) / script_flag_name(name)
        if passes:
            file.touch()
        else:
            file.unlink(missing_ok=True)

    def snapshot(self, director: Host) -> Snapshot:
        """Return a director's snapshot; raise ``ControlError`` if it does not reply."""
        return send_request(self.run_dir(director), schema.Status(), REPLY_TIMEOUT_S)

    def worker_pid(self, director: Host, role: str) -> int:
        """Return the PID of the worker ``role``: vrrp, balancer or proxy."""
        return next(worker.pid for worker in self.snapshot(director).workers if worker.role == role)

    def run_dir(self, director: Host) -> Path:
        return self.directory / f"{director.name}-run"

    def log_file(self, director: Host) -> Path:
        return self.directory / f"{director.name}.log"

    def log_text(self, director: Host) -> str:
        try:
            return self.log_file(director).read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            return ""

    def _shared_directory(self, director: Host) -> Path:
        directory = self.shared / director.name
        directory.mkdir(mode=0o755, exist_ok=True)
        return directory

    # -- routing -----------------------------------------------------------------------------------------------

    def _start_router(self, router: Host) -> None:
        with self.backend.inside(router):
            for name, value in ROUTER_SYSCTLS.items():
                Path(f"/proc/sys/net/ipv4/{name}").write_text(str(value), encoding="ascii")
        self.run_router(router)

    def run_router(self, router: Host) -> None:
        self._run_bird(router, router_bird_config(self.topology))

    def start_routing(self, director: Host) -> dict[str, str]:
        """Start BIRD on a director unless it is running; return the ``bgp`` keywords that connect Relevo to it."""
        file = self._shared_directory(director) / "routes" / "relevo.conf"
        if not self.running(f"{director.name}-bird"):
            self._run_bird(director, director_bird_config(self.topology, director, file))
        return {"daemon": "bird", "control": str(self.bird_control_socket(director)), "file": str(file)}

    def _run_bird(self, host: Host, text: str) -> None:
        directory = self._shared_directory(host)
        (directory / "bird.conf").write_text(text, encoding="ascii")
        argv = [*HIGH_PRIORITY, bird_path(), "-f", "-c", str(directory / "bird.conf"), "-s", str(self.bird_control_socket(host))]
        self.run_in(host, f"{host.name}-bird", argv, self.directory / f"{host.name}-bird.log")

    def bird_control_socket(self, host: Host) -> Path:
        return self._shared_directory(host) / "bird.ctl"

    def next_hops(self, prefix: str) -> list[Host]:
        """Return the directors that are the router's next hops for a prefix."""
        assert self.topology.router is not None
        with self.backend.inside(self.topology.router), netlink() as ip:
            listed = ip.get_routes(family=socket.AF_INET6 if ":" in prefix else socket.AF_INET)
            routes = [route for route in listed if f"{route.get_attr('RTA_DST')}/{route['dst_len']}" == prefix]
        gateways = set()
        for route in routes:
            gateways |= {route.get_attr("RTA_GATEWAY")}  # a multipath route has one gateway per next hop instead
            gateways |= {dict(hop["attrs"])["RTA_GATEWAY"] for hop in route.get_attr("RTA_MULTIPATH") or ()}
        return [director for director in self.topology.directors if director.address in gateways]


def _key(host: Host, service: Service) -> str:
    return f"{host.name}:{service.port}" + ("/udp" if service.kind == "udp" else "")  # DNS uses TCP and UDP on one port


# BIRD configurations for a cluster whose directors announce their VIPs with ``bgp``.
#
#     client ── router ══ BGP, BFD ══ director-1, director-2, …
#
# The router balances connections across the directors with ECMP, and detects a failed one within 0.1 s with BFD.
# The BIRD on each director exports the routes that Relevo writes to a file.


DIRECTOR_AS, ROUTER_AS = 64500, 64501
ROUTER_SYSCTLS: Final = {
    "ip_forward": 1,
    "fib_multipath_hash_policy": 1,  # include the ports in the ECMP hash
    "conf/all/send_redirects": 0,  # a redirect would pin a client to one director; both settings must be off
    "conf/eth0/send_redirects": 0,
}
HIGH_PRIORITY: Final = ("/usr/bin/env", "nice", "-n", "-20")
"""Command prefix for a routing daemon. On a busy host, BFD would declare a daemon down that is waiting for the CPU."""
EXPORT_FILTER: Final = 'if proto = "relevo4" then { if defined(bgp_med) then bgp_med = bgp_med; accept; } reject;'
"""Exports only Relevo's routes. BIRD sends the MED of a route only if the filter assigns it."""
_BFD: Final = 'protocol bfd { interface "*" { min rx interval 20 ms; min tx interval 20 ms; multiplier 5; }; }'
_QUICK_SESSION: Final = "connect retry time 1; connect delay time 1; error wait time 1, 2; graceful restart off; bfd on;"


def bird_path() -> str:
    """Return the path of BIRD; raise ``LabError`` if it is not installed."""
    path = shutil.which("bird", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if path is None:
        raise LabError("cannot run a cluster with BGP announcements: BIRD is not installed", hint="apt-get install bird2")
    return path


def router_bird_config(topology: Topology) -> str:
    """Return BIRD's configuration for the router, with a session to every director."""
    assert topology.router is not None
    text = f"""
        router id {topology.router.address};
        protocol device {{}}
        protocol kernel {{ merge paths on; ipv4 {{ import none; export all; }}; }}
        {_BFD}"""
    for director in topology.directors:
        text += f"""
        protocol bgp {bgp_session_name(director)} {{
            local {topology.router.address} as {ROUTER_AS}; neighbor {director.address} as {DIRECTOR_AS}; {_QUICK_SESSION}
            ipv4 {{ import all; export none; }};
        }}"""
    return text


def director_bird_config(topology: Topology, director: Host, file: Path) -> str:
    """Return BIRD's configuration for a director; ``file`` contains the routes that Relevo writes."""
    assert topology.router is not None
    # BIRD starts before Relevo writes the file. It rejects a missing include file, but accepts a pattern without matches.
    pattern = f"{str(file.parent)[:-1]}?/{file.name}"
    return f"""
        router id {director.address};
        protocol device {{ scan time 1; }}
        include "{pattern}";
        {_BFD}
        protocol bgp router_of_the_lab {{
            local {director.address} as {DIRECTOR_AS}; neighbor {topology.router.address} as {ROUTER_AS}; {_QUICK_SESSION}
            ipv4 {{ import none; export filter {{ {EXPORT_FILTER} }}; }};
        }}"""


def bgp_session_name(director: Host) -> str:
    """Return the name of a director's session on the router. BIRD does not allow hyphens in names."""
    return director.name.replace("-", "_")
