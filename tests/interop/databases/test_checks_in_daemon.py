"""Database checks in a running daemon, whose balancer process is in its sandbox."""

from __future__ import annotations

import contextlib
import os
import socket
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from relevo.errors import ControlError
from relevo.model import Endpoint
from tests.conftest import shell
from tests.interop.databases.servers import LIMIT_S, PASSWORD, USER, Galera, MariaDb, Postgres, Redis, resolving
from tests.interop.either_daemon import local_node
from tests.recordings import encodings
from tests.support.site import Node
from tests.support.waiting import wait_until
from tests.unit.probes.from_text import results

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]


class CheckingProxy:
    """A proxy on 127.0.0.9:4000."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.password_file = node.directory / "password"
        self.password_file.touch(0o600)
        self.password_file.write_text(PASSWORD)

    def configure(self, checks: dict[str, str]) -> None:
        """Write the file, from each server's check without its closing brace. A semicolon ends a line."""
        servers = "".join(f"real_server {server} {{;{check};}};}};" for server, check in checks.items())
        service = (
            f"virtual_server 127.0.0.9 4000 {{;protocol TCP;lb_algo rr;delay_loop 0.2;connect_timeout 30;rise 2;{servers}}};"
        )
        self.node.file.write_text(f"global_defs {{;data_plane proxy;}};{service}".replace(";", "\n"))

    def command(self, *words: str) -> str:
        done = self.node.command(*words)
        output = done.stdout + done.stderr
        assert "Usage:" not in output and "Traceback" not in output, output
        return output

    def await_results(self, *expected: str) -> None:
        """Wait until each server's result begins with the expected text, and only the passing servers receive connections."""

        def has_results() -> bool:
            with contextlib.suppress(ControlError, IndexError):
                servers = self.node.snapshot().balancer.services[0].servers
                return len(servers) == len(expected) and all(
                    server.checks[0].last_result.startswith(text) and server.gets_connections == (not server.checks[0].failures)
                    for server, text in zip(servers, expected, strict=True)
                )
            return False

        wait_until(has_results, LIMIT_S, str(expected))


@pytest.fixture
def daemon(lone_host: None) -> Iterator[CheckingProxy]:
    with tempfile.TemporaryDirectory(prefix="r-") as directory, local_node(Path(directory)) as node:
        running = CheckingProxy(node)
        running.configure({"127.0.0.1 9": "TCP_CHECK {"})
        node.start()
        running.await_results("connection refused")
        yield running


def test_reload_loads_the_libraries_and_passwords_and_no_output_has_a_secret(daemon: CheckingProxy) -> None:
    login = f"user {USER};role primary;password_file {daemon.password_file}"
    checks = {
        "127.0.0.1 5432": f'PGSQL_CHECK {{;{login};tls;query "SELECT now(), current_date, 1.5, gen_random_uuid()"',
        "127.0.0.1 3306": f'MYSQL_CHECK {{;{login};tls;query "SELECT now(), 1.5"',
        "127.0.0.1 6379": f"REDIS_CHECK {{;password {PASSWORD}",
        "127.0.0.1 1": rf'TCP_CHECK {{;connect_port 6379;send "LOGIN {PASSWORD}\r\nQUIT\r\n";expect welcome',  # Redis echoes it
        "127.0.0.1 2": f"HTTP_GET {{;url {{;path /;header X-Id {PASSWORD};body {PASSWORD};}}",
    }
    others = ("ok", "wrong reply", "connection refused")
    with Postgres(tls=True), MariaDb(tls=True), Redis():
        daemon.configure(checks)
        output = [daemon.command("plan"), daemon.command("reload")]
        daemon.await_results("primary", "primary", *others)
        daemon.password_file.write_text(f"{PASSWORD}-changed")
        output += [daemon.command("plan"), daemon.command("reload")]
        assert "login failed: password authentication failed" in output[-2]
        daemon.await_results("login failed", "login failed", *others)
        daemon.configure({server: check.replace(PASSWORD, f"{PASSWORD}2") for server, check in checks.items()})
        for line in ("plan", "plan --json", "status", "status --json", "events", "explain 127.0.0.1", "reload", "record -"):
            output.append(daemon.command(*line.split()))
    text = "".join(output) + daemon.node.log()
    assert not any(form in text.encode() for form in encodings(PASSWORD[:9].encode()))


@pytest.mark.alone
@pytest.mark.parametrize("keyword", ["PGSQL_CHECK", "MYSQL_CHECK"])
def test_1100_hung_servers_do_not_delay_the_check_of_another_service(daemon: CheckingProxy, keyword: str) -> None:
    check = f"{keyword} {{;user {USER};delay_loop 1;connect_timeout 5"
    daemon.configure({f"127.1.{number // 250}.{number % 250 + 1} {5000 + number % 10}": check for number in range(1100)})
    other = "virtual_server 127.0.0.9 4001 {;protocol TCP;delay_loop 1;real_server 127.0.0.1 6000 {;TCP_CHECK {;};};};"
    with daemon.node.file.open("a") as file:
        file.write(other.replace(";", "\n"))
    with contextlib.ExitStack() as stack, socket.create_server(("127.0.0.1", 6000)) as healthy:
        for port in range(5000, 5010):
            stack.enter_context(socket.create_server(("", port), backlog=4096))
        daemon.command("reload")
        healthy.settimeout(LIMIT_S)
        times: list[float] = []
        while not times or times[-1] < times[0] + 30:
            healthy.accept()[0].close()
            times.append(time.monotonic())
        assert len(times) - 1 >= 28
        daemon.await_results(*["timeout"] * 1100)


def test_galera_node_leaves_the_pool_while_desynced_or_donor_and_checks_abort_no_connection(
    daemon: CheckingProxy, tmp_path
) -> None:
    from pymysql import Connection

    def nodes_in_use() -> set[str]:
        names = set()
        for _ in range(6):
            with Connection(host="127.0.0.9", port=4000, user=USER, password=PASSWORD.encode(), ssl_disabled=True) as client:
                cursor = client.cursor()
                cursor.execute("SELECT @@wsrep_node_name")
                names.add(cursor.fetchone()[0])
        return names

    addresses = [f"10.9.0.{number}" for number in (1, 2, 3)]
    login = (f"user {USER}", f"password_file {daemon.password_file}", "role synced")
    options, prefix = ["--max-connect-errors=3", f"--wsrep-sst-donor={addresses[0]}"], resolving(tmp_path, *addresses)
    desynced, nodes = "unavailable: donor/desynced", []
    with contextlib.ExitStack() as stack:
        for address in addresses:
            shell(f"ip address add {address}/32 dev eth0")
            nodes.append(
                stack.enter_context(Galera(address, primary=nodes[0] if nodes else None, options=options, prefix=prefix))
            )
        first, second, third = nodes
        daemon.configure({f"{address} 3306": ";".join(("MYSQL_CHECK {", *login)) for address in addresses})
        daemon.command("reload")
        daemon.await_results("synced", "synced", "synced")
        second.run("SET GLOBAL wsrep_desync = ON")
        daemon.await_results("synced", desynced, "synced")
        assert nodes_in_use() == {first.address, third.address}
        second.run("SET GLOBAL wsrep_desync = OFF")

        third.stop()
        (third.data / "grastate.dat").unlink()  # it now needs a full state transfer
        with ThreadPoolExecutor() as pool, Connection(user="root", unix_socket=f"{first.directory}/socket") as blocker:
            blocker.cursor().execute("LOCK TABLES mysql.db WRITE")  # the donor waits for this lock
            joined = pool.submit(third.start)
            daemon.await_results(desynced, "synced", "")
            assert nodes_in_use() == {second.address}
        joined.result()
        daemon.await_results("synced", "synced", "synced")
        assert nodes_in_use() == set(addresses)

        counters = ("Aborted_connects", "Aborted_clients")
        before, descriptors = list(map(second.status, counters)), len(os.listdir("/proc/self/fd"))
        checked = results("MYSQL_CHECK", Endpoint(second.address, second.port), *login, times=10_000)
        assert {result.detail for result in checked} == {"synced"}
        assert list(map(second.status, counters)) == before
        assert len(os.listdir("/proc/self/fd")) <= descriptors
