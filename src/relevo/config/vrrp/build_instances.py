"""Builds the VRRP instances of the model from their blocks, with the defaults of ``global_defs``.

``build_advert_settings`` validates the advert settings; this module determines the priority, initial state and preemption. Two instances with
the same VRID on one interface would process each other's adverts, so the second is skipped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from relevo.config.global_defs.data_plane import SYNC_DAEMON
from relevo.config.language.argument_cursor import Rejected
from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.evaluate import name_of
from relevo.config.language.inheritance import NO_BLOCKS
from relevo.config.routes.build_model import RouteBuilder
from relevo.config.routes.keywords import VIRTUAL_ROUTES, VIRTUAL_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.text.position import DeclarationSite, PositionIndex
from relevo.config.vrrp import build_advert_settings
from relevo.config.vrrp.accept_mode import accepts
from relevo.config.vrrp.address_provider import ADDRESS_PROVIDER, address_provider
from relevo.config.vrrp.advanced_keywords import VRF
from relevo.config.vrrp.advert_keywords import TRANSPORT
from relevo.config.vrrp.authentication import AUTHENTICATION, auth_hmac, authentication
from relevo.config.vrrp.build_virtual_links import LinkNames, with_links
from relevo.config.vrrp.garp import garp_paces, garp_policy
from relevo.config.vrrp.keywords import (
    ADDRESSES,
    EXCLUDED,
    INTERFACE,
    PREEMPT,
    PREEMPT_DELAY,
    PREEMPT_FAILING,
    PRIORITY,
    ROUTER_ID,
    STATE,
    SYNC_INTERFACE,
)
from relevo.config.vrrp.select_interface import candidate_interfaces
from relevo.config.vrrp.strict import STRICT, apply_strict_mode
from relevo.model import Authentication, AuthenticationType, SyncDaemon, VrrpInstance, VrrpNotify
from relevo.model.subnet_interface import HostAddress
from relevo.model.vrrp import PRIORITY_OWNER


class InstanceBuilder:
    """Builds the instances, and finds a connection sync daemon that one of them declares in the legacy syntax.

    ``blocks`` holds the blocks of the usable instances by name. Trackers are added later, because they depend on sync groups.
    ``list_addresses`` is ``None`` if the daemon runs in another network namespace, whose addresses are unknown.
    """

    def __init__(
        self,
        defaults: Fields,
        garp_groups: Sequence[Fields],
        positions: PositionIndex,
        route_builder: RouteBuilder,
        list_addresses: Callable[[], Sequence[HostAddress]] | None,
    ) -> None:
        self.sync_daemon: SyncDaemon | None = None
        self.blocks: dict[str, Fields] = {}
        self._defaults = defaults
        self.garp_paces = garp_paces(garp_groups, defaults)
        self._garp_groups = {interface: pace for pace in self.garp_paces for interface in pace.interfaces}
        self._position_index = positions
        self._route_builder = route_builder
        self._list_addresses = list_addresses
        self._senders: dict[tuple[str, int, str], str] = {}  # the name of the instance for each of ``adverts.destinations``

    def build(self, blocks: Sequence[Fields]) -> tuple[VrrpInstance, ...]:
        """Return the usable instances. Of two with the same name, or the same VRID on one interface, the first is used."""
        instances: dict[str, VrrpInstance] = {}
        link_names = LinkNames.of(self._defaults, blocks)
        for fields in blocks:
            fields.enclosing = NO_BLOCKS.with_block(self._defaults)
            name = name_of(fields)
            if name in instances:
                message = f"duplicate vrrp_instance '{name}': ignored"
                fields.report(Severity.ERROR, "name", message, "rename one of the two")
                continue
            try:
                instance = self._instance(fields, blocks)
            except Rejected:  # already reported; the other instances still run
                continue
            if not self._claim_destinations(instance, fields):
                continue
            instances[name] = with_links(instance, fields, link_names)
            self.blocks[name] = fields
            self._position_index.record(_positions(fields, name))
            self._record_sync_daemon(fields)
        self._record_global_sync_daemon(instances, has_blocks=bool(blocks))
        return tuple(instances.values())

    def _record_global_sync_daemon(self, instances: Mapping[str, VrrpInstance], *, has_blocks: bool) -> None:
        daemon = self._defaults.given(SYNC_DAEMON)
        if daemon is None:
            return
        if daemon.interface:
            self.sync_daemon = daemon
        elif daemon.instance in instances:
            self.sync_daemon = replace(daemon, interface=instances[daemon.instance].interface)
        is_instance_needed = bool(self.sync_daemon is None or (has_blocks and daemon.instance))
        if is_instance_needed and daemon.instance not in instances:
            message = (
                f"lvs_sync_daemon refers to the unknown vrrp_instance '{daemon.instance}': this node will never send its "
                "connections"
            )
            hint = "use the name of an existing instance, or omit the instance"
            self._defaults.report(Severity.ERROR, SYNC_DAEMON.key, message, hint)

    def _claim_destinations(self, instance: VrrpInstance, fields: Fields) -> bool:
        """Reserve the destinations of the instance's adverts; return false if an earlier instance has one of them."""
        destinations = build_advert_settings.destinations(instance)
        for destination in destinations:
            if destination in self._senders:
                other = self._senders[destination]
                message = (
                    f"virtual_router_id {instance.virtual_router_id} is already used by '{other}' on the same interface: "
                    "this instance is ignored"
                )
                hint = "give each instance on an interface its own virtual_router_id"
                fields.report(Severity.ERROR, ROUTER_ID.key, message, hint)
                return False
        self._senders.update(dict.fromkeys(destinations, instance.name))
        return True

    def _instance(self, fields: Fields, blocks: Sequence[Fields]) -> VrrpInstance:
        """Build one instance. Raise ``Rejected`` if a required setting is missing."""
        advertised, excluded = build_advert_settings.addresses(fields)  # first, because they determine the IP version
        ipv6 = build_advert_settings.are_ipv6(fields, advertised)
        version = build_advert_settings.version(fields, ipv6=ipv6)
        transport = fields.effective(TRANSPORT)
        password = authentication(fields, version, in_udp=bool(transport.udp_port))
        peers = build_advert_settings.peers(fields, ipv6=ipv6)
        source = build_advert_settings.source(fields, ipv6=ipv6)
        router_id = fields.given(ROUTER_ID)
        if router_id is None:
            raise _reject(fields, "has no virtual_router_id: ignored", "write virtual_router_id 1..255")
        interface = _named_interface(fields, advertised if peers else ())
        if not interface:
            interface = fields[INTERFACE.key] = self._interface_by_subnet(fields, (*advertised, *excluded), blocks)
        if transport.udp_port and not (peers and source):
            raise _reject(fields, "uses UDP, which requires unicast_src_ip and unicast_peer: ignored", "set both keywords")
        advertised, excluded = build_advert_settings.limited_to_one_advert(fields, advertised, excluded, unicast=bool(peers))
        # `state MASTER` without a priority makes the node the address owner.
        priority = fields.given(PRIORITY, PRIORITY_OWNER if fields.effective(STATE) else default_of(fields.block, PRIORITY))
        starts_as_master = _starts_as_master(fields, password, priority)
        strict = fields.effective(STRICT)
        interval = build_advert_settings.interval(fields, version)
        signing = auth_hmac(fields, interval, strict=strict)
        if signing and password:
            message = "auth_hmac overrides authentication, as in keepalived: adverts carry no password"
            fields.report(Severity.WARNING, AUTHENTICATION.key, message, "remove the authentication block")
        instance = fields.into(
            VrrpInstance,
            name=name_of(fields),
            interface=interface,
            interface_omitted=not fields.given(INTERFACE),
            virtual_router_id=router_id,
            priority=priority,
            starts_as_master=starts_as_master,
            version=version,
            strict=strict,
            advert_interval_s=interval,
            authentication=None if signing else password,
            auth_hmac=signing,
            address_provider=address_provider(fields),
            addresses=advertised,
            excluded_addresses=excluded,
            source_address=source,
            unicast_peers=peers,
            peer_limits=build_advert_settings.limits(fields, peers),
            multicast_group=build_advert_settings.group(fields, self._defaults, ipv6=ipv6),
            transport=transport,
            preempt=_preempt(fields, starts_as_master and not strict, priority),  # strict mode makes it BACKUP
            preempt_delay_s=_preempt_delay(fields, starts_as_master),
            garp=garp_policy(fields, self._defaults, self._garp_groups.get(interface)),
            notify=fields.into(VrrpNotify),
            notify_deleted="notify_deleted" in fields,
            accept=accepts(fields, priority, version, strict=strict),
            routes=self._route_builder.routes(fields, VIRTUAL_ROUTES, interface),
            rules=self._route_builder.rules(fields, VIRTUAL_RULES),
        )
        return apply_strict_mode(instance, fields) if strict else instance

    def _interface_by_subnet(self, fields: Fields, vips: build_advert_settings.Addresses, blocks: Sequence[Fields]) -> str:
        candidates = [] if self._list_addresses is None else candidate_interfaces(vips, blocks, self._list_addresses)
        if not candidates:
            raise _reject(fields, "has no interface: ignored", "write interface <name>")
        if len(candidates) > 1:
            message = f"has no interface, and several are on the subnet of its VIP ({', '.join(candidates)}): ignored"
            raise _reject(fields, message, "write interface <name>")
        return candidates[0]

    def _record_sync_daemon(self, fields: Fields) -> None:
        interface, name = fields.given(SYNC_INTERFACE), name_of(fields)
        if interface is None:
            return
        if SYNC_DAEMON.key in self._defaults or self.sync_daemon is not None:
            message = "connection sync is already configured: this line is ignored, as in keepalived"
            fields.report(Severity.WARNING, SYNC_INTERFACE.key, message, "keep only lvs_sync_daemon in global_defs")
            return
        # With this keyword, keepalived (vrrp.c) has the sync ID 0, with which it accepts every ID. Peers that use
        # lvs_sync_daemon accept only the VRID. This node works with both if it sends the VRID, and accepts every ID.
        self.sync_daemon = SyncDaemon(interface=interface, instance=name, accepts_any_id=True)


def _positions(fields: Fields, name: str) -> Iterator[DeclarationSite]:
    """Yield the source positions of the instance's settings, for the diagnostics of later checks."""
    for keyword in (*fields.origin, ""):
        yield ("vrrp_instance", name, keyword), *fields.located(keyword)
    provider: Fields | None = fields.given(ADDRESS_PROVIDER)
    if provider is not None:
        for keyword in provider.origin:
            yield ("vrrp_instance", name, ADDRESS_PROVIDER.name, keyword), *provider.located(keyword)
    for address in (*fields.given(ADDRESSES, ()), *fields.given(EXCLUDED, ())):
        # Diagnostics about an address concern its interface, so they point at the word after `dev`, if there is one.
        word = address.at.args.index("dev") + 2 if "dev" in address.at.args[:-1] else 1
        for keyword_def in (ADDRESSES, EXCLUDED):  # the model may move an address to the excluded list
            yield ("vrrp_instance", name, keyword_def.key, str(address.value), address.value.device), address.at, word


def _reject(fields: Fields, message: str, hint: str) -> Rejected:
    fields.report(Severity.ERROR, "name", f"vrrp_instance '{name_of(fields)}' {message}", hint)
    return Rejected()


def _named_interface(fields: Fields, unicast_addresses: build_advert_settings.Addresses) -> str:
    """As in keepalived, a unicast instance needs no interface if an address has one."""
    address_device = next((address.device for address in unicast_addresses if address.device), "")
    return fields.given(INTERFACE) or fields.given(VRF) or address_device


def _starts_as_master(fields: Fields, password: Authentication | None, priority: int) -> bool:
    """Whether the instance starts as master. With AH it must first receive its peer's current sequence number."""
    if priority == PRIORITY_OWNER and (STATE.key not in fields or fields.effective(STRICT)):
        return True
    declared = fields.effective(STATE)
    if declared and password and password.type is AuthenticationType.AH and priority != PRIORITY_OWNER:
        message = (
            "with auth_type AH a node must receive its peer's adverts before it becomes master: BACKUP is used, as in keepalived"
        )
        fields.report(Severity.WARNING, STATE.key, message, "write state BACKUP")
        return False
    return declared


def _preempt(fields: Fields, starts_as_master: bool, priority: int) -> bool:
    preempt = fields.effective(PREEMPT)
    if not preempt and (starts_as_master or priority == PRIORITY_OWNER):
        message = "nopreempt has no effect with state MASTER: ignored"
        fields.report(Severity.WARNING, PREEMPT.key, message, "write state BACKUP on every node")
        return True
    return preempt


def _preempt_delay(fields: Fields, starts_as_master: bool) -> float:
    delay = fields.effective(PREEMPT_DELAY)
    preempts = fields.effective(PREEMPT) or fields.effective(PREEMPT_FAILING) or fields.given(PRIORITY) == PRIORITY_OWNER
    if delay and (starts_as_master or not preempts):
        message = "preempt_delay has no effect with state MASTER or nopreempt: ignored"
        fields.report(Severity.WARNING, PREEMPT_DELAY.key, message, "use state BACKUP without nopreempt")
        return 0.0
    return delay
