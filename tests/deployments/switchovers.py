"""Compares Relevo with HAProxy in switchovers of PostgreSQL. HAProxy runs on the master, and serves the next port of the VIP."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from dataclasses import replace
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from statistics import median
from typing import Final, NamedTuple

from pg8000.native import DatabaseError, Error

from tests.deployments import events
from tests.deployments.clients import Activity, Client, Session, SessionKind
from tests.deployments.observer import NOTICE_LIMIT_S, Observer
from tests.deployments.protocols import Sql
from tests.deployments.servers import Database, Server
from tests.deployments.site import CHECK_TIMERS, DeploymentSite
from tests.support.clients import repeating
from tests.support.daemon import LIMIT_S
from tests.support.waiting import wait_until

SWITCHOVERS: Final = 20
INTERVAL_S: Final = 0.1
TWO_PRIMARIES_S: Final = 5.0
ROLE_PORT: Final = 8008
SESSIONS: Final = 3 * [SessionKind("transaction", Activity.READS, Sql.begin), SessionKind("reader", Activity.READS, Sql.listen)]
"""Neither end of these sessions sends anything."""


class StickyHaproxy(Server):
    """The stick table keeps all clients on one server while two pass. The timers are those of Relevo."""

    def __init__(self, site: DeploymentSite) -> None:
        self._site = site
        super().__init__(site.master().machine, 5433)

    def _command(self) -> list[str]:
        text = f"""
            global
                maxconn 200
            listen postgres
                bind :{self.port}
                timeout connect {CHECK_TIMERS["connect_timeout"]}s
                timeout check {CHECK_TIMERS["connect_timeout"]}s
                timeout client 1h
                timeout server 1h
                option redispatch
                option httpchk GET /
                stick-table type ip size 1
                stick on dst
                default-server check port {ROLE_PORT} on-marked-down shutdown-sessions rise 1 fall {CHECK_TIMERS["retry"] + 1}
                default-server inter {self._site.delay_loop_s}s fastinter {CHECK_TIMERS["delay_before_retry"]}s
        """
        text += "".join(f"server {each.machine.name} {each.address}:{each.port}\n" for each in self._site.servers)
        return ["haproxy", "-db", "-f", self._write("haproxy.cfg", text)]


class Console:
    """An administrator's session that stays open, because a user-mode kernel can start only a few per second."""

    def __init__(self, server: Database) -> None:
        self._server = server
        self._connection = server.admin.connect()

    def run(self, query: str) -> list[list[object]]:
        try:
            return self._connection.run(query)
        except (Error, OSError):  # the server has restarted
            self._connection = self._server.admin.connect()
            return self._connection.run(query)


def _report_role(server: Database) -> None:
    """HAProxy's own PostgreSQL check cannot see the role, so its recipes run a query behind an HTTP endpoint."""
    console = Console(server)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            with contextlib.suppress(Exception):  # without a response, the check fails
                self.send_response_only(200 if console.run("SHOW transaction_read_only") == [["off"]] else 503)
                self.end_headers()

    with server.machine.host.inside():
        endpoint = HTTPServer(("", ROLE_PORT), Handler)
    threading.Thread(target=endpoint.serve_forever, daemon=True).start()


class Write(NamedTuple):
    value: str
    server: str
    at: float


class Application:
    """Holds sessions without timeouts. One more session writes all the time, and is replaced when it ends."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.writes: list[Write] = []
        self.sessions: list[Session] = []
        self.outages_s: dict[bool, list[float]] = {False: [], True: []}
        self.delays_s: list[float] = []
        self._connection: Sql | None = None
        self._values = (f"{client.name} {number}" for number in itertools.count())

    def write(self) -> None:
        sock = self._connection.sock if self._connection else self.client.send_syn()
        try:
            self._connection = self._connection or Sql(sock)
            self._connection.insert(value := next(self._values))
            self.writes.append(Write(value, self._connection.server, time.monotonic()))
        except DatabaseError:  # the server is read-only
            return
        except Exception:
            sock.close()
            self._connection = None

    def writes_to(self, server: Database) -> bool:
        return bool(self.writes) and self.writes[-1].server == server.address

    def has_left(self, server: Console, *, is_reachable: bool) -> bool:
        """Whether no client is waiting and, if the server is reachable, it has no session. Its locks end with the sessions."""
        if not all(session.has_ended for session in self.sessions):
            return False
        if not is_reachable:
            return True
        ports = {session.connection.port_at_server for session in self.sessions}
        return ports.isdisjoint(port for (port,) in server.run("SELECT client_port FROM pg_stat_activity"))

    def record_switchover(self, former: Database, left_at: float, *, crashes: bool) -> None:
        last = max(index for index, write in enumerate(self.writes) if write.server == former.address)
        resumed_at = self.writes[last + 1].at
        self.outages_s[crashes].append(resumed_at - self.writes[last].at)
        self.delays_s.append(max(0.0, left_at - resumed_at))

    def summary(self, stored: set[str]) -> str:
        lost = sum(write.value not in stored for write in self.writes)
        planned, crash = (f"{median(times):.1f} s, {max(times):.1f} s" for times in self.outages_s.values())
        return (
            f"{self.client.name}: {lost} of {len(self.writes)} writes lost; old sessions remain for {max(self.delays_s):.1f} s; "
            f"without service (median, maximum): planned {planned}; crash {crash}"
        )


def compared_switchovers(site: DeploymentSite, observer: Observer) -> None:
    """The writer alternately becomes read-only, and loses its link to return as a second primary. It never closes a session."""
    observer.close_sessions()
    client = site.clients[0]
    site.nodes.pop().stop()  # HAProxy has no peer either
    site.delay_loop_s = 2
    site.set("virtual_server", "delay_loop", site.delay_loop_s)
    events.reload(site, observer)
    site.writer.admin.run("CREATE TABLE writes (value text); GRANT ALL ON writes TO PUBLIC")
    for server in site.servers:
        _report_role(server)
    relevo = Application(replace(client, name="Relevo"))
    haproxy = Application(replace(client, name="HAProxy", service=(site.vip, StickyHaproxy(site).port)))
    with repeating(relevo.write, INTERVAL_S), repeating(haproxy.write, INTERVAL_S):
        for number in range(SWITCHOVERS):
            _switch_over(site, observer, [relevo, haproxy], crashes=number % 2 == 1)
    stored = {value for (value,) in site.writer.admin.run("SELECT value FROM writes")}
    observer.timeline += [relevo.summary(stored), haproxy.summary(stored)]
    assert max(relevo.delays_s) <= NOTICE_LIMIT_S
    assert {write.value for write in relevo.writes} <= stored


def _switch_over(site: DeploymentSite, observer: Observer, applications: list[Application], *, crashes: bool) -> None:
    former, successor = site.writer, events.replica_of(site)
    for each in applications:
        wait_until(partial(each.writes_to, former), LIMIT_S, f"{each.client.name} uses the writer")
        each.sessions = [Session(kind, Sql(each.client.send_syn())) for kind in SESSIONS]
    console = Console(former)
    port = former.machine.ports()["back"]
    if crashes:
        site.switch.ip(f"link set {port} nomaster")
    else:
        console.run("ALTER SYSTEM SET default_transaction_read_only = on")
        console.run("SELECT pg_reload_conf()")
    ((position,),) = console.run("SELECT pg_current_wal_flush_lsn()::text")
    has_all_data = f"SELECT pg_last_wal_receive_lsn() >= '{position}'"
    wait_until(lambda: successor.admin.run(has_all_data) == [[True]], LIMIT_S, "the replica has all writes")
    events.promote_replica(site)
    left_at: dict[Application, float] = {}

    def have_moved() -> bool:
        for each in applications:
            if each not in left_at and each.has_left(console, is_reachable=not crashes):
                left_at[each] = time.monotonic()
        return all(each in left_at and each.writes_to(successor) for each in applications)

    def describe() -> str:
        states = [
            (each.writes[-1], [session.kind.name for session in each.sessions if not session.has_ended]) for each in applications
        ]
        return f"the clients have moved, and the former writer has no session; last writes and waiting clients: {states}"

    wait_until(have_moved, LIMIT_S, describe, interval_s=INTERVAL_S)
    for each in applications:
        each.record_switchover(former, left_at[each], crashes=crashes)
    if crashes:
        with observer.step("the former writer returns as a primary", observe_s=TWO_PRIMARIES_S):
            site.switch.ip(f"link set {port} master back")
        for each in applications:
            with each.client.send_syn() as sock:
                assert Sql(sock).server == successor.address, f"{each.client.name} uses the former writer"
    else:
        assert console.run("SELECT * FROM pg_locks WHERE locktype = 'advisory'") == []
    with observer.step("the former writer becomes a replica", observe_s=site.refusal_s + 1):
        former.follow(successor)
    for each in applications:
        for session in each.sessions:  # not earlier, because that would end the server's session too
            session.close()
