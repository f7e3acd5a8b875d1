"""Prometheus metrics, built from the snapshot: Relevo's own, and optionally those of mehdy/keepalived-exporter.

Each function adds the metrics of one component; ``MetricsWriter`` writes the format. Virtual and real servers have the same
labels as node_exporter's ``node_ipvs_*`` metrics, so that a query can join the two.

Users' dashboards and alert rules depend on these names. Never remove a metric or change its meaning.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from itertools import zip_longest
from operator import attrgetter
from typing import Final, Generic, TypeVar

from relevo.model.plane_name import PlaneName
from relevo.model.plane_state import SyncRole
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.model.problem_kinds import Kind, Level
from relevo.model.server_states import ServiceStatus
from relevo.model.snapshot import BalancerSnapshot, InstanceSnapshot, ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.model.tracker_kinds import TrackerKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import vips_of
from relevo.observe.certificates import server_certificates
from relevo.observe.health import NodeHealth, health_of
from relevo.observe.keepalived_dumps import NAMES, STATES, dropped, short_address
from relevo.observe.range_ports import RangePorts

# -- metrics -----------------------------------------------------------------------------------------------------------

MAX_PROBLEM_SERIES: Final = 100
"""Maximum number of ``relevo_problem`` series per kind and level. One outage can affect thousands of subjects."""


def exposition(snapshot: Snapshot, *, keepalived: bool) -> bytes:
    """Return the metrics in the Prometheus text format. ``keepalived`` adds the metrics of keepalived-exporter."""
    writer = MetricsWriter()
    _problems(writer, health_of(snapshot))
    _node(writer, snapshot)
    _vrrp(writer, snapshot)
    _bgp(writer, snapshot)
    if not snapshot.missing_reason("balancer"):  # its defaults would report a working data plane
        _balancer(writer, snapshot.balancer)
    _services(writer, snapshot.balancer)
    _standby(writer, snapshot)
    _certificates(writer, snapshot)
    if keepalived:
        _keepalived(writer, snapshot)
    return writer.encode()


def _problems(writer: MetricsWriter, health: NodeHealth) -> None:
    """Add one series per problem subject, even if ``status`` groups them in one line, because alert rules select by subject."""
    # A set prevents duplicate series, which Prometheus would report as a scrape error.
    subjects: dict[tuple[Level, Kind], set[str]] = {}
    counts: Counter[Level] = Counter()
    for problem in health.problems:
        subjects.setdefault((problem.level, problem.kind), set()).update(problem.subjects)
        counts[problem.level] += len(problem.subjects)
    levels = [(labels(level=level), counts[level]) for level in (Level.CRITICAL, Level.WARNING)]
    writer.gauge("relevo_problems", "Number of active problems, by level. Critical problems affect client traffic.", levels)
    # The limit keeps the first subjects by name, not the newest, because a series that disappeared would resolve its alert.
    rows = [
        (labels(level=level, kind=kind, subject=subject), 1)
        for (level, kind), names in subjects.items()
        for subject in sorted(names)[:MAX_PROBLEM_SERIES]
    ]
    writer.gauge("relevo_problem", f"1 for each active problem, limited to {MAX_PROBLEM_SERIES} series per kind and level.", rows)


def _node(writer: MetricsWriter, snapshot: Snapshot) -> None:
    node = labels(version=snapshot.version, router_id=snapshot.router_id, plane=snapshot.balancer.plane)
    writer.gauge("relevo_build_info", "Always 1. The labels give the version, router_id and data plane.", [(node, 1)])
    writer.gauge("relevo_start_time_seconds", "Start time of the daemon, in Unix seconds.", unlabelled(snapshot.started_at))
    held = "Whether relevo failover --keep holds a VRRP instance or the BGP routes of this node in maintenance."
    writer.gauge("relevo_maintenance", held, unlabelled(bool(snapshot.maintenance)))
    succeeded = "Whether the last configuration reload succeeded."
    writer.gauge("relevo_config_last_reload_successful", succeeded, unlabelled(not snapshot.reload_error))
    reloaded = "relevo_config_last_reload_success_timestamp_seconds"
    writer.gauge(reloaded, "Time when the active configuration was loaded, in Unix seconds.", unlabelled(snapshot.reloaded_at))

    workers = writer.for_each("relevo_worker", ((labels(role=worker.role), worker) for worker in snapshot.workers))
    workers.gauge("up", "Whether the worker process is responding.", "answered")
    workers.counter("restarts", "Restarts of the worker process after an unexpected exit.")

    queues = writer.for_each("relevo_alerts", [(labels(way="mail"), snapshot.mail), (labels(way="webhook"), snapshot.webhook)])
    queues.gauge("waiting", "Number of alerts queued for delivery.")
    queues.counter("delivered", "Total number of alerts delivered.")
    queues.counter("dropped", "Total number of alerts discarded without delivery.")
    writer.counter("relevo_scripts_failed", "Total number of failed notify script runs.", unlabelled(snapshot.scripts_failed))
    commands = [(labels(reason=reason), count) for reason, count in snapshot.vrrp.refused_commands.items()]
    writer.counter("relevo_cluster_commands_rejected", "Total number of rejected cluster commands, by reason.", commands)


def _vrrp(writer: MetricsWriter, snapshot: Snapshot) -> None:
    routers = snapshot.vrrp.instances
    states, refused, trackers = [], [], []
    for router in routers:
        router_labels = partial(labels, vrrp_instance=router.name)
        states += [(router_labels(state=name), NAMES[_state(router)] == name) for name in NAMES]
        refused += [(router_labels(reason=reason), count) for reason, count in router.refused.items()]
        for tracker in router.trackers:
            if tracker.value is not None:  # a tracker without a result has no series, because 0 would mean "down"
                trackers.append((router_labels(kind=tracker.kind, name=tracker.name), tracker.value))
    writer.gauge("relevo_vrrp_state", "1 for the current state of the VRRP instance, 0 for the other states.", states)

    # Two clusters may use the same instance name, but rarely the same VIP.
    with_vip = ((labels(vrrp_instance=router.name, address=next(iter(router.addresses), "")), router) for router in routers)
    by_address = writer.for_each("relevo_vrrp", with_vip)
    by_address.gauge("master", "Whether this node is master and holds the VIPs.", lambda router: router.state == VrrpState.MASTER)
    by_address.gauge("master_known", "Whether this node is master or has detected a master.", _knows_master)

    by_name = writer.for_each("relevo_vrrp", ((labels(vrrp_instance=router.name), router) for router in routers))
    changed = "Time of the last state change of the VRRP instance, in Unix seconds."
    by_name.gauge("last_transition_timestamp_seconds", changed, "since_at")
    by_name.gauge("priority", "Effective priority of the VRRP instance.")
    by_name.gauge("advert_interval_seconds", "Interval between VRRP adverts, in seconds.", "advert_interval_s")
    lateness = "Longest delay between the scheduled and actual transmission of a VRRP advert, in seconds."
    by_name.gauge("advert_lateness_seconds", lateness, "latest_advert_s")
    by_name.counter("adverts_late", "Total number of VRRP adverts that were more than one advert interval late.")
    by_name.counter("adverts_sent", "Total number of VRRP adverts sent.")
    by_name.counter("adverts_received", "Total number of VRRP adverts received.")
    by_name.counter("became_master", "Total number of transitions to MASTER state.")
    by_name.counter("released_master", "Total number of transitions out of MASTER state.")
    writer.counter("relevo_vrrp_adverts_dropped", "Total number of received VRRP adverts that were dropped, by reason.", refused)
    writer.gauge("relevo_tracker_value", "Value of the tracker: 0 (down), 1 (up), or the number in a tracked file.", trackers)
    sessions = [(labels(session=session.name), session.state == "UP") for session in snapshot.vrrp.sessions]
    writer.gauge("relevo_bfd_up", "Whether the BFD session is up.", sessions)


def _state(router: InstanceSnapshot) -> int:
    """Return keepalived's number for the instance's state."""
    return STATES.get(router.state, 0)  # the metrics reference is generated from a snapshot with placeholder strings


def _knows_master(router: InstanceSnapshot) -> bool:
    return router.state == VrrpState.MASTER or (
        router.state in (VrrpState.BACKUP, VrrpState.FAULT) and bool(router.master_address)
    )


def _bgp(writer: MetricsWriter, snapshot: Snapshot) -> None:
    if not snapshot.bgp.routes:
        return
    writer.gauge("relevo_bgp_up", "Whether the routing daemon accepts route updates.", unlabelled(not snapshot.bgp.error))
    sessions = [(labels(neighbour=name), up) for name, up in snapshot.bgp.neighbours.items()]
    established = "Whether the routing daemon's BGP session with the neighbour is established."
    writer.gauge("relevo_bgp_neighbour_up", established, sessions)
    routes = writer.for_each("relevo_bgp_route", ((labels(prefix=route.prefix), route) for route in snapshot.bgp.routes))
    routes.gauge("announced", "Whether the route is announced.")
    routes.gauge("neighbours", "Number of BGP neighbours that the route is exported to.", lambda route: len(route.neighbours))


def _balancer(writer: MetricsWriter, balancer: BalancerSnapshot) -> None:
    lateness = "99th percentile of the start delay of recent health checks, in seconds."
    writer.gauge("relevo_check_lateness_seconds", lateness, unlabelled(balancer.check_lateness_s))
    triggered = "Total number of health checks that ran early because TCP handshakes with their real server failed."
    writer.counter("relevo_checks_triggered", triggered, unlabelled(balancer.checks_triggered))
    writer.gauge(
        "relevo_plane_up", "Whether the data plane accepts updates of the service table.", unlabelled(not balancer.plane_error)
    )
    packets = [(labels(reason=reason), count) for reason, count in balancer.packets.items()]
    writer.counter(
        "relevo_plane_packets", "Total number of packets that the data plane dropped or passed to the host, by reason.", packets
    )
    resources = writer.for_each("relevo_resource", ((labels(resource=name), usage) for name, usage in balancer.usage.items()))
    resources.gauge("used", "Amount of a data plane resource in use.")
    resources.gauge("limit", "Limit of a data plane resource; absent if it has none.", lambda usage: usage.limit or None)
    sync = balancer.sync
    both = "Whether this node both sends and receives synchronised connections. Its active connections then include its peers'."
    writer.gauge("relevo_sync_bidirectional", both, unlabelled(sync is not None and set(sync.roles) == set(SyncRole)))
    if sync is not None and sync.in_sync is not None:
        complete = "Whether this node has all of the master's connections. The master itself reports 1."
        writer.gauge("relevo_sync_in_sync", complete, unlabelled(not sync.is_behind))


def _services(writer: MetricsWriter, balancer: BalancerSnapshot) -> None:
    labelled_services = [(_service_labels(service), service) for service in balancer.services]
    services = writer.for_each("relevo_service", labelled_services)
    ranges = RangePorts(balancer.services)
    states = [
        (_service_labels(service, port), service.up)
        for service in balancer.services
        for port in ranges.ports(service) or [service.port]
    ]
    quorum = f"Whether the virtual server has quorum. Each port of a port range has a series, up to {MAX_EXPANDED_PORTS} ports."
    writer.gauge("relevo_service_up", quorum, states)
    last_port = "Last port of a port range that is one service. Its counters are listed under its first port."
    services.gauge("last_port", last_port, lambda service: service.last_port or None)
    available = "Whether the virtual server is UP: it has quorum and no critical problem."
    services.gauge("available", available, lambda service: service.state is ServiceStatus.UP)
    services.gauge("servers", "Number of real servers of the virtual server.", "server_count")
    services.gauge("servers_up", "Number of real servers that are in the data plane with a weight above 0.")
    services.gauge("weight", "Total weight of the virtual server's real servers that are up.", "live_weight")
    services.gauge("quorum", "Minimum total weight that the virtual server needs to be up.")
    services.gauge("sorry", "Whether the sorry server is in use.", "uses_sorry_server")
    on_backups = "Whether the backup servers are in use; only for a virtual server that has some."
    services.gauge("on_backups", on_backups, lambda each: each.uses_backup_servers if each.backup_servers else None)
    succeeded = "Share of the new connections of about ten seconds that succeeded; absent without any, or if not measured."
    services.gauge("success_ratio", succeeded, "success_rate")
    services.counter("connections", "Total number of connections to the virtual server.")
    refused = [
        (f"{service_labels},{labels(reason=reason)}", count)
        for service_labels, service in labelled_services
        for reason, count in service.refused.items()
    ]
    writer.counter(
        "relevo_service_connections_refused", "Total number of connections that were sent to no real server, by reason.", refused
    )

    labelled_servers = [  # addresses and check types need no escaping
        (f'{service_labels},remote_address="{server.address}",remote_port="{server.port}"', server)
        for service_labels, service in labelled_services
        for server in service.servers
    ]
    servers = writer.for_each("relevo_server", labelled_servers)
    _servers(servers)
    _names(writer, labelled_services, labelled_servers)
    _packets(writer.for_each("relevo_service", [] if balancer.plane == PlaneName.PROXY else labelled_services))
    _shares_and_limits(servers)
    _handshakes(servers)
    _check_statistics(servers)

    checks: dict[str, bool] = {}  # a server's checks of one type share a series, which is 1 if all of them pass
    for server_labels, server in labelled_servers:
        for check in server.checks:
            check_labels = f'{server_labels},check="{check.kind}"'
            is_of_other_block = server.up and not check.up and check.other_role  # only one block of a server must pass
            if not is_of_other_block:
                checks[check_labels] = check.up and checks.get(check_labels, True)
    writer.gauge("relevo_check_up", "Whether all of the real server's health checks of this type pass.", checks.items())


def _servers(servers: Subjects[ServerSnapshot]) -> None:
    servers.gauge("up", "Whether the real server passes its health checks.")
    standby = "1 for a backup server that is not needed, and for a server with another role; otherwise absent."
    servers.gauge("standby", standby, lambda server: server.standby or None)
    servers.gauge("weight", "Weight of the real server in the data plane.")
    servers.gauge("connections_active", "Number of active connections to the real server.", "active")
    inactive = "Number of inactive connections to the real server: closing TCP connections, and UDP flows."
    servers.gauge("connections_inactive", inactive, "inactive")
    servers.counter("connections", "Total number of connections to the real server.")
    servers.counter("incoming_bytes", "Total bytes forwarded from clients to the real server.", "bytes_in")
    sent = "Total bytes forwarded from the real server to clients. With DR and TUN, replies bypass this node and are not counted."
    servers.counter("outgoing_bytes", sent, "bytes_out")


def _names(writer: MetricsWriter, services: list[tuple[str, ServiceSnapshot]], servers: list[tuple[str, ServerSnapshot]]) -> None:
    """Add the names as separate metrics, because a new label would interrupt the existing series."""
    for kind, noun, subjects in (("service", "virtual server", services), ("server", "real server", servers)):
        named = [(f'{series},{kind}_name="{escape(each.display_name)}"', 1) for series, each in subjects if each.display_name]
        writer.gauge(f"relevo_{kind}_info", f"1 for each {noun} that has a name, which is the label {kind}_name.", named)


def _packets(services: Subjects[ServiceSnapshot]) -> None:
    incoming = "Total packets forwarded from clients to the real servers; absent on the proxy data plane."
    services.counter("incoming_packets", incoming, "packets_in")
    outgoing = "Total packets forwarded from the real servers to clients; absent with DR and TUN, and on the proxy data plane."
    services.counter("outgoing_packets", outgoing, lambda service: service.packets_out if service.replies_measured else None)


def _shares_and_limits(servers: Subjects[ServerSnapshot]) -> None:
    share = "Part of the new connections that the real server should receive according to the scheduler and the weights."
    servers.gauge("expected_share_ratio", share, "expected_share")
    used = "Number of connections that count towards the real server's uthreshold; absent without one."
    servers.gauge("connections_used", used, lambda server: server.usage.used if server.usage and server.usage.limit else None)
    limit = "The real server's uthreshold; absent without one."
    servers.gauge("connections_limit", limit, lambda server: (server.usage.limit or None) if server.usage else None)


def _standby(writer: MetricsWriter, snapshot: Snapshot) -> None:
    """Mark the services whose connections are copies. The sync role decides for a service without a VIP, such as a mark."""
    sync = snapshot.balancer.sync
    only_receives = sync is not None and sync.roles == (SyncRole.BACKUP,)
    routers = sorted(snapshot.vrrp.instances, key=lambda router: router.state == VrrpState.MASTER)  # a master's entry wins
    is_remote = {vip: router.state != VrrpState.MASTER for router in routers for vip in vips_of((router,))}
    services = writer.for_each("relevo_service", ((_service_labels(service), service) for service in snapshot.balancer.services))
    standby = "Whether this node is a backup for the virtual server. Its active connections are then copies of the master's."
    services.gauge("standby", standby, lambda service: is_remote.get(service.address, only_receives))


def _check_statistics(servers: Subjects[ServerSnapshot]) -> None:
    duration = "Duration of the real server's last health check, in seconds; with several checks, the longest duration."
    servers.gauge("check_duration_seconds", duration, lambda server: (time_s := server.check_duration_s) and round(time_s, 6))
    failed = "Total number of failed health checks of the real server, including those that were retried."
    servers.counter("checks_failed", failed, "failed_checks")
    servers.counter("state_changes", "Total number of changes of the real server between up and down.")
    downtime = "Total time for which the real server was down or in maintenance, in seconds."
    servers.counter("downtime_seconds", downtime, lambda server: round(server.downtime_s, 3))


def _handshakes(servers: Subjects[ServerSnapshot]) -> None:
    """Add no series for a server whose handshakes the data plane does not count, because 0 would mean "no failures"."""
    half_open = "Number of active connections to the real server whose TCP handshake is not complete."
    servers.gauge("connections_half_open", half_open, "half_open")
    failed = "Total number of TCP handshakes with the real server that timed out."
    servers.counter("handshakes_failed", failed, lambda server: server.handshakes.failed if server.handshakes else None)
    refused = "Total number of TCP handshakes that the real server refused."
    servers.counter("handshakes_refused", refused, lambda server: server.handshakes.refused if server.handshakes else None)


def _service_labels(service: ServiceSnapshot, port: int = 0) -> str:
    mark = f"0x{service.mark:08X}" if service.mark else ""  # these values need no escaping
    port = port or service.port
    return f'local_address="{service.address}",local_port="{port}",proto="{service.protocol}",local_mark="{mark}"'


def _certificates(writer: MetricsWriter, snapshot: Snapshot) -> None:
    """Add each certificate once, even if several servers present it. The fingerprint label matches blackbox_exporter's."""
    certificates = [("web", snapshot.web_certificate)] if snapshot.web_certificate is not None else []
    certificates += [("checks", certificate) for certificate in snapshot.balancer.certificates]
    certificates += [("server", certificate) for certificate, _, _ in server_certificates(snapshot)]
    distinct = {(use, certificate.fingerprint_sha256): certificate for use, certificate in certificates}
    rows = [
        (labels(use=use, name=certificate.name, fingerprint_sha256=fingerprint), certificate.ends_at)
        for (use, fingerprint), certificate in distinct.items()
    ]
    writer.gauge("relevo_certificate_expiry_timestamp_seconds", "Expiry time of the certificate, in Unix seconds.", rows)


def _keepalived(writer: MetricsWriter, snapshot: Snapshot) -> None:
    """Add the metrics of mehdy/keepalived-exporter in its default mode, with its names, labels and descriptions."""
    instances, states, excluded_states, passing = [], [], [], []
    scripts: dict[str, int] = {}  # several instances may track one script
    for router in snapshot.vrrp.instances:
        name, interface, vrid = router.name, router.interface_description or router.interface, router.virtual_router_id
        instances.append((labels(iname=name, intf=interface, vrid=vrid), router))
        address_labels = [
            labels(iname=name, intf=device, vrid=vrid, ip_address=short_address(address))
            for address, device in zip_longest(router.addresses, router.devices, fillvalue=router.interface)
        ]
        advertised = address_labels[: router.advertised] or [labels(iname=name, intf=interface, vrid=vrid, ip_address="")]
        states += [(series, _state(router)) for series in advertised]
        excluded_states += [(series, _state(router)) for series in address_labels[router.advertised :]]
        results = {labels(name=tracker.name): tracker.value for tracker in router.trackers if tracker.kind == TrackerKind.SCRIPT}
        passing += [(series, 0 not in results.values()) for series in address_labels]
        scripts |= {series: result or 0 for series, result in results.items()}
    writer.gauge("keepalived_up", "Status", unlabelled(not snapshot.missing_reason("vrrp")))
    writer.gauge("keepalived_vrrp_state", "State of vrrp", states)
    writer.gauge("keepalived_vrrp_excluded_state", "State of vrrp with excluded VIP", excluded_states)
    writer.gauge("keepalived_exporter_check_script_status", "Check Script status for each VIP", passing)
    _keepalived_counters(writer.for_each("keepalived", instances))
    writer.gauge("keepalived_script_status", "Tracker Script Status", scripts.items())
    writer.gauge("keepalived_script_state", "Tracker Script State", ((series, 0) for series in scripts))  # 0 is idle


def _keepalived_counters(routers: Subjects[InstanceSnapshot]) -> None:
    def dropped_as(counter: str) -> partial[int]:
        return partial(dropped, counter=counter)

    routers.counter("advertisements_received", "Advertisements received", "adverts_received")
    routers.counter("advertisements_sent", "Advertisements sent", "adverts_sent")
    routers.counter("become_master", "Became master", "became_master")
    routers.counter("release_master", "Released master", "released_master")
    routers.counter("packet_length_errors", "Packet length errors", dropped_as("packet_len_err"))
    routers.counter("advertisements_interval_errors", "Advertisement interval errors", dropped_as("advert_interval_err"))
    routers.counter("ip_ttl_errors", "TTL errors", dropped_as("ip_ttl_err"))
    routers.counter("invalid_type_received", "Invalid type errors", dropped_as("invalid_type_rcvd"))
    routers.counter("address_list_errors", "Address list errors", "address_list_mismatches")
    routers.counter("authentication_invalid", "Authentication invalid", dropped_as("invalid_authtype"))
    routers.counter("authentication_mismatch", "Authentication mismatch", dropped_as("authtype_mismatch"))
    routers.counter("authentication_failure", "Authentication failure", dropped_as("auth_failure"))
    routers.counter("priority_zero_received", "Priority zero received", "priority_zero_received")
    routers.counter("priority_zero_sent", "Priority zero sent", "priority_zero_sent")
    routers.counter("gratuitous_arp_delay", "Gratuitous ARP delay", lambda router: int(router.garp_delay_s))


# -- the text exposition format ----------------------------------------------------------------------------------------

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

Subject = TypeVar("Subject")
Series = Iterable[tuple[str, float]]
"""The series of one metric, as pairs of formatted labels and value."""


def labels(**values: object) -> str:
    return ",".join(f'{name}="{escape(str(value))}"' for name, value in values.items())


def escape(value: str) -> str:
    """Escape the value of a label."""
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def unlabelled(value: float) -> Series:
    """Return the only series of a metric without labels."""
    return [("", value)]


class MetricsWriter:
    """The response to one scrape. Metrics appear in the order in which they are added::

        # HELP relevo_service_up Whether the virtual server has quorum.
        # TYPE relevo_service_up gauge
        relevo_service_up{local_address="192.0.2.80",local_port="80",proto="TCP",local_mark=""} 1

    A client library is not used, for speed: ten thousand servers produce a hundred thousand lines, so the labels of a server are
    formatted once and reused for all of its metrics.
    """

    def __init__(self) -> None:
        self._metrics: list[bytes] = []  # encoded one by one, so that the lines of only one metric are in memory at a time

    def gauge(self, name: str, description: str, series: Series) -> None:
        self._add(name, description, "gauge", series)

    def counter(self, name: str, description: str, series: Series) -> None:
        """Add a counter. ``_total`` is appended to the name."""
        self._add(f"{name}_total", description, "counter", series)

    def for_each(self, prefix: str, subjects: Iterable[tuple[str, Subject]]) -> Subjects[Subject]:
        """Return a builder for the metrics with a common prefix that have a series for each (labels, subject) pair."""
        return Subjects(self, prefix, list(subjects))

    def encode(self) -> bytes:
        return b"".join(self._metrics)

    def _add(self, name: str, description: str, kind: str, series: Series) -> None:
        # The unary plus turns True and False into 1 and 0.
        lines = [f"{name}{{{labelled}}} {+value}\n" for labelled, value in series]
        self._metrics += (f"# HELP {name} {description}\n# TYPE {name} {kind}\n".encode(), "".join(lines).encode())


class Subjects(Generic[Subject]):
    """Objects of one type, such as all real servers, with their labels.

    A metric's ``value`` is the name of an attribute, by default the metric's own ``name``, or a function of the object. An object
    whose value is ``None`` has no series, because an unknown value must not appear as 0.
    """

    def __init__(self, writer: MetricsWriter, prefix: str, subjects: list[tuple[str, Subject]]) -> None:
        self._writer, self._prefix, self._subjects = writer, prefix, subjects

    def gauge(self, name: str, description: str, value: str | Callable[[Subject], float | None] = "") -> None:
        self._writer.gauge(f"{self._prefix}_{name}", description, self._series(value or name))

    def counter(self, name: str, description: str, value: str | Callable[[Subject], float | None] = "") -> None:
        self._writer.counter(f"{self._prefix}_{name}", description, self._series(value or name))

    def _series(self, value: str | Callable[[Subject], float | None]) -> Series:
        read = attrgetter(value) if isinstance(value, str) else value
        return ((labelled, number) for labelled, subject in self._subjects if (number := read(subject)) is not None)
