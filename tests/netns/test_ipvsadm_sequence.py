"""Run hundreds of ipvsadm commands against a daemon, and check the exit status, message and full listing after each.

The sequence is generated from a seed, together with a model of the table: a dictionary of dictionaries.
"""

from __future__ import annotations

import io
import os
import random
import shlex
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import pytest

from relevo.compat.ipvsadm.program import Program
from relevo.compat.ipvsadm.table_backends import active_table
from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from relevo.model import Forwarding
from relevo.planes import ebpf, registry
from relevo.planes.interface import Capabilities
from tests.netns.conftest import build, run_all
from tests.scale import sized
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

CONF = """
global_defs {{
    data_plane {plane}
}}
vrrp_instance VI_1 {{
    state MASTER
    interface eth0
    virtual_router_id 51
    priority 255
    advert_int 1
    virtual_ipaddress {{
        192.168.6.240
    }}
}}
virtual_server 192.168.6.240 25 {{
    lb_algo wlc
    lb_kind NAT
    protocol TCP
    real_server 192.168.6.6 25 {{
        weight 3
    }}
}}
"""
SEED: Final = 20_6
COUNT: Final = sized(250, 400)
"""The number of random commands."""
PROCESS_EVERY: Final = 40
"""Every nth command runs as a subprocess. The others run in-process, which is a hundred times faster."""
RESTORE_TIMEOUT_S: Final = 20.0
"""Time allowed for the daemon to restore a configured service that was deleted."""
TITLE = "Prot LocalAddress:Port Scheduler Flags\n  -> RemoteAddress:Port           Forward Weight ActiveConn InActConn\n"

USAGE, REFUSED, FAILED = 2, 255, 1
SERVICE_EXISTS, NO_SERVICE = "Service already exists", "No such service"
SERVER_EXISTS, NO_SERVER, NOT_DEFINED = "Destination already exists", "No such destination", "Service not defined"
INVALID = "Invalid operation.  Possibly wrong module version, address not unicast, ..."
NO_PORT = "Zero port specified for non-persistent service"
OTHER_FAMILY = "Different address family is allowed only for tunneling servers"
NOT_FOUND = (NOT_DEFINED, NO_SERVER)
"""Either message is correct for a server whose service does not exist."""

FLAGS = {"sh": ("sh-fallback", "sh-port"), "mh": ("mh-fallback", "mh-port")}
METHODS = {"-m": "Masq", "-g": "Route", "-i": "Tunnel"}


@dataclass(frozen=True)
class Key:
    """Identifies a service. ``switch`` is ``-t``, ``-u`` or ``-f``."""

    switch: str
    address: str
    port: int = 0
    mark: int = 0

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.address

    @property
    def words(self) -> list[str]:
        if self.mark:
            return ["-f", str(self.mark), *(["-6"] if self.is_ipv6 else [])]
        return [self.switch, format_endpoint(self.address, self.port)]

    @property
    def title(self) -> str:
        if self.mark:
            return f"FWM  {self.mark}" + (" IPv6" if self.is_ipv6 else "")
        return f"{'TCP' if self.switch == '-t' else 'UDP'}  {format_endpoint(self.address, self.port)}"

    @property
    def sort_key(self) -> tuple[int, bool, bool, int, int]:
        return (self.mark, self.is_ipv6, self.switch == "-u", 0 if self.mark else int(ip_address(self.address)), self.port)


@dataclass(frozen=True)
class Server:
    """The forwarding method and weight of a real server."""

    method: str
    weight: int


@dataclass
class Service:
    """The text after a service's name in the listing, and its servers keyed by address and port."""

    schedule: str
    servers: dict[tuple[str, int], Server] = field(default_factory=dict)


Table = dict[Key, Service]


@dataclass(frozen=True)
class Command:
    """A command line and its expected result."""

    words: list[str]
    status: int = 0
    messages: tuple[str, ...] = ("",)


def format_endpoint(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def listing(table: Mapping[Key, Service]) -> str:
    """Return the ``-Ln`` output for a table whose servers have no connections."""
    lines = []
    for key in sorted(table, key=lambda each: each.sort_key):
        lines.append(f"{key.title} {table[key].schedule}\n")
        for (address, port), server in sorted(table[key].servers.items(), key=lambda s: (int(ip_address(s[0][0])), s[0][1])):
            endpoint_and_method = f"{format_endpoint(address, port):<28} {METHODS[server.method]:<7}"
            lines.append(f"  -> {endpoint_and_method} {server.weight:<6} {0:<10} {0:<10}\n")
    return TITLE + "".join(lines)


def configured_table() -> Table:
    """Return the configured table, which the daemon restores after any change."""
    return {Key("-t", "192.168.6.240", 25): Service("wlc", {("192.168.6.6", 25): Server("-m", 3)})}


class Sequence:
    """Generates commands for a data plane, and applies the expected effect of each to ``table``."""

    def __init__(self, capabilities: Capabilities, seed: int) -> None:
        self.table: Table = configured_table()
        self._capabilities = capabilities
        self._random = random.Random(seed)
        self._schedulers = sorted(capabilities.schedulers - {"none"})
        ways = {"-m": Forwarding.NAT, "-g": Forwarding.DR, "-i": Forwarding.TUN}
        self._methods = [switch for switch, way in ways.items() if way in capabilities.forwarding]
        addresses = ("192.0.2.10", "192.0.2.11", "2001:db8::10")
        self._keys = [Key(switch, a, port) for switch in ("-t", "-u") for a in addresses for port in (80, 443)]
        self._keys += [Key("-f", a, mark=mark) for a in ("0.0.0.0", "::") for mark in (7, 4_000_000_000)]
        self._keys += [Key("-t", a) for a in addresses[1:]]

    def every_kind(self) -> Iterator[Command]:
        """Add, edit and delete every kind of service with every scheduler, with one server per forwarding method."""
        keys = [self._keys[index] for index in (0, 4, 6, 10, 12, 14, 16)]
        for key in keys:
            for scheduler in self._schedulers:
                yield self._add_service(key, scheduler, persistence="-p" if not (key.port or key.mark) else "")
                for number, method in enumerate(self._methods):
                    yield self._add_server(key, ("2001:db8::2:1" if key.is_ipv6 else f"10.2.0.{number + 1}", 8080), method, 3)
                yield self._edit_service(key, self._schedulers[0], "-p 50")
                yield self._delete_service(key)
            yield self._delete_service(key)

    def random_commands(self) -> Iterator[Command]:
        """Yield random commands indefinitely. Half of them change the servers of existing services."""
        while True:
            key = self._random.choice(self._keys)
            at_random = [
                *[self._add_service_at_random] * 2,
                self._edit_service_at_random,
                self._delete_service,
                *[self._server_at_random] * 6,
                self._zero,
            ]
            yield self._random.choice(at_random)(key)

    def flush(self) -> Command:
        """Clear the table; the daemon then restores the configured service."""
        self.table = configured_table()
        return Command(["-C"])

    # -- services ----------------------------------------------------------------------------------------------

    def _add_service_at_random(self, key: Key) -> Command:
        return self._add_service(key, self._random.choice([*self._schedulers, ""]), self._persistence(key))

    def _edit_service_at_random(self, key: Key) -> Command:
        return self._edit_service(key, self._random.choice([*self._schedulers, ""]), self._persistence(key))

    def _persistence(self, key: Key) -> str:
        masks = ["-p 300 -M 64", "-p 300 -M 128"] if key.is_ipv6 else ["-p 300 -M 255.255.255.0", "-p 300 -M 255.255.255.255"]
        return self._random.choice(["", "-p", "-p 60", *masks])

    def _add_service(self, key: Key, scheduler: str, persistence: str) -> Command:
        words, schedule = self._options(key, scheduler, persistence)
        words = ["-A", *key.words, *words]
        if not (key.port or key.mark or persistence):
            return Command(words, USAGE, (NO_PORT,))
        if key in self.table:
            return Command(words, REFUSED, (SERVICE_EXISTS,))
        if (key.mark and not self._capabilities.marks) or not (key.port or key.mark or self._capabilities.any_port):
            return Command(words, REFUSED, (INVALID,))
        self.table[key] = Service(schedule)
        return Command(words)

    def _edit_service(self, key: Key, scheduler: str, persistence: str) -> Command:
        words, schedule = self._options(key, scheduler, persistence)
        words = ["-E", *key.words, *words]
        if not (key.port or key.mark or persistence):
            return Command(words, USAGE, (NO_PORT,))
        if key not in self.table:
            return Command(words, REFUSED, (NO_SERVICE,))
        self.table[key].schedule = schedule
        return Command(words)

    def _options(self, key: Key, scheduler: str, persistence: str) -> tuple[list[str], str]:
        """Return the command-line options and their text in the listing."""
        words = ["-s", scheduler] if scheduler else []
        schedule = scheduler or "wlc"
        flags = [flag for flag in FLAGS.get(scheduler, ()) if self._random.random() < 0.5]
        if flags:
            words += ["-b", ",".join(flags)]
            schedule += f" ({','.join(flags)})"
        if persistence:
            given = persistence.split()
            words += given
            schedule += f" persistent {given[1] if len(given) > 1 else 360}"
            if len(given) > 2 and given[3] not in ("128", "255.255.255.255"):
                schedule += f" mask {given[3]}"
        if key.switch == "-u" and self._capabilities.one_packet and self._random.random() < 0.2:
            words.append("-o")
            schedule += " ops"
        return words, schedule

    def _delete_service(self, key: Key) -> Command:
        words = ["-D", *key.words]
        if self.table.pop(key, None) is None:
            return Command(words, REFUSED, (NO_SERVICE,))
        return Command(words)

    def _zero(self, key: Key) -> Command:
        if key not in self.table:
            return Command(["-Z", *key.words], REFUSED, (NO_SERVICE,))
        return Command(["-Z", *key.words])

    # -- servers -----------------------------------------------------------------------------------------------

    def _server_at_random(self, key: Key) -> Command:
        existing = [each for each in self.table if each not in configured_table()]  # the daemon restores configured services
        if existing and self._random.random() < 0.8:
            key = self._random.choice(existing)
        six = key.is_ipv6 if self._random.random() < 0.97 else not key.is_ipv6
        address = self._random.choice(["2001:db8::2:1", "2001:db8::2:2"] if six else ["10.2.0.9", "10.2.0.10", "10.2.0.11"])
        server = (address, self._random.choice([80, 8080]))
        if self._random.random() < 0.2:
            return self._delete_server(key, server)
        method, weight = self._random.choice(self._methods), self._random.choice([0, 1, 5, 65_535])
        if self._random.random() < 0.3:
            return self._edit_server(key, server, method, weight)
        return self._add_server(key, server, method, weight)

    @staticmethod
    def _table_endpoint(key: Key, server: tuple[str, int], method: str) -> tuple[str, int]:
        """Return the server's address and port in the table. Only NAT changes the port."""
        return server if method == "-m" or key.mark else (server[0], key.port)

    def _add_server(self, key: Key, server: tuple[str, int], method: str, weight: int) -> Command:
        words = ["-a", *key.words, "-r", format_endpoint(*server), method, "-w", str(weight)]
        entered = self._table_endpoint(key, server, method)
        if (":" in server[0]) != key.is_ipv6 and method != "-i":
            return Command(words, USAGE, (OTHER_FAMILY,))
        if key not in self.table:
            return Command(words, REFUSED, (NOT_DEFINED,))
        if entered in self.table[key].servers:
            return Command(words, REFUSED, (SERVER_EXISTS,))
        self.table[key].servers[entered] = Server(method, weight)
        return Command(words)

    def _edit_server(self, key: Key, server: tuple[str, int], method: str, weight: int) -> Command:
        words = ["-e", *key.words, "-r", format_endpoint(*server), method, "-w", str(weight)]
        entered = self._table_endpoint(key, server, method)
        if (":" in server[0]) != key.is_ipv6 and method != "-i":
            return Command(words, USAGE, (OTHER_FAMILY,))
        if key not in self.table:
            return Command(words, REFUSED, NOT_FOUND)
        if entered not in self.table[key].servers:
            return Command(words, REFUSED, (NO_SERVER,))
        self.table[key].servers[entered] = Server(method, weight)
        return Command(words)

    def _delete_server(self, key: Key, server: tuple[str, int]) -> Command:
        words = ["-d", *key.words, "-r", format_endpoint(*server)]
        if key not in self.table:
            return Command(words, REFUSED, NOT_FOUND)
        if self.table[key].servers.pop(server, None) is None:
            return Command(words, REFUSED, (NO_SERVER,))
        return Command(words)


class Ipvsadm:
    """Runs ipvsadm commands against the cluster's only director."""

    def __init__(self, cluster: Cluster) -> None:
        self.run_dir = str(cluster.run_dir(cluster.topology.directors[0]))
        self.count = 0

    def run(self, *words: str, stdin: str = "") -> tuple[int, str, str]:
        """Return the exit status, stdout and stderr. Every ``PROCESS_EVERY``-th command runs as a subprocess."""
        self.count += 1
        # Polling also increments the count, so this can select any command. A subprocess would add a note to the output of -C.
        if self.count % PROCESS_EVERY == 0 and words != ("-C",):
            return self.run_process(*words, stdin=stdin)
        out, err = io.StringIO(), io.StringIO()
        status = Program(active_table, io.StringIO(stdin), out, err).run(words)
        return status, out.getvalue(), err.getvalue()

    def run_process(self, *words: str, stdin: str = "") -> tuple[int, str, str]:
        command = [str(Path(sys.executable).with_name("relevo-ipvsadm")), *words]
        done = subprocess.run(command, input=stdin, check=False, capture_output=True, text=True, timeout=60)
        return done.returncode, done.stdout, done.stderr

    def listing(self) -> str:
        """Return the listing without its first line, which has the table size."""
        status, out, err = self.run("-L", "-n")
        assert (status, err) == (0, "")
        return out.partition("\n")[2]


@pytest.fixture(scope="module", params=["ebpf", pytest.param("proxy", marks=pytest.mark.full)])
def plane(request: pytest.FixtureRequest, namespace_refusal: str) -> str:
    if namespace_refusal or os.geteuid() != 0:
        pytest.skip(namespace_refusal or "not root")
    if request.param == "ebpf" and ebpf.unavailable_reason():
        pytest.skip(f"no eBPF data plane: {ebpf.unavailable_reason()}")
    return str(request.param)


@pytest.fixture(scope="module")
def ipvsadm(plane: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ipvsadm]:
    """ipvsadm for a daemon with one configured service. Without a service, the daemon loads no data plane."""
    file = tmp_path_factory.mktemp("sequence") / "keepalived.conf"
    file.write_text(CONF.format(plane=plane))
    with build(NamespaceBackend(), (str(file),), speed_up=1.0) as cluster, pytest.MonkeyPatch.context() as patch:
        run_all(cluster)
        made = Ipvsadm(cluster)
        patch.setenv("RELEVO_RUN_DIR", made.run_dir)
        assert cluster.snapshot(cluster.topology.directors[0]).balancer.plane == plane
        yield made


@pytest.fixture
def sequence(plane: str, ipvsadm: Ipvsadm) -> Sequence:
    """A command sequence that starts from the configured table."""
    clear(ipvsadm)
    return Sequence(registry.capabilities(plane), SEED)


def clear(ipvsadm: Ipvsadm) -> None:
    """Remove every service, and wait until the configured one is restored."""
    assert ipvsadm.run("-C") == (0, "", "")
    wait_until(
        lambda: ipvsadm.listing() == listing(configured_table()), RESTORE_TIMEOUT_S, "only the configured service is in the table"
    )


def run_and_check(ipvsadm: Ipvsadm, sequence: Sequence, command: Command) -> None:
    status, out, err = ipvsadm.run(*command.words)
    line = shlex.join(command.words)
    assert (status, out) == (command.status, ""), f"{line}: {err}"
    assert err.removesuffix("\n") in command.messages, line
    if command.words == ["-C"]:
        wait_until(lambda: ipvsadm.listing() == listing(sequence.table), RESTORE_TIMEOUT_S, "the configured service is restored")
    assert ipvsadm.listing() == listing(sequence.table), line


@pytest.mark.full
def test_every_scheduler_on_every_kind_of_service(ipvsadm: Ipvsadm, sequence: Sequence) -> None:
    commands = 0
    for command in sequence.every_kind():
        run_and_check(ipvsadm, sequence, command)
        commands += 1
    assert commands > 200


def test_listing_matches_the_model_after_each_command_and_after_save_and_restore(ipvsadm: Ipvsadm, sequence: Sequence) -> None:
    statuses = set()
    for number, command in zip(range(COUNT), sequence.random_commands(), strict=False):
        run_and_check(ipvsadm, sequence, command)
        statuses.add((command.words[0], command.status))
        if number == COUNT // 4:
            run_and_check(ipvsadm, sequence, sequence.flush())
    assert {(letter, status) for letter in ("-A", "-E", "-D", "-a", "-e", "-d", "-Z") for status in (0, REFUSED)} <= statuses
    assert len(sequence.table) > 5, "the table is too small to test saving"
    status, saved, err = ipvsadm.run_process("-S", "-n")
    assert (status, err) == (0, "")
    saved = "".join(f"{line}\n" for line in saved.splitlines() if "192.168.6.240:25" not in line)
    clear(ipvsadm)
    assert ipvsadm.run_process("-R", stdin=saved) == (0, "", "")
    assert ipvsadm.listing() == listing(sequence.table)
