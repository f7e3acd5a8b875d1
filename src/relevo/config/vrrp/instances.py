"""Builds the VRRP instances of the model from their blocks, with the defaults of ``global_defs``.

``adverts`` validates what is sent; this module decides the role of the node: priority, first state and preemption. Two instances
with the same router id on one interface would answer each other's adverts, so the second is left out.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from relevo.config.global_defs.data_plane import SYNC_DAEMON
from relevo.config.language.cursor import Rejected
from relevo.config.language.defaults import default_of
from relevo.config.language.evaluate import name_of
from relevo.config.language.fields import Fields
from relevo.config.language.inheritance import NO_BLOCKS
from relevo.config.routes.build_model import RouteNames
from relevo.config.routes.keywords import VIRTUAL_ROUTES, VIRTUAL_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.text.position import Places, Position
from relevo.config.vrrp import adverts
from relevo.config.vrrp.accept_mode import accepts
from relevo.config.vrrp.advanced_keywords import VRF
from relevo.config.vrrp.advert_keywords import TRANSPORT
from relevo.config.vrrp.auth_hmac import auth_hmac
from relevo.config.vrrp.authentication import AUTHENTICATION, authentication
from relevo.config.vrrp.garp import garp_policy, pauses_by_interface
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
from relevo.config.vrrp.strict import STRICT, keep_to_the_rfc
from relevo.config.vrrp.virtual_links import LinkNames, with_links
from relevo.model import Authentication, AuthenticationType, SyncDaemon, VrrpInstance, VrrpNotify
from relevo.model.vrrp import PRIORITY_OWNER


class Instances:
    """Builds the instances, and finds the synchronisation daemon that one of them declares in the old syntax.

    ``blocks`` are those of the usable instances, by name. What they track is added later, because sync groups take part in it.
    """

    def __init__(self, defaults: Fields, garp_groups: Sequence[Fields], places: Places, tables: RouteNames) -> None:
        self.sync_daemon: SyncDaemon | None = None
        self.blocks: dict[str, Fields] = {}
        self._defaults = defaults
        self._pauses = pauses_by_interface(garp_groups)
        self._places = places
        self._tables = tables
        self._senders: dict[tuple[str, int, str], str] = {}  # the name of the instance for each of ``adverts.destinations``

    def build(self, blocks: Sequence[Fields]) -> tuple[VrrpInstance, ...]:
        """Return the usable instances. Of two with the same name, or the same number on an interface, the first is used."""
        instances: dict[str, VrrpInstance] = {}
        link_names = LinkNames.of(self._defaults, blocks)
        for fields in blocks:
            fields.above = NO_BLOCKS.with_block(self._defaults)
            name = name_of(fields)
            if name in instances:
                message = f"vrrp_instance '{name}' is there already: left out"
                fields.report(Severity.ERROR, "name", message, "rename one of the two")
                continue
            try:
                instance = self._instance(fields)
            except Rejected:  # it has its finding; the other instances still run
                continue
            if not self._claim_destinations(instance, fields):
                continue
            instances[name] = with_links(instance, fields, link_names)
            self.blocks[name] = fields
            self._places.record(_positions(fields, name))
            self._take_sync_daemon(fields)
        daemon = self._defaults.given(SYNC_DAEMON)
        if blocks and daemon is not None and daemon.instance and daemon.instance not in instances:
            message = f"there is no vrrp_instance '{daemon.instance}': this node never sends its connections"
            self._defaults.report(Severity.ERROR, SYNC_DAEMON.key, message, "name an instance of this file, or none")
        return tuple(instances.values())

    def _claim_destinations(self, instance: VrrpInstance, fields: Fields) -> bool:
        """Reserve the destinations of the instance's adverts; return false if an earlier instance has one of them."""
        destinations = adverts.destinations(instance)
        for destination in destinations:
            if destination in self._senders:
                rival = self._senders[destination]
                message = f"virtual_router_id {instance.virtual_router_id} is used by '{rival}' on the same interface: left out"
                fields.report(Severity.ERROR, ROUTER_ID.key, message, "give each virtual router its own number")
                return False
        self._senders.update(dict.fromkeys(destinations, instance.name))
        return True

    def _instance(self, fields: Fields) -> VrrpInstance:
        """Build one instance; raise ``Rejected`` if it lacks something that it cannot run without."""
        advertised, excluded = adverts.addresses(fields)  # first, as they decide the IP version of all the rest
        ipv6 = adverts.are_ipv6(fields, advertised)
        version = adverts.version(fields, ipv6=ipv6)
        transport = fields.effective(TRANSPORT)
        password = authentication(fields, version, in_udp=bool(transport.udp_port))
        peers = adverts.peers(fields, ipv6=ipv6)
        source = adverts.source(fields, ipv6=ipv6)
        interface, router_id = _interface_and_id(fields, advertised if peers else ())
        if transport.udp_port and not (peers and source):
            raise _refused(fields, "uses UDP without unicast_src_ip and unicast_peer: left out", "name both ends")
        advertised, excluded = adverts.limited_to_one_advert(fields, advertised, excluded, unicast=bool(peers))
        # `state MASTER` without a priority means the owner.
        priority = fields.given(PRIORITY, PRIORITY_OWNER if fields.effective(STATE) else default_of(fields.block, PRIORITY))
        starts_as_master = _starts_as_master(fields, password, priority)
        strict = fields.effective(STRICT)
        interval = adverts.interval(fields, version)
        signing = auth_hmac(fields, interval, strict=strict)
        if signing and password:
            message = "auth_hmac takes the place of authentication, in keepalived too: adverts have no password"
            fields.report(Severity.WARNING, AUTHENTICATION.key, message, "remove the authentication block")
        instance = fields.into(
            VrrpInstance,
            name=name_of(fields),
            interface=interface,
            virtual_router_id=router_id,
            priority=priority,
            starts_as_master=starts_as_master,
            version=version,
            advert_interval_s=interval,
            authentication=None if signing else password,
            auth_hmac=signing,
            addresses=advertised,
            excluded_addresses=excluded,
            source_address=source,
            unicast_peers=peers,
            peer_limits=adverts.limits(fields, peers),
            multicast_group=adverts.group(fields, self._defaults, ipv6=ipv6),
            transport=transport,
            preempt=_preempt(fields, starts_as_master and not strict, priority),  # strict mode makes it BACKUP
            preempt_delay_s=_preempt_delay(fields, starts_as_master),
            garp=garp_policy(fields, self._defaults, self._pauses.get(interface, {})),
            notify=fields.into(VrrpNotify),
            notify_deleted="notify_deleted" in fields,
            accept=accepts(fields, priority, version, strict=strict),
            routes=self._tables.routes(fields, VIRTUAL_ROUTES, interface),
            rules=self._tables.rules(fields, VIRTUAL_RULES),
        )
        return keep_to_the_rfc(instance, fields) if strict else instance

    def _take_sync_daemon(self, fields: Fields) -> None:
        interface, name = fields.given(SYNC_INTERFACE), name_of(fields)
        if interface is None:
            return
        if SYNC_DAEMON.key in self._defaults or self.sync_daemon is not None:
            message = "the synchronisation daemon is declared already: ignored, in keepalived too"
            fields.report(Severity.WARNING, SYNC_INTERFACE.key, message, "keep lvs_sync_daemon in global_defs alone")
            return
        if SYNC_INTERFACE.key == fields.origin[SYNC_INTERFACE.key].keyword:  # else it is the misprint, of which more is said
            # keepalived's vrrp.c takes the router's id only where lvs_sync_daemon names the instance. Former releases of ours
            # take it here too, and would refuse the messages of a peer that had gone over to 0.
            message = (
                "keepalived calls this keyword obsolete, and uses it with sync id 0; here the id is the virtual_router_id, so that "
                "this node takes no connections from a keepalived"
            )
            hint = f"write lvs_sync_daemon {interface} {name} into global_defs instead, on the master first, and reload"
            fields.report(Severity.NOTE, SYNC_INTERFACE.key, message, hint)
        self.sync_daemon = SyncDaemon(interface=interface, instance=name)


def _positions(fields: Fields, name: str) -> Iterator[Position]:
    """Yield where the instance's settings are written, for findings that later checks make."""
    for keyword in (*fields.origin, ""):
        yield ("vrrp_instance", name, keyword), *fields.located(keyword)
    for address in (*fields.given(ADDRESSES, ()), *fields.given(EXCLUDED, ())):
        # Findings about an address are about its interface, so they point at the word behind `dev`, if there is one.
        word = address.at.args.index("dev") + 2 if "dev" in address.at.args[:-1] else 1
        for row in (ADDRESSES, EXCLUDED):  # the model excludes what an advert cannot hold, wherever it is written
            yield ("vrrp_instance", name, row.key, str(address.value), address.value.device), address.at, word


def _refused(fields: Fields, message: str, hint: str) -> Rejected:
    fields.report(Severity.ERROR, "name", f"vrrp_instance '{name_of(fields)}' {message}", hint)
    return Rejected()


def _interface_and_id(fields: Fields, unicast_addresses: adverts.Addresses) -> tuple[str, int]:
    """Return the interface and the router id. As in keepalived, a unicast instance needs no interface if an address has one."""
    of_address = next((address.device for address in unicast_addresses if address.device), "")
    interface = fields.given(INTERFACE) or fields.given(VRF) or of_address
    router_id = fields.given(ROUTER_ID)
    if router_id is None:
        raise _refused(fields, "has no virtual_router_id: left out", "write virtual_router_id 1..255")
    if not interface:
        raise _refused(fields, "has no interface: left out", "write interface <name>")
    return interface, router_id


def _starts_as_master(fields: Fields, password: Authentication | None, priority: int) -> bool:
    """Whether the instance begins as master. With AH it must first hear the sequence number that its peer has reached."""
    if priority == PRIORITY_OWNER and (STATE.key not in fields or fields.effective(STRICT)):
        return True
    declared = fields.effective(STATE)
    if declared and password and password.type is AuthenticationType.AH and priority != PRIORITY_OWNER:
        message = "with auth_type AH a node must hear its peer before it becomes master: BACKUP is used, as in keepalived"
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
        fields.report(Severity.WARNING, PREEMPT_DELAY.key, message, "write state BACKUP and no nopreempt")
        return 0.0
    return delay
