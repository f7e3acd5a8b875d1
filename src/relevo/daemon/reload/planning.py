"""Decides whether this node accepts the configuration of a verified reload. Nothing is applied here.

Each refusal is a ``ControlError`` whose text ends with the way forward, because a peer passes only that text to the command.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from relevo.api.schema import ReloadPlan
from relevo.daemon.cluster.keys import ClusterKeys
from relevo.daemon.component import Daemon
from relevo.daemon.config.load_protocol import HOST_NOT_CHECKED, LoadResult, Source
from relevo.daemon.config.validate_candidate import load_async
from relevo.errors import ControlError
from relevo.model import Configuration, Endpoint, VirtualServer
from relevo.model.readiness import Section
from relevo.model.reload import Impact, format_step
from relevo.model.snapshot import ServiceSnapshot, Snapshot
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.backup_readiness import vips_of
from relevo.reload.impact.rolling import advert_obstacle, key_obstacle, member_obstacle
from relevo.reload.impact.routers import removed_vips
from relevo.reload.plan_text import MORE, format_subjects

FORCE_HINT: Final = "fix that, or accept it with --force"
OUTAGE_HINT: Final = "if that is intended, use a plain reload"
ROLLBACK_HINT: Final = "fix that, or run relevo reload --rollback on each node"
RETRY_HINT: Final = "fix that, and repeat the command"


async def read_usable(daemon: Daemon, source: Source, *, force: bool = False) -> LoadResult:
    """Raise ``ControlError`` if no reload could apply the configuration."""
    candidate = await daemon.read_candidate(source, force=force)
    if candidate.is_faulty:
        daemon.report_rejected_file()
    if candidate.error:
        raise ControlError(candidate.error)
    return candidate


async def other_procedure(daemon: Daemon, new: Configuration, *, all_nodes: bool, absent: Collection[str] = ()) -> str:
    """Return why a change cannot be verified, and how to apply it; empty if it can be verified."""
    previous = daemon.configuration
    snapshot = await daemon.snapshot(age_s=1.0)
    follows_master = any(each.master_address and each.state != VrrpState.MASTER for each in snapshot.vrrp.instances)
    if (previous.directors.addresses or follows_master) and (obstacle := advert_obstacle(previous, new)):
        return obstacle
    if not all_nodes:
        return ""
    peers = snapshot.balancer.directors[1:]
    share_keys = not any(Section.KEYS in (peer.differs_in or ()) for peer in peers)
    keys = daemon.find(ClusterKeys)
    return member_obstacle(previous, new, absent) or key_obstacle(keys.loaded, keys.planned(new), nodes_share_keys=share_keys)


async def require_passed_trials(daemon: Daemon, candidate: LoadResult, plan: ReloadPlan, *, force: bool) -> str:
    """Return the failed trials that ``force`` has accepted."""
    trials = (await _new_host_findings(daemon, candidate), plan.failed_trials)
    if failures := list_failures(plan.problems, _new_rejections(plan)):
        raise ControlError(f"{failures}; {RETRY_HINT}")
    if plan.outages:
        raise ControlError(f"{list_failures(plan.outages, *trials)}; {OUTAGE_HINT}")
    failures = list_failures(*trials)
    if failures and not force:
        raise ControlError(f"{failures}; {FORCE_HINT}")
    return failures


async def _new_host_findings(daemon: Daemon, candidate: LoadResult) -> list[str]:
    """Return the scripts, files, interfaces and addresses that this host lacks only for the new configuration."""
    texts = daemon.rollback_store.current() if candidate.host_findings else None
    running = LoadResult() if texts is None else await load_async(texts, daemon.options)
    known = set(running.host_findings) - {HOST_NOT_CHECKED}
    return [finding for finding in candidate.host_findings if finding not in known]


def require_possible_rollback(plan: ReloadPlan) -> None:
    """The first node would otherwise apply a part of it, and the others nothing."""
    if failures := list_failures(_new_rejections(plan)):
        raise ControlError(f"{failures}; {ROLLBACK_HINT}")


def _new_rejections(plan: ReloadPlan) -> list[str]:
    return [line for line in plan.rejections if line not in plan.existing_problems]


def changed_blocks(plan: ReloadPlan) -> str:
    """Name the blocks that a plan changes. A value may be a secret, and the response of a peer is not encrypted."""
    return ", ".join(dict.fromkeys(" ".join(change.path[:2]) for change in plan.changes))


def client_impact(plan: ReloadPlan) -> str:
    """Summarise how a plan affects clients, for the node on which the command runs."""
    disruptions = [format_step(step) for step in plan.steps if step.breaks]
    consequences = [f"{format_subjects(each)}: {each.why}" for each in plan.consequences if each.certainty is Impact.HAPPENS]
    return list_failures(disruptions, consequences)


def busy_removals(before: Snapshot, previous: Configuration, new: Configuration) -> Iterator[str]:
    """Yield the services, servers and VIPs with clients that a change removes. A service that moves into a group stays."""
    by_name = {service.name: service for service in new.virtual_servers}
    by_key = {key: service for service in new.virtual_servers for key in service.keys}
    for service in before.balancer.services:
        successor = by_name.get(service.name) or by_key.get(service.key)
        if successor is not None:
            yield from _removed_busy_servers(service, successor)
        elif _has_recent_clients(service):
            yield service.name
    # The clients of a local UDP service, of short connections or of a gateway leave no trace, so any VIP may have some.
    held = vips_of(instance for instance in before.vrrp.instances if instance.state == VrrpState.MASTER)
    for address in sorted(held.intersection(removed_vips(previous, new))):
        yield f"the access to the VIP {address}" if address in new.virtual_addresses() else f"the VIP {address}"


def _removed_busy_servers(service: ServiceSnapshot, successor: VirtualServer) -> Iterator[str]:
    remaining = {server.endpoint for server in successor.real_servers}
    for server in service.servers:
        endpoint = Endpoint(server.address, server.port)
        is_discovered = server.source and successor.discovery is not None
        if endpoint in remaining or is_discovered or server.sorry:
            continue
        if server.active or (server.inactive and server.weight):  # the closed connections of a drained server do not count
            yield f"{endpoint} of {service.name}"


def _has_recent_clients(service: ServiceSnapshot) -> bool:
    has_traffic = service.rates is not None and (service.rates.connections > 0 or bool(service.rates.packets_in))
    # The rates lag by several seconds. Until then, short connections and UDP flows are counted only as inactive ones.
    has_connections = any(server.active or server.inactive for server in service.servers)
    return has_traffic or bool(service.recent_attempts) or has_connections


def list_failures(*groups: Sequence[str]) -> str:
    """Return the first failure of each group, and the number of the others."""
    listed = [failures[0] for failures in groups if failures]
    if omitted := sum(map(len, groups)) - len(listed):
        listed.append(MORE.format(omitted))
    return "; ".join(listed)
