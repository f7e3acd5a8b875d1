"""The VIP follows the primary of real Patroni and Redis clusters, as in the guide "A VIP for a local service"."""

from __future__ import annotations

import contextlib
import json
import statistics
import time

import pytest

from tests.conftest import program
from tests.interop.databases.servers import PASSWORD, Patroni, Redis, patroni_settings
from tests.netns.local_service_rig import LocalServiceSite, documented
from tests.support.daemon import LIMIT_S
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

ETCD = "192.0.2.50:2379"
SWITCHOVERS = 20


class LocalPatroni(Patroni):
    def settings(self):
        settings = patroni_settings(self, ETCD)
        settings["restapi"]["listen"] = "0.0.0.0:8008"
        return settings


class LocalRedis(Redis):
    def _command(self):
        return [*super()._command(), "--bind", "0.0.0.0"]


def start_servers(site, kind):
    servers = {}
    for node in site.nodes:
        primary = next(iter(servers.values()), None)
        servers[node] = site.enter_context(kind(node.address, primary=primary, inside=node.host.inside))
    return servers


def test_vip_follows_the_redis_primary_and_a_dead_replica_is_a_problem(tmp_path):
    with LocalServiceSite(tmp_path) as site:
        first, second = site.nodes
        servers = start_servers(site, LocalRedis)
        (password := tmp_path / "password").touch(0o600)
        password.write_text(PASSWORD)
        site.start(documented("REDIS_CHECK").replace("/etc/relevo/check.password", str(password)))
        site.wait_for_holder(first)
        for node in site.nodes:
            node.wait_for_problems()
        servers[first].kill()
        second.wait_for_problems(no_node_with_role="critical")
        servers[second].run("REPLICAOF NO ONE")
        site.wait_for_holder(second)
        second.wait_for_problems(peer_cannot_serve="warning")


def is_primary(server):
    with contextlib.suppress(Exception):  # it restarts during a switchover
        return server.run("SELECT pg_is_in_recovery()") == [[False]]
    return None


def await_streaming(replica, primary):
    """A replica that is left behind by two quick switchovers may never catch up, because the new primary has no slot for it."""

    def is_streaming():
        with contextlib.suppress(Exception):  # a former primary restarts
            return replica.run("SELECT status, sender_host FROM pg_stat_wal_receiver") == [["streaming", primary]]
        return False

    wait_until(is_streaming, LIMIT_S, lambda: replica.log.read_text()[-3000:])


def watch_switchover(site, servers, old, new):
    """Return the seconds from the promotion to the arrival of the VIP, and for which a replica has had the VIP."""
    promoted_at = replica_at = None
    on_replica_s = 0.0
    deadline = time.monotonic() + LIMIT_S
    while site.holders() != [new]:
        now = time.monotonic()
        assert now < deadline, new.log()
        if promoted_at is None and is_primary(servers[new]):
            promoted_at = now
        if old.has_vip() and is_primary(servers[old]) is False:
            replica_at = replica_at or now
            on_replica_s = time.monotonic() - replica_at
        time.sleep(0.01)
    assert is_primary(servers[new])
    return time.monotonic() - (promoted_at or time.monotonic()), on_replica_s


@pytest.mark.full
def test_vip_follows_patroni_through_its_switchovers(tmp_path, record_property):
    with LocalServiceSite(tmp_path, 3) as site:
        urls = [f"--{option}-client-urls=http://{ETCD}" for option in ("listen", "advertise")]
        site.client.start([program("etcd"), *urls], cwd=tmp_path)
        servers = start_servers(site, LocalPatroni)
        site.start(documented("path /primary"))
        old = site.wait_for_holder(site.nodes[0])
        times = []
        for number in range(SWITCHOVERS):
            for node in site.nodes:
                node.wait_for_problems()
            new = site.nodes[(number + 1) % len(site.nodes)]
            for replica in (node for node in site.nodes if node is not old):
                await_streaming(servers[replica], old.address)
            wait_until(
                lambda old=old, new=new: new.address in running_members(site, old), LIMIT_S, "the candidate has registered"
            )
            with servers[old].request_switchover(servers[new]):
                times.append(watch_switchover(site, servers, old, new))
            old = new
        delays, on_replicas = zip(*times, strict=True)
        figures = f"median {statistics.median(delays):.2f} s, maximum {max(delays):.2f} s; on a replica {max(on_replicas):.2f} s"
        record_property("from the promotion to the VIP", figures)
        assert sum(node.snapshot().vrrp.instances[0].became_master for node in site.nodes) == SWITCHOVERS + 1


def running_members(site, node):
    cluster = json.loads(site.client.run(program("curl"), "-s", "--noproxy", "*", f"http://{node.address}:8008/cluster"))
    return [
        member["name"] for member in cluster["members"] if member["state"] in ("running", "streaming") and not member.get("lag")
    ]
