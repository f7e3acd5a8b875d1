"""The root of the model: the value of one configuration file with its includes."""

import enum
from collections.abc import Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final, Self

import msgspec

from relevo.model.bfd import BfdSession
from relevo.model.bgp import Bgp
from relevo.model.checks import Check
from relevo.model.connection_log import ConnectionLog
from relevo.model.endpoint import Endpoint, ServiceKey
from relevo.model.process import NotifyFifos, Processes, ReloadSettings
from relevo.model.routes import Route, Rule
from relevo.model.script import Script
from relevo.model.secret import WithSecrets
from relevo.model.services import Forwarding, MarkChain, RealServer, VirtualServer
from relevo.model.snmp import Snmp
from relevo.model.sysctls import Sysctl
from relevo.model.tls import TlsClient
from relevo.model.trackers import Trackers
from relevo.model.vrrp import GarpPace, SyncGroup, VirtualAddress, VrrpInstance, ordinals
from relevo.model.vrrp_state import router_number
from relevo.model.web import Web


class Mail(WithSecrets, frozen=True, kw_only=True):
    """Alert recipients and the SMTP server. ``security`` is ``none``, ``starttls`` or ``tls``.

    ``webhook`` is a URL that also receives the alerts, or ``file:PATH`` for a file that contains the URL.
    """

    secrets = ("webhook",)

    recipients: tuple[str, ...] = ()
    sender: str = ""
    server: Endpoint | None = None
    connect_timeout_s: float = 30.0
    helo_name: str = ""
    security: str = "none"
    user: str = ""
    password_file: str = ""
    webhook: str = ""


def is_url(url: str) -> bool:
    """Whether a string is a valid HTTP or HTTPS URL."""
    from urllib.parse import urlsplit  # few configurations have a URL

    try:
        parts = urlsplit(url)
        valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False
    return valid and url.isascii() and url.isprintable() and " " not in url


class SyncDaemon(msgspec.Struct, frozen=True, kw_only=True):
    """Connection sync over ``interface``. The VRRP ``instance`` determines the role; without one, the node has both roles.

    A ``sync_id`` of ``None`` means the instance's VRID. A ``max_length`` of 0 fits an Ethernet frame. With ``peers``, messages
    are sent to those addresses instead of ``group``. The key in ``key_file`` authenticates messages, which only Relevo nodes can
    then read.
    """

    interface: str
    instance: str = ""
    sync_id: int | None = None
    max_length: int = 0
    port: int = 8848
    ttl: int = 1
    group: str = "224.0.0.81"
    peers: tuple[str, ...] = ()
    key_file: str = ""
    accepts_any_id: bool = False
    """Whether a backup accepts the messages of every sync ID, as a daemon with the ID 0 does."""


class PlaneTimeouts(msgspec.Struct, frozen=True):
    """Idle timeouts in seconds for TCP, TCP after a FIN, and UDP; 0 keeps the data plane's default."""

    tcp_s: int = 0
    tcp_fin_s: int = 0
    udp_s: int = 0

    def replacing(self, previous: "PlaneTimeouts", defaults: "PlaneTimeouts") -> "PlaneTimeouts":
        """Return the timeouts to apply on reload: a timeout that is no longer configured is reset to ``defaults``."""
        return PlaneTimeouts(
            tcp_s=self.tcp_s or (previous.tcp_s and defaults.tcp_s),
            tcp_fin_s=self.tcp_fin_s or (previous.tcp_fin_s and defaults.tcp_fin_s),
            udp_s=self.udp_s or (previous.udp_s and defaults.udp_s),
        )


KERNEL_TIMEOUTS: Final = PlaneTimeouts(tcp_s=900, tcp_fin_s=120, udp_s=300)
"""Default timeouts of IPVS (ip_vs_proto_tcp.c, ip_vs_proto_udp.c)."""


class Firewall(msgspec.Struct, frozen=True):
    """The nftables table for ``no_accept`` instances, its priority, and whether its rules have counters."""

    table: str = "relevo"
    priority: int = 101
    """After IPVS and the ebpf data plane, so virtual server traffic is not dropped (keepalived uses -1, which drops it)."""
    counters: bool = False


class DumpFiles(msgspec.Struct, frozen=True, kw_only=True):
    """Destinations of signal-triggered dumps: files, or directories with a trailing slash; empty for the run directory."""

    state: str = ""
    stats: str = ""
    json: str = ""
    json_version: int = 1
    use_instance: bool = False
    """Whether the names of the state dumps contain the network namespace and the instance name."""


HEARTBEAT_TIMEOUT_S: Final = 0.4
"""The minimum of ``heartbeat_timeout``, and its default where a failover costs nothing."""


class Directors(msgspec.Struct, frozen=True):
    """The nodes of the cluster, including this one. Their messages are signed with the key in ``key_file``."""

    addresses: tuple[str, ...] = ()
    key_file: str = ""
    witnesses: tuple[str, ...] = ()
    yields_without_quorum: bool = False
    fence: Script | None = None
    heartbeat_timeout_s: float | None = None
    """``None`` for the default, and 0 for ``off``."""


class TimeoutAction(enum.StrEnum):
    """The effect of ``script_timeout_s`` on a notify script that is still running."""

    REPORT = "report"  # without the keyword ``script_timeout``
    TERMINATE = "terminate"
    NONE = "none"  # ``script_timeout 0``


class GlobalDefs(msgspec.Struct, frozen=True, kw_only=True):
    """``global_defs``: identity, alerts, limits and other daemon-wide settings."""

    router_id: str = ""
    mail: Mail = Mail()
    no_email_faults: bool = False
    no_checker_emails: bool = False
    script_user: str = ""
    script_group: str = ""
    script_timeout_s: float = 60.0
    script_timeout_action: TimeoutAction = TimeoutAction.REPORT
    fence_timeout_s: float | None = None
    """``None`` for the value of ``script_timeout_s``."""
    enable_script_security: bool = False
    extensions: bool = True
    """Whether the automatic effects of ``model.extensions`` are allowed."""
    plane: str = "auto"
    connection_table_size: int = 524_288
    ebpf_hooks: str = "auto"
    mh_table_size: int = 65_537
    deny_file: str = ""
    allow_file: str = ""
    connection_log: ConnectionLog | None = None
    lvs_sync_daemon: SyncDaemon | None = None
    lvs_timeouts: PlaneTimeouts = PlaneTimeouts()
    lvs_sysctls: tuple[Sysctl, ...] = ()
    lvs_flush: bool = False
    lvs_flush_on_stop: bool = False
    processes: Processes = Processes()
    fifos: NotifyFifos = NotifyFifos()
    reload: ReloadSettings = ReloadSettings()
    rs_init_notifies: bool = False
    log_unknown_vrids: bool = False
    disable_local_igmp: bool = False
    enable_dbus: bool = False
    dbus_service_name: str = "org.keepalived.Vrrp1"
    dbus_no_interface_name: str = "none"
    dumps: DumpFiles = DumpFiles()
    vrrp_startup_delay_s: float = 0.0
    vrrp_delay_after_boot_s: float = 0.0
    firewall: Firewall = Firewall()
    mark_chain: MarkChain | None = None
    """The settings of ``nftables_ipvs``; ``None`` without that keyword."""
    directors: Directors = Directors()
    secondary_key_file: str = ""

    @property
    def effective_fence_timeout_s(self) -> float:
        return self.script_timeout_s if self.fence_timeout_s is None else self.fence_timeout_s


class LinkDelay(msgspec.Struct, frozen=True):
    """How long an interface must stay down or up before the change takes effect."""

    interface: str
    down_s: float
    up_s: float


class StaticNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """Addresses, routes and rules that are installed while the daemon runs, in any VRRP state. Each address has a device."""

    addresses: tuple[VirtualAddress, ...] = ()
    routes: tuple[Route, ...] = ()
    rules: tuple[Rule, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.addresses or self.routes or self.rules)


class Configuration(msgspec.Struct, frozen=True, kw_only=True):
    """The complete content of a configuration file and its includes. A reload compares two of these."""

    global_defs: GlobalDefs = GlobalDefs()
    vrrp_instances: tuple[VrrpInstance, ...] = ()
    sync_groups: tuple[SyncGroup, ...] = ()
    trackers: Trackers = Trackers()
    static: StaticNetwork = StaticNetwork()
    bfd_sessions: tuple[BfdSession, ...] = ()
    virtual_servers: tuple[VirtualServer, ...] = ()
    link_delays: tuple[LinkDelay, ...] = ()
    garp_paces: tuple[GarpPace, ...] = ()
    tls: TlsClient = TlsClient()
    web: Web | None = None
    bgp: Bgp | None = None
    snmp: Snmp | None = None

    @property
    def directors(self) -> Directors:
        """The cluster nodes: those of the ``bgp`` block if it lists any, otherwise those of ``global_defs``."""
        if self.bgp is not None and self.bgp.directors:
            return msgspec.structs.replace(self.global_defs.directors, addresses=self.bgp.directors, key_file=self.bgp.key_file)
        return self.global_defs.directors

    def sharing_objects_with(self, previous: Self) -> Self:
        """Return an equal configuration whose unchanged virtual servers are the objects of ``previous``.

        A process then holds each of them once, however many reloads have passed, and compares them by their identity.
        """
        known = {service: service for service in previous.virtual_servers}
        services = tuple(known.get(service, service) for service in self.virtual_servers)
        return msgspec.structs.replace(self, virtual_servers=services)

    def no_accept_addresses(self) -> frozenset[str]:
        """Return the VIPs whose packets a master drops."""
        return frozenset(vip.address for instance in self.vrrp_instances if not instance.accept for vip in instance.all_addresses)

    def virtual_addresses(self) -> frozenset[str]:
        """Return the addresses that VRRP moves between nodes."""
        return frozenset(virtual.address for instance in self.vrrp_instances for virtual in instance.all_addresses)

    def checked_ports(self) -> dict[ServiceKey, str]:
        """Return the ports of the VIPs at which a master runs the check of a ``vrrp_script``, with the name of that script."""
        ports = {}
        for script in self.trackers.scripts:
            check = script.check
            if check is None or check.transport is None or not script.checks_vips:
                continue
            instances = (instance for instance in self.vrrp_instances if instance.tracks_script(script.name))
            for vip in (address.address for instance in instances for address in instance.addresses):
                ports[ServiceKey(check.transport, Endpoint(vip, check.connect.port))] = script.name
        return ports

    def synced_source_addresses(self) -> frozenset[str]:
        """Return the FULLNAT source addresses whose connections a peer can continue: the VIPs, if sync is authenticated."""
        daemon = self.global_defs.lvs_sync_daemon
        if daemon is None or not daemon.key_file:
            return frozenset()
        return self.virtual_addresses() & {address for service in self.virtual_servers for address in service.local_addresses}

    def instances_with_services(self) -> tuple[VrrpInstance, ...]:
        """Return the instances with a VIP that is the address of a virtual server.

        A firewall mark service has no address. If no instance has any other service, it is assumed to use all of them.
        """
        keys = [key for service in self.virtual_servers for key in service.keys]
        served = {key.endpoint.address for key in keys}
        instances = tuple(each for each in self.vrrp_instances if any(vip.address in served for vip in each.all_addresses))
        return self.vrrp_instances if not instances and any(key.mark for key in keys) else instances

    def instances_that_forward(self) -> tuple[VrrpInstance, ...]:
        """Return the instances with services, and those that may have the gateway of NAT servers. They must be on one node."""
        with_services = self.instances_with_services()
        if not with_services:
            return ()
        servers = (server for service in self.virtual_servers for server in service.real_servers)
        addresses = {server.endpoint.address for server in servers if server.forwarding is Forwarding.NAT}
        names = {each.name for each in with_services}
        for instance in self.vrrp_instances:
            if instance.name not in names and any(_may_be_gateway(vip, addresses) for vip in instance.all_addresses):
                names.add(instance.name)
        return tuple(each for each in self.vrrp_instances if each.name in names)

    def router_numbers(self) -> dict[str, int]:
        """Return the ``router_number`` of each instance, by name."""
        ordinal_of = ordinals(self.vrrp_instances)
        return {each.name: router_number(each.virtual_router_id, ordinal_of[each.name]) for each in self.vrrp_instances}

    def notifies_takeovers(self) -> bool:
        """Whether a script or the reader of a FIFO acts when this node becomes master."""
        fifos = self.global_defs.fifos
        if fifos.everything.path or fifos.vrrp.path:
            return True
        notifies = [instance.notify for instance in self.vrrp_instances] + [group.notify for group in self.sync_groups]
        return any(notify.master or notify.any for notify in notifies)

    def members_with(self, instance: str) -> tuple[str, ...]:
        """Return the members of an instance's sync group, or only the instance if it has no group."""
        return next((group.members for group in self.sync_groups if instance in group.members), (instance,))

    def possible_servers(self) -> Iterator[RealServer]:
        return (server for service in self.virtual_servers for server in service.possible_servers)

    def health_checks(self) -> Iterator[Check]:
        """Yield the checks of the trackers and of the real servers."""
        yield from self.trackers.checks
        for server in self.possible_servers():
            yield from server.checks

    def check_secret_files(self) -> tuple[str, ...]:
        """Return the paths of the passwords and tokens that health checks send."""
        secrets = (secret for check in self.health_checks() for secret in check.secrets)
        return tuple({secret.file: None for secret in secrets if secret.file})  # deduplicated

    def key_files(self) -> dict[str, str]:
        """Return the paths of the keys for the messages between Relevo nodes, by keyword."""
        daemon = self.global_defs.lvs_sync_daemon
        files = {
            "directors_key": self.directors.key_file,
            "lvs_sync_key": "" if daemon is None else daemon.key_file,
            "secondary_key": self.global_defs.secondary_key_file,
        }
        return {keyword: file for keyword, file in files.items() if file}

    def advert_key_files(self) -> tuple[str, ...]:
        """Return the paths of the key files for signing adverts."""
        signing = [instance.auth_hmac for instance in self.vrrp_instances if instance.auth_hmac is not None]
        return tuple({key.file: None for settings in signing for key in settings.keys if key.file})  # deduplicated

    def with_advert_keys(self, contents: Mapping[str, bytes]) -> "Configuration":
        """Return a copy with the advert keys loaded; ``contents`` maps each path to its content."""
        if not contents:
            return self
        instances = tuple(
            msgspec.structs.replace(instance, auth_hmac=instance.auth_hmac.with_files(contents))
            if instance.auth_hmac
            else instance
            for instance in self.vrrp_instances
        )
        return msgspec.structs.replace(self, vrrp_instances=instances)


def _may_be_gateway(vip: VirtualAddress, servers: set[str]) -> bool:
    """Whether a VIP is in the subnet of one of these servers. For a VIP without a prefix, the most common size is assumed."""
    subnet = ip_network((vip.address, vip.prefix_length), strict=False)
    if subnet.is_link_local:  # such an address has no other use
        return any(ip_address(server).version == subnet.version for server in servers)
    if subnet.num_addresses == 1:
        subnet = subnet.supernet(new_prefix=24 if subnet.version == 4 else 64)
    return any(ip_address(server) in subnet for server in servers)
