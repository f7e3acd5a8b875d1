"""The part of ``relevo failover`` that concerns an ``address_provider``: the VIPs have moved only when the provider says so.

This node's ``check_script`` shows that they have left it, and the hellos of the new master, if any, that they have arrived.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING, Final, cast

from relevo.daemon.component import Daemon
from relevo.daemon.vrrp import ADDRESS_PROVIDERS
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.errors import ControlError
from relevo.model import VrrpInstance

if TYPE_CHECKING:
    from relevo.daemon.address_provider import AddressProviders

MAX_WAIT_S: Final = 45.0
"""Limits each of the two waits, so that the command responds before the timeout of its client."""
REPORT_DELAY_S: Final = 5.0
"""Added to the timeout of the new master's command, for its check and its next report."""
POLL_S: Final = 1.0
TAKE_BACK_S: Final = 1.0
"""After this time, a peer that does not step down has replied with its own advert."""


async def require_reachable_providers(daemon: Daemon, names: Collection[str]) -> None:
    """Raise ``ControlError`` if a provider does not answer this node. The next master could probably not attach the VIPs."""
    instances = _with_provider(daemon, names)
    try:
        async with asyncio.timeout(MAX_WAIT_S):
            answers = await asyncio.gather(*(_check(daemon, instance) for instance in instances))
    except TimeoutError:
        answers = [(None, "timed out")] * len(instances)
    for instance, (is_attached, error) in zip(instances, answers, strict=True):
        if is_attached is None:
            text = f"cannot fail over {instance.name}: the provider cannot be queried: check_script {error}"
            raise ControlError(text, hint="nothing has moved; the log has the output of the command")


async def confirm_or_take_back(daemon: Daemon, names: Collection[str]) -> None:
    """Wait until the providers have moved the VIPs. Otherwise make this node master again, and raise ``ControlError``."""
    instances = _with_provider(daemon, names)
    obstacles = [each for each in await asyncio.gather(*(_await_move(daemon, instance) for instance in instances)) if each]
    if not obstacles:
        return
    vrrp = daemon.find(VrrpComponent)
    for name in names:
        vrrp.undo_failover(name, takes_back=True)
    await asyncio.sleep(TAKE_BACK_S)
    outcome = "this node is master again" if vrrp.masters.issuperset(names) else "this node could not become master again"
    raise ControlError(f"{obstacles[0]}; {outcome}", hint="see the log of the peer for the output of its attach_script")


def _with_provider(daemon: Daemon, names: Collection[str]) -> list[VrrpInstance]:
    members = {member for name in names for member in daemon.configuration.members_with(name)}
    return [each for each in daemon.configuration.vrrp_instances if each.name in members and each.address_provider]


async def _check(daemon: Daemon, instance: VrrpInstance) -> tuple[bool | None, str]:
    assert instance.address_provider is not None
    return await cast("AddressProviders", daemon.require(ADDRESS_PROVIDERS)).check(instance.name, instance.address_provider)


async def _await_move(daemon: Daemon, instance: VrrpInstance) -> str:
    """Return why the VIPs are not known to have moved in time; an empty string if they have."""
    assert instance.address_provider is not None
    limit_s = min(instance.address_provider.timeout_s + REPORT_DELAY_S, MAX_WAIT_S)
    state, pause_s = "check_script has not answered", POLL_S
    try:
        async with asyncio.timeout(limit_s):
            while True:
                await asyncio.sleep(pause_s)
                is_attached, error = await _check(daemon, instance)
                if is_attached is False:
                    break
                state = "they are still attached here" if is_attached else f"check_script {error}"
                pause_s = min(1.5 * pause_s, REPORT_DELAY_S)  # providers limit the rate of requests
            state = "they have left this node, but the peer has not reported them as attached"
            while not await _has_arrived(daemon, instance):
                await asyncio.sleep(POLL_S / 4)
    except TimeoutError:
        return f"the provider has not moved the VIPs of {instance.name} within {limit_s:g} s: {state}"
    return ""


async def _has_arrived(daemon: Daemon, instance: VrrpInstance) -> bool:
    """Also true if no peer reports its attachments."""
    peers = (await daemon.snapshot()).balancer.directors[1:]
    reports = [peer.readiness.attached for peer in peers if peer.readiness and peer.readiness.attached is not None]
    number = daemon.configuration.router_numbers().get(instance.name)
    return not reports or any(number in attached for attached in reports)
