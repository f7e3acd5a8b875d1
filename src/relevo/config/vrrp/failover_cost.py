"""Finds the instances whose failover ends sessions or has side effects, and that therefore tolerate a short silence."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model import Configuration, VirtualServer, VrrpInstance
from relevo.model.plane_name import PlaneName
from relevo.model.services import Forwarding


def with_tolerances(configuration: Configuration) -> Configuration:
    """Set ``tolerates_silence``. The VRRP engine cannot derive it, because its recordings omit the virtual servers."""
    if not configuration.directors.addresses:
        return configuration
    free = _free_to_move(configuration)
    instances = (replace(each, tolerates_silence=each.name not in free) for each in configuration.vrrp_instances)
    return replace(configuration, vrrp_instances=tuple(instances))


def _free_to_move(configuration: Configuration) -> set[str]:
    """Return the instances whose connections sync preserves, and whose failover runs no script and no provider."""
    settings = configuration.global_defs
    daemon = settings.lvs_sync_daemon
    if daemon is None or settings.plane == PlaneName.PROXY or configuration.notifies_takeovers():
        return set()
    forwarding = configuration.instances_that_forward()
    gateways = {each.name for each in forwarding} - {each.name for each in configuration.instances_with_services()}
    synced = {
        each.name for each in forwarding if _has_only_synced_connections(each, configuration, is_gateway=each.name in gateways)
    }

    free = set()
    for name in synced:
        companions = set(configuration.members_with(name))
        if gateways:  # a gateway of NAT servers must move at the same time as their services
            companions.update(each.name for each in forwarding)
        if companions <= synced and daemon.instance in ("", *companions):
            free.add(name)
    return free


def _has_only_synced_connections(instance: VrrpInstance, configuration: Configuration, *, is_gateway: bool) -> bool:
    has_local_service = instance.reset_connections or any(tracked.passes_on for tracked in instance.tracked)
    if has_local_service or instance.address_provider is not None or instance.notify.backup is not None:
        return False
    if is_gateway:
        return True
    for vip in instance.all_addresses:
        services = [service for service in configuration.virtual_servers if _may_use(service, vip.address)]
        if not all(_is_synced(service, configuration) for service in services):
            return False
    return True


def _may_use(service: VirtualServer, address: str) -> bool:
    return any(key.mark or key.endpoint.address == address for key in service.keys)


def _is_synced(service: VirtualServer, configuration: Configuration) -> bool:
    """A peer can continue a FULLNAT connection only if its source address moves too."""
    if not service.uses(Forwarding.FULLNAT):
        return True
    return bool(service.local_addresses) and configuration.synced_source_addresses().issuperset(service.local_addresses)
