"""Recognises the verified reloads whose effects are known as soon as each check of the node has run once.

Other changes show only over time: in the counters of virtual servers, in adverts and heartbeats that a peer no longer accepts, in
a BGP session or at an address provider. A setting that is not listed here, including any future one, counts as such a change.
"""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model import Configuration, Mail, VrrpInstance
from relevo.model.snapshot import Snapshot


def has_only_local_effects(previous: Configuration, new: Configuration) -> bool:
    """Whether a change is limited to VIPs, ``vrrp_script`` blocks and the destinations of alerts."""
    if new.virtual_servers or new.bgp is not None:
        return False
    if any(instance.address_provider is not None for instance in new.vrrp_instances):
        return False
    return _without_local_settings(previous) == _without_local_settings(new)


def has_same_election(before: Snapshot, after: Snapshot) -> bool:
    """Whether no instance has another state or priority. A failover may follow such a change seconds later."""
    return _election_inputs(before) == _election_inputs(after)


def _without_local_settings(configuration: Configuration) -> Configuration:
    return replace(
        configuration,
        global_defs=replace(configuration.global_defs, mail=Mail()),
        vrrp_instances=tuple(map(_instance_without_local_settings, configuration.vrrp_instances)),
        trackers=replace(configuration.trackers, scripts=()),
    )


def _instance_without_local_settings(instance: VrrpInstance) -> VrrpInstance:
    instance = replace(instance, smtp_alert=False)
    if instance.unicast_peers:  # no trial has looked for another owner of a new VIP, so the periodic probes must find it
        return instance
    return replace(instance, addresses=(), excluded_addresses=())


def _election_inputs(snapshot: Snapshot) -> list[tuple[str, int, list[int | None]]]:
    return [(each.state, each.priority, [tracker.value for tracker in each.trackers]) for each in snapshot.vrrp.instances]
