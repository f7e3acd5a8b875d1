"""``relevo status``: whether all is well, and the state of everything.

::

    1 problem: 1 warning
    WARNING TCP 192.0.2.80:80 lacks servers: 1 of 2 servers fail: 10.0.0.2:80 TCP_CHECK: connection refused, for 2.0 s
      relevo explain 192.0.2.80:80

    Relevo 0.2.0 [lb1] pid 812, up 1 min 40 s, /etc/keepalived/keepalived.conf

    VI_1: MASTER for 1 min 0 s: started
      eth0 vrid 51 VRRPv2 priority 150 every 1 s; own address 192.0.2.1
      …

People read these lines, and they may change; programs take ``--json``, and the exit status.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final

import click
from msgspec.structs import replace

from relevo.api import schema
from relevo.api.client import ask_daemon
from relevo.cli import completion
from relevo.cli.colours import state_text
from relevo.cli.nagios_plugin import report, unknown
from relevo.cli.options import run_dir_option
from relevo.cli.output import echo, json_of
from relevo.cli.status_summary import MAX_PROBLEMS, STATUS, summary_lines, verdict_lines
from relevo.errors import ControlError
from relevo.host.files.run_dir import directory_of_daemon
from relevo.model.service_table import ShieldState
from relevo.observe.drop_reasons import MEANINGS
from relevo.observe.explain import MAX_NAMED, explain, remarks, span, state_of_server
from relevo.observe.health import verdict
from relevo.observe.service_names import all_names, similar, title
from relevo.observe.snapshot import (
    BalancerSnapshot,
    BgpSnapshot,
    CheckSnapshot,
    InstanceSnapshot,
    ServerSnapshot,
    ServiceSnapshot,
    Snapshot,
    SourceSnapshot,
    TrackerSnapshot,
)
from relevo.observe.snapshot_filter import select

LATE_S: Final = 0.1
"""Lateness of checks that is worth a line."""
MIN_RANGE: Final = 4
"""So many ports in a row of one group are shown as one service."""
WAITING: Final = {
    "nopreempt": "nopreempt",
    "handed_over": "it was handed over; relevo failover --back ends that",
    "data_plane": "its data plane is not ready",
    "connections": "connections are not in sync with the master",
    "preempt_delay": "preempt_delay",
}
"""Why a backup lets a master of lower priority be, by ``InstanceSnapshot.waiting``."""


@click.command()
@click.option("-j", "--json", "as_json", is_flag=True, help="The whole snapshot as JSON.")
@click.option("-L", "--listing", is_flag=True, help="The table of services as ipvsadm -L -n prints it.")
@click.option("-p", "--problems", is_flag=True, help="Only what is wrong.")
@click.option("-a", "--all", "everything", is_flag=True, help="Everything, also where it does not fit the terminal.")
@click.option(
    "--plugin", is_flag=True, help="For Nagios, Icinga and their kin: a line with performance data, and their statuses."
)
@click.argument("name", nargs=-1, shell_complete=completion.everything)
@run_dir_option
def status(
    name: tuple[str, ...],
    *,
    as_json: bool,
    listing: bool,
    problems: bool,
    everything: bool,
    plugin: bool,
    run_dir: str | None,
) -> None:
    """Say whether all is well, then show every VRRP instance with its state, and every service with its servers.

    NAME is that of an instance, a virtual server or a real server, or a part of it: only that is shown.

    Exit 0 if all is well, 3 with warnings, 4 when clients feel it, and 1 if the daemon does not answer, or has nothing of that
    name. With --json or --listing exit 0 whenever it answers.

    With --plugin exit 0 if all is well, 1 with warnings, 2 when clients feel it, and 3 whenever that is not known.
    """
    subject = " ".join(name) if name else None  # "mark 7" and "TCP 192.0.2.80:80" are names, and nobody quotes them
    if plugin:
        if as_json or listing:
            unknown("--plugin has a form of its own: leave out --json and --listing")
        report(lambda: _selected(ask_daemon(run_dir, schema.Status()), subject))
    if listing:
        from relevo.compat.ipvsadm.program import listing_of  # it loads netlink, subprocess and the planes

        echo(listing_of(directory_of_daemon(run_dir)), nl=False)
        return
    whole = ask_daemon(run_dir, schema.Status())
    snapshot = _selected(whole, subject)
    if as_json:
        echo(json_of(snapshot))
        return  # with 0: whoever reads the snapshot judges for himself
    health = verdict(snapshot)
    lines = verdict_lines(health, snapshot.taken_at, None if problems else MAX_PROBLEMS)
    if name and not health.problems and (others := len(verdict(whole).problems)):
        lines = [f"no problem with {subject}, but {others} elsewhere: relevo status --problems"]
    if not problems:
        details = _node_lines(snapshot, len(lines), everything) if subject is None else _subject_lines(snapshot, subject)
        lines += ["", *details] if details and details[0] else details  # one blank line, which they may begin with
    echo("\n".join(lines), styled=True)
    sys.exit(STATUS[health.level])


def _selected(snapshot: Snapshot, subject: str | None) -> Snapshot:
    selected = snapshot if subject is None else select(snapshot, subject)
    if selected is None:
        near = similar(str(subject), all_names(snapshot))
        raise ControlError(f"nothing is called {subject}", hint=f"did you mean {', '.join(near)}?" if near else "")
    return selected


def _node_lines(snapshot: Snapshot, verdict_height: int, everything: bool) -> list[str]:
    """Format the whole node; in short if the verdict above would scroll out of the terminal."""
    lines = _daemon_lines(snapshot) + _state_lines(snapshot)
    if everything or not sys.stdout.isatty():
        return lines
    from shutil import get_terminal_size  # it brings three compression libraries with it

    room = get_terminal_size().lines - verdict_height - 2  # a blank line, and the shell's prompt
    return lines if len(lines) <= room else summary_lines(snapshot)


def _subject_lines(snapshot: Snapshot, subject: str) -> list[str]:
    """Format a selection. What has no lines of its own, such as another director, gets those of ``relevo explain``."""
    if lines := _state_lines(snapshot):
        return lines
    return [f"{heading}: {sentence}" for heading, sentences in explain(snapshot, subject) for sentence in sentences]


def _daemon_lines(snapshot: Snapshot) -> list[str]:
    now = snapshot.taken_at
    lines = [
        f"Relevo {snapshot.version} [{snapshot.router_id}] pid {snapshot.pid}, "
        f"up {span(now - snapshot.started_at)}, {snapshot.file}"
    ]
    if snapshot.reload_error:
        lines.append(f"  last reload refused: {snapshot.reload_error}")
    for worker in snapshot.workers:
        if not worker.answered:
            lines.append(f"  {worker.role} worker {worker.pid} does not answer")
        elif worker.restarts:
            lines.append(f"  {worker.role} worker was restarted {worker.restarts} times, last {span(now - worker.since_at)} ago")
    if snapshot.mail.waiting or snapshot.mail.last_error:
        lines.append(f"  {snapshot.mail.waiting} mails waiting: {snapshot.mail.last_error}")
    if snapshot.webhook.waiting or snapshot.webhook.last_error:
        lines.append(f"  {snapshot.webhook.waiting} alerts waiting for the webhook: {snapshot.webhook.last_error}")
    return lines


def _state_lines(snapshot: Snapshot) -> list[str]:
    """Format the instances, routes, sources and services, each with a blank line before it."""
    now = snapshot.taken_at
    lines: list[str] = []
    for instance in snapshot.director.instances:
        lines += ["", *_instance_lines(instance, now)]
    for group in snapshot.director.groups:
        lines.append(f"group {group.name}: {state_text(group.state)} ({' '.join(group.members)})")
    for session in snapshot.director.sessions:
        since = f"{state_text(session.state)} for {span(now - session.since_at)}: {session.reason}"
        lines.append(f"bfd {session.name}: {session.neighbour} {since}; noticed within {session.detection_s:.3g} s")
    lines += [*_bgp_lines(snapshot.bgp, now), *_source_lines(snapshot.sources, now)]
    if snapshot.balancer.services and snapshot.balancer.plane:
        lines += _plane_lines(snapshot.balancer)
    for service, last_port in _ranges(snapshot.balancer.services):
        lines += ["", *_service_lines(service, last_port, now)]
    if others := snapshot.balancer.other_services:
        more = f" and {len(others) - MAX_NAMED} more" if len(others) > MAX_NAMED else ""
        lines += ["", f"{', '.join(others[:MAX_NAMED])}{more}: in the data plane, not in the file: relevo ipvsadm -L -n"]
    return lines


def _instance_lines(instance: InstanceSnapshot, now: float) -> list[str]:
    if instance.state == "MASTER":
        master = f"own address {instance.own_address}"
    elif instance.master_address:
        hardware = f", {instance.master_hardware_address}" if instance.master_hardware_address else ""
        master = f"master is {instance.master_address} (priority {instance.master_priority}{hardware})"
    else:
        master = "no master known yet"
    lines = [
        f"{instance.name}: {state_text(instance.state)} for {span(now - instance.since_at)}: {instance.reason}",
        f"  {instance.interface or '-'} vrid {instance.virtual_router_id} VRRPv{instance.version} priority {instance.priority}"
        f" every {instance.advert_interval_s:g} s; {master}",
        f"  addresses {' '.join(instance.addresses) or '-'}; "
        f"adverts sent {instance.adverts_sent}, received {instance.adverts_received}",
    ]
    if instance.took_over_at is not None and instance.took_over != instance.why:
        lines.append(f"  last took over {span(now - instance.took_over_at)} ago: {instance.took_over}")
    lines += _tracker_lines(instance)
    if instance.waiting:
        lines.append(f"  does not take over yet: {WAITING.get(instance.waiting, instance.waiting)}")
    if instance.refused:
        lines.append("  adverts dropped: " + ", ".join(f"{count} {reason}" for reason, count in instance.refused.items()))
    return lines


def _tracker_lines(instance: InstanceSnapshot) -> list[str]:
    """Format the effective priority as a sum, and each tracker."""
    parts = [f"{tracker.contribution:+d} {tracker.name}" for tracker in instance.trackers if tracker.contribution]
    lines = [f"  priority {instance.priority} = {' '.join([str(instance.base_priority), *parts])}"] if parts else []
    if instance.is_last_resort:
        lines = [f"  priority {instance.priority} instead of {instance.base_priority} while something fails here"]
    for tracker in instance.trackers:
        weight = f" weight {tracker.weight}" if tracker.weight else ""
        reverse = " reverse" if tracker.reverse else ""
        state = _tracker_state(tracker) + (": FAULT" if tracker.fault else "")
        lines.append(f"  track_{tracker.kind} {tracker.name}{weight}{reverse}: {state}")
    return lines


def _tracker_state(tracker: TrackerSnapshot) -> str:
    if tracker.value is None:
        return "unknown, not counted"
    if tracker.kind == "file":
        return f"number {tracker.value}"
    return "up" if tracker.value else "down"


def _bgp_lines(bgp: BgpSnapshot, now: float) -> list[str]:
    if not bgp.routes:
        return []
    connected = sum(bgp.neighbours.values())
    lines = ["", f"bgp by {bgp.daemon}: {connected} of {len(bgp.neighbours)} neighbours connected"]
    if bgp.error:
        lines.append(f"  {bgp.error}")
    for route in bgp.routes:
        state = state_text("ANNOUNCED" if route.announced else "WITHHELD")
        detail = f"to {' '.join(route.neighbours) or 'nobody yet'}" if route.announced else route.detail
        lines.append(f"  {route.prefix}: {state} for {span(now - route.since_at)}: {detail}")
    return lines


def _source_lines(sources: Iterable[SourceSnapshot], now: float) -> Iterator[str]:
    for source in sources:
        since = f", for {span(now - source.changed_at)}" if source.changed_at is not None else ""
        problem = f"; {source.problem}" if source.problem else ""
        yield f"{source.service}: {source.servers} servers from {source.source}{since}{problem}"


def _plane_lines(balancer: BalancerSnapshot) -> list[str]:
    lines = ["", f"data plane {balancer.plane} ({balancer.plane_reason})"]
    if balancer.plane_error:
        lines.append(f"  {balancer.plane_error}")
    if balancer.check_lateness_s > LATE_S:
        lines.append(f"  checks begin late, up to {balancer.check_lateness_s:.1f} s: this machine has too much to do")
    lines += [f"  {attachment}" for attachment in balancer.plane_attachments]
    lines += [f"  not here: {message}" for message in balancer.plane_lacks]
    if balancer.denied or balancer.allowed:
        lines.append(f"  access: {balancer.denied} prefixes denied, {balancer.allowed} always allowed")
    # A packet that is passed on to the kernel is not lost: most of them are no business of the plane.
    for reason, count in balancer.packets.items():
        if not reason.startswith("pass_"):
            lines.append(f"  {reason.replace('_', ' ')} {count}" + (f": {MEANINGS[reason]}" if reason in MEANINGS else ""))
    return lines


def _ranges(services: Iterable[ServiceSnapshot]) -> Iterator[tuple[ServiceSnapshot, int]]:
    """Yield each service with its last port. Consecutive ports of a group that look alike are merged into one service."""
    for _, numbered in groupby(enumerate(services), lambda pair: _range_key(*pair)):
        run = [service for _, service in numbered]
        if len(run) < MIN_RANGE:
            yield from ((service, service.port) for service in run)
        else:
            by_server = zip(*(service.servers for service in run), strict=True)
            yield replace(run[0], servers=tuple(map(_summed, by_server))), run[-1].port


def _summed(ports: tuple[ServerSnapshot, ...]) -> ServerSnapshot:
    """Return one real server with the connections of all ports of a range."""
    first, last = ports[0], ports[-1]
    active, total = sum(server.active for server in ports), sum(server.connections for server in ports)
    return replace(first, port=first.port if first.port == last.port else 0, active=active, connections=total)


def _range_key(index: int, service: ServiceSnapshot) -> tuple[object, ...]:
    """Return what the services of a range have in common. Port minus index is the same as long as ports are consecutive."""
    servers = [(server.address, server.in_plane, server.weight) for server in service.servers]
    return service.name, service.address, service.port - index, service.listening, service.shield, servers


def _service_lines(service: ServiceSnapshot, last_port: int, now: float) -> list[str]:
    persistent = f" persistent {service.persistence_timeout_s} s" if service.persistence_timeout_s else ""
    group = f" [{service.group}]" if service.group else ""
    further = f"-{last_port}" if last_port != service.port else ""
    head = f"{title(service)}{further}{group} {service.scheduler}{persistent}: "
    without_quorum = "SORRY SERVER" if service.uses_sorry_server else "DOWN"
    state = "UP" if service.up else without_quorum
    head += f"{state_text(state)} for {span(now - service.since_at)}, weight {service.live_weight} of quorum {service.quorum}"
    lines = [head]
    if service.waits:
        lines.append("  takes no connections yet: it waits for the first results of its checks")
    if service.listening:
        lines.append(f"  not listening: {service.listening}")
    if service.shield is not None:
        lines += _shield_lines(service.shield, now)
    lines.append(f"  {'server':<24} {'state':<6} {'weight':>6} {'active':>7} {'total':>9}  last check")
    return lines + [_server_line(server, now) for server in service.servers]


def _shield_lines(shield: ShieldState, now: float) -> Iterator[str]:
    if shield.above is not None:
        counts = f"{shield.strangers_per_s} SYNs/s of unknown clients; {shield.asked} asked for a proof, {shield.proven} proven"
        if shield.since_at is None:
            yield f"  shield down, up above {shield.above} SYNs/s: {counts}"
        else:
            yield f"  shield {state_text('UP')} for {span(now - shield.since_at)}: {counts}"
    if shield.refused_at is not None:
        refused = f"{shield.refused} connections refused, the last one {span(now - shield.refused_at)} ago"
        offenders = ", ".join(f"{offender.source} {offender.refused}" for offender in shield.offenders)
        yield f"  limits of sources: {refused}" + (f": {offenders}" if offenders else "")


def _server_line(server: ServerSnapshot, now: float) -> str:
    state = state_of_server(server)
    padded = state_text(state) + " " * (6 - len(state))  # by hand: a width in the format would count the colour's characters
    notes = [str(remark) for remark in remarks(server, now)]
    if server.order:
        notes.append(f"the file says weight {server.declared_weight}")
    if server.grows:
        notes.append("slow start")
    if server.kept:
        notes.append("fails, but too many others do")
    notes += [_check_text(check, now) for check in server.checks] or ["none"]
    return f"  {server.endpoint:<24} {padded} {server.weight:>6} {server.active:>7} {server.connections:>9}  {'; '.join(notes)}"


def _check_text(check: CheckSnapshot, now: float) -> str:
    if check.is_hindered:
        return f"{check.kind} {check.last_result}"
    if check.last_at is None:
        return f"{check.kind} not run yet"
    return f"{check.kind} {check.last_result}, {span(now - check.last_at)} ago"
