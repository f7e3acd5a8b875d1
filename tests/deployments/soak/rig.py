"""The soak cluster: two directors on unreliable links, two VRRP instances, two services of two servers, and a sorry server."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from relevo.api import schema
from relevo.api.client import send_request
from relevo.daemon.config.compile_file import compile_file
from relevo.errors import ControlError
from relevo.lab.client import Client, read_server_name, still_alive
from relevo.lab.cluster import Cluster
from relevo.lab.namespaces import index_of, netlink
from relevo.lab.topology import CLIENTS, Host, Topology, plan_topology
from relevo.model import Endpoint
from relevo.model.snapshot import Snapshot
from relevo.observe.event_history import Event, EventKind
from relevo.planes import registry
from relevo.planes.ebpf.loader.pins import remove_pins
from tests.deployments.soak.lossy_link import LossyNamespaces

ROUTERS: Final = {"VI_1": "192.168.6.240", "VI_2": "192.168.6.241"}
DIRECTORS: Final = ("192.168.6.250", "192.168.6.251")
SERVICES: Final = {name: Endpoint(address, 80) for name, address in ROUTERS.items()}
SYNCED: Final = "VI_1"
"""The instance whose master syncs connections on the ebpf data plane."""
SERVERS: Final = ("192.168.6.4", "192.168.6.5", "192.168.6.6", "192.168.6.7")
SORRY: Final = "192.168.6.2"
PRIORITIES: Final = {"VI_1": (150, 100), "VI_2": (100, 150)}
"""The priorities of directors 1 and 2. Each director is master of one instance."""
HELD: Final = 8
"""The number of connections per service that are held open during each round."""
CHECK: Final = "delay_loop 1\n  retry 1\n  delay_before_retry 0.5\n"


@dataclass(slots=True)
class Settings:
    """The variable settings of a director's configuration."""

    weights: tuple[int, int] = (2, 1)
    priority: int | None = None
    """The priority of VI_1, if it differs from ``PRIORITIES``."""
    extra_server: bool = False


def configuration(directory: Path, number: int, plane: str, settings: Settings) -> str:
    """Return the configuration of director ``number`` (0 or 1)."""
    synced = f"  lvs_sync_daemon eth0 {SYNCED}\n  lvs_sync_key file:{directory}/key\n" if plane == "ebpf" else ""
    out = [
        f"global_defs {{\n  router_id director-{number + 1}\n  data_plane {plane}\n  script_user root\n  vrrp_version 3\n"
        f"  vrrp_garp_master_delay 1\n  directors {' '.join(DIRECTORS)}\n  directors_key file:{directory}/key\n{synced}}}\n"
        f"track_file gate {{\n  file {directory}/gate-{number}\n  weight 1\n}}\n"
    ]
    for identity, (name, address) in enumerate(ROUTERS.items(), 51):
        priority = settings.priority if settings.priority is not None and name == "VI_1" else PRIORITIES[name][number]
        waits = "  preempt_when_synced 10\n" if plane == "ebpf" and name == SYNCED else ""
        out.append(
            f"vrrp_instance {name} {{\n  interface eth0\n  state BACKUP\n  virtual_router_id {identity}\n  priority {priority}\n"
            f"  advert_int 0.1\n{waits}  track_file {{\n    gate weight 1\n  }}\n"
            f'  notify "/bin/sh {directory}/record.sh {number}"\n'
            f"  virtual_ipaddress {{\n    {address}/24\n  }}\n}}\n"
        )
    for index, (name, address) in enumerate(ROUTERS.items()):
        out.append(f"virtual_server {address} 80 {{\n  lb_algo wrr\n  lb_kind NAT\n  protocol TCP\n  {CHECK}")
        if name == "VI_1":
            out.append(f"  sorry_server {SORRY} 80\n")
        servers = [*zip(SERVERS[2 * index : 2 * index + 2], settings.weights, strict=True)]
        if settings.extra_server:
            servers.append((f"192.168.6.{9 + index}", 1))  # no host has this address
        for server, weight in servers:
            check = (
                "TCP_CHECK {\n      connect_timeout 1\n    }"
                if index
                else "HTTP_GET {\n      url {\n        path /\n        status_code 200\n      }\n      connect_timeout 1\n    }"
            )
            out.append(f"  real_server {server} 80 {{\n    weight {weight}\n    {check}\n  }}\n")
        out.append("}\n")
    return "".join(out)


@dataclass(slots=True)
class Process:
    """The current resource usage of a director's process."""

    pid: int
    memory_kb: int
    descriptors: int
    connections: int = 0
    """Proxied connections. Each uses two descriptors."""


class SoakCluster:
    """The running cluster, and the operations that faults use. Directors are numbered 0 and 1."""

    def __init__(self, directory: Path, seed: int, plane: str) -> None:
        self.directory, self.plane = directory, plane
        self.settings = [Settings(), Settings()]
        (directory / "key").write_text("a key of thirty-two bytes or so.")
        (directory / "key").chmod(0o600)
        (directory / "record.sh").write_text(f'echo "$1 $3 $4" >> {directory}/notified\n')
        files = []
        for number in (0, 1):
            (directory / f"gate-{number}").write_text("0\n")
            self.write(number)
            files.append(str(directory / f"director-{number + 1}.conf"))
        self.links = LossyNamespaces(seed)
        topology: Topology = plan_topology([(file, compile_file(file).configuration) for file in files])
        self.cluster = Cluster(topology, self.links)
        self.directors = self.cluster.topology.directors
        self.client = Client(self.links, self.cluster.topology.client)
        self.held: dict[str, list[tuple[Any, str]]] = {name: [] for name in SERVICES}
        self._clients = 0
        self._command: subprocess.Popen[bytes] | None = None

    def peer_events(self, since: float) -> list[str]:
        """Return the peer events that the directors have recorded after ``since``."""
        found = []
        for number, director in enumerate(self.directors):
            events = send_request(self.cluster.run_dir(director), schema.Events(), 5.0).events
            found += [
                f"director-{number + 1}: {e.name} {e.state}" for e in events if e.kind == EventKind.DIRECTOR and e.at > since
            ]
        return found

    def problems(self, since: float) -> list[Event]:
        """Return the problems raised on either director after ``since``."""
        histories = (send_request(self.cluster.run_dir(director), schema.Events(), 5.0).events for director in self.directors)
        events = (event for history in histories for event in history if event.kind == EventKind.PROBLEM and event.at > since)
        return [event for event in events if event.state in ("WARNING", "CRITICAL")]

    def start(self) -> None:
        """Start all processes, and wait only for the daemons."""
        self.cluster.start_servers()
        for director in self.directors:
            self.cluster.start_director(director)

    def close(self) -> None:
        """Close the connections and stop the cluster."""
        self.await_command()
        for held in self.held.values():
            for sock, _ in held:
                sock.close()
        self.cluster.close()

    # -- fault operations ------------------------------------------------------------------------------------------

    def write(self, number: int, **changes: Any) -> None:
        """Write a director's configuration with these changes from the defaults."""
        self.settings[number] = Settings(**changes)
        text = configuration(self.directory, number, self.plane, self.settings[number])
        (self.directory / f"director-{number + 1}.conf").write_text(text)

    def signal(self, number: int, signum: int) -> None:
        """Send a signal to a director's supervisor, if it runs."""
        pid = self.cluster.pid(self.directors[number].name)
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signum)

    def signal_all(self, number: int, signum: int) -> None:
        """Send a signal to every process of a director."""
        pid = self.cluster.pid(self.directors[number].name)
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signum)

    def worker(self, number: int, share: float) -> int | None:
        """Return the process id of one of a director's workers, chosen by a number between 0 and 1."""
        found = sorted(self.snapshot(number).workers, key=lambda each: each.role) if self.is_running(number) else []
        return found[int(share * len(found))].pid if found else None

    def is_running(self, number: int) -> bool:
        """Return whether a director's daemon responds."""
        try:
            self.snapshot(number)
        except ControlError:
            return False
        return True

    def command(self, number: int, *words: str) -> None:
        """Wait for the previous command, then start a ``relevo`` command on a director. Failures are ignored."""
        self.await_command()
        command = [sys.executable, "-m", "relevo", *words, "--run-dir", str(self.cluster.run_dir(self.directors[number]))]
        self._command = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def await_command(self) -> None:
        """Wait until the previous command has exited."""
        if self._command is not None:
            self._command.wait(60)
            self._command = None

    @contextlib.contextmanager
    def link(self, number: int) -> Iterator[tuple[Any, int]]:
        """Yield a netlink socket in a director's namespace, and the index of its interface."""
        with self.links.inside(self.directors[number]), netlink() as ip:
            yield ip, index_of(ip, "eth0")

    def restore_network(self, number: int) -> None:
        """Restore a director's address and route, as a network manager would."""
        host = self.directors[number]
        with self.link(number) as (ip, index):
            ip.link("set", index=index, state="up")
            ip.addr("replace", index=index, address=host.address, prefixlen=24)
            ip.route("replace", dst=str(CLIENTS), gateway=self.cluster.topology.client.address)

    def switch_off(self, number: int) -> None:
        """Simulate a power failure: all process and kernel state of the director is lost."""
        host = self.directors[number]
        self.cluster.crash_director(host)
        remove_pins(registry.pin_directory(self.cluster.run_dir(host)))
        with self.link(number) as (ip, index):
            ip.flush_addr(index=index)
            with contextlib.suppress(Exception):  # the proxy data plane has no qdisc
                ip.tc("del", "clsact", index=index)
        shutil.rmtree(self.cluster.run_dir(host), ignore_errors=True)

    def switch_on(self, number: int) -> None:
        """Power a director on again."""
        self.restore_network(number)
        self.cluster.revive_director(self.directors[number])

    def server(self, address: str) -> Host:
        return self.cluster.topology.server_at(address)

    # -- observations ----------------------------------------------------------------------------------------------

    def snapshot(self, number: int) -> Snapshot:
        """Return a director's snapshot; raise ``ControlError`` if it does not respond."""
        return self.cluster.snapshot(self.directors[number])

    def addresses(self, number: int) -> set[str]:
        """Addresses on a director's interface."""
        with self.link(number) as (ip, index):
            return {str(each.get_attr("IFA_LOCAL")) for each in ip.get_addr(index=index, family=2)}

    def notified(self) -> dict[tuple[int, str], str]:
        """Return the last state passed to each director's notify script for each instance."""
        found = {}
        with contextlib.suppress(FileNotFoundError):
            for line in (self.directory / "notified").read_text().splitlines():
                number, name, state = line.split()
                found[int(number), name] = state
        return found

    def request(self, name: str) -> str:
        """Send a request to a service from a new client; return the name of the server that responds."""
        self._clients += 1
        return self.client.identify_server(SERVICES[name], 5000 + self._clients % 20_000)

    def hold(self) -> None:
        """Open connections until ``HELD`` of each service are held."""
        for name, held in self.held.items():
            while len(held) < HELD:
                self._clients += 1
                sock = self.client.open(5000 + self._clients % 20_000)
                sock.connect((SERVICES[name].address, SERVICES[name].port))
                held.append((sock, read_server_name(sock, SERVICES[name], close=False)))

    def lost(self) -> list[str]:
        """Discard the held connections that no longer respond; return the service and server of each."""
        found = []
        for name, held in self.held.items():
            for each in list(held):
                if not (drained(each[0]) and still_alive(each[0], SERVICES[name])):
                    held.remove(each)
                    each[0].close()
                    found.append(f"{name} {each[1]}")
        return found

    def processes(self, number: int) -> dict[str, Process]:
        """Return a director's processes by role, including the supervisor."""
        snapshot = self.snapshot(number)
        found = {"supervisor": snapshot.pid, **{worker.role: worker.pid for worker in snapshot.workers}}
        usage = {role: _usage(pid) for role, pid in found.items()}
        if "proxy" in usage:
            servers = (server for service in snapshot.balancer.services for server in service.servers)
            usage["proxy"] = replace(usage["proxy"], connections=sum(server.active + server.inactive for server in servers))
        return usage

    def logs(self) -> str:
        return "".join(f"--- {each.name}\n{self.cluster.log_text(each)}" for each in self.directors)


def drained(sock: socket.socket) -> bool:
    """Discard late data that could be mistaken for the next response; return whether the connection is open."""
    limit_s = sock.gettimeout()
    sock.setblocking(False)
    try:
        while sock.recv(4096):
            pass
    except BlockingIOError:
        return True
    except OSError:
        pass
    finally:
        sock.settimeout(limit_s)
    return False


def _usage(pid: int) -> Process:
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return Process(pid, pages * os.sysconf("SC_PAGE_SIZE") // 1024, sum(map(_is_not_pipe, Path(f"/proc/{pid}/fd").iterdir())))


def _is_not_pipe(descriptor: Path) -> bool:
    """Return whether a descriptor is not a pipe. The proxy pools as many pipes as it has ever used at once."""
    try:
        return not os.readlink(descriptor).startswith("pipe:")
    except OSError:  # it has just been closed
        return False
