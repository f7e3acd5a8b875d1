"""Metrics for Prometheus, from the snapshot: our own names, and on request those of keepalived's exporters.

Each function adds the metrics of one part of the node; ``prometheus`` has the format. Labels of virtual and real servers are
those of node_exporter's ``node_ipvs_*``, so that a query can join both.

Boards and alert rules of others use these names: no name is removed, and none gets another meaning.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Final

from relevo.model.problems import Kind, Level
from relevo.observe.certificates import of_servers
from relevo.observe.health import Verdict, verdict
from relevo.observe.keepalived_dumps import NAMES, STATES, dropped
from relevo.observe.snapshot import BalancerSnapshot, InstanceSnapshot, ServiceSnapshot, Snapshot
from relevo.web.prometheus import Subjects, Text, labels, unlabelled

MOST_PROBLEMS: Final = 100
"""Subjects of one kind and level that have a series of their own: an outage has one cause, and thousands of victims."""


def exposition(snapshot: Snapshot, *, keepalived: bool) -> bytes:
    """Return the metrics in Prometheus's text format; with ``keepalived`` those of its exporters too."""
    text = Text()
    _problems(text, verdict(snapshot))
    _node(text, snapshot)
    _vrrp(text, snapshot)
    _bgp(text, snapshot)
    _balancer(text, snapshot.balancer)
    _services(text, snapshot.balancer)
    _certificates(text, snapshot)
    if keepalived:
        _keepalived(text, snapshot)
    return text.encode()


def _problems(text: Text, health: Verdict) -> None:
    """Add a series for each subject of a problem, even where ``status`` joins them in one line: alert rules select by subject."""
    # A set has no subject twice, which Prometheus would count as a fault of its target.
    subjects: dict[tuple[Level, Kind], set[str]] = {}
    counted: Counter[Level] = Counter()
    for problem in health.problems:
        subjects.setdefault((problem.level, problem.kind), set()).update(problem.subjects)
        counted[problem.level] += len(problem.subjects)
    levels = [(labels(level=level), counted[level]) for level in (Level.CRITICAL, Level.WARNING)]
    text.gauge("relevo_problems", "What is not as configured; critical is what clients feel.", levels)
    # The limit keeps the first subjects by name, not the newest: a series that vanished would resolve its alert.
    rows = [
        (labels(level=level, kind=kind, subject=subject), 1)
        for (level, kind), names in subjects.items()
        for subject in sorted(names)[:MOST_PROBLEMS]
    ]
    text.gauge("relevo_problem", f"1 for each problem, up to {MOST_PROBLEMS} of each kind and level.", rows)


def _node(text: Text, snapshot: Snapshot) -> None:
    node = labels(version=snapshot.version, router_id=snapshot.router_id, plane=snapshot.balancer.plane)
    text.gauge("relevo_build_info", "Version, router_id and data plane.", [(node, 1)])
    text.gauge("relevo_start_time_seconds", "When the daemon started.", unlabelled(snapshot.started_at))
    text.gauge(
        "relevo_config_last_reload_successful", "Whether the last reload was accepted.", unlabelled(not snapshot.reload_error)
    )
    reloaded = "relevo_config_last_reload_success_timestamp_seconds"
    text.gauge(reloaded, "Since when the configuration is in use.", unlabelled(snapshot.reloaded_at))

    workers = text.about((labels(role=worker.role), worker) for worker in snapshot.workers)
    workers.gauge("relevo_worker_up", "Whether a worker answers.", lambda worker: worker.answered)
    workers.counter("relevo_worker_restarts", "Deaths of a worker.", lambda worker: worker.restarts)

    queues = text.about([(labels(way="mail"), snapshot.mail), (labels(way="webhook"), snapshot.webhook)])
    queues.gauge("relevo_alerts_waiting", "Alerts that are not delivered yet.", lambda queue: queue.waiting)
    queues.counter("relevo_alerts_delivered", "Delivered alerts.", lambda queue: queue.delivered)
    queues.counter("relevo_alerts_dropped", "Alerts that were given up.", lambda queue: queue.dropped)
    text.counter("relevo_scripts_failed", "Notify scripts that failed.", unlabelled(snapshot.scripts_failed))


def _vrrp(text: Text, snapshot: Snapshot) -> None:
    routers = snapshot.director.instances
    states, refused, trackers = [], [], []
    for router in routers:
        of_router = partial(labels, vrrp_instance=router.name)
        states += [(of_router(state=name), NAMES[_state(router)] == name) for name in NAMES]
        refused += [(of_router(reason=reason), count) for reason, count in router.refused.items()]
        for tracker in router.trackers:
            if tracker.value is not None:  # one that is not known has no series: 0 would say "down"
                trackers.append((of_router(kind=tracker.kind, name=tracker.name), tracker.value))
    text.gauge("relevo_vrrp_state", "1 for the state of an instance, 0 for the others.", states)

    # Two clusters may have instances of one name, but hardly of one address.
    by_address = text.about(
        (labels(vrrp_instance=router.name, address=next(iter(router.addresses), "")), router) for router in routers
    )
    by_address.gauge("relevo_vrrp_master", "Whether this node has the addresses.", lambda router: router.state == "MASTER")
    by_address.gauge("relevo_vrrp_master_known", "Whether this node is master, or hears one.", _knows_master)

    by_name = text.about((labels(vrrp_instance=router.name), router) for router in routers)
    by_name.gauge(
        "relevo_vrrp_last_transition_timestamp_seconds", "Since when an instance has its state.", lambda router: router.since_at
    )
    by_name.gauge("relevo_vrrp_priority", "Effective priority.", lambda router: router.priority)
    by_name.gauge("relevo_vrrp_advert_interval_seconds", "Time between adverts.", lambda router: router.advert_interval_s)
    by_name.gauge(
        "relevo_vrrp_advert_lateness_seconds",
        "How late an advert of this node left at the most.",
        lambda router: router.latest_advert_s,
    )
    by_name.counter("relevo_vrrp_adverts_sent", "Adverts sent.", lambda router: router.adverts_sent)
    by_name.counter("relevo_vrrp_adverts_received", "Adverts received.", lambda router: router.adverts_received)
    by_name.counter("relevo_vrrp_became_master", "Takeovers by this node.", lambda router: router.became_master)
    by_name.counter("relevo_vrrp_released_master", "Ends of mastery of this node.", lambda router: router.released_master)
    text.counter("relevo_vrrp_adverts_dropped", "Adverts that were refused.", refused)
    text.gauge("relevo_tracker_value", "0 or 1 for down and up, or the number in a file.", trackers)
    sessions = [(labels(session=session.name), session.state == "UP") for session in snapshot.director.sessions]
    text.gauge("relevo_bfd_up", "Whether a BFD session is up.", sessions)


def _state(router: InstanceSnapshot) -> int:
    """Return keepalived's number of a state."""
    return STATES.get(router.state, 0)  # the manual's list of metrics is made from a snapshot with placeholders for texts


def _knows_master(router: InstanceSnapshot) -> bool:
    return router.state == "MASTER" or (router.state in ("BACKUP", "FAULT") and bool(router.master_address))


def _bgp(text: Text, snapshot: Snapshot) -> None:
    if not snapshot.bgp.routes:
        return
    text.gauge("relevo_bgp_up", "Whether the routing daemon takes our routes.", unlabelled(not snapshot.bgp.error))
    neighbours = [(labels(neighbour=name), up) for name, up in snapshot.bgp.neighbours.items()]
    text.gauge("relevo_bgp_neighbour_up", "Whether a neighbour of the routing daemon is connected.", neighbours)
    routes = text.about((labels(prefix=route.prefix), route) for route in snapshot.bgp.routes)
    routes.gauge("relevo_bgp_route_announced", "Whether a route is announced.", lambda route: route.announced)
    routes.gauge("relevo_bgp_route_neighbours", "Neighbours that are told a route.", lambda route: len(route.neighbours))


def _balancer(text: Text, balancer: BalancerSnapshot) -> None:
    lateness = "Of the last checks, 99 in 100 began so late at the most."
    text.gauge("relevo_check_lateness_seconds", lateness, unlabelled(balancer.check_lateness_s))
    text.gauge("relevo_plane_up", "Whether the data plane takes its table.", unlabelled(not balancer.plane_error))
    packets = [(labels(reason=reason), count) for reason, count in balancer.packets.items()]
    text.counter("relevo_plane_packets", "Packets that were dropped or passed on, by reason.", packets)
    if balancer.sync is not None and balancer.sync.in_sync is not None:
        text.gauge("relevo_sync_in_sync", "Whether every connection of the master is here.", unlabelled(balancer.sync.in_sync))


def _services(text: Text, balancer: BalancerSnapshot) -> None:
    labelled_services = [(_service_labels(service), service) for service in balancer.services]
    services = text.about(labelled_services)
    services.gauge("relevo_service_up", "Whether a virtual server has its quorum.", lambda service: service.up)
    services.gauge("relevo_service_weight", "Sum of the weights of its servers that are up.", lambda service: service.live_weight)
    services.gauge("relevo_service_quorum", "Weight that it needs.", lambda service: service.quorum)
    services.gauge("relevo_service_sorry", "Whether the sorry server answers.", lambda service: service.uses_sorry_server)
    services.counter("relevo_service_connections", "Connections of a virtual server.", lambda service: service.connections)

    labelled_servers = [  # neither addresses nor kinds of checks have anything to escape
        (f'{of_service},remote_address="{server.address}",remote_port="{server.port}"', server)
        for of_service, service in labelled_services
        for server in service.servers
    ]
    servers = text.about(labelled_servers)
    servers.gauge("relevo_server_up", "Whether a real server's checks succeed.", lambda server: server.up)
    servers.gauge("relevo_server_weight", "Its weight in the data plane.", lambda server: server.weight)
    servers.gauge("relevo_server_connections_active", "Open connections.", lambda server: server.active)
    servers.gauge(
        "relevo_server_connections_inactive", "Connections that are being opened or closed.", lambda server: server.inactive
    )
    servers.counter("relevo_server_connections", "Connections of a real server.", lambda server: server.connections)
    servers.counter("relevo_server_incoming_bytes", "Bytes to it.", lambda server: server.bytes_in)
    servers.counter("relevo_server_outgoing_bytes", "Bytes from it.", lambda server: server.bytes_out)

    checks: dict[str, bool] = {}  # a server's checks of one kind are one series, which is up if all of them are
    for of_server, server in labelled_servers:
        for check in server.checks:
            of_check = f'{of_server},check="{check.kind}"'
            checks[of_check] = check.up and checks.get(of_check, True)
    text.gauge("relevo_check_up", "Whether a check succeeds.", checks.items())


def _service_labels(service: ServiceSnapshot) -> str:
    mark = f"0x{service.mark:08X}" if service.mark else ""  # nothing here has anything to escape
    return f'local_address="{service.address}",local_port="{service.port}",proto="{service.protocol}",local_mark="{mark}"'


def _certificates(text: Text, snapshot: Snapshot) -> None:
    """Add each certificate once, however many servers show it. The fingerprint is that of blackbox_exporter."""
    shown = [("web", snapshot.web_certificate)] if snapshot.web_certificate is not None else []
    shown += [("checks", certificate) for certificate in snapshot.balancer.certificates]
    shown += [("server", certificate) for certificate, _, _ in of_servers(snapshot)]
    distinct = {(use, certificate.fingerprint_sha256): certificate for use, certificate in shown}
    rows = [
        (labels(use=use, name=certificate.name, fingerprint_sha256=fingerprint), certificate.ends_at)
        for (use, fingerprint), certificate in distinct.items()
    ]
    text.gauge("relevo_certificate_expiry_timestamp_seconds", "When a certificate ends.", rows)


def _keepalived(text: Text, snapshot: Snapshot) -> None:
    """Add the metrics of mehdy/keepalived-exporter, with its names, labels and descriptions."""
    instances, states, excluded_states, passing = [], [], [], []
    scripts: dict[str, int] = {}  # several instances may track one script
    for router in snapshot.director.instances:
        of_router = labels(iname=router.name, intf=router.interface, vrid=router.virtual_router_id)
        instances.append((of_router, router))
        of_addresses = [f"{of_router},{labels(ip_address=address.partition('/')[0])}" for address in router.addresses]
        states += [(series, _state(router)) for series in of_addresses[: router.advertised]]
        excluded_states += [(series, _state(router)) for series in of_addresses[router.advertised :]]
        results = {labels(name=tracker.name): tracker.value for tracker in router.trackers if tracker.kind == "script"}
        passing += [(series, 0 not in results.values()) for series in of_addresses]
        scripts |= {series: result or 0 for series, result in results.items()}
    text.gauge("keepalived_up", "Status", unlabelled(1))
    text.gauge("keepalived_vrrp_state", "State of vrrp", states)
    text.gauge("keepalived_vrrp_excluded_state", "State of vrrp with excluded VIP", excluded_states)
    text.gauge("keepalived_exporter_check_script_status", "Check Script status for each VIP", passing)
    _keepalived_counters(text.about(instances))
    text.gauge("keepalived_script_status", "Tracker Script Status", scripts.items())
    text.gauge("keepalived_script_state", "Tracker Script State", ((series, 0) for series in scripts))  # 0 is idle


def _keepalived_counters(routers: Subjects[InstanceSnapshot]) -> None:
    def dropped_as(counter: str) -> partial[int]:
        return partial(dropped, counter=counter)

    routers.counter("keepalived_advertisements_received", "Advertisements received", lambda router: router.adverts_received)
    routers.counter("keepalived_advertisements_sent", "Advertisements sent", lambda router: router.adverts_sent)
    routers.counter("keepalived_become_master", "Became master", lambda router: router.became_master)
    routers.counter("keepalived_release_master", "Released master", lambda router: router.released_master)
    routers.counter("keepalived_packet_length_errors", "Packet length errors", dropped_as("packet_len_err"))
    routers.counter(
        "keepalived_advertisements_interval_errors", "Advertisement interval errors", dropped_as("advert_interval_err")
    )
    routers.counter("keepalived_ip_ttl_errors", "TTL errors", dropped_as("ip_ttl_err"))
    routers.counter("keepalived_invalid_type_received", "Invalid type errors", dropped_as("invalid_type_rcvd"))
    routers.counter("keepalived_address_list_errors", "Address list errors", lambda router: router.address_list_mismatches)
    routers.counter("keepalived_authentication_invalid", "Authentication invalid", dropped_as("invalid_authtype"))
    routers.counter("keepalived_authentication_mismatch", "Authentication mismatch", dropped_as("authtype_mismatch"))
    routers.counter("keepalived_authentication_failure", "Authentication failure", dropped_as("auth_failure"))
    routers.counter("keepalived_priority_zero_received", "Priority zero received", lambda router: router.priority_zero_received)
    routers.counter("keepalived_priority_zero_sent", "Priority zero sent", lambda router: router.priority_zero_sent)
    routers.counter("keepalived_gratuitous_arp_delay", "Gratuitous ARP delay", lambda _: 0)
