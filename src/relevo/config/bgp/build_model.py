"""Builds the model of the ``bgp`` block: each announced prefix, with the virtual servers whose addresses it contains.

    bgp {
        announce 192.0.2.80/32
    }

With BGP several nodes are active at once, and the routers move connections between them whenever a node joins or leaves. This
module rejects or reports the settings with which a move would break connections, and enables those that preserve them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from msgspec.structs import replace

from relevo.config.bgp.keywords import ANNOUNCE, BGP, CONTROL, DAEMON, DIRECTORS, KEY, AnnounceLine
from relevo.config.global_defs.keywords import DIRECTORS_KEY, GLOBALS
from relevo.config.language.block_values import Fields
from relevo.config.text.diagnostics import Severity
from relevo.model import Forwarding, Sysctl, VirtualServer
from relevo.model.address_index import AddressIndex
from relevo.model.bgp import DEFAULT_CONTROL_PATHS, Announcement, Bgp, BgpRoute, RoutingDaemon
from relevo.model.plane_name import PlaneName
from relevo.model.scheduling import Trait, has_trait


def bgp(root: Fields, services: Sequence[VirtualServer], plane: str, *, synced: bool) -> Bgp | None:
    """Return the model of the block; ``None`` if there is no block, or no valid announcement.

    ``plane`` is the configured data plane. ``synced`` is true if the nodes synchronise their connections.
    """
    fields: Fields = root[BGP.key]
    announcements = _announcements(fields, services, plane, synced=synced)
    if not announcements:
        if ANNOUNCE.key not in fields:
            fields.report(Severity.WARNING, "", "the bgp block announces no prefix", "add 'announce PREFIX'")
        return None
    daemon = RoutingDaemon(fields.effective(DAEMON))
    control = fields.effective(CONTROL) or DEFAULT_CONTROL_PATHS[daemon]
    model = fields.into(Bgp, daemon=daemon, control=control, announcements=announcements)
    owner, key = (fields, KEY) if DIRECTORS.key in fields else (root.given(GLOBALS, fields), DIRECTORS_KEY)
    if DIRECTORS.key not in owner or key.key in owner:
        return model
    # Any host that spoofs the addresses of the peers could outvote this node.
    message = "'directors' has no key: a node keeps its routes even if its configuration differs from that of its peers"
    owner.report(Severity.WARNING, DIRECTORS.key, message, f"add '{key.name} file:PATH', with the same key on all nodes")
    return replace(model, announce_differing=True)


def _announcements(fields: Fields, services: Sequence[VirtualServer], plane: str, *, synced: bool) -> tuple[Announcement, ...]:
    """Return the valid ``announce`` lines, and report the others."""
    announcements: dict[str, Announcement] = {}
    # Maps each address to an index into ``services``. A firewall-mark service has no address.
    positions = AddressIndex(
        (key.endpoint.address, position) for position, service in enumerate(services) for key in service.keys if not key.mark
    )
    with_nat = {service.name for service in services if service.uses(Forwarding.NAT)}
    for line in fields.given(ANNOUNCE, ()):
        route = BgpRoute(line.value.prefix, line.value.communities, line.value.med, line.value.prepended)
        at = line.at.position(1)
        if route.prefix in announcements:
            message = f"duplicate announcement of {route.prefix}: ignored"
            fields.diagnostics.add(Severity.WARNING, at, message, "remove one of the two", ANNOUNCE.key)
            continue
        served = [services[position] for position in sorted(set(positions.within(route.prefix)))]
        if rejection := _rejection_reason(line.value, served, plane, with_nat):
            message, hint = rejection
            fields.diagnostics.add(Severity.ERROR, at, f"{message}: the prefix is not announced", hint, ANNOUNCE.key)
            continue
        announcements[route.prefix] = Announcement(route, tuple(service.name for service in served), line.value.any_service)
        not_hashed = [service.name for service in served if not has_trait(service.scheduler, Trait.SOURCE_HASH)]
        if not_hashed and not synced and plane != PlaneName.PROXY:
            message = f"connections to {not_hashed[0]} will break when routers move them to another node"
            fields.diagnostics.add(Severity.NOTE, at, message, "use lb_algo mh, or add lvs_sync_daemon", ANNOUNCE.key)
        if plane != PlaneName.PROXY and not line.value.symmetric:
            # This is only a warning: rejecting the prefix would also cut off the real servers, which work.
            for service in filter(_has_sorry_server_behind_nat, served):
                message = f"the sorry server of {service.label} uses NAT, but its replies may return through another node"
                hint = (
                    "use sorry_server_lvs_method DR, TUN or FULLNAT, or add 'symmetric' after the prefix if routing is symmetric"
                )
                fields.diagnostics.add(Severity.WARNING, at, message, hint, ANNOUNCE.key)
    return tuple(announcements.values())


def _has_sorry_server_behind_nat(service: VirtualServer) -> bool:
    return service.sorry_server is not None and (service.sorry_forwarding or service.forwarding) is Forwarding.NAT


def _rejection_reason(
    line: AnnounceLine, served: Sequence[VirtualServer], plane: str, with_nat: Collection[str]
) -> tuple[str, str] | None:
    """Return the message and hint if a prefix must not be announced. ``served`` are the virtual servers in the prefix."""
    if not served:
        return f"no virtual server has an address in {line.prefix}", "announce the address of a virtual server"
    if plane == PlaneName.PROXY or line.symmetric:
        return None
    for service in served:
        if service.name in with_nat:
            message = f"{service.label} uses NAT, so replies must return through the node that forwarded the request"
            return message, "use lb_kind DR, TUN or FULLNAT, or add 'symmetric' after the prefix if routing is symmetric"
    return None


def with_bgp_settings(declared: Bgp | None, services: Sequence[VirtualServer]) -> tuple[VirtualServer, ...]:
    """Return all services, with the settings that the announced ones need."""
    announcements = declared.announcements if declared is not None else ()
    names = {name for announcement in announcements for name in announcement.services}
    return tuple(_with_bgp_settings(service) if service.name in names else service for service in services)


def _with_bgp_settings(service: VirtualServer) -> VirtualServer:
    if service.single_writer:  # it waits for its checks anyway, and has one server
        return service
    changes: dict[str, Any] = {"wait_for_checks": True}  # attract no traffic before every check has a result
    if service.scheduler == "mh":
        # A failed server keeps its slots in the hash table, so only its own clients move to other servers.
        changes["scheduler_flags"] = tuple(dict.fromkeys((*service.scheduler_flags, "mh-fallback")))
        changes["real_servers"] = tuple(replace(server, inhibit_on_failure=True) for server in service.real_servers)
        if service.discovered is not None:
            changes["discovered"] = replace(service.discovered, inhibit_on_failure=True)
    return replace(service, **changes)


def sysctls(declared: Bgp | None, plane: str, configured: tuple[Sysctl, ...]) -> tuple[Sysctl, ...]:
    """Add ``sloppy_tcp`` to the IPVS sysctls unless it is configured: a node must accept connections opened on another node."""
    if declared is None or plane == PlaneName.PROXY or any(sysctl.name == "sloppy_tcp" for sysctl in configured):
        return configured
    return (*configured, Sysctl("sloppy_tcp", (1,)))
