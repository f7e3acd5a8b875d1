"""Names the changes that a verified reload can neither try beforehand nor observe afterwards.

Every change whose impact is unknown is such a change, unless its reason is listed here. A new setting is therefore never called
verified by mistake.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final

from relevo.model import Configuration
from relevo.model.path_check import PathResult, PathStatus
from relevo.model.reason import ReasonKind
from relevo.model.reload import Consequence, Impact
from relevo.reload.impact.paths import ChangedPath

_OBSERVED: Final = {
    # The nodes compare these settings, or report a problem. ``untried_addresses`` has the exceptions.
    *(ReasonKind.ADDRESSES_MUST_AGREE, ReasonKind.SYNC_MUST_AGREE, ReasonKind.KEYS_MUST_AGREE),
    # The election shows the effect.
    *(ReasonKind.NEW_ROUTER, ReasonKind.INSTANCE_REMOVED, ReasonKind.TRACKER_DECIDES),
    *(ReasonKind.MAY_MOVE, ReasonKind.MAY_FALL_BELOW, ReasonKind.MAY_RISE_ABOVE),
    # The checks or the clients of the service show it.
    *(ReasonKind.TRIAL_SKIPPED, ReasonKind.TRIAL_DESYNCED, ReasonKind.AGENT_ANSWERED),
    *(ReasonKind.WRITER_RULE, ReasonKind.SEVERAL_PASS, ReasonKind.CHANGES_ACCESS),
    # The path check decides.
    ReasonKind.SERVERS_NEED,
}
_NO_PATH_HERE: Final = (ReasonKind.NAT_ON_BACKUP, ReasonKind.SERVER_IS_LOCAL)


def untried_changes(consequences: Iterable[Consequence], paths: Mapping[ChangedPath, PathResult | None]) -> list[str]:
    """A path without a result has not been checked."""
    unknown = (each for each in consequences if each.certainty is Impact.NOT_KNOWN and each.why.kind not in _OBSERVED)
    untried = [subject for each in unknown for subject in each.subjects]
    untried += [f"the path to {path.server} of {path.service}" for path, result in paths.items() if _is_untried(result)]
    return list(dict.fromkeys(untried))


def untried_addresses(
    previous: Configuration, new: Configuration, local: Collection[str], networks: Collection[IPv4Network | IPv6Network]
) -> Iterator[str]:
    """Yield the addresses whose effect only a remote client would show. The node has the ``local`` addresses and ``networks``."""
    unchanged = {vip for instance in previous.vrrp_instances for vip in instance.all_addresses}
    old_addresses = previous.virtual_addresses()
    for instance in new.vrrp_instances:
        devices = ("", instance.interface, instance.main_link)
        for vip in (vip for vip in instance.all_addresses if vip not in unchanged):
            network = ip_network(str(vip), strict=False)
            adds_route = network.num_addresses > 1 and network not in networks and not network.is_link_local
            if adds_route or vip.address in old_addresses or vip.device not in devices:
                yield f"the VIP {vip}"
    reachable = {*local, *new.virtual_addresses(), *(static.address for static in new.static.addresses)}
    old_keys = {key for service in previous.virtual_servers for key in service.keys}
    for key in (key for service in new.virtual_servers for key in service.keys):
        if not (key.mark or key in old_keys or key.endpoint.address in reachable):
            yield f"how clients reach {key.endpoint.address}, which is no VIP"


def _is_untried(result: PathResult | None) -> bool:
    if result is None:
        return True
    is_needed = result.reason is None or result.reason.kind not in _NO_PATH_HERE
    return result.status is PathStatus.NOT_VERIFIED and is_needed
