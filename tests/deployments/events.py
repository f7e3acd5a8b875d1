"""The ordinary events of a site. Each begins and ends with all nodes and servers working."""

from __future__ import annotations

from typing import Any, Final

from tests.deployments.observer import Observer
from tests.deployments.servers import Database, Haproxy
from tests.deployments.site import MASTER_DOWN_S, Site

SYNC_DELAY_S: Final = 5.0
"""The age from which a connection survives a crash. The kernel's sync daemon buffers its messages for up to 3 s."""
TRACKER_S: Final = 4.0
"""``interval`` times ``fall`` in the HAProxy example."""


def handover(site: Site) -> dict[str, Any]:
    """Return the effects of a planned change of the master. If it loses connections, it also loses requests in progress."""
    if site.lost_at_failover:
        return {"may_end": site.lost_at_failover, "detection_s": 0.0}
    return {}


def reload(site: Site, observer: Observer) -> None:
    """Change a setting of the instance and of every health check."""
    value = 1 + len(observer.steps) % 2
    site.set("vrrp_instance", "garp_master_repeat", value)
    site.set("virtual_server", "warmup", value)
    with observer.step("the nodes reload"):
        for node in site.nodes:
            node.daemon.file.write_text(node.text)
        site.on_all_nodes("reload")


def restart(site: Site, observer: Observer) -> None:
    master = site.master()
    with observer.step("the master stops", **handover(site)):
        master.daemon.stop()
    observer.open_sessions()
    with observer.step("the node starts again", **_return_of_node(site)):
        master.start()
        site.wait_for_election()


def planned_failover(site: Site, observer: Observer) -> None:
    master = site.master()
    with observer.step("planned failover", **handover(site)):
        master.command("failover", site.instance)
    observer.open_sessions()
    with observer.step("failback", **handover(site)):
        master.command("failover", "--back", site.instance)
        site.wait_for_election()


def node_crash(site: Site, observer: Observer) -> None:
    machine = site.master().machine
    is_server = machine.address in site.all_servers
    if not site.lost_at_failover:
        observer.wait_for_session_age(SYNC_DELAY_S)
    with observer.step(
        "the master crashes", detection_s=site.silence_s if is_server else MASTER_DOWN_S, may_end=site.lost_at_failover
    ):
        machine.power_off()
    if not is_server:
        observer.open_sessions()
    with observer.step("the node boots", **_return_of_node(site)):
        machine.power_on()
        site.wait_for_election()


def _return_of_node(site: Site) -> dict[str, Any]:
    return {"observe_s": MASTER_DOWN_S} if site.has("nopreempt") else handover(site)


def tracker_failure(site: Site, observer: Observer) -> None:
    (haproxy,) = (program for program in site.master().machine.programs if isinstance(program, Haproxy))
    with observer.step("HAProxy exits on the master", detection_s=TRACKER_S + 1, may_end=site.all_servers):
        haproxy.kill()
    observer.open_sessions()
    with observer.step("HAProxy starts again", **_return_of_node(site)):
        haproxy.start()
        site.wait_for_election()


def drain(site: Site, observer: Observer) -> None:
    server = site.servers[0]
    with observer.step("a server is drained"):
        site.on_all_nodes("server", "all", server.address, "drain")
    with observer.step("the drained server stops", may_end=[server.address]):
        server.kill()
    with observer.step("the drained server returns"):
        server.start()
        site.on_all_nodes("server", "all", server.address, "ready", "--wait")


def maintenance(site: Site, observer: Observer) -> None:
    server = site.servers[-1]
    with observer.step("a server enters maintenance", detection_s=0.0, relevo_ends=[server.address]):
        site.on_all_nodes("server", "all", server.address, "maint")
    with observer.step("the maintenance ends", detection_s=0.0):
        site.on_all_nodes("server", "all", server.address, "ready")


def server_failure(site: Site, observer: Observer) -> None:
    server = site.servers[-1]
    with observer.step("a server exits", detection_s=site.refusal_s, may_end=[server.address], observe_s=site.refusal_s):
        server.kill()
    with observer.step("the server starts again", observe_s=site.refusal_s):
        server.start()


def writer_drain(site: Site, observer: Observer) -> None:
    with observer.step("the writer is drained", can_serve=False):
        site.master().command("server", "all", site.writer.address, "drain", "--all-nodes")
    with observer.step("the writer is ready", detection_s=0.0):
        site.master().command("server", "all", site.writer.address, "ready", "--all-nodes")


def full_server(site: Site, observer: Observer) -> None:
    with observer.step("the writer is full", can_serve=False, observe_s=site.refusal_s + 1):
        site.writer.set_full(True)
    with observer.step("the writer has room again", detection_s=site.rise_s):
        site.writer.set_full(False)


def switchover(site: Site, observer: Observer) -> None:
    former = site.writer
    with observer.step("the databases change roles", detection_s=site.rise_s, relevo_ends=[former.address]):
        promote_replica(site)
        former.follow(site.writer)


def writer_crash(site: Site, observer: Observer) -> None:
    former = site.writer
    with observer.step("the writer crashes", detection_s=site.silence_s, relevo_ends=[former.address]):
        former.machine.power_off()
        promote_replica(site)
    observer.open_sessions()
    with observer.step("the former writer returns as a replica"):
        former.primary = site.writer
        former.machine.power_on()


def replica_of(site: Site) -> Database:
    (replica,) = (server for server in site.servers if server is not site.writer)
    return replica


def promote_replica(site: Site) -> None:
    site.writer = replica_of(site)
    site.writer.promote()
