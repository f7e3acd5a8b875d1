"""Failure scenarios for the two-node NAT example. Each failure lasts for the duration of its ``with`` block."""

from __future__ import annotations

import os
import re
import socket
import socketserver
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model.problem_kinds import Kind, Level
from relevo.model.snapshot import Snapshot
from relevo.observe.health import health_of
from relevo.planes import registry
from relevo.planes.ebpf.loader.pins import remove_pins
from relevo.wire.arp import ETHERTYPE, gratuitous_arp
from tests.conftest import PATH, program
from tests.netns.conftest import run_relevo, wait_for_state
from tests.support.waiting import wait_until
from tests.unit.probes.certificates import DAY, self_signed

KEY = "a key of thirty-two bytes or so."


class ScenarioRig(NamedTuple):
    """The cluster under test. Tests observe its first director."""

    cluster: Cluster
    directory: Path

    @property
    def directors(self) -> list[Host]:
        return self.cluster.topology.directors

    def snapshot(self, on: int = 0) -> Snapshot:
        return self.cluster.snapshot(self.directors[on])

    def relevo(self, *words: str, on: int = 0) -> subprocess.CompletedProcess[str]:
        return run_relevo(self.cluster, self.directors[on], *words)

    @contextmanager
    def with_config_change(self, on: int, change: Callable[[str], str]) -> Iterator[None]:
        """Temporarily change a director's configuration, in both the file in use and the file that it is started from."""
        director = self.directors[on]
        files = {file: file.read_text() for file in (Path(director.file), self.cluster.directory / f"{director.name}.conf")}
        for file, text in files.items():
            file.write_text(change(text))
        self.relevo("reload", "--force", on=on)
        yield
        for file, text in files.items():
            file.write_text(text)
        self.relevo("reload", on=on)

    @contextmanager
    def with_config_lines(
        self, *, top_level: str = "", global_defs: str = "", instance: str = "", server: str = ""
    ) -> Iterator[None]:
        """Temporarily add lines to blocks of the first director's configuration. ``top_level`` is added at the top level."""
        blocks = {"global_defs {": global_defs, "vrrp_instance VI_1 {": instance, "real_server 192.168.6.4 80 {": server}

        def change(text: str) -> str:
            for place, lines in blocks.items():
                text = text.replace(place, f"{place}\n{lines}", 1)
            return f"{top_level}\n{text}"

        with self.with_config_change(0, change):
            yield

    @contextmanager
    def with_services(self, services: str) -> Iterator[None]:
        """Temporarily add virtual servers to both configurations."""
        with self.with_config_change(1, lambda text: text + services), self.with_config_change(0, lambda text: text + services):
            yield

    @contextmanager
    def with_command(self, host: Host, command: str, undo: str) -> Iterator[None]:
        """Run a shell command on a host, and run ``undo`` afterwards."""
        with self.cluster.backend.inside(host):
            subprocess.run(command, shell=True, check=True, env={"PATH": PATH})
        try:
            yield
        finally:
            with self.cluster.backend.inside(host):
                subprocess.run(undo, shell=True, check=True, env={"PATH": PATH})

    @contextmanager
    def with_servers_stopped(self, *servers: str) -> Iterator[None]:
        """Temporarily stop the first service of the named hosts."""
        chosen = [host for host in self.cluster.topology.hosts() if host.name in servers]
        for host in chosen:
            self.cluster.stop_service(host, host.services[0])
        yield
        for host in chosen:
            self.cluster.start_service(host, host.services[0])


@contextmanager
def backup_dead(testbed: ScenarioRig) -> Iterator[None]:
    testbed.cluster.stop_director(testbed.directors[1])
    yield
    testbed.cluster.start_director(testbed.directors[1])


@contextmanager
def plane_cannot_be_rebuilt(cluster: Cluster, director: Host) -> Iterator[None]:
    """Replace the pin directory of the eBPF data plane with a dangling symbolic link."""
    if tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (6, 6):
        pytest.skip("before Linux 6.6, the programs keep forwarding without their pins")
    pins = registry.pin_directory(cluster.run_dir(director))

    def is_replaced() -> bool:
        remove_pins(pins)
        with suppress(FileExistsError):  # the daemon has restored it already
            pins.symlink_to("missing/directory")
        return pins.is_symlink()

    wait_until(is_replaced, 10, "the pin directory is replaced")
    try:
        yield
    finally:
        pins.unlink()


@contextmanager
def mail_stuck(testbed: ScenarioRig) -> Iterator[None]:
    with testbed.with_servers_stopped("director-1"):
        testbed.relevo("alert", "test", "--timeout", "1")
        yield


@contextmanager
def backup_without_connections(testbed: ScenarioRig) -> Iterator[None]:
    """Give the second director a different sync key, and make it master."""
    (testbed.directory / "sync-1.key").write_text(KEY[::-1])
    testbed.cluster.stop_director(testbed.directors[1])
    testbed.cluster.start_director(testbed.directors[1])
    testbed.relevo("failover", "VI_1")
    yield
    (testbed.directory / "sync-1.key").write_text(KEY)
    testbed.cluster.stop_director(testbed.directors[1])
    testbed.cluster.start_director(testbed.directors[1])
    testbed.relevo("failover", "VI_1", "--back")


@contextmanager
def certificate_expires(testbed: ScenarioRig) -> Iterator[None]:
    """Add a TLS server whose 90-day certificate expires in five days."""
    server = next(host for host in testbed.cluster.topology.servers if host.name == "web-4")
    certificate, key = self_signed(testbed.directory, "shop.example", begins_s=-85 * DAY, ends_s=5 * DAY)
    argv = [program("openssl"), "s_server", "-accept", "443", "-key", key, "-cert", certificate, "-www", "-quiet"]
    testbed.cluster.run_in(server, "tls", argv, testbed.directory / "tls.log")
    service = """
virtual_server 192.168.6.240 443 {
    delay_loop 5
    real_server 192.168.6.4 443 {
        SSL_GET {
            url {
                path /
                status_code 200
            }
        }
    }
}
"""
    with testbed.with_services(service):
        yield
    testbed.cluster.terminate("tls")


def only_web(text: str) -> str:
    return text[text.index("web {") :]


def adverts_lost_one_way(testbed: ScenarioRig) -> AbstractContextManager[None]:
    rules = "add table ip f; add chain ip f i { type filter hook input priority 0; }; add rule ip f i ip protocol 112 drop"
    return testbed.with_command(testbed.directors[1], f"nft '{rules}'", "nft delete table ip f")


@contextmanager
def address_conflict(testbed: ScenarioRig, address: str) -> Iterator[None]:
    """Add an address to another host, which sends one gratuitous ARP for it."""
    printer = next(host for host in testbed.cluster.topology.servers if host.name == "web-5")
    with testbed.with_command(printer, f"ip address add {address}/32 dev eth0", f"ip address del {address}/32 dev eth0"):
        with testbed.cluster.backend.inside(printer), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
            sock.bind(("eth0", ETHERTYPE))
            sock.send(gratuitous_arp(sock.getsockname()[4], address))
        yield
    # The other hosts have cached the wrong MAC address, and could not reach the first director for up to a minute.
    for host in (testbed.directors[1], *testbed.cluster.topology.servers):
        with testbed.with_command(host, "true", "ip neighbour flush all"):
            pass


@contextmanager
def notify_master_fails(testbed: ScenarioRig) -> Iterator[None]:
    with testbed.with_config_lines(global_defs="script_user root", instance='notify_master "/bin/ls /no-such-address"'):
        testbed.relevo("failover", "VI_1")
        testbed.relevo("failover", "VI_1", "--back")
        wait_for_state(testbed.cluster, testbed.directors[0], "MASTER", 30.0)
        yield


def with_track_script(testbed: ScenarioRig, command: str) -> AbstractContextManager[None]:
    script = f"vrrp_script chk {{\n script {command}\n interval 1\n weight -5\n}}"
    return testbed.with_config_lines(top_level=script, global_defs="script_user root", instance="track_script {\n chk\n}")


class RejectingServer(socketserver.StreamRequestHandler):
    """An SMTP server that rejects every recipient; on port 8080, an HTTP server that rejects every request."""

    def handle(self) -> None:
        if self.request.getsockname()[1] == 8080:
            self.request.recv(1 << 16)
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
            self.rfile.read()
            return
        self.wfile.write(b"220 mail\r\n")
        for line in self.rfile:
            self.wfile.write(b"554 5.7.1 <b>Relay</b> access denied\r\n" if line.startswith(b"RCPT") else b"250 ok\r\n")


@contextmanager
def alerts_refused(testbed: ScenarioRig, port: int, lines: str) -> Iterator[None]:
    with testbed.cluster.backend.inside(testbed.directors[0]):
        server = socketserver.ThreadingTCPServer(("127.0.0.1", port), RejectingServer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with server, testbed.with_config_change(0, lambda text: text.replace("smtp_connect_timeout 30", lines)):
        testbed.relevo("alert", "test", "--timeout", "5")
        yield
        server.shutdown()
    testbed.relevo("alert", "test", "--timeout", "5")  # this alert is delivered


def disk_full(testbed: ScenarioRig) -> AbstractContextManager[None]:
    state = testbed.cluster.directory / f"{testbed.directors[0].name}-state"
    fill = f"mount -t tmpfs -o size=4k,mode=700 none {state} && head -c 4096 /dev/zero >{state}/backup"
    return testbed.with_command(testbed.directors[0], fill, f"umount -l {state}")


@contextmanager
def interface_missing(testbed: ScenarioRig) -> Iterator[None]:
    """Track an interface that does not exist. The FAULT state is critical until the first director learns of the takeover."""

    def levels() -> list[Level]:
        problems = health_of(testbed.snapshot()).problems
        return [problem.level for problem in problems if problem.kind is Kind.INSTANCE_FAULT]

    with testbed.with_config_lines(global_defs="dynamic_interfaces", instance="track_interface {\neth9\n}"):
        wait_until(lambda: levels() == [Level.WARNING], 30, "the FAULT state is a warning, because the peer is master")
        yield


@contextmanager
def flapping(testbed: ScenarioRig) -> Iterator[None]:
    """Toggle a tracked file between FAULT and normal ten times a second."""
    file = testbed.directory / "tracked"
    loop = f"while :; do echo 1 >{file}; sleep 0.05; echo 0 >{file}; sleep 0.05; done"
    with testbed.with_config_lines(top_level=f"track_file f {{\n file {file}\n}}", instance="track_file {\n f weight 0\n}"):
        testbed.cluster.run_in(testbed.directors[0], "flapping", ["/bin/sh", "-c", loop], testbed.directory / "flapping.log")
        yield
        testbed.cluster.terminate("flapping")


def invalid_reload_time(testbed: ScenarioRig) -> AbstractContextManager[None]:
    (testbed.directory / "time").write_text("after lunch\n")
    return testbed.with_config_lines(global_defs=f"reload_time_file {testbed.directory}/time")


def service_at(port: int, *servers: str) -> str:
    """Return a virtual server; ``servers`` are ``ADDRESS PORT``."""
    checked = "".join(f"real_server {server} {{\nTCP_CHECK {{\nretry 0\n}}\n}}\n" for server in servers)
    return f"\nvirtual_server 192.168.6.240 {port} {{\ndelay_loop 3\nlb_kind NAT\nprotocol TCP\n{checked}}}\n"


class Scenario(NamedTuple):
    """A failure: its setup, the expected problem kind and Prometheus alert, and how the peer observes it."""

    setup: Callable[[ScenarioRig], AbstractContextManager[None]]
    kind: Kind | None
    alert: str = "RelevoProblem"
    peer: str = "reports it"


SCENARIOS: dict[str, Scenario] = {
    "healthy": Scenario(lambda testbed: testbed.with_servers_stopped(), None, ""),
    "backup dead": Scenario(backup_dead, Kind.PEER_UNREACHABLE, "RelevoNotRedundant", "is stopped"),
    "split brain": Scenario(
        lambda testbed: testbed.with_config_change(1, lambda text: text.replace("virtual_router_id 51", "virtual_router_id 52")),
        Kind.TWO_MASTERS,
        "RelevoTwoMasters",
    ),
    "data plane fails": Scenario(
        lambda testbed: plane_cannot_be_rebuilt(testbed.cluster, testbed.directors[0]), Kind.PLANE_FAILED, "RelevoPlaneFails"
    ),
    "sorry server": Scenario(
        lambda testbed: testbed.with_servers_stopped("web-4", "web-5"),
        Kind.SERVICE_ON_SORRY_SERVER,
        "RelevoServiceDown",
    ),
    "half of the servers down": Scenario(
        lambda testbed: testbed.with_servers_stopped("web-4"), Kind.SERVERS_DOWN, "RelevoServersDown"
    ),
    "mail stuck": Scenario(mail_stuck, Kind.ALERTS_STUCK, "RelevoAlertsWait"),
    "reload rejected": Scenario(
        lambda testbed: testbed.with_config_change(0, lambda text: text + "\nvirtual_server 192.168.6.240 {"),
        Kind.RELOAD_REJECTED,
        "RelevoReloadRefused",
    ),
    "configurations differ": Scenario(
        lambda testbed: testbed.with_config_change(1, lambda text: text.replace("weight 2", "weight 3")),
        Kind.DIRECTORS_DIFFER,
    ),
    "connections missing": Scenario(backup_without_connections, Kind.SYNC_INCOMPLETE, "RelevoNotRedundant"),
    "certificate expires": Scenario(certificate_expires, Kind.CERTIFICATE_EXPIRY, "RelevoCertificateEnds"),
    "nothing configured": Scenario(
        lambda testbed: testbed.with_config_change(0, only_web), Kind.NOTHING_CONFIGURED, peer="loses contact"
    ),
    "adverts lost one way": Scenario(adverts_lost_one_way, Kind.ADVERTS_BLOCKED),
    "VIP conflict": Scenario(lambda testbed: address_conflict(testbed, "192.168.6.240"), Kind.TWO_MASTERS, "RelevoTwoMasters"),
    "node address conflict": Scenario(
        lambda testbed: address_conflict(testbed, testbed.directors[0].address), Kind.ADDRESS_CONFLICT
    ),
    "notify_master fails": Scenario(notify_master_fails, Kind.NOTIFY_FAILED),
    "check never runs": Scenario(lambda testbed: with_track_script(testbed, "/usr/bin/no-such-killall"), Kind.CHECK_NOT_RUN),
    "weighted check fails": Scenario(lambda testbed: with_track_script(testbed, "/bin/false"), Kind.TRACKER_FAILS),
    "MISC_CHECK never runs": Scenario(
        lambda testbed: testbed.with_config_lines(server="MISC_CHECK {\nmisc_path /no/check\n}"), Kind.CHECK_NOT_RUN
    ),
    "mails refused": Scenario(lambda testbed: alerts_refused(testbed, 2525, "smtp_server 127.0.0.1 2525"), Kind.ALERTS_LOST),
    "webhook refused": Scenario(
        lambda testbed: alerts_refused(testbed, 8080, "webhook http://127.0.0.1:8080/"), Kind.ALERTS_LOST
    ),
    "web port in use": Scenario(
        lambda testbed: testbed.with_config_change(0, lambda text: text.replace("web {", "web {\nlisten 127.0.0.1 9090")),
        Kind.WEB_FAILS,
    ),
    "disk full": Scenario(disk_full, Kind.STATE_NOT_SAVED),
    "FIFO cannot be created": Scenario(
        lambda testbed: testbed.with_config_lines(global_defs="notify_fifo /no/events"), Kind.FIFO_FAILS
    ),
    "connection log cannot be created": Scenario(
        lambda testbed: testbed.with_config_lines(global_defs="connection_log /no/connections"), Kind.LOG_INCOMPLETE
    ),
    "route refused": Scenario(
        lambda testbed: testbed.with_config_lines(instance="virtual_routes {\n10.9.0.0/16 via 10.1.1.1 dev eth0 no_track\n}"),
        Kind.KERNEL_REJECTED,
    ),
    "interface missing": Scenario(interface_missing, Kind.INSTANCE_FAULT, "RelevoInstanceFault"),
    "flapping": Scenario(flapping, Kind.FLAPPING),
    "source unusable": Scenario(
        lambda testbed: testbed.with_services(
            service_at(81, "192.168.6.4 80").replace("TCP\n", "TCP\ndiscover file /no/servers\n", 1)
        ),
        Kind.SOURCE_UNUSABLE,
    ),
    "invalid reload time": Scenario(invalid_reload_time, Kind.NOT_IN_EFFECT),
    "service down": Scenario(
        lambda testbed: testbed.with_services(service_at(82, "192.168.6.4 82")), Kind.SERVICE_DOWN, "RelevoServiceDown"
    ),
    "errors in the file": Scenario(
        lambda testbed: testbed.with_config_lines(top_level="virtual_server 192.168.6.999 80 {\n}"), Kind.CONFIG_ERRORS
    ),
    "no key for directors": Scenario(
        lambda testbed: testbed.with_config_change(0, lambda text: text.replace("directors.key", "no.key")),
        Kind.NOT_IN_EFFECT,
    ),
}


@contextmanager
def host_down_and_four_problems(testbed: ScenarioRig) -> Iterator[None]:
    """Stop a host that 500 virtual servers use, and cause four unrelated problems."""
    services = "".join(service_at(port, "192.168.6.4 80", "192.168.6.5 80") for port in range(1000, 1499))
    with ExitStack() as failures:
        failures.enter_context(testbed.with_services(services))  # the example's own virtual server is the 500th
        failures.enter_context(
            testbed.with_config_lines(global_defs="notify_fifo /no/events", server="MISC_CHECK {\nmisc_path /no/check\n}")
        )
        failures.enter_context(with_track_script(testbed, "/bin/false"))
        failures.enter_context(mail_stuck(testbed))
        failures.enter_context(testbed.with_servers_stopped("web-5"))
        yield
