"""What the drill concludes from the configuration files: what it can try, where that is in the lab, and how long it may take.

Services and servers are those of the model, with the addresses that the administrator wrote. A stage may move addresses and
ports, so an endpoint goes through ``Files.in_lab`` before it is compared with a snapshot, or given to the client.
"""

from __future__ import annotations

from typing import Final

from relevo.fsm.vrrp.timers import master_down_s
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, Service, is_by_mark, kind_of
from relevo.model import Check, Endpoint, Forwarding, Protocol, RealServer, VirtualServer, VrrpInstance

SLACK_S: Final = 3.0
"""Added to every bound, for a busy machine."""
LABELS: Final = {"http": "web", "smtp": "mail"}
"""What the names of steps call a service, by what its servers speak."""


class Files:
    """The configuration of a cluster's directors, which all have the same services. Nothing here asks a running daemon."""

    def __init__(self, cluster: Cluster) -> None:
        self._topology = cluster.topology
        self._speed_up = cluster.speed_up
        self.directors = cluster.topology.directors
        self.services = cluster.topology.model.virtual_servers
        self.preferred_master = max(self.directors, key=_highest_priority)
        self._changes = cluster.stage.changes(cluster.topology, self.directors[0])

    # -- what is drilled ---------------------------------------------------------------------------------------

    def instances(self, director: Host | None = None) -> list[VrrpInstance]:
        """Return the instances that the drill moves, as the file of a director declares them, by default that of the first."""
        staying = {instance.name for instance in self.staying_instances()}
        return [instance for instance in (director or self.directors[0]).model.vrrp_instances if instance.name not in staying]

    def staying_instances(self) -> list[VrrpInstance]:
        """Return the instances in which another director outranks the preferred master, as in a pair of two active directors."""
        own = {instance.name: instance.priority for instance in self.preferred_master.model.vrrp_instances}
        declared = (instance for director in self.directors for instance in director.model.vrrp_instances)
        return [instance for instance in declared if instance.name in own and instance.priority > own[instance.name]]

    def drilled_services(self) -> list[VirtualServer]:
        """Return the services that the client can ask: TCP, with a server in the file, and within the lab's means."""
        served = (service for service in self.services if not self.why_unserved(service))
        return [service for service in served if service.protocol is Protocol.TCP and service.real_servers]

    def unserved_services(self) -> list[VirtualServer]:
        """Return the services that are beyond the lab's means. The directors have them, and no step judges them."""
        return [service for service in self.services if self.why_unserved(service)]

    def why_unserved(self, service: VirtualServer) -> str:
        """Say what the lab lacks to serve a service; empty if it lacks nothing."""
        if is_by_mark(service):
            return "no firewall marks the lab's packets"
        if not all(server.endpoint.port for server in service.real_servers):  # in a group, it takes that of each member
            return "a server has no port of its own"
        if any(check.name == "SSL_GET" for check in checks_of(service)):
            return "the lab's servers have no TLS for SSL_GET"
        is_tunnelled = any(server.forwarding is Forwarding.TUN for server in service.real_servers)
        if is_tunnelled and not self._changes.proxied:  # a proxied file has NAT in place of TUN
            return "the lab's servers have no tunnel for TUN"
        return ""

    def probed_service(self) -> VirtualServer | None:
        """Return the service by which the client measures a takeover: the first whose address moves."""
        staying = {virtual.address for instance in self.staying_instances() for virtual in instance.all_addresses}
        return next((service for service in self.drilled_services() if service.endpoint.address not in staying), None)

    def label(self, service: VirtualServer) -> str:
        """Return what the names of steps call a service: ``web``, or ``web 192.0.2.80:443`` if it is one of several."""
        kinds = [kind_of(drilled.endpoint.port, drilled.protocol) for drilled in self.drilled_services()]
        kind = kind_of(service.endpoint.port, service.protocol)
        return LABELS[kind] if kinds.count(kind) == 1 else f"{LABELS[kind]} {service.endpoint}"

    # -- where it is in the lab --------------------------------------------------------------------------------

    def in_lab(self, endpoint: Endpoint) -> Endpoint:
        """Return the address and the port that an endpoint of the files has on the stage."""
        return Endpoint(self._changes.address(endpoint.address), self._changes.port(endpoint.port))

    def in_logs(self, endpoint: Endpoint, service: VirtualServer) -> str:
        """Return an endpoint of a service as the directors write it in logs and mails."""
        return self.in_lab(endpoint).formatted(service.protocol)

    def name_in_logs(self, service: VirtualServer) -> str:
        """Return the name that the directors have for a service."""
        return service.name if service.group or service.mark else self.in_logs(service.endpoint, service)

    def machine(self, server: Endpoint) -> Host:
        """Return the machine of a real or sorry server."""
        return self._topology.server_at(self.in_lab(server).address)

    def program(self, server: Endpoint) -> Service:
        """Return what answers TCP at the port of a real or sorry server."""
        port = self.in_lab(server).port
        return next(program for program in self.machine(server).services if program.port == port and program.kind != "udp")

    def machine_names(self, service: VirtualServer) -> list[str]:
        """Return the machine of each real server by name. A machine that serves at two ports is named twice."""
        return [self.machine(server.endpoint).name for server in service.real_servers]

    # -- how long it may take ----------------------------------------------------------------------------------

    def warmup_s(self) -> float:
        """Longest time until the first check of a server begins."""
        warmups_s = (check.timing.warmup_s for service in self.services for check in checks_of(service))
        return max(warmups_s, default=0.0) / self._speed_up

    def removal_bound_s(self, service: VirtualServer) -> float:
        """Longest time that the checks may take to notice a dead server."""
        longest_s = 0.0
        for check in checks_of(service):
            # At worst a server dies just after a check, and then every try of the next one takes its whole time.
            retries_s = check.timing.retry * (check.timing.delay_before_retry_s + check.limit_s)
            longest_s = max(longest_s, check.timing.delay_loop_s / self._speed_up + check.limit_s + retries_s)
        return longest_s + SLACK_S

    def takeover_bound_s(self) -> float:
        """Longest time that a backup may take to notice a dead master: the master-down interval of RFC 9568 §6.1."""
        downs_s = (
            master_down_s(instance.version, instance.priority, instance.advert_interval_s, instance.down_timer_adverts)
            for instance in self.instances()
        )
        return max(downs_s, default=0.0) + SLACK_S

    def shutdown_bound_s(self) -> float:
        """Longest time that a takeover may last when the master announced its shutdown with priority 0."""
        return max(instance.advert_interval_s for instance in self.instances()) + SLACK_S

    def preemption_bound_s(self) -> float:
        """Longest time that a director may take to replace a master of lower priority."""
        delays_s = (instance.preempt_delay_s for director in self.directors for instance in director.model.vrrp_instances)
        return max(delays_s) + self.takeover_bound_s()


def checks_of(service: VirtualServer) -> list[Check]:
    """Return the checks of all real servers of a service."""
    return [check for server in service.real_servers for check in server.checks]


def heaviest_server(service: VirtualServer) -> RealServer:
    """Return the first server of the greatest weight: no scheduler leaves it without requests."""
    return max(service.real_servers, key=lambda server: server.weight)


def _highest_priority(director: Host) -> int:
    return max((instance.priority for instance in director.model.vrrp_instances), default=0)
