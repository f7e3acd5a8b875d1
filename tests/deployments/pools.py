"""Routine work on PostgreSQL that interrupts the health checks, while an application holds a pool of sessions."""

from __future__ import annotations

import contextlib
import itertools
import json
import subprocess
import urllib.request
from typing import Final

from relevo.model.problem_kinds import Level
from relevo.observe.health import health_of
from tests.deployments import events
from tests.deployments.deployments import BUSY, IDLE
from tests.deployments.observer import Observer
from tests.deployments.site import DeploymentSite
from tests.interop.databases.servers import PASSWORD, PgBouncer, patroni_settings
from tests.support.daemon import LIMIT_S
from tests.support.waiting import wait_until
from tests.unit.docs.code_blocks import database_services

POOL_SIZE: Final = 20


def large_pool(site: DeploymentSite, observer: Observer) -> None:
    """Enlarge the pool for the following events."""
    site.sessions = list(itertools.islice(itertools.cycle([*site.sessions, IDLE]), POOL_SIZE))


def password_rotation(site: DeploymentSite, observer: Observer) -> None:
    """The check has its own account, whose password changes in the database before it changes on the nodes."""
    site.writer.admin.run(f"CREATE USER relevo PASSWORD '{PASSWORD}'")
    for server in site.servers:
        server.admin.prepend_access_rule("host all relevo all scram-sha-256")
    site.replace("user monitor", "user relevo")
    events.reload(site, observer)
    with observer.step("the check's password is rotated"):
        site.writer.admin.run("ALTER USER relevo PASSWORD 'another'")
        _await_critical_problem(site)
        site.write_secret("password", "another")
        site.on_all_nodes("reload")


def pgbouncer_pause(site: DeploymentSite, observer: Observer) -> None:
    poolers = {
        server: PgBouncer(server.address, primary=server.admin, inside=server.machine.host.inside).__enter__()
        for server in site.servers
    }
    for server, pooler in poolers.items():
        site.replace(f"real_server {server.address} {server.port}", f"real_server {server.address} {pooler.port}")
    _reconfigure(site, observer, "the service moves to PgBouncer")
    site.sessions = POOL_SIZE // 4 * [BUSY, IDLE, IDLE, IDLE]  # PAUSE would wait for an open transaction
    observer.open_sessions()
    with observer.step("PgBouncer pauses and resumes", detection_s=site.rise_s):
        poolers[site.writer].run("PAUSE")
        _await_critical_problem(site)
        poolers[site.writer].run("RESUME")


def patroni_restart(site: DeploymentSite, observer: Observer) -> None:
    """Patroni adopts the running writer in maintenance mode, in which it leaves PostgreSQL running at its exit."""
    host, database = site.writer.machine.host, site.writer.admin
    host.start(["etcd"], cwd=site.directory, stderr=subprocess.DEVNULL)
    settings = patroni_settings(database, "127.0.0.1:2379")
    settings["bootstrap"]["dcs"] = {"pause": True}
    del settings["postgresql"]["pg_hba"]
    (database.directory / "patroni.yml").write_text(json.dumps(settings))

    def reports_primary() -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with host.inside(), contextlib.suppress(OSError), opener.open(f"http://{database.address}:8008/primary", timeout=LIMIT_S):
            return True
        return False

    def start() -> subprocess.Popen[bytes]:
        process = database.spawn("patroni", "patroni.yml")
        wait_until(reports_primary, LIMIT_S, "Patroni is the leader", interval_s=0.5)
        return process

    patroni = start()
    text, example = site.nodes[0].text, database_services("HTTP_GET")
    site.replace(text[text.index("PGSQL_CHECK") :], example[example.index("HTTP_GET") :])
    _reconfigure(site, observer, "the nodes check Patroni")
    observer.open_sessions()
    with observer.step("Patroni restarts", detection_s=site.rise_s):
        patroni.terminate()
        patroni.wait(LIMIT_S)
        _await_critical_problem(site)
        start()


def _reconfigure(site: DeploymentSite, observer: Observer, name: str) -> None:
    observer.close_sessions()
    with observer.step(name, detection_s=site.rise_s):
        site.reload()


def _await_critical_problem(site: DeploymentSite) -> None:
    """Let an interruption last until the checks of all nodes have noticed it."""

    def is_reported() -> bool:
        states = (health_of(node.snapshot()) for node in site.nodes)
        return all(any(problem.level is Level.CRITICAL for problem in state.problems) for state in states)

    wait_until(is_reported, LIMIT_S, "the nodes report the writer", interval_s=1.0)
