"""Finds the balancer's component without importing it, which a node without virtual servers never needs."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from relevo.daemon.balancer import ENTRY
from relevo.daemon.component import Daemon

if TYPE_CHECKING:
    from relevo.daemon.balancer.component import BalancerComponent


def balancer_of(daemon: Daemon) -> BalancerComponent:
    """Return the component for a request about virtual servers. A node without any imports it only then."""
    return cast("BalancerComponent", daemon.require(ENTRY))


def existing_balancer(daemon: Daemon) -> BalancerComponent | None:
    return cast("BalancerComponent | None", daemon.existing(ENTRY))
