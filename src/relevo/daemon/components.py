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
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.cluster.publish_digests import DigestPublisher
from relevo.daemon.component import ComponentSpec, has_virtual_servers, lazy_factory
from relevo.daemon.config.compiler_process import COMPILER
from relevo.daemon.config.scheduled_reload import ScheduledReload
from relevo.daemon.control.component import ControlComponent
from relevo.daemon.control.event_persistence import EventPersistence
from relevo.daemon.control.provider_failover import ADDRESS_PROVIDERS
from relevo.daemon.control.signal_dumps import DumpsComponent
from relevo.daemon.host_setup import EchoRequests, LocalIgmpReports, Paths
from relevo.daemon.mail.component import AlertsComponent
from relevo.daemon.no_accept import Firewall
from relevo.daemon.pid_files import PidFiles
from relevo.daemon.plane_cleanup import PlaneCleanup
from relevo.daemon.publish_problems import ProblemsComponent
from relevo.daemon.reload.component import VerifiedReloads
from relevo.daemon.sandbox import Role, supervisor_capabilities
from relevo.daemon.startup_scripts import StartupScripts
from relevo.daemon.trackers import TrackersComponent
from relevo.model.subnet_interface import vip_of_pending


def _for_virtual_servers(name: str, component: str) -> ComponentSpec:
    return ComponentSpec(name, lazy_factory(component), needed=has_virtual_servers)


COMPONENTS: Final = (
    ComponentSpec("PID files", PidFiles),
    ComponentSpec("control socket", ControlComponent),  # rejects a second daemon early; keeps responding while the others stop
    ComponentSpec("paths", Paths),  # before any script runs
    ComponentSpec("scripts", StartupScripts),  # startup_script runs before the others start, shutdown_script after they stop
    ComponentSpec("events", EventPersistence),  # the VRRP component needs the events that previous daemons stored
    ComponentSpec("dumps", DumpsComponent),
    ComponentSpec("alerts", AlertsComponent, roles=(mail.ROLE,)),  # also sends the alerts that the others raise while stopping
    ComponentSpec("scheduled reload", ScheduledReload),
    ComponentSpec("verified reloads", VerifiedReloads),
    ComponentSpec("data plane cleanup", PlaneCleanup),  # before all that change sysctls or the data plane
    ComponentSpec("membership reports", LocalIgmpReports),
    ComponentSpec("echo requests", EchoRequests),
    ComponentSpec("firewall", Firewall),  # its rules must stay until their VIPs are removed
    _for_virtual_servers("protection", "relevo.daemon.protection_problems:ProtectionProblems"),
    _for_virtual_servers("connection tracking", "relevo.daemon.conntrack_monitor:ConntrackMonitor"),
    ComponentSpec("trackers", TrackersComponent),  # the balancer and VRRP processes start with its values
    checker.ENTRY,
    ComponentSpec("keys", ClusterKeys),  # the balancer and VRRP processes receive them
    dbus.ENTRY,  # stops after the VRRP process, whose last states it signals
    snmp.ENTRY,  # stops after the VRRP and balancer processes, whose last traps it sends
    web.ENTRY,
    connection_log.ENTRY,  # stops after the proxy, whose last connections it logs
    proxy.ENTRY,  # the balancer fills the proxy's table, and empties it at the stop
    balancer.ENTRY,  # services stop after the VIPs are released: until a peer has them, clients still come here
    _for_virtual_servers("firewall monitor", "relevo.daemon.firewall_monitor:FirewallMonitor"),
    ComponentSpec(
        "checked ports",
        lazy_factory("relevo.daemon.checked_ports:CheckedPorts"),
        needed=lambda configuration, _: bool(configuration.global_defs.directors and configuration.checked_ports()),
    ),
    local_connections.IDLE_ENTRY,
    local_connections.ENTRY,  # stops after the VRRP process, to end the connections that remain on its VIPs
    vrrp.ENTRY,
    ComponentSpec(
        "pending interfaces",
        lazy_factory("relevo.daemon.config.pending_interfaces:PendingInterfaces"),
        needed=lambda configuration, _: any(vip_of_pending(instance.interface) for instance in configuration.vrrp_instances),
    ),
    ADDRESS_PROVIDERS,
    ComponentSpec("section digests", DigestPublisher),  # after the keys and the overrides have been loaded
    _for_virtual_servers("peer overrides", "relevo.daemon.cluster.peer_overrides:PeerOverrides"),
    discovery.ENTRY,
    bgp.ENTRY,  # routes are withdrawn before their services stop
    ComponentSpec("problems", ProblemsComponent),  # last: its snapshot includes problems that the others raise during theirs
)

# The compiler belongs to no component: it runs only while a configuration is read.
ROLES: Final[tuple[Role, ...]] = tuple(
    sorted((COMPILER, *(role for spec in COMPONENTS for role in spec.roles)), key=lambda role: role.fallback_uid)
)
SUPERVISOR_CAPABILITIES: Final = supervisor_capabilities(ROLES)
