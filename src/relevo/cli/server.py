"""``relevo server``: overrides the state or weight of a real server without a change to the configuration file."""

from __future__ import annotations

import sys
import time
from typing import Final

import click

from relevo.api import schema
from relevo.api.client import request_daemon, snapshot_for_names
from relevo.cli import complete_names
from relevo.cli.command_scope import keep_option, nodes_option, print_results
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo
from relevo.errors import ControlError
from relevo.model import ServerMode
from relevo.model.server_activity import ServerActivity
from relevo.model.service_names import labelled, logged_subject
from relevo.observe.remaining_capacity import has_peers, remaining
from relevo.observe.resolve_names import SubjectNames
from relevo.observe.server_activity import ActivityReader
from relevo.observe.wording import pluralise

POLL_S: Final = 0.5
IDLE_S: Final = 5.0
"""Seconds without traffic after which unconfirmed entries count as ended. IPVS updates its counters every two seconds."""
PEER_LOST_S: Final = 10.0
"""Seconds without a reading from a peer after which ``--wait`` fails. A restart of its daemon takes less."""


@click.command()
@click.argument("service", shell_complete=complete_names.services)
@click.argument("server", shell_complete=complete_names.servers)
@click.argument("mode", type=click.Choice([mode.value for mode in ServerMode]))
@click.argument("weight", type=click.IntRange(0, 65_535), required=False)
@click.option("-m", "--reason", "--message", default="", help="Reason to show next to the server (at most 200 characters).")
@keep_option
@nodes_option
@click.option("--wait", is_flag=True, help="Wait until the server is idle (drain, maint, weight 0) or in service (ready).")
@click.option("--timeout", default=3600.0, show_default=True, help="Maximum seconds for --wait; exit 1 on timeout.")
@run_dir_option
def server(
    service: str,
    server: str,
    mode: str,
    weight: int | None,
    reason: str,
    keep: bool,
    all_nodes: bool | None,
    wait: bool,
    timeout: float,
    run_dir: str | None,
) -> None:
    """Drain a real server, put it in maintenance or override its weight.

    SERVICE is a name, a group, ADDRESS:PORT, ADDRESS for all of its services, or "all". SERVER is a name, ADDRESS:PORT, or
    ADDRESS for all ports. Separate several servers with commas; if any of them is unknown, nothing is changed.

    \b
    drain     accept no new connections, but keep the existing ones
    maint     take the server out of service
    weight N  use weight N instead of the configured or dynamic weight
    ready     clear the override: the configuration and health checks apply again

    There is no confirmation prompt. The output shows the remaining weight and the open connections. An override lasts until you
    set the server to ready. If it cannot be saved for a restart, it still takes effect, but the command exits 1.

    A node that is away obtains the change when it returns. The command exits 1 if a running node does not confirm the change;
    the other nodes keep it.
    """
    if (weight is not None) != (mode == ServerMode.WEIGHT):
        raise click.UsageError("'weight' needs a number, and the other modes take none")
    kind = schema.ClusterServer if all_nodes else schema.Server
    request = kind(service, server, ServerMode(mode), weight or 0, keep, reason, all_nodes)
    reply = request_daemon(run_dir, request)
    names = SubjectNames(snapshot_for_names(run_dir) or ())
    for override in reply.servers:
        real = labelled(names.of(logged_subject(override.service, override.server)), override.server)
        echo(f"{real} of {labelled(names.of(logged_subject(override.service)), override.service)}: {override}")
    succeeded = print_results(reply.nodes, reply.write_error)
    _print_remaining_capacity(run_dir, reply, reduces_capacity=mode != ServerMode.READY)
    if wait and weight:
        echo("relevo: --wait has no effect, because the server still receives new connections", err=True)
    elif wait:
        succeeded &= _wait(run_dir, request, reply, timeout)
    if failed := [node.describe_node() for node in reply.nodes if node.error]:
        echo(f"relevo: the change is not confirmed on {', '.join(failed)}; repeat the command, or run it there", err=True)
    if not succeeded:
        sys.exit(1)


def _print_remaining_capacity(run_dir: str | None, reply: schema.ServersSet, *, reduces_capacity: bool) -> None:
    """Print the remaining capacity of the services. The overrides are already in effect, so an error here is not fatal."""
    try:
        snapshot = request_daemon(run_dir, schema.Status())
    except ControlError as error:
        echo(f"relevo: cannot determine the remaining capacity: {error}", err=True)
        return
    for service in remaining(snapshot, reply.servers) if reduces_capacity else ():
        echo(service)
        if service.uses_backup_servers:
            echo(f"relevo: {service.service} is using its backup servers", err=True)
        elif service.weight < service.quorum:
            sorry = "; traffic goes to the sorry server" if service.uses_sorry_server else ""
            echo(f"relevo: {service.service} is below its quorum{sorry}", err=True)
    if has_peers(snapshot) and not reply.nodes:
        advice = "" if snapshot.cluster_commands else "; run the same command on its peers, or set directors and directors_key"
        echo(f"relevo: applied on this node only{advice}", err=True)


# -- --wait -------------------------------------------------------------------------------------------------------------


class IdleDetector:
    """Decides from successive readings of one node whether the servers are idle."""

    def __init__(self) -> None:
        self._traffic: int | None = None
        self._traffic_at = 0.0  # when the counters last changed

    def pending(self, activity: ServerActivity, began: float, ended: float) -> str:
        """Return what is still awaited; an empty string if the servers are idle. The reading was taken between the two times."""
        traffic = None if activity.unknown else activity.traffic
        if traffic != self._traffic:
            self._traffic, self._traffic_at = traffic, ended
        if activity.unknown:
            return f"the number of remaining connections is unknown: {activity.unknown}"
        if activity.accepting:
            return f"{activity.accepting} still receives new connections"
        if activity.open:
            return f"{pluralise(activity.open, 'connection')} left"
        if not activity.unconfirmed:
            return ""
        entries = pluralise(activity.unconfirmed, "connection")
        if activity.counters_frozen:
            return f"waiting for {entries} to expire: traffic is not counted, because net.ipv4.vs.run_estimation is 0"
        silence_s = max(IDLE_S, activity.silence_s)
        if began - self._traffic_at < silence_s:
            return f"waiting for {silence_s:g} s without traffic: {entries} may still be in use"
        return ""


def _wait(run_dir: str | None, request: schema.Server, reply: schema.ServersSet, timeout: float) -> bool:
    """Wait until the servers are idle or in service on each node that has applied the change; return False if they are not.

    What is awaited is printed whenever it changes. The nodes are keyed by address, which is empty for the local node.
    """
    is_ready, started = request.mode is ServerMode.READY, time.monotonic()
    applied = (node for node in reply.nodes if not node.error and not node.pending)
    prefixes = {node.address: f"{node.describe_node()}: " for node in applied} or {"": ""}
    peers = tuple(filter(None, prefixes))
    detectors = {address: IdleDetector() for address in prefixes}
    read_at, shown = dict.fromkeys(peers, started), dict.fromkeys(prefixes, "")
    while True:
        began = time.monotonic()
        activities = {"": _local_activity(run_dir, request, reply)}
        if peers:
            activities |= request_daemon(run_dir, schema.PeerActivity(request.service, request.server, request.mode, peers)).peers
        now = time.monotonic()
        read_at |= {address: now for address in peers if not activities[address].unknown}
        pending = {
            address: _pending_service(activity) if is_ready else detectors[address].pending(activity, began, now)
            for address, activity in activities.items()
        }
        awaited = [address for address, text in pending.items() if text and now - read_at.get(address, now) < PEER_LOST_S]
        if not awaited or now - started >= timeout:
            for address, text in pending.items():
                echo(prefixes[address] + (text or ("in service" if is_ready else "0 connections left")))
            return not any(pending.values())
        for address, text in pending.items():
            if text and text != shown[address]:
                echo(prefixes[address] + text, err=True)
        shown = pending
        time.sleep(POLL_S)


def _pending_service(activity: ServerActivity) -> str:
    if activity.unknown:
        return f"the state of the server is unknown: {activity.unknown}"
    return activity.not_serving and f"not in service: {activity.not_serving}"


def _local_activity(run_dir: str | None, request: schema.Server, reply: schema.ServersSet) -> ServerActivity:
    reader = ActivityReader(request_daemon(run_dir, schema.Status()), reply.servers, whole_cluster=bool(reply.nodes))
    filters = () if request.mode is ServerMode.READY else reader.filters()
    return reader.activity({each: request_daemon(run_dir, schema.Connections(each, limit=1)).total for each in filters})
