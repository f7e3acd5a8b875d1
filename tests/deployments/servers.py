"""The server programs of the deployments. Each tells its clients the address of its machine."""

from __future__ import annotations

import contextlib
import os
import socket
import tempfile
import threading
from pathlib import Path
from typing import Final

from tests.deployments.machine import Machine
from tests.interop.databases import servers as databases
from tests.support.daemon import LIMIT_S
from tests.support.network import Host, Network, kill_group
from tests.support.waiting import wait_until

ESTABLISHED: Final = "01"
LISTEN: Final = "0A"


class Server:
    """A program that listens on a TCP port. It starts now, and whenever its machine boots."""

    def __init__(self, machine: Machine, port: int) -> None:
        self.machine = machine
        self.address = machine.address
        self.port = port
        self.directory = Path(tempfile.mkdtemp())
        machine.programs.append(self)
        self.start()

    @property
    def host(self) -> Host:
        """The network namespace of the program."""
        return self.machine.host

    def start(self) -> None:
        log = self.directory / "log"
        with log.open("a") as output:
            self._process = self.host.start(self._command(), cwd=self.directory, stdout=output, stderr=output)

        def listens() -> bool:
            assert self._process.poll() is None, log.read_text()
            return bool(self.peer_ports(LISTEN))

        wait_until(listens, LIMIT_S, f"{type(self).__name__} starts on {self.machine.name}")

    def kill(self) -> None:
        kill_group(self._process)

    def notify_readers(self) -> None:
        """Send a message to the clients that only read."""
        raise NotImplementedError

    def peer_ports(self, state: str = ESTABLISHED) -> set[int]:
        """Return the remote ports of the server's sockets."""
        with self.host.inside():
            rows = [line.split() for line in Path("/proc/thread-self/net/tcp").read_text().splitlines()]
        return {int(row[2][-4:], 16) for row in rows if row[1].endswith(f":{self.port:04X}") and row[3] == state}

    def _command(self) -> list[str]:
        raise NotImplementedError

    def _write(self, name: str, text: str) -> str:
        (self.directory / name).write_text(text)
        return str(self.directory / name)


class Nginx(Server):
    """Serves a page, a slow download, and a watch that is silent until ``notify_readers`` is called."""

    listen_options = ""
    listen_addresses: tuple[str, ...] = ("*",)

    def __init__(self, machine: Machine, port: int = 80) -> None:
        super().__init__(machine, port)
        os.truncate(self._write("download", ""), 1 << 30)
        self._watches: list[socket.socket] = []
        listener = socket.create_server(str(self.directory / "watch"), family=socket.AF_UNIX)
        threading.Thread(target=self._accept_watches, args=(listener,), daemon=True).start()

    def notify_readers(self) -> None:
        for watch in self._watches:
            with contextlib.suppress(OSError):  # its client has left
                watch.sendall(b"event\n")

    def _accept_watches(self, listener: socket.socket) -> None:
        while True:
            watch, _ = listener.accept()
            self._watches.append(watch)
            watch.sendall(b"HTTP/1.0 200 OK\r\n\r\n")

    def _command(self) -> list[str]:
        listen = " ".join(f"listen {address}:{self.port} {self.listen_options};" for address in self.listen_addresses)
        text = f"""
            daemon off; master_process off; pid {self.directory}/pid;
            events {{}}
            http {{
                access_log off; keepalive_requests 1000000; keepalive_timeout 1h; send_timeout 1h;
                server {{
                    {listen}
                    location = / {{ return 200 "{self.address} $remote_port"; }}
                    location = /download {{ root {self.directory}; limit_rate 32k; }}
                    location = /watch {{
                        proxy_pass http://unix:{self.directory}/watch; proxy_buffering off; proxy_read_timeout 1h;
                    }}
                }}
            }}"""
        return ["nginx", "-e", "stderr", "-c", self._write("nginx.conf", text)]


class DualStackNginx(Nginx):
    listen_addresses = ("*", "[::]")


class Container(Nginx):
    """nginx in its own network namespace, behind the rules of the option ``docker``. HAProxy stands for docker-proxy."""

    ADDRESS: Final = "172.17.0.2"

    def __init__(self, network: Network, machine: Machine, published: int, port: int) -> None:
        self._network = network
        self._published = published
        self._hosts: dict[int, Host] = {}  # by the boot of the machine
        super().__init__(machine, port)

    @property
    def host(self) -> Host:
        return self._hosts[self.machine.boots]

    def start(self) -> None:
        if self.machine.boots not in self._hosts:
            self._hosts[self.machine.boots] = self._network.add_host(f"{self.machine.name}-web-{self.machine.boots}")
            self.machine.host.add_veth("veth0", self.host, "eth0")
            self.machine.host.ip("link set veth0 master docker0")
            self.host.ip(f"address add {self.ADDRESS}/16 dev eth0", "route add default via 172.17.0.1")
        self._proxy = DockerProxy(self.machine, self._published, f"{self.ADDRESS}:{self.port}")
        self.machine.programs.remove(self._proxy)  # it starts and ends with the container
        super().start()

    def kill(self) -> None:
        self._proxy.kill()
        super().kill()


class DockerProxy(Server):
    def __init__(self, machine: Machine, port: int, target: str) -> None:
        self._target = target
        super().__init__(machine, port)

    def _command(self) -> list[str]:
        lines = ["global", "maxconn 200", "listen proxy", f"bind :{self.port}", f"server container {self._target}", ""]
        return ["haproxy", "-db", "-f", self._write("haproxy.cfg", "\n".join(lines))]


class Haproxy(Server):
    def __init__(self, machine: Machine, backends: list[Server]) -> None:
        self._backends = backends
        super().__init__(machine, 80)

    def _command(self) -> list[str]:
        lines = ["global", "maxconn 200", "listen web", "mode http", "bind :80", "monitor-uri /health"]
        lines += ["option prefer-last-server", "timeout connect 3s", "timeout client 1h", "timeout server 1h"]
        lines += [f"server {server.machine.name} {server.address}:{server.port}" for server in self._backends]
        return ["haproxy", "-db", "-f", self._write("haproxy.cfg", "\n".join((*lines, "")))]


class Knot(Server):
    """Listens on the machine's own address, and resolves example.com to it."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine, 53)

    def _command(self) -> list[str]:
        zone = self._write("zone", f"@ 60 SOA ns admin 1 60 60 60 60\n@ 60 NS ns.example.net.\n@ 60 A {self.address}\n")
        lines = ["server:", f"  listen: {self.address}@53", f"  rundir: {self.directory}", "  tcp-idle-timeout: 3600"]
        lines += [f"  {kind}-workers: 1" for kind in ("udp", "tcp", "background")]
        lines += ["database:", f"  storage: {self.directory}", "zone:", "  - domain: example.com", f"    file: {zone}", ""]
        return ["knotd", "-c", self._write("knot.conf", "\n".join(lines))]


class MailServer(Server):
    """aiosmtpd, which discards all mail. It runs in a thread, because a Python process is expensive in a user-mode kernel."""

    def __init__(self, machine: Machine, listen: str) -> None:
        self._listen = listen
        super().__init__(machine, 25)

    def start(self) -> None:
        from aiosmtpd.controller import Controller
        from aiosmtpd.handlers import Sink

        self._controller = Controller(Sink(), self._listen, self.port, server_hostname=self.address, ready_timeout=LIMIT_S)
        with self.machine.host.inside():
            self._controller.start()

    def kill(self) -> None:
        self._controller.stop()


class Database(Server):
    """Starts as a replica of ``primary``, or as a primary if that is ``None``."""

    kind: type[databases.Postgres | databases.Redis]

    def __init__(self, machine: Machine, primary: Database | None = None) -> None:
        self.primary = primary
        self.admin = None
        super().__init__(machine, self.kind.default_port)

    def start(self) -> None:
        source = self.primary.admin if self.primary else None
        self.admin = self.kind(self.address, primary=source, inside=self.machine.host.inside).__enter__()

    def kill(self) -> None:
        self.admin.__exit__()

    def promote(self) -> None:
        self.primary = None
        self.admin.promote()

    def follow(self, primary: Database) -> None:
        self.primary = primary
        self.admin.follow(primary.admin)

    def set_full(self, is_full: bool) -> None:
        """Lower the connection limit below the number of open sessions, or raise it again."""
        raise NotImplementedError


class Postgres(Database):
    kind = databases.Postgres

    def start(self) -> None:
        """Accept clients without a password, because several SCRAM logins per second overload a user-mode kernel."""
        super().start()
        (self.admin.data / "pg_hba.conf").write_text("local all,replication all trust\nhost all all all trust\n")
        self.admin.run("SELECT pg_reload_conf()")

    def notify_readers(self) -> None:
        self.admin.run("NOTIFY jobs")

    def set_full(self, is_full: bool) -> None:
        self.admin.run(f"ALTER DATABASE postgres CONNECTION LIMIT {0 if is_full else -1}")


class Redis(Database):
    kind = databases.Redis

    def start(self) -> None:
        super().start()
        self._console = socket.socket(socket.AF_UNIX)  # it stays open, because a full server refuses the administrator too
        self._console.settimeout(LIMIT_S)
        self._console.connect(str(self.admin.directory / "socket"))
        self._run(f"AUTH {databases.PASSWORD}")

    def notify_readers(self) -> None:
        self._run("PUBLISH jobs job")

    def set_full(self, is_full: bool) -> None:
        self._run(f"CONFIG SET maxclients {1 if is_full else 500}")

    def _run(self, command: str) -> None:
        self._console.sendall(f"{command}\r\n".encode())
        reply = self._console.recv(1000)
        assert reply.startswith((b"+", b":")), reply


class LocalRedis(Redis):
    """Runs on a node, and listens on all of its addresses."""

    def start(self) -> None:
        super().start()
        self._run(f"CONFIG SET bind 0.0.0.0 replica-announce-ip {self.address}")
