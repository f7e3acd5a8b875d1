"""The ordinary events of a site. Each begins and ends with all nodes and servers working."""

from __future__ import annotations

from typing import Any, Final

from relevo.daemon.balancer.worker import RECONCILE_INTERVAL_S
from tests.deployments.bystanders.traffic_control import TcUser, forms
from tests.deployments.observer import Observer
from tests.deployments.rules import Disturbance
from tests.deployments.servers import Database, Haproxy
from tests.deployments.site import MASTER_DOWN_S, DeploymentSite
from tests.support.daemon import LIMIT_S

SYNC_DELAY_S: Final = 5.0
"""The age from which a connection survives a crash. The kernel's sync daemon buffers its messages for up to 3 s."""
TRACKER_S: Final = 4.0
"""``interval`` times ``fall`` in the HAProxy example."""


def handover(site: DeploymentSite) -> dict[str, Any]:
    """Return the effects of a planned change of the master. If it loses connections, it also loses requests in progress."""
    effects: dict[str, Any] = {"disturbances": _takeover_disturbances(site)}
    if site.lost_at_failover:
        effects.update(may_end=site.lost_at_failover, detection_s=0.0)
    elif site.loses_opening_connections:
        effects.update(detection_s=0.0)
    return effects


def _takeover_disturbances(site: DeploymentSite) -> list[Disturbance]:
    """The former master still routes the packets for its own MAC address, but not those for a virtual one."""
    disturbances = []
    if site.has("use_vmac"):
        disturbances.append(Disturbance.GATEWAY_OUTAGE)
    if site.has("directors"):
        disturbances.append(Disturbance.WIDE_RESET_FILTER)
    return disturbances


def reload(site: DeploymentSite, observer: Observer) -> None:
    """Change a setting of the instance and of every health check."""
    value = 1 + len(observer.steps) % 2
    site.set("vrrp_instance", "garp_master_repeat", value)
    site.set("virtual_server", "warmup", value)
    with observer.step("the nodes reload"):
        site.reload()


def restart(site: DeploymentSite, observer: Observer) -> None:
    master = site.master()
    with observer.step("the master stops", **handover(site)):
        master.stop()
    observer.open_sessions()
    with observer.step("the node starts again", **_return_of_node(site)):
        master.start()
        site.wait_for_election()


def planned_failover(site: DeploymentSite, observer: Observer) -> None:
    master = site.master()
    with observer.step("planned failover", **handover(site)):
        master.run("failover", site.instance)
    observer.open_sessions()
    with observer.step("failback", **handover(site)):
        master.run("failover", "--back", site.instance)
        site.wait_for_election()


def node_crash(site: DeploymentSite, observer: Observer) -> None:
    machine = site.master().machine
    is_server = machine.address in site.all_servers
    if not site.lost_at_failover:
        observer.wait_for_session_age(SYNC_DELAY_S)
    with observer.step(
        "the master crashes",
        detection_s=site.silence_s if is_server else MASTER_DOWN_S,
        may_end=[machine.address, *site.lost_at_failover],
        disturbances=[Disturbance.GATEWAY_OUTAGE],
    ):
        machine.power_off()
    if not is_server:
        observer.open_sessions()
    with observer.step("the node boots", **_return_of_node(site)):
        machine.power_on()
        site.wait_for_election()


def backup_restart(site: DeploymentSite, observer: Observer) -> None:
    """Both a stop and the start after a kill remove what the daemon has left on the host."""
    backup = next(node for node in site.nodes if node is not site.master())
    with observer.step("the backup stops"):
        backup.run("stop")
        backup.process.wait(LIMIT_S)
    with observer.step("the backup starts again"):
        backup.start()
        site.wait_for_election()
    with observer.step("the backup's daemon is killed, and starts again"):
        backup.kill()
        backup.start()
        site.wait_for_election()


def tc_changes(site: DeploymentSite, observer: Observer) -> None:
    """The other user of tc leaves, and installs each of its forms while the daemons run. Its original form is the last."""
    users = [bystander for bystander in site.bystanders if isinstance(bystander, TcUser)]
    original = users[0].form
    with observer.step("the other user of tc leaves", observe_s=RECONCILE_INTERVAL_S + 1):
        for user in users:
            user.change_to("")
    for form in sorted(forms(), key=lambda each: each == original):
        with observer.step(f"the other user of tc installs {forms()[form].name}"):
            for user in users:
                user.change_to(form)


def _return_of_node(site: DeploymentSite) -> dict[str, Any]:
    return {"observe_s": MASTER_DOWN_S} if site.has("nopreempt") else handover(site)


def tracker_failure(site: DeploymentSite, observer: Observer) -> None:
    (haproxy,) = (program for program in site.master().machine.programs if isinstance(program, Haproxy))
    with observer.step("HAProxy exits on the master", detection_s=TRACKER_S + 1, may_end=site.all_servers):
        haproxy.kill()
    observer.open_sessions()
    with observer.step("HAProxy starts again", **_return_of_node(site)):
        haproxy.start()
        site.wait_for_election()


def drain(site: DeploymentSite, observer: Observer) -> None:
    server = site.servers[0]
    disturbances = [Disturbance.IPVS_SYSCTLS] if site.has("persistence_timeout") else []
    with observer.step("a server is drained", disturbances=disturbances):
        site.on_all_nodes("server", "all", server.address, "drain")
    with observer.step("the drained server stops", may_end=[server.address], disturbances=disturbances):
        server.kill()
    with observer.step("the drained server returns", disturbances=disturbances):
        server.start()
        site.on_all_nodes("server", "all", server.address, "ready", "--wait")


def maintenance(site: DeploymentSite, observer: Observer) -> None:
    server = site.servers[-1]
    with observer.step(
        "a server enters maintenance", detection_s=0.0, relevo_ends=[server.address], disturbances=[Disturbance.IPVS_SYSCTLS]
    ):
        site.on_all_nodes("server", "all", server.address, "maint")
    with observer.step("the maintenance ends", detection_s=0.0):
        site.on_all_nodes("server", "all", server.address, "ready")


def server_failure(site: DeploymentSite, observer: Observer) -> None:
    server = site.servers[-1]
    with observer.step("a server exits", detection_s=site.refusal_s, may_end=[server.address], observe_s=site.refusal_s):
        server.kill()
    with observer.step("the server starts again", observe_s=site.refusal_s):
        server.start()


def writer_drain(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the writer is drained", can_serve=False):
        site.master().run("server", "all", site.writer.address, "drain", "--all-nodes")
    with observer.step("the writer is ready", detection_s=0.0):
        site.master().run("server", "all", site.writer.address, "ready", "--all-nodes")


def full_server(site: DeploymentSite, observer: Observer) -> None:
    with observer.step("the writer is full", can_serve=False, observe_s=site.refusal_s + 1):
        site.writer.set_full(True)
    with observer.step("the writer has room again", detection_s=site.rise_s):
        site.writer.set_full(False)


def switchover(site: DeploymentSite, observer: Observer) -> None:
    former = site.writer
    with observer.step("the databases change roles", detection_s=site.rise_s, relevo_ends=[former.address]):
        promote_replica(site)
        former.follow(site.writer)


def writer_crash(site: DeploymentSite, observer: Observer) -> None:
    former = site.writer
    with observer.step("the writer crashes", detection_s=site.silence_s, relevo_ends=[former.address]):
        former.machine.power_off()
        promote_replica(site)
    observer.open_sessions()
    with observer.step("the former writer returns as a replica"):
        former.primary = site.writer
        former.machine.power_on()


def replica_of(site: DeploymentSite) -> Database:
    (replica,) = (server for server in site.servers if server is not site.writer)
    return replica


def promote_replica(site: DeploymentSite) -> None:
    site.writer = replica_of(site)
    site.writer.promote()
