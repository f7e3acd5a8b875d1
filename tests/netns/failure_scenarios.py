"""Failure scenarios for the two-node NAT example. Each failure lasts for the duration of its ``with`` block."""

from __future__ import annotations

import signal
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model.problems import Kind
from relevo.wire.arp import ETHERTYPE, gratuitous_arp
from tests.conftest import PATH, program
from tests.netns.conftest import wait_for_state
from tests.unit.probes.certificates import DAY, self_signed

KEY = "a key of thirty-two bytes or so."


class Scene(NamedTuple):
    """The cluster under test. Tests observe its first director."""

    cluster: Cluster
    folder: Path

    @property
    def directors(self) -> list[Host]:
        return self.cluster.topology.directors

    def relevo(self, *words: str, on: int = 0) -> subprocess.CompletedProcess[str]:
        argv = [sys.executable, "-m", "relevo", *words, "--run-dir", str(self.cluster.run_dir(self.directors[on]))]
        return subprocess.run(argv, capture_output=True, text=True, check=False, timeout=60)

    @contextmanager
    def rewritten(self, on: int, change: Callable[[str], str]) -> Iterator[None]:
        """Temporarily change a director's configuration, in both the file in use and the file that it is started from."""
        director = self.directors[on]
        files = {file: file.read_text() for file in (Path(director.file), self.cluster.folder / f"{director.name}.conf")}
        for file, text in files.items():
            file.write_text(change(text))
        self.relevo("reload", on=on)
        yield
        for file, text in files.items():
            file.write_text(text)
        self.relevo("reload", on=on)

    @contextmanager
    def added(self, *, on_top: str = "", global_defs: str = "", instance: str = "", server: str = "") -> Iterator[None]:
        """Temporarily add lines to blocks of the first director's configuration. ``on_top`` is added at the top level."""
        places = {"global_defs {": global_defs, "vrrp_instance VI_1 {": instance, "real_server 192.168.6.4 80 {": server}

        def change(text: str) -> str:
            for place, lines in places.items():
                text = text.replace(place, f"{place}\n{lines}", 1)
            return f"{on_top}\n{text}"

        with self.rewritten(0, change):
            yield

    @contextmanager
    def served(self, services: str) -> Iterator[None]:
        """Temporarily add virtual servers to both configurations."""
        with self.rewritten(1, lambda text: text + services), self.rewritten(0, lambda text: text + services):
            yield

    @contextmanager
    def done(self, host: Host, command: str, undo: str) -> Iterator[None]:
        """Run a shell command on a host, and run ``undo`` afterwards."""
        with self.cluster.stage.inside(host):
            subprocess.run(command, shell=True, check=True, env={"PATH": PATH})
        try:
            yield
        finally:
            with self.cluster.stage.inside(host):
                subprocess.run(undo, shell=True, check=True, env={"PATH": PATH})

    @contextmanager
    def without(self, *servers: str) -> Iterator[None]:
        """Temporarily stop the first service of the named hosts."""
        chosen = [host for host in self.cluster.topology.hosts() if host.name in servers]
        for host in chosen:
            self.cluster.stop_service(host, host.services[0])
        yield
        for host in chosen:
            self.cluster.start_service(host, host.services[0])


@contextmanager
def backup_dead(scene: Scene) -> Iterator[None]:
    scene.cluster.stop_director(scene.directors[1])
    yield
    scene.cluster.start_director(scene.directors[1])


@contextmanager
def plane_hangs(scene: Scene) -> Iterator[None]:
    """Stop the proxy process with SIGSTOP."""
    with scene.rewritten(0, lambda text: text.replace("data_plane ebpf", "data_plane proxy")):
        scene.cluster.stop_director(scene.directors[0])
        scene.cluster.start_director(scene.directors[0])
        pid = scene.cluster.worker_pid(scene.directors[0], "proxy")
        subprocess.run(["kill", f"-{signal.SIGSTOP.value}", str(pid)], check=True)
        yield
        subprocess.run(["kill", f"-{signal.SIGKILL.value}", str(pid)], check=True)
    scene.cluster.stop_director(scene.directors[0])
    scene.cluster.start_director(scene.directors[0])


@contextmanager
def mail_stuck(scene: Scene) -> Iterator[None]:
    with scene.without("director-1"):
        scene.relevo("alert", "test", "--timeout", "1")
        yield


@contextmanager
def backup_without_connections(scene: Scene) -> Iterator[None]:
    """Give the second director a different sync key, and make it master."""
    (scene.folder / "sync-1.key").write_text(KEY[::-1])
    scene.cluster.stop_director(scene.directors[1])
    scene.cluster.start_director(scene.directors[1])
    scene.relevo("failover", "VI_1")
    yield
    (scene.folder / "sync-1.key").write_text(KEY)
    scene.cluster.stop_director(scene.directors[1])
    scene.cluster.start_director(scene.directors[1])
    scene.relevo("failover", "VI_1", "--back")


@contextmanager
def certificate_ends(scene: Scene) -> Iterator[None]:
    """Add a TLS server whose 90-day certificate expires in five days."""
    server = next(host for host in scene.cluster.topology.servers if host.name == "web-4")
    certificate, key = self_signed(scene.folder, "shop.example", begins_s=-85 * DAY, ends_s=5 * DAY)
    argv = [program("openssl"), "s_server", "-accept", "443", "-key", key, "-cert", certificate, "-www", "-quiet"]
    scene.cluster.run_in(server, "tls", argv, scene.folder / "tls.log")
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
    with scene.served(service):
        yield
    scene.cluster.end("tls")


def only_web(text: str) -> str:
    return text[text.index("web {") :]


def adverts_lost_one_way(scene: Scene) -> AbstractContextManager[None]:
    rules = "add table ip f; add chain ip f i { type filter hook input priority 0; }; add rule ip f i ip protocol 112 drop"
    return scene.done(scene.directors[1], f"nft '{rules}'", "nft delete table ip f")


@contextmanager
def printer_has(scene: Scene, address: str) -> Iterator[None]:
    """Add an address to another host, which sends one gratuitous ARP for it."""
    printer = next(host for host in scene.cluster.topology.servers if host.name == "web-5")
    with scene.done(printer, f"ip address add {address}/32 dev eth0", f"ip address del {address}/32 dev eth0"):
        with scene.cluster.stage.inside(printer), socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
            sock.bind(("eth0", ETHERTYPE))
            sock.send(gratuitous_arp(sock.getsockname()[4], address))
        yield
    # The second director has cached the wrong MAC address, and could not reach the first director for up to a minute.
    with scene.done(scene.directors[1], "true", "ip neighbour flush all"):
        pass


@contextmanager
def notify_master_fails(scene: Scene) -> Iterator[None]:
    with scene.added(global_defs="script_user root", instance='notify_master "/bin/ls /no-such-address"'):
        scene.relevo("failover", "VI_1")
        scene.relevo("failover", "VI_1", "--back")
        wait_for_state(scene.cluster, scene.directors[0], "MASTER", 30.0)
        yield


def tracking(scene: Scene, command: str) -> AbstractContextManager[None]:
    script = f"vrrp_script chk {{\n script {command}\n interval 1\n weight -5\n}}"
    return scene.added(on_top=script, global_defs="script_user root", instance="track_script {\n chk\n}")


class Refusing(socketserver.StreamRequestHandler):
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
def alerts_refused(scene: Scene, port: int, lines: str) -> Iterator[None]:
    with scene.cluster.stage.inside(scene.directors[0]):
        server = socketserver.ThreadingTCPServer(("127.0.0.1", port), Refusing)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with server, scene.rewritten(0, lambda text: text.replace("smtp_connect_timeout 30", lines)):
        scene.relevo("alert", "test", "--timeout", "5")
        yield
        server.shutdown()
    scene.relevo("alert", "test", "--timeout", "5")  # this alert is delivered


def disk_full(scene: Scene) -> AbstractContextManager[None]:
    state = scene.cluster.folder / f"{scene.directors[0].name}-state"
    fill = f"mount -t tmpfs -o size=4k,mode=700 none {state} && head -c 4096 /dev/zero >{state}/backup"
    return scene.done(scene.directors[0], fill, f"umount -l {state}")


@contextmanager
def flapping(scene: Scene) -> Iterator[None]:
    """Toggle a tracked file between FAULT and normal ten times a second."""
    file = scene.folder / "tracked"
    loop = f"while :; do echo 1 >{file}; sleep 0.05; echo 0 >{file}; sleep 0.05; done"
    with scene.added(on_top=f"track_file f {{\n file {file}\n}}", instance="track_file {\n f weight 0\n}"):
        scene.cluster.run_in(scene.directors[0], "flapping", ["/bin/sh", "-c", loop], scene.folder / "flapping.log")
        yield
        scene.cluster.end("flapping")


def odd_reload_time(scene: Scene) -> AbstractContextManager[None]:
    (scene.folder / "time").write_text("after lunch\n")
    return scene.added(global_defs=f"reload_time_file {scene.folder}/time")


def service_at(port: int, *servers: str) -> str:
    """Return a virtual server; ``servers`` are ``ADDRESS PORT``."""
    checked = "".join(f"real_server {server} {{\nTCP_CHECK {{\nretry 0\n}}\n}}\n" for server in servers)
    return f"\nvirtual_server 192.168.6.240 {port} {{\ndelay_loop 3\nlb_kind NAT\nprotocol TCP\n{checked}}}\n"


class Situation(NamedTuple):
    """A failure: its setup, the expected problem kind and Prometheus alert, and how the peer observes it."""

    make: Callable[[Scene], AbstractContextManager[None]]
    kind: Kind | None
    alert: str = "RelevoProblem"
    other: str = "reports it"


SITUATIONS: dict[str, Situation] = {
    "healthy": Situation(lambda scene: scene.without(), None, ""),
    "backup dead": Situation(backup_dead, Kind.DIRECTOR_SILENT, "RelevoNotRedundant", "is stopped"),
    "split brain": Situation(
        lambda scene: scene.rewritten(1, lambda text: text.replace("virtual_router_id 51", "virtual_router_id 52")),
        Kind.TWO_MASTERS,
        "RelevoTwoMasters",
    ),
    "data plane hangs": Situation(plane_hangs, Kind.PLANE_FAILED, "RelevoPlaneFails"),
    "sorry server": Situation(
        lambda scene: scene.without("web-4", "web-5"),
        Kind.SERVICE_ON_SORRY_SERVER,
        "RelevoServiceDown",
    ),
    "half of the servers down": Situation(lambda scene: scene.without("web-4"), Kind.SERVERS_DOWN, "RelevoServersDown"),
    "mail stuck": Situation(mail_stuck, Kind.ALERTS_STUCK, "RelevoAlertsWait"),
    "reload rejected": Situation(
        lambda scene: scene.rewritten(0, lambda text: text + "\nvirtual_server 192.168.6.240 {"),
        Kind.RELOAD_REFUSED,
        "RelevoReloadRefused",
    ),
    "configurations differ": Situation(
        lambda scene: scene.rewritten(1, lambda text: text.replace("weight 2", "weight 3")),
        Kind.DIRECTORS_DIFFER,
    ),
    "connections missing": Situation(backup_without_connections, Kind.SYNC_INCOMPLETE, "RelevoNotRedundant"),
    "certificate expires": Situation(certificate_ends, Kind.CERTIFICATE_ENDS, "RelevoCertificateEnds"),
    "nothing configured": Situation(lambda scene: scene.rewritten(0, only_web), Kind.NOTHING_CONFIGURED, other="loses contact"),
    "adverts lost one way": Situation(adverts_lost_one_way, Kind.ADVERTS_CUT),
    "VIP conflict": Situation(lambda scene: printer_has(scene, "192.168.6.240"), Kind.TWO_MASTERS, "RelevoTwoMasters"),
    "node address conflict": Situation(lambda scene: printer_has(scene, scene.directors[0].address), Kind.ADDRESS_TAKEN),
    "notify_master fails": Situation(notify_master_fails, Kind.NOTIFY_FAILED),
    "check never runs": Situation(lambda scene: tracking(scene, "/usr/bin/no-such-killall"), Kind.CHECK_NOT_RUN),
    "weighted check fails": Situation(lambda scene: tracking(scene, "/bin/false"), Kind.TRACKER_FAILS),
    "MISC_CHECK never runs": Situation(
        lambda scene: scene.added(server="MISC_CHECK {\nmisc_path /no/check\n}"), Kind.CHECK_NOT_RUN
    ),
    "mails refused": Situation(lambda scene: alerts_refused(scene, 2525, "smtp_server 127.0.0.1 2525"), Kind.ALERTS_LOST),
    "webhook refused": Situation(lambda scene: alerts_refused(scene, 8080, "webhook http://127.0.0.1:8080/"), Kind.ALERTS_LOST),
    "web port in use": Situation(
        lambda scene: scene.rewritten(0, lambda text: text.replace("web {", "web {\nlisten 127.0.0.1 9090")), Kind.WEB_FAILS
    ),
    "disk full": Situation(disk_full, Kind.STATE_NOT_KEPT),
    "FIFO cannot be created": Situation(lambda scene: scene.added(global_defs="notify_fifo /no/events"), Kind.PIPE_FAILS),
    "route refused": Situation(
        lambda scene: scene.added(instance="virtual_routes {\n10.9.0.0/16 via 10.1.1.1 dev eth0 no_track\n}"), Kind.KERNEL_REFUSES
    ),
    "interface missing": Situation(
        lambda scene: scene.added(global_defs="dynamic_interfaces", instance="track_interface {\neth9\n}"),
        Kind.INSTANCE_FAULT,
        "RelevoNoMaster",  # this Prometheus scrapes only the first director
    ),
    "flapping": Situation(flapping, Kind.FLAPPING),
    "source unusable": Situation(
        lambda scene: scene.served(service_at(81, "192.168.6.4 80").replace("TCP\n", "TCP\ndiscover file /no/servers\n", 1)),
        Kind.SOURCE_UNUSABLE,
    ),
    "invalid reload time": Situation(odd_reload_time, Kind.NOT_IN_FORCE),
    "service down": Situation(
        lambda scene: scene.served(service_at(82, "192.168.6.4 82")), Kind.SERVICE_DOWN, "RelevoServiceDown"
    ),
    "errors in the file": Situation(lambda scene: scene.added(on_top="virtual_server 192.168.6.999 80 {\n}"), Kind.FILE_FAULTY),
    "no key for directors": Situation(
        lambda scene: scene.rewritten(0, lambda text: text.replace("directors.key", "no.key")),
        Kind.NOT_IN_FORCE,
        other="loses contact",
    ),
}


@contextmanager
def one_host_and_four_others(scene: Scene) -> Iterator[None]:
    """Stop a host that 500 virtual servers use, and cause four unrelated problems."""
    services = "".join(service_at(port, "192.168.6.4 80", "192.168.6.5 80") for port in range(1000, 1499))
    with ExitStack() as wrong:
        wrong.enter_context(scene.served(services))  # the example's own virtual server is the 500th
        wrong.enter_context(scene.added(global_defs="notify_fifo /no/events", server="MISC_CHECK {\nmisc_path /no/check\n}"))
        wrong.enter_context(tracking(scene, "/bin/false"))
        wrong.enter_context(mail_stuck(scene))
        wrong.enter_context(scene.without("web-5"))
        yield
