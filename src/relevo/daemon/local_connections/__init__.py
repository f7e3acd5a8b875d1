"""``reset_connections`` in a ``vrrp_instance``: when a VIP moves, both ends of the local sockets on it are reset.

    event                    node        action
    while it has the VIP     master      lists the sockets, measures their sequence numbers, and shares both with its peers
    a requested move         old master  aborts the sockets before the release, so the kernel sends the resets
                                         (``daemon.vrrp.abort_connections``)
    another master stays     old master  aborts the sockets that remain, and probes their clients (``released_vips``)
    after the takeover       new master  probes the clients in its copy of the list
    the master has rebooted  backup      probes the clients that are missing from the master's new list

A client responds to a probe with an ACK, which the node that now has the VIP answers with a reset.

With the keyword in a ``virtual_server``, the entries of the data plane are shared and probed too (``forwarded_connections``).
``idle_connections`` probes those that end while the VIP stays.

Invariant: a probe resets a connection only if the client's segments reach a node that has no socket or entry for it. An outdated
list or a split brain therefore ends no connection that works.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from relevo.daemon.component_spec import ComponentSpec
from relevo.model.cluster_commands import Outcome, ShareConnections, SharingRefusal
from relevo.model.local_connections import ResetScope, services_with_resets

if TYPE_CHECKING:
    from relevo.daemon.component import Daemon
    from relevo.daemon.local_connections.component import LocalConnections

ENTRY: Final = ComponentSpec(
    "local connections",
    ".local_connections.component:LocalConnections",
    needed=lambda configuration, _: bool(ResetScope(configuration).shared),
)
IDLE_ENTRY: Final = ComponentSpec(
    "idle connections",
    ".local_connections.idle_connections:IdleConnections",
    needed=lambda configuration, _: any(services_with_resets(configuration)),
)


def store_shared_connections(daemon: Daemon, peer: str, changes: ShareConnections) -> Outcome:
    component = cast("LocalConnections | None", daemon.existing(ENTRY))
    refusal = SharingRefusal.NOT_CONFIGURED if component is None else component.store(peer, changes)
    return Outcome(refusal or "")
