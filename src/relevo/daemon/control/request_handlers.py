"""Handles requests from the control socket, the web process and the peers, in the supervisor.

To add a request, define a type in ``api.schema`` and a function here with ``@dispatch.register``, which dispatches on the
annotation of its first argument. It returns the response or raises ``ControlError``; ``handle`` does the logging.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from functools import singledispatch
from socket import gethostname
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec.structs import replace

from relevo import __version__
from relevo.alerts.alert_texts import Alert
from relevo.api import schema
from relevo.api.schema import Request
from relevo.api.server import display_user, respond
from relevo.daemon import connection_log
from relevo.daemon.balancer.find_component import balancer_of, existing_balancer
from relevo.daemon.component import Daemon
from relevo.daemon.control import planned_failover
from relevo.daemon.local_connections import store_shared_connections
from relevo.daemon.mail.component import AlertsComponent
from relevo.daemon.reload.component import VerifiedReloads
from relevo.daemon.trackers import TrackersComponent
from relevo.daemon.vrrp.component import VrrpComponent
from relevo.errors import ControlError, NoResponse, RelevoError
from relevo.host.network.local_addresses import local_addresses_if_known
from relevo.host.processes.child_result import result_of_child
from relevo.model import PlaneTimeouts, ServerMode, service_table
from relevo.model.access_lists import AccessListSummary
from relevo.model.cluster_commands import (
    NodeResult,
    ObtainAccess,
    Outcome,
    ReadActivity,
    ReadEvents,
    ReadOverrides,
    ReloadCommand,
    SetOverride,
    ShareConnections,
)
from relevo.model.extensions import expected_extensions
from relevo.model.process import PlaneAtStop
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_activity import ServerActivity
from relevo.model.service_names import logged_subject
from relevo.model.snapshot import Snapshot
from relevo.model.subject import Owners
from relevo.node.cluster.cluster_command import MAX_TEXT, first_page, fits
from relevo.node.cluster.command_exchange import CommandExecuted, CommandReceived
from relevo.non_utf8 import escape_line, truncate
from relevo.observe.event_history import EventKind, EventState
from relevo.observe.sample_history import ChartSamples
from relevo.planes.ephemeral_ports import ephemeral_range
from relevo.severity import Severity

if TYPE_CHECKING:
    from relevo.daemon.connection_log.component import ConnectionLogComponent

MAX_LISTED: Final = 5
"""Maximum number of prefixes or operations in one log line."""


async def handle(daemon: Daemon, request: Request) -> Any:
    """Handle a request, or raise ``ControlError``. Requests that change state are logged with the requester."""
    if not request.is_change or isinstance(request, schema.VerifiedReload):  # that is logged when it ends
        return await dispatch(request, daemon)
    action = _describe(request)
    try:
        result = await dispatch(request, daemon)
    except RelevoError as error:
        _log_request(daemon, action, EventState.REFUSED, f"{request.by}: {error}")
        raise
    reason = escape_line(request.reason) if isinstance(request, schema.Server) else ""
    overrides = result.servers if isinstance(request, schema.Server) else ()
    nodes = result.nodes if isinstance(request, schema.Server | schema.Access) else ()
    action += " on all nodes" if nodes else ""
    owners = tuple(logged_subject(override.service, override.server) for override in overrides)
    _log_request(daemon, action, EventState.DONE, f"{request.by}: {reason}" if reason else request.by, owners)
    for node in nodes:
        if node.error:
            failure = escape_line(f"{request.by}: {node.describe_node()}: {node.error}")
            _log_request(daemon, action, EventState.FAILED, failure, owners)
    return result


@singledispatch
async def dispatch(request: Request, daemon: Daemon) -> Any:
    raise ControlError(f"unsupported request {type(request).__name__}")


async def reload_for(daemon: Daemon, requester: str) -> None:
    """Reload for a trigger that expects no response, such as a signal. The result goes to the log and the events."""
    with contextlib.suppress(RelevoError):
        await handle(daemon, schema.Reload(by=requester))


def handle_signal(daemon: Daemon, number: signal.Signals) -> None:
    """Reload or stop, and record the signal as the cause. The event loop does not provide the sender."""
    requester = Reason(ReasonKind.SIGNAL, (number.name,))
    if number is signal.SIGHUP:
        daemon.start_task(reload_for(daemon, str(requester)), "reload")
    else:
        _stop_for(daemon, requester)
        _log_request(daemon, "stop", EventState.DONE, str(requester))


def _stop_for(daemon: Daemon, requester: Reason | str, at_stop: PlaneAtStop | None = None) -> None:
    if not daemon.stopping:  # the first requester is recorded as the cause
        vrrp = daemon.find(VrrpComponent)
        vrrp.failover_reasons.record_stop(requester, is_off_duty=vrrp.is_off_duty())
    daemon.stop(at_stop)


# -- the daemon ---------------------------------------------------------------------------------------------------------


@dispatch.register
async def _status(request: schema.Status, daemon: Daemon) -> Snapshot:
    snapshot = await daemon.snapshot(request.age_s)
    # A snapshot cannot express that a worker has exited on request, and would show a fault.
    balancer = existing_balancer(daemon)
    if daemon.stopping and (daemon.find(VrrpComponent).has_ended or (balancer is not None and balancer.has_ended)):
        raise NoResponse("the daemon is stopping", hint="it may still be sending alerts or running its shutdown_script")
    return snapshot


@dispatch.register
async def _events(request: schema.Events, daemon: Daemon) -> schema.EventList:
    return await daemon.history_store.query(request)


@dispatch.register
async def _record(_: schema.Record, daemon: Daemon) -> schema.Recording:
    recordings = {"vrrp": daemon.find(VrrpComponent).recording}
    if balancer := existing_balancer(daemon):
        recordings["balancer"] = balancer.recording

    def encode() -> str:
        from relevo.node.recorder.recording_file import encode_recording  # it imports the state machines of all workers

        return encode_recording(recordings, __version__, _node_name(daemon), time.time()).decode()

    return schema.Recording(await result_of_child(encode, "relevo-record", "encoding the recording", ControlError))


@dispatch.register
async def _rates(_: schema.Rates, daemon: Daemon) -> schema.RateHistory:
    return schema.RateHistory(daemon.history_store.samples.counters())


@dispatch.register
async def _charts(request: schema.Charts, daemon: Daemon) -> ChartSamples:
    return daemon.history_store.chart_samples(request)


@dispatch.register
async def _settings(request: schema.Settings, daemon: Daemon) -> schema.SettingsList:
    from relevo.observe import effective_settings  # imported lazily: only the dashboard needs it

    service = next((service for service in daemon.configuration.virtual_servers if service.name == request.service), None)
    if service is None:
        return schema.SettingsList()
    if request.server is None:
        return schema.SettingsList(effective_settings.of_service(service))
    return schema.SettingsList(effective_settings.of_server(service, request.server))


@dispatch.register
async def _reload(request: schema.Reload | schema.ReloadPrevious, daemon: Daemon) -> schema.Reloaded:
    if isinstance(request, schema.ReloadPrevious):
        outcome = await daemon.reload(previous=True, with_impact=request.with_impact)
    else:
        outcome = await daemon.reload(with_impact=request.with_impact, force=request.force)
    if isinstance(outcome, str):  # why the file was rejected
        raise ControlError(outcome)
    return outcome


@dispatch.register
async def _verified_reload(request: schema.VerifiedReload | schema.ClusterRollback, daemon: Daemon) -> schema.Verification:
    return await daemon.find(VerifiedReloads).begin(request, _requester(request))


@dispatch.register
async def _reload_progress(request: schema.ReloadProgress, daemon: Daemon) -> schema.Verification:
    return daemon.find(VerifiedReloads).progress(request.change, omits_plan=request.omits_plan)


@dispatch.register
async def _reload_decision(request: schema.ReloadDecision, daemon: Daemon) -> schema.Verification:
    return daemon.find(VerifiedReloads).decide(request)


@dispatch.register
async def _prepare_copy(request: schema.PrepareCopy, daemon: Daemon) -> schema.SharedFiles:
    return await daemon.find(VerifiedReloads).prepare_copy(request)


@dispatch.register
async def _list_members(_: schema.ListMembers, daemon: Daemon) -> schema.Members:
    return daemon.find(VerifiedReloads).members()


@dispatch.register
async def _read_rolled_back(_: schema.ReadRolledBack, daemon: Daemon) -> schema.RolledBackFiles:
    return daemon.find(VerifiedReloads).rolled_back_files()


@dispatch.register
async def _plan(request: schema.Plan, daemon: Daemon) -> schema.ReloadPlan:
    return await daemon.plan(request)


@dispatch.register
async def _stop(request: schema.Stop, daemon: Daemon) -> schema.Stopping:
    _stop_for(daemon, _requester(request), request.plane)
    bgp, processes = daemon.configuration.bgp, daemon.configuration.global_defs.processes
    drain_s = 2 * bgp.drain_time_s if bgp else 0.0  # the routes are marked first, and then withdrawn
    script_s = processes.shutdown_script_timeout_s if processes.shutdown_script else 0.0
    balancer = existing_balancer(daemon)
    return schema.Stopping(delay_s=drain_s + script_s + (balancer.listing_delay_s if balancer else 0.0))


@dispatch.register
async def _test_alert(_: schema.TestAlert, daemon: Daemon) -> schema.AlertQueued:
    mail = daemon.configuration.global_defs.mail
    if not mail.webhook and (not mail.recipients or mail.server is None):
        raise ControlError("cannot send a test alert: global_defs needs notification_email and smtp_server, or a webhook")
    alert = Alert("Test", "=> relevo alert test: alerts from this node are being delivered <=")
    daemon.find(AlertsComponent).pending_alerts.send(alert)
    if mail.webhook:  # it receives every alert
        return schema.AlertQueued()
    mailed = {name for group in daemon.configuration.sync_groups if group.smtp_alert for name in group.members}
    silent = (each.name for each in daemon.configuration.vrrp_instances if not each.smtp_alert and each.name not in mailed)
    return schema.AlertQueued(silent_instances=tuple(silent))


# -- services and the data plane ----------------------------------------------------------------------------------------


@dispatch.register
async def _plane(_: schema.Plane, daemon: Daemon) -> schema.PlaneName:
    return schema.PlaneName(daemon.plane.name)


@dispatch.register
async def _extensions(_: schema.Extensions, daemon: Daemon) -> schema.ExtensionList:
    plane = daemon.plane.name if daemon.configuration.virtual_servers else ""
    extensions = expected_extensions(daemon.configuration, plane, ephemeral_range(), local_addresses_if_known())
    return schema.ExtensionList(daemon.options.file, plane, [extension.name for extension in extensions])


@dispatch.register
async def _script_output(_: schema.ScriptOutput, daemon: Daemon) -> schema.ScriptLines:
    scripts = daemon.find(TrackersComponent).trackers.scripts
    return schema.ScriptLines({name: script.last_line for name, script in scripts.items() if script.last_line})


@dispatch.register
async def _connections(request: schema.Connections, daemon: Daemon) -> schema.ConnectionList | None:
    return (await balancer_of(daemon).call(request, schema.LISTING_TIMEOUT_S)).connections


@dispatch.register
async def _watch(request: schema.Watch, daemon: Daemon) -> schema.EndedConnections:
    return await cast("ConnectionLogComponent", daemon.require(connection_log.ENTRY)).watch(request.after)


@dispatch.register
async def _trace(request: schema.Trace, daemon: Daemon) -> schema.TraceReport | None:
    return (await balancer_of(daemon).call(request, schema.LISTING_TIMEOUT_S)).trace


@dispatch.register
async def _check_paths(request: schema.CheckPaths, daemon: Daemon) -> schema.PathReport:
    return schema.PathReport(await balancer_of(daemon).check_paths(request))


@dispatch.register
async def _table(request: schema.Table, daemon: Daemon) -> schema.TableAnswer | None:
    return (await balancer_of(daemon).call(request, schema.LONG_TIMEOUT_S)).table


@dispatch.register
async def _sync(request: schema.Sync, daemon: Daemon) -> schema.SyncReport:
    reply = await balancer_of(daemon).call(request, schema.LONG_TIMEOUT_S)
    return schema.SyncReport(daemon.plane.name, time.time(), reply.sync)


# -- cluster commands ---------------------------------------------------------------------------------------------------


@dispatch.register
async def _server(request: schema.Server | schema.ClusterServer, daemon: Daemon) -> schema.ServersSet:
    balancer, all_nodes = balancer_of(daemon), _is_for_all_nodes(request.all_nodes, daemon)
    user, version = _requester(request), balancer.commands.clock()
    arguments = request.service, request.server, request.mode, request.weight, request.keep, request.reason
    operation = SetOverride(*arguments, f"{user} on {_node_name(daemon)}", version)
    if all_nodes and not fits(operation):
        hint = "name fewer servers in each command, or shorten the reason"
        raise ControlError("nothing was changed: the command is too long to send to the peers", hint=hint)
    applied = balancer.overrides.apply(request, daemon.configuration, user, all_nodes=all_nodes, version=version)
    saving = balancer.commands.write_error_for(applied)
    if not all_nodes:
        return schema.ServersSet(applied, await saving)
    write_error, peers = await asyncio.gather(saving, _send_to_all(daemon, operation))  # a stalled disk must not delay the peers
    own = NodeResult(_node_name(daemon), servers=len(applied), write_error=write_error)
    return schema.ServersSet(applied, write_error, [own, *peers])


@dispatch.register
async def _access(request: schema.Access, daemon: Daemon) -> AccessListSummary | None:
    balancer = balancer_of(daemon)
    if not request.is_change:
        return (await balancer.call(request, schema.LONG_TIMEOUT_S)).access
    all_nodes = _is_for_all_nodes(request.all_nodes, daemon)
    summary, given = await balancer.access.execute(request, all_nodes=all_nodes)
    saving = balancer.commands.write_error_for(given)
    if not all_nodes:
        return replace(summary, write_error=await saving)
    texts = (truncate(text, MAX_TEXT) for text in (_describe(request), f"{_requester(request)} on {_node_name(daemon)}"))
    write_error, peers = await asyncio.gather(saving, _send_to_all(daemon, ObtainAccess(given[0].version, *texts)))
    return replace(summary, write_error=write_error, nodes=(NodeResult(_node_name(daemon), write_error=write_error), *peers))


@dispatch.register
async def _cluster_events(request: schema.ClusterEvents, daemon: Daemon) -> schema.ClusterEventList:
    from relevo.daemon.cluster.peer_events import read_peer_events  # imported lazily: most daemons never need it

    _is_for_all_nodes(True, daemon)
    own = await _events(schema.Events(limit=request.limit, since_at=request.since_at, until_at=request.until_at), daemon)
    peers = await read_peer_events(daemon, request)
    return schema.ClusterEventList([schema.NodeEvents(NodeResult(_node_name(daemon)), own.events), *peers])


def _is_for_all_nodes(requested: bool | None, daemon: Daemon) -> bool:
    """Resolve the ``all_nodes`` of a request. Raise ``ControlError`` if it is true, but impossible."""
    directors = daemon.configuration.directors
    is_possible = bool(directors.addresses and directors.key_file)
    if requested and not is_possible:
        hint = "set both in global_defs on every node, or run the command on each node"
        raise ControlError("a command for all nodes needs directors and directors_key", hint=hint)
    return is_possible if requested is None else requested


async def _send_to_all(daemon: Daemon, operation: SetOverride | ObtainAccess) -> list[NodeResult]:
    try:
        peers = await daemon.find(VrrpComponent).send_to_peers(operation, time.monotonic())
    except ControlError as error:
        return [NodeResult("", error=str(error))]
    return [
        NodeResult(peer.name, peer.address, pending=peer.outcome.error)
        if peer.outcome.is_away
        else NodeResult(peer.name, peer.address, peer.outcome.servers, peer.outcome.error, peer.outcome.write_error)
        for peer in peers
    ]


@dispatch.register
async def _peer_activity(request: schema.PeerActivity, daemon: Daemon) -> schema.PeerActivities:
    operation = ReadActivity(request.service, request.server, request.mode)
    try:
        peers = await daemon.find(VrrpComponent).send_to_peers(operation, time.monotonic(), request.peers)
    except ControlError as error:
        return schema.PeerActivities(dict.fromkeys(request.peers, ServerActivity(str(error))))
    return schema.PeerActivities({peer.address: peer.outcome.activity or ServerActivity(peer.outcome.error) for peer in peers})


class _ServerFromPeer(schema.Server, frozen=True, kw_only=True):
    """The override that a peer has sent. It is not a ``Request``, so no local client can choose a ``version``."""

    version: int


@dispatch.register
async def _server_from_peer(request: _ServerFromPeer, daemon: Daemon) -> schema.ServersSet:
    balancer = balancer_of(daemon)
    applied = balancer.overrides.apply(request, daemon.configuration, request.by, all_nodes=True, version=request.version)
    return schema.ServersSet(applied, await balancer.commands.write_error_for(applied))


async def _obtain_access(daemon: Daemon, address: str, operation: ObtainAccess) -> Outcome:
    from relevo.daemon.cluster.peer_overrides import obtain_commands  # imported lazily: only nodes with virtual servers need it

    balancer = balancer_of(daemon)
    await balancer.call(schema.Access(limit=0), schema.LONG_TIMEOUT_S)  # it fails if this node has no access lists
    obtained = await obtain_commands(daemon, address, operation.version)
    balancer.access.adopt(obtained, address)
    if failure := await balancer.access.reconcile():
        raise ControlError(failure)
    _log_request(daemon, escape_line(operation.description), EventState.DONE, escape_line(operation.by))
    return Outcome(write_error=await balancer.commands.write_error_for(obtained))


async def _read_activity(daemon: Daemon, request: schema.Server) -> Outcome:
    from relevo.observe.server_activity import ActivityReader  # imported lazily: only nodes with virtual servers need it

    servers = balancer_of(daemon).overrides.select(request, daemon.configuration)
    reader = ActivityReader(await _status(schema.Status(), daemon), servers, whole_cluster=True)
    filters = () if request.mode is ServerMode.READY else reader.filters()
    counts = {each: (await dispatch(schema.Connections(each, limit=1), daemon)).total for each in filters}
    return Outcome(activity=reader.activity(counts))


async def execute_peer_command(daemon: Daemon, command: CommandReceived) -> None:
    """Execute a command that the VRRP process has authenticated, and return the outcome to that process."""
    result = await respond(lambda _: _outcome_of(daemon, command), command.operation, daemon.report)
    outcome = Outcome(result.error) if isinstance(result, schema.RequestRefusal) else result
    daemon.find(VrrpComponent).send(CommandExecuted(command.address, command.stamp, outcome))


async def _outcome_of(daemon: Daemon, command: CommandReceived) -> Outcome:
    match command.operation:
        case SetOverride(service, server, mode, weight, keep, reason, by, version):
            age = round((time.monotonic() - command.stamp.given_at) * 1e6)
            version = version or balancer_of(daemon).commands.clock() - age  # 0.4.0 sends none
            request = _ServerFromPeer(service, server, mode, weight, keep, reason, by=escape_line(by), version=version)
            result = await handle(daemon, request)
            return Outcome(servers=len(result.servers), write_error=result.write_error)
        case ObtainAccess() as operation:
            return await _obtain_access(daemon, command.address, operation)
        case ReadOverrides(after, since):
            commands = balancer_of(daemon).commands
            return first_page(commands.for_all_nodes(after, since), time.time(), commands.clock())
        case ReadEvents() as listing:
            from relevo.daemon.cluster.peer_events import events_for_peer  # imported lazily: most daemons never need it

            return await events_for_peer(daemon, listing, command.stamp.given_at)
        case ShareConnections() as changes:
            return store_shared_connections(daemon, command.address, changes)
        case ReloadCommand() as reload:
            return Outcome(reload=daemon.find(VerifiedReloads).participant.execute(reload))
        case ReadActivity(service, server, mode):
            return await _read_activity(daemon, schema.Server(service, server, mode))


def _node_name(daemon: Daemon) -> str:
    return daemon.configuration.global_defs.router_id or gethostname()


# -- planned failover ---------------------------------------------------------------------------------------------------


@dispatch.register
async def _failover(request: schema.Failover, daemon: Daemon) -> schema.FailoverResult:
    return await planned_failover.execute(request, daemon, _requester(request))


# -- request logging ----------------------------------------------------------------------------------------------------


def _describe(request: Request) -> str:
    match request:
        case schema.Server(service=service, server=server, mode=mode, weight=weight):
            override = f"{mode} {weight}" if mode is ServerMode.WEIGHT else mode
            return f"server {server} of {service} {override}"
        case schema.Failover(instance=instance):
            flags = (flag for flag in ("back", "keep", "force") if getattr(request, flag))
            return " ".join(("failover", instance or "of all instances", *flags))
        case schema.Reload(force=True):
            return "reload --force"
        case schema.ReloadPrevious():
            return "reload --rollback"
        case schema.Connections():
            return "drop connections"
        case schema.Access(deny=deny, allow=allow, forget=forget):
            lists = {"deny": deny, "allow": allow, "forget": forget}
            return f"access: {', '.join(_describe_prefixes(verb, prefixes) for verb, prefixes in lists.items() if prefixes)}"
        case schema.Table():
            return f"table: {_describe_table(request)}"
        case _:
            return schema.COMMANDS[type(request)]


def _describe_table(request: schema.Table) -> str:
    actions = [_describe_operation(operation) for operation in request.operations[:MAX_LISTED]]
    if len(request.operations) > MAX_LISTED:
        actions.append(f"{len(request.operations) - MAX_LISTED} more")
    if request.timeouts != PlaneTimeouts():
        actions.append("set timeouts")
    if request.zero or request.zero_all:
        actions.append(f"zero the counters of {request.zero or 'all'}")
    return escape_line("; ".join(actions))


def _describe_operation(operation: service_table.Operation) -> str:
    match operation:
        case service_table.AddService(service=service) | service_table.EditService(service=service):
            verb = "add" if isinstance(operation, service_table.AddService) else "edit"
            return f"{verb} service {service.key}, {service.scheduler}"
        case service_table.DeleteService(key=key):
            return f"delete service {key}"
        case service_table.AddServer(key=key, server=server) | service_table.EditServer(key=key, server=server):
            verb = "add" if isinstance(operation, service_table.AddServer) else "edit"
            return f"{verb} server {server.endpoint} of {key}, {server.forwarding.value}, weight {server.weight}"
        case service_table.DeleteServer(key=key, endpoint=endpoint):
            return f"delete server {endpoint} of {key}"


def _describe_prefixes(verb: str, prefixes: list[str]) -> str:
    named = escape_line(" ".join(prefixes[:MAX_LISTED]))  # prevent log injection by a client
    more = len(prefixes) - MAX_LISTED
    return f"{verb} {named} and {more} others" if more > 0 else f"{verb} {named}"


def _log_request(daemon: Daemon, action: str, state: EventState, reason: str, owners: Owners = ()) -> None:
    daemon.log(f"request: {action}: {state}, by {reason}", Severity.NOTICE)
    daemon.history_store.add(EventKind.REQUEST, action, state, reason, owners=owners)


def _requester(request: Request) -> str:
    return escape_line(display_user(request.by))
