"""The daemon's components, in the order in which they start. They stop in reverse order.

Every component lives in the supervisor. Some have a worker process, which runs while the configuration needs it.

    worker      function                                      between its death and the next worker
    checker     health checks of ``vrrp_script`` blocks       the trackers keep their status
    dbus        keepalived's D-Bus interface                  calls fail; the next worker signals all states
    snmp        SNMP queries and traps, through snmpd         queries fail; undelivered traps are lost
    web         dashboard, API, metrics                       clients are disconnected, new ones wait
    proxy       relays connections (``data_plane proxy``)     its connections are lost
    balancer    health checks, programs the data plane        traffic flows; a failed server stays in service
    vrrp        the VRRP process: VRRP, BFD, VIPs             the VIPs stay; the next worker resumes as master
    discovery   queries DNS, files and APIs for servers       the discovered servers stay
    bgp         announces routes through BIRD, FRR or ExaBGP  the routes stay, except with ExaBGP
    mail        sends alerts, and exits when idle             the alerts wait

``worker_component`` restarts a worker. Its privileges are the ``Role`` (see ``sandbox``) in its package.

To add a worker, write its package and add a line below. ``discovery`` and ``bgp`` are complete examples:

    __init__.py      ``ROLE``: its user and privileges; ``ENTRY``: when it is needed. Other configurations load only this file
    ipc_messages.py  ``FromWorker`` and ``ToWorker``: the messages between the worker and its component
    component.py     a ``WorkerComponent``: supplies the worker's initial state, and handles its messages
    worker.py        ``serve``: the entry point. It opens what it needs, calls ``confine``, and sends ``Ready``

The daemon then starts, monitors and stops the worker, and ``relevo status`` lists it. Outside the daemon, add a keyword that
enables it, and a field of ``Snapshot`` if it has state to show. ``make docs`` writes its privileges to
``docs/reference/privileges.md``. Add its user to ``packaging/sysusers.d/relevo.conf``; if that account is missing, the role's
number is used as UID and GID.
"""

from __future__ import annotations

from typing import Final

from relevo.daemon import balancer, bgp, checker, connection_log, dbus, discovery, local_connections, mail, proxy, snmp, vrrp, web
from relevo.daemon.component_spec import ComponentSpec, has_virtual_servers
from relevo.daemon.config.compiler_process import COMPILER
from relevo.daemon.sandbox import Role, supervisor_capabilities
from relevo.model.subnet_interface import vip_of_pending


def _for_virtual_servers(name: str, component: str) -> ComponentSpec:
    return ComponentSpec(name, component, needed=has_virtual_servers)


COMPONENTS: Final = (
    ComponentSpec("PID files", ".pid_files:PidFiles"),
    # It rejects a second daemon early, and keeps responding while the others stop.
    ComponentSpec("control socket", ".control.component:ControlComponent"),
    ComponentSpec("paths", ".host_setup:Paths"),  # before any script runs
    # The startup_script runs before the others start, shutdown_script after they stop.
    ComponentSpec("scripts", ".startup_scripts:StartupScripts"),
    # The VRRP component needs the events that previous daemons stored.
    ComponentSpec("events", ".control.event_persistence:EventPersistence"),
    ComponentSpec("dumps", ".control.signal_dumps:DumpsComponent"),
    # It also sends the alerts that the others raise while stopping.
    ComponentSpec("alerts", ".mail.component:AlertsComponent", roles=(mail.ROLE,)),
    ComponentSpec("scheduled reload", ".config.scheduled_reload:ScheduledReload"),
    ComponentSpec("verified reloads", ".reload.component:VerifiedReloads"),
    ComponentSpec("data plane cleanup", ".plane_cleanup:PlaneCleanup"),  # before all that change sysctls or the data plane
    ComponentSpec("membership reports", ".host_setup:LocalIgmpReports"),
    ComponentSpec("echo requests", ".host_setup:EchoRequests"),
    ComponentSpec("firewall", ".no_accept:Firewall"),  # its rules must stay until their VIPs are removed
    _for_virtual_servers("protection", ".protection_problems:ProtectionProblems"),
    _for_virtual_servers("connection tracking", ".conntrack_monitor:ConntrackMonitor"),
    ComponentSpec("trackers", ".trackers:TrackersComponent"),  # the balancer and VRRP processes start with its values
    checker.ENTRY,
    ComponentSpec("keys", ".cluster.keys:ClusterKeys"),  # the balancer and VRRP processes receive them
    dbus.ENTRY,  # stops after the VRRP process, whose last states it signals
    snmp.ENTRY,  # stops after the VRRP and balancer processes, whose last traps it sends
    web.ENTRY,
    connection_log.ENTRY,  # stops after the proxy, whose last connections it logs
    proxy.ENTRY,  # the balancer fills the proxy's table, and empties it at the stop
    balancer.ENTRY,  # services stop after the VIPs are released: until a peer has them, clients still come here
    _for_virtual_servers("firewall monitor", ".firewall_monitor:FirewallMonitor"),
    ComponentSpec(
        "checked ports",
        ".checked_ports:CheckedPorts",
        needed=lambda configuration, _: bool(configuration.global_defs.directors and configuration.checked_ports()),
    ),
    local_connections.IDLE_ENTRY,
    local_connections.ENTRY,  # stops after the VRRP process, to end the connections that remain on its VIPs
    vrrp.ENTRY,
    ComponentSpec(
        "pending interfaces",
        ".config.pending_interfaces:PendingInterfaces",
        needed=lambda configuration, _: any(vip_of_pending(instance.interface) for instance in configuration.vrrp_instances),
    ),
    vrrp.ADDRESS_PROVIDERS,
    # It starts after the keys and the overrides have been loaded.
    ComponentSpec("section digests", ".cluster.publish_digests:DigestPublisher"),
    _for_virtual_servers("peer overrides", ".cluster.peer_overrides:PeerOverrides"),
    discovery.ENTRY,
    bgp.ENTRY,  # routes are withdrawn before their services stop
    # It is last, because its snapshot includes problems that the others raise during theirs.
    ComponentSpec("problems", ".publish_problems:ProblemsComponent"),
)

# The compiler belongs to no component: it runs only while a configuration is read.
ROLES: Final[tuple[Role, ...]] = tuple(
    sorted((COMPILER, *(role for spec in COMPONENTS for role in spec.roles)), key=lambda role: role.fallback_uid)
)
SUPERVISOR_CAPABILITIES: Final = supervisor_capabilities(ROLES)
