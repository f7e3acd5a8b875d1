"""``relevo sync status``: the role and progress of this node in connection sync.

::

    backup on eth0, sync id 51, 224.0.0.81:8848
      connections: 12 local, 40321 from peers
      entries: 0 sent, 51200 received
      in sync: all connections of the masters have been received
      192.0.2.1: synced; last message 0.2 s ago
      last message received 0.1 s ago

IPVS provides fewer statistics than the ``ebpf`` data plane. Unavailable values are omitted, because a 0 would be misleading.
"""

from __future__ import annotations

import click

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.errors import ControlError
from relevo.model.plane_state import SyncRole, SyncState


@click.group()
def sync() -> None:
    """Show the state of connection sync. With connection sync (lvs_sync_daemon), established connections survive a failover."""


@sync.command()
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the state as JSON.")
@run_dir_option
def status(as_json: bool, run_dir: str | None) -> None:
    """Show this node's sync role, interface, peers and counters. Exit 1 if connection sync is not working."""
    reply = request_daemon(run_dir, schema.Sync())
    state = reply.state
    if as_json:
        echo(json_of(state))
    elif state is not None:
        for line in lines(state, reply.taken_at):
            echo(line)
    if state is None:
        raise ControlError(
            f"connection sync is not running on the {reply.plane} data plane",
            hint="add lvs_sync_daemon INTERFACE INSTANCE to global_defs; the proxy data plane does not support connection sync",
        )
    if state.problem:
        raise ControlError(state.problem)


def lines(state: SyncState, now: float) -> list[str]:
    roles = " and ".join(role.value for role in state.roles) or "no role yet"
    destinations = " ".join(f"{address}:{state.port}" for address in state.peers or (state.group,))
    out = [f"{roles} on {state.interface}, sync id {state.sync_id}, {destinations}"]
    if state.local is not None and state.received is not None:
        waiting = f", {state.waiting} waiting for their real server to be configured" if state.waiting else ""
        out.append(f"  connections: {state.local} local, {state.received} from peers{waiting}")
    if state.entries_sent is not None and state.entries_received is not None:
        out.append(f"  entries: {state.entries_sent} sent, {state.entries_received} received")
    if state.in_sync is not None and SyncRole.MASTER not in state.roles:  # a master is the source, so it cannot be behind
        out.append("  in sync: all connections of the masters have been received" if state.in_sync else "  not in sync")
    for peer in state.directors:
        behind = f", {peer.missing_here} messages behind" if peer.missing_here else ""
        unacknowledged = f", {peer.missing_there} of our messages not acknowledged" if peer.missing_there else ""
        out.append(f"  {peer.address}: {peer.state}; last message {now - peer.heard_at:.1f} s ago{behind}{unacknowledged}")
    for name, at in (("sent", state.last_sent_at), ("received", state.last_received_at)):
        if at is not None:
            out.append(f"  last message {name} {now - at:.1f} s ago")
    if state.refused:
        out.append("  dropped: " + ", ".join(f"{count} {reason}" for reason, count in state.refused.items()))
    return out
