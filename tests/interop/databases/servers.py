"""Real database and OpenLDAP servers with temporary data. Each database accepts ``USER`` with ``PASSWORD`` over TCP.

    with Postgres("10.0.0.1") as primary, Postgres("10.0.0.2", primary=primary) as replica:
        primary.kill()
        replica.promote()

A server runs in the caller's network namespace, or in that of ``inside`` or ``prefix``. ``run`` works from any namespace, because
it uses a Unix socket.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Self

import pytest

from relevo.host.network.listening_ports import has_listener
from relevo.model import Endpoint, Protocol
from tests.conftest import PATH, program
from tests.support.waiting import wait_until
from tests.unit.probes.certificates import self_signed

USER, PASSWORD = "monitor", "Zq7-k9Xw-ñ4Tv"
NOBODY: Final = 65534
"""The servers run as this user, because PostgreSQL refuses to run as root."""
LIMIT_S: Final = 180.0
GALERA_PROVIDER: Final = "/usr/lib/galera/libgalera_smm.so"


def resolving(directory: Path, *addresses: str) -> list[str]:
    """Return a ``prefix`` with which the addresses have names. MariaDB bans no client while the lookup of its name fails."""
    (directory / "hosts").write_text("".join(f"{address} host{number}\n" for number, address in enumerate(addresses)))
    return [program("unshare"), "--mount", "sh", "-c", f'mount --bind {directory}/hosts /etc/hosts && exec "$@"', "sh"]


class Server:
    """With ``tls``, the server has a self-signed ``certificate`` for the name localhost."""

    default_port: int
    keyword: str
    ping: str = "SELECT 1"
    stop_signal = signal.SIGTERM

    def __init__(
        self,
        address: str = "127.0.0.1",
        port: int = 0,
        *,
        primary: Server | None = None,
        tls: bool = False,
        options: Sequence[str] = (),
        prefix: Sequence[str] = (),
        inside: Callable[[], contextlib.AbstractContextManager[Any]] = contextlib.nullcontext,
    ) -> None:
        self.address, self.port, self.primary, self.tls = address, port or self.default_port, primary, tls
        self._options, self._prefix, self._inside = options, prefix, inside
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.directory = Path(tempfile.mkdtemp(prefix="r-db-"))
        self.data, self.log = self.directory / "data", self.directory / "log"
        with contextlib.ExitStack() as on_error:
            on_error.push(self)
            self.certificate, self.key = self_signed(self.directory) if self.tls else ("", "")
            try:
                for path in (self.directory, *self.directory.iterdir()):
                    os.chown(path, NOBODY, NOBODY)
            except OSError:
                pytest.skip("database servers need root, to run as another user")
            self._create()
            on_error.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.directory)

    def start(self) -> None:
        """Start the server, and wait until it accepts commands."""
        process = self._process = self.spawn(*self._command(), *self._options)

        def is_ready() -> bool:
            assert process.poll() is None, self.log.read_text()
            with contextlib.suppress(Exception):
                return bool(self.run(self.ping))
            return False

        wait_until(is_ready, LIMIT_S, f"{type(self).__name__} starts")

    def stop(self) -> None:
        self._end(self.stop_signal)

    def kill(self) -> None:
        """End the server as in a crash."""
        self._end(signal.SIGKILL)

    def send_signal(self, number: int) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def run(self, command: str) -> Any:
        """Run a command as the administrator; return its rows, or Redis's text."""
        raise NotImplementedError

    def _create(self) -> None:
        self.start()

    def _command(self) -> list[str]:
        raise NotImplementedError

    def _end(self, number: int) -> None:
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait(LIMIT_S)

    def spawn(self, *argv: str) -> subprocess.Popen[bytes]:
        user = [program("setpriv"), f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        with self._inside(), self.log.open("a") as log:
            return subprocess.Popen([*self._prefix, *user, *argv], cwd=self.directory, env={"PATH": PATH}, stdout=log, stderr=log)

    def _call(self, *argv: str) -> None:
        assert self.spawn(*argv).wait(LIMIT_S) == 0, self.log.read_text()


class Postgres(Server):
    default_port, keyword, stop_signal = 5432, "PGSQL_CHECK", signal.SIGINT

    def run(self, command: str) -> Any:
        with self.connect() as connection:
            return connection.run(command)

    def connect(self) -> Any:
        from pg8000.native import Connection

        return Connection("postgres", unix_sock=f"{self.directory}/.s.PGSQL.{self.port}", ssl_context=False)

    def kill(self) -> None:
        self._end(signal.SIGQUIT)  # SIGKILL would leave its child processes and shared memory behind

    def promote(self) -> None:
        assert self.run("SELECT pg_promote()") == [[True]]

    def prepend_access_rule(self, rule: str) -> None:
        """Add a first line to pg_hba.conf, and reload it."""
        rules = self.data / "pg_hba.conf"
        rules.write_text(f"{rule}\n{rules.read_text()}")
        self.run("SELECT pg_reload_conf()")

    def follow(self, primary: Server) -> None:
        """Discard the data, and restart as a replica. Replication uses the primary's Unix socket."""
        self.kill()
        shutil.rmtree(self.data, ignore_errors=True)
        source = f"host={primary.directory} port={primary.port} user=postgres"
        self._call(self._program("pg_basebackup"), "-d", source, "-D", str(self.data), "-R", "--no-sync", "--checkpoint=fast")
        self.start()

    def _create(self) -> None:
        if self.primary:
            self.follow(self.primary)
            return
        self._call(self._program("initdb"), "-U", "postgres", "-E", "UTF8", "--no-sync", "--wal-segsize=1", str(self.data))
        (self.data / "pg_hba.conf").write_text("local all,replication all trust\nhost all all all scram-sha-256\n")
        self.start()
        self.run(f"CREATE USER {USER} PASSWORD '{PASSWORD}'; GRANT ALL ON SCHEMA public TO {USER}")

    def _command(self) -> list[str]:
        listen = ["-h", self.address, "-p", str(self.port), "-k", str(self.directory)]
        tls = ["--ssl=on", f"--ssl_cert_file={self.certificate}", f"--ssl_key_file={self.key}"] if self.tls else []
        # The checkpoint of a base backup would remove the WAL segments that a replica has not yet received.
        tuning = ["--fsync=off", "--shared_buffers=8MB", "--wal_keep_size=64MB"]
        return [self._program("postgres"), "-D", str(self.data), *tuning, *listen, *tls]

    def _program(self, name: str) -> str:
        return program(name, ":".join((*glob.glob("/usr/lib/postgresql/*/bin"), PATH)))


def patroni_settings(server: Postgres, etcd: str) -> dict[str, Any]:
    return {
        "scope": "guide",
        "name": server.address,
        "etcd3": {"host": etcd},
        "watchdog": {"mode": "off"},
        "restapi": dict.fromkeys(("listen", "connect_address"), f"{server.address}:8008"),
        "bootstrap": {"dcs": {"loop_wait": 1}, "initdb": ["no-sync"]},
        "postgresql": {
            **dict.fromkeys(("listen", "connect_address"), f"{server.address}:{server.port}"),
            "data_dir": str(server.data),
            "bin_dir": str(Path(server._program("postgres")).parent),
            "pgpass": f"{server.directory}/pgpass",
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "parameters": {"unix_socket_directories": str(server.directory), "fsync": "off"},
            "pg_hba": ["local all all trust", "host all,replication all all trust"],
            "basebackup": {"checkpoint": "fast"},
        },
    }


class Patroni(Postgres):
    def settings(self) -> dict[str, Any]:
        raise NotImplementedError

    def kill(self) -> None:
        self.stop()  # otherwise its PostgreSQL would keep running

    def _create(self) -> None:
        self.start()

    def _command(self) -> list[str]:
        (file := self.directory / "patroni.yml").write_text(json.dumps(self.settings()))
        return [program("patroni"), str(file)]

    def request_switchover(self, candidate: Patroni) -> subprocess.Popen[bytes]:
        return self.spawn(program("patronictl"), "-c", "patroni.yml", "switchover", "--candidate", candidate.address, "--force")


class PgBouncer(Server):
    """A pooler in transaction mode for the database postgres of ``primary``. ``run`` uses its admin console."""

    default_port, keyword, ping = 6432, "PGSQL_CHECK", "SHOW VERSION"
    authentication = "auth_type = scram-sha-256"

    def run(self, command: str) -> Any:
        from pg8000.native import Connection

        path = f"{self.directory}/.s.PGSQL.{self.port}"
        with Connection(USER, password=PASSWORD, database="pgbouncer", unix_sock=path, ssl_context=False) as connection:
            return connection.run(command)

    def _command(self) -> list[str]:
        assert self.primary is not None
        (self.directory / "users").write_text(f'"{USER}" "{PASSWORD}"\n')
        tls = f"client_tls_sslmode = allow\nclient_tls_cert_file = {self.certificate}\nclient_tls_key_file = {self.key}\n"
        (self.directory / "pgbouncer.ini").write_text(
            f"[databases]\npostgres = host={self.primary.address} port={self.primary.port}\n"
            f"[pgbouncer]\nlisten_addr = {self.address}\nlisten_port = {self.port}\nunix_socket_dir = {self.directory}\n"
            f"{self.authentication}\nauth_file = users\nadmin_users = {USER}\npool_mode = transaction\n{tls if self.tls else ''}"
        )
        return [program("pgbouncer"), "pgbouncer.ini"]


class MariaDb(Server):
    default_port, keyword = 3306, "MYSQL_CHECK"
    _SMALL = ("--innodb-buffer-pool-size=16M", "--innodb-log-file-size=8M", "--innodb-use-native-aio=0")

    def run(self, command: str) -> Any:
        from pymysql import Connection

        with Connection(user="root", unix_socket=f"{self.directory}/socket", ssl_disabled=True, autocommit=True) as connection:
            cursor = connection.cursor()
            cursor.execute(command)
            return cursor.fetchall()

    def status(self, name: str) -> str:
        return self.run(f"SHOW GLOBAL STATUS LIKE '{name}'")[0][1]

    def _create(self) -> None:
        options = ("--auth-root-authentication-method=normal", "--skip-test-db", "--force", *self._SMALL)
        self._call(program("mariadb-install-db"), "--no-defaults", f"--datadir={self.data}", *options)
        self.start()
        self.run(f"CREATE USER IF NOT EXISTS {USER} IDENTIFIED BY '{PASSWORD}'")

    def _command(self) -> list[str]:
        listen = [f"--bind-address={self.address}", f"--port={self.port}", f"--socket={self.directory}/socket"]
        tls = [f"--ssl-cert={self.certificate}", f"--ssl-key={self.key}"] if self.tls else []
        return [program("mariadbd"), "--no-defaults", f"--datadir={self.data}", *self._SMALL, *listen, *tls]


class Galera(MariaDb):
    """A node that joins the cluster of ``primary``, or starts a new one."""

    def start(self) -> None:
        from pymysql import OperationalError

        def is_synced() -> bool:
            with contextlib.suppress(OperationalError):  # a joining node closes its clients' connections
                return self.status("wsrep_local_state_comment") == "Synced"
            return False

        super().start()
        wait_until(is_synced, LIMIT_S, "the Galera node is synced")

    def _command(self) -> list[str]:
        return [
            *super()._command(),
            *("--wsrep-on=ON", f"--wsrep-provider={GALERA_PROVIDER}", "--binlog-format=ROW", "--wsrep-sst-method=rsync"),
            f"--wsrep-cluster-address=gcomm://{self.primary.address if self.primary else ''}",
            f"--wsrep-node-address={self.address}",
            f"--wsrep-node-name={self.address}",
            f"--wsrep-provider-options=gcache.size=8M;gmcast.listen_addr=tcp://{self.address}:4567",
        ]


class Redis(Server):
    """With ``tls``, the port above ``port`` uses TLS. A restarted server is an empty primary."""

    default_port, keyword, ping = 6379, "REDIS_CHECK", "PING"

    def run(self, command: str) -> Any:
        argv = [program("redis-cli"), "-e", "-s", f"{self.directory}/socket", "-a", PASSWORD, *command.split()]
        return subprocess.run(argv, check=True, capture_output=True, text=True, timeout=LIMIT_S).stdout.strip()

    def promote(self) -> None:
        self.run("REPLICAOF NO ONE")

    def follow(self, primary: Server) -> None:
        self.run(f"REPLICAOF {primary.address} {primary.port}")
        wait_until(lambda: "master_link_status:up" in self.run("INFO replication"), LIMIT_S, "the replica is synced")

    def _create(self) -> None:
        self.start()
        if self.primary:
            self.follow(self.primary)

    def _command(self) -> list[str]:
        (self.directory / "dump.rdb").unlink(missing_ok=True)
        line = f"--bind {self.address} --port {self.port} --unixsocket {self.directory}/socket --repl-diskless-sync-delay 0"
        line += f" --requirepass {PASSWORD} --masterauth {PASSWORD} --user {USER} on >{PASSWORD} +ping +info"
        if self.tls:
            line += f" --tls-port {self.port + 1} --tls-auth-clients no"
            line += f" --tls-cert-file {self.certificate} --tls-key-file {self.key}"
        return [program("redis-server"), *line.split(), "--save", ""]


class OpenLdap(Server):
    """A server without a directory. ``options`` are lines of slapd.conf. With ``tls``, it also listens on port 636."""

    default_port, keyword = 389, "TCP_CHECK"

    def start(self) -> None:
        (self.directory / "slapd.conf").write_text("\n".join(self._settings()) + "\n")
        urls = f"ldap://{self.address}:{self.port}" + (f" ldaps://{self.address}" if self.tls else "")
        process = self._process = self.spawn(program("slapd"), "-f", "slapd.conf", "-h", urls, "-d", "stats")

        def is_listening() -> bool:  # slapd logs its start before it listens
            assert process.poll() is None, self.log.read_text()
            with self._inside():
                return all(has_listener(Protocol.TCP, Endpoint(self.address, port)) for port in ports)

        ports = (self.port, 636) if self.tls else (self.port,)
        wait_until(is_listening, LIMIT_S, "slapd starts")

    def _settings(self) -> list[str]:
        tls = [f"TLSCertificateFile {self.certificate}", f"TLSCertificateKeyFile {self.key}"] if self.tls else []
        return [*tls, *self._options]
