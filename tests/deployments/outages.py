"""Outages of the remote clients that end again, so that one site can have many. Each must be a problem of any level in time."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from relevo.daemon.balancer.worker import RECONCILE_INTERVAL_S
from tests.deployments.clients import Client
from tests.deployments.machine import Machine
from tests.deployments.observer import Observer
from tests.deployments.rules import STATUS_LIMIT_S
from tests.deployments.site import CLIENTS, DeploymentSite
from tests.support.waiting import wait_until

CLIENTS_PER_MONITOR: Final = 10
"""The attempts of the remote clients for each one of the monitor, and of the blocked client."""
ROUND_S: Final = 0.8
RECOVERY_S: Final = 5.0
"""The time in which cached routes and neighbours expire."""
SERVING_S: Final = 10.0
"""The time for which clients are served before each outage."""


def monitor_and_blocked_client(site: DeploymentSite, observer: Observer) -> None:
    """From now on, a monitor in the VIP's LAN and a host that a firewall blocks connect to the main service."""
    main = site.clients[0]
    monitor = site.add_machine("watcher", front=site.address(51))
    if any(client.name == "monitor" for client in site.clients):  # the servers are in this LAN, and use NAT
        _run(_servers(site), f"ip route add {monitor.address} via {site.vip}")
    hides_clients = site.has_source_nat or "FULLNAT" in site.nodes[0].text
    _run(_nodes(site) if hides_clients else _servers(site), f"iptables -I INPUT -s {site.remote.address} -j DROP")
    with observer.step("a monitor and a blocked client connect", observe_s=STATUS_LIMIT_S):
        site.round_s = ROUND_S
        site.clients = [client for client in site.clients if client.is_majority]
        period_s = CLIENTS_PER_MONITOR * ROUND_S / len(site.serving)
        for machine in (monitor, site.remote):
            client = Client(machine.name, machine, main.protocol, main.service)
            threading.Thread(target=_connect_forever, args=(client, period_s), daemon=True).start()


def _connect_forever(client: Client, period_s: float) -> None:
    while True:
        with contextlib.suppress(Exception), client.send_syn() as sock:
            client.protocol(sock).quit()
        time.sleep(period_s)


def nodes_drop_clients(site: DeploymentSite, observer: Observer) -> None:
    _firewall(site, observer, _nodes(site), f"INPUT -s {CLIENTS}.0/24 -p tcp --dport {site.clients[0].service[1]} -j DROP")


def nodes_drop_udp_replies(site: DeploymentSite, observer: Observer) -> None:
    _firewall(site, observer, _nodes(site), f"POSTROUTING -t mangle -p udp -d {CLIENTS}.0/24 -j DROP")


def nodes_lose_route(site: DeploymentSite, observer: Observer) -> None:
    _commands(site, observer, _nodes(site), "ip route del default", f"ip route add default via {site.router.address}")


def nodes_have_wrong_gateway(site: DeploymentSite, observer: Observer) -> None:
    entry = f"{site.router.address} dev eth0"
    _commands(site, observer, _nodes(site), f"ip neighbour replace {entry} lladdr 2:0:0:0:0:99", f"ip neighbour del {entry}")


def servers_drop_clients(site: DeploymentSite, observer: Observer) -> None:
    _firewall(site, observer, _servers(site), f"INPUT -s {CLIENTS}.0/24 -j DROP")


def servers_drop_new_clients(site: DeploymentSite, observer: Observer) -> None:
    _firewall(site, observer, _servers(site), f"INPUT -s {CLIENTS}.0/24 -p tcp --syn -j DROP")


def servers_reject_clients(site: DeploymentSite, observer: Observer) -> None:
    _firewall(site, observer, _servers(site), f"INPUT -s {CLIENTS}.0/24 -p tcp -j REJECT --reject-with tcp-reset")


def servers_lose_route(site: DeploymentSite, observer: Observer) -> None:
    _commands(site, observer, _servers(site), f"ip route add blackhole {CLIENTS}.0/24", f"ip route del {CLIENTS}.0/24")


def servers_lose_vip(site: DeploymentSite, observer: Observer) -> None:
    _commands(site, observer, _servers(site), f"ip address del {site.vip}/32 dev lo", f"ip address add {site.vip}/32 dev lo")


def servers_expect_proxy_header(site: DeploymentSite, observer: Observer) -> None:
    def restart(options: str) -> None:
        for server in site.servers:
            server.listen_options = options
            server.kill()
            server.start()

    _outage(site, observer, "the servers need a PROXY header", lambda: restart("proxy_protocol"), lambda: restart(""))


def visible_outages(deployment: str, plane: str) -> list[str]:
    """Return the events that stop the remote clients of a site, without those that the monitoring guide lists as not visible."""
    is_direct = deployment in ("web", "fwmark")
    is_nat = (deployment == "nat" and plane != "proxy") or (deployment in ("postgres", "redis") and plane == "ipvs")
    applies = {
        nodes_drop_clients: deployment != "fwmark",
        nodes_drop_udp_replies: deployment == "dns" and plane != "ebpf",  # its replies bypass the firewall
        nodes_lose_route: not is_direct,
        nodes_have_wrong_gateway: not is_direct and deployment != "dns",
        servers_drop_clients: is_direct or is_nat,
        servers_drop_new_clients: is_direct or is_nat,
        servers_reject_clients: is_nat,
        servers_lose_route: is_direct or is_nat,
        servers_lose_vip: is_direct,
        servers_expect_proxy_header: deployment == "nat",
    }
    return [event.__name__ for event, is_included in applies.items() if is_included]


def _nodes(site: DeploymentSite) -> list[Machine]:
    return [node.machine for node in site.nodes]


def _servers(site: DeploymentSite) -> list[Machine]:
    return [server.machine for server in site.servers]


def _run(machines: Iterable[Machine], command: str) -> None:
    for machine in machines:
        machine.shell(command)


def _firewall(site: DeploymentSite, observer: Observer, machines: list[Machine], rule: str) -> None:
    _commands(site, observer, machines, f"iptables -I {rule}", f"iptables -D {rule}")


def _commands(site: DeploymentSite, observer: Observer, machines: list[Machine], begin: str, end: str) -> None:
    name = f"{', '.join(machine.name for machine in machines)}: {begin}"
    _outage(site, observer, name, lambda: _run(machines, begin), lambda: _run(machines, end))


def _outage(site: DeploymentSite, observer: Observer, name: str, begin: Callable[[], None], end: Callable[[], None]) -> None:
    # An earlier problem would count as the report of this outage.
    wait_until(lambda: not observer.problems, STATUS_LIMIT_S, lambda: f"no problem remains: {observer.problems}")
    time.sleep(Random(str(observer.steps)).uniform(0, RECONCILE_INTERVAL_S))  # at any phase of the readings
    with observer.step(name, can_serve=False, may_end=site.all_servers, needs_critical=False):
        begin()
    assert observer.failing_clients(), f"no client fails: {name}; {observer.describe_last_attempts()}"
    with observer.step("the outage ends", detection_s=RECOVERY_S, observe_s=SERVING_S, needs_critical=False):
        end()
