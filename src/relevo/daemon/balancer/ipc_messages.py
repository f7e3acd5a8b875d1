"""Messages between the balancer process and the supervisor."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from relevo.api.schema import Access, ConnectionList, Connections, Sync, Table, TableAnswer, Trace, TraceReport
from relevo.daemon.bgp.ipc_messages import SpeakerReport
from relevo.daemon.ipc_messages import DryRun, Ready, Reload, ReloadSteps, Response, SnapshotFailed, Stop, TakeSnapshot
from relevo.daemon.vrrp.ipc_messages import TakeoverExpected
from relevo.fsm.check import Result
from relevo.fsm.events import BlockQuorumChanged, FailoverChanged, QuorumChanged, ServerChanged, StandbyChanged, WriterChanged
from relevo.fsm.reporting import Reportable
from relevo.host.files.health_check_files import CheckFiles
from relevo.host.files.secret_files import Key
from relevo.model import Configuration
from relevo.model.access_lists import AccessListSummary, AccessPart
from relevo.model.checks import ProbeCheck
from relevo.model.connection_log import LogBatch
from relevo.model.ended_connections import EndedConnection
from relevo.model.plane_state import SyncState
from relevo.model.snapshot import BalancerSnapshot
from relevo.node.balancer.effects import RememberWriters, ServerFound, ServiceFound, StartDiagnosis
from relevo.node.balancer.flood_reports import FloodProtectionChanged
from relevo.node.balancer.inputs import (
    BalancerState,
    CheckKey,
    Diagnosed,
    DrainRoutes,
    MasterInstances,
    PeerDigests,
    PeerWriters,
    RunChangedChecks,
    ServersReady,
    TakeoverScriptsRun,
    UseConfiguration,
    UseOverrides,
)
from relevo.node.balancer.select_bgp_routes import Drained, RouteChanged
from relevo.node.cluster.config_consistency import ServiceStatus
from relevo.node.vrrp.effects import InstanceHandover, LocalAddresses
from relevo.node.vrrp.inputs import Observation, PlaneReady, Synced

DRY_RUN_TIMEOUT_S: Final = 6.0
"""Timeout for all checks together. It exceeds the default ``connect_timeout``, so that an unresponsive server gets a result."""


class Start(msgspec.Struct, frozen=True):
    """The arguments of a balancer process."""

    configuration: Configuration
    plane_reason: str = ""
    state: BalancerState = msgspec.field(default_factory=BalancerState)
    files: CheckFiles = msgspec.field(default_factory=CheckFiles)
    keys: dict[str, Key] = {}
    settings_record: Path | None = None
    """The file for the original values of the data plane's sysctls."""


# -- from the balancer ------------------------------------------------------------------------------------------------


class PlaneReleased(msgspec.Struct, frozen=True, tag=True):
    """The worker has taken the data plane out of service, and has restored its sysctls."""


class ShutdownNotice(msgspec.Struct, frozen=True, tag=True):
    """The balancer is stopping. ``services`` maps each ``omega`` service to its live servers, whose down notifiers must run."""

    services: dict[str, tuple[str, ...]]


class ResultsChanged(msgspec.Struct, frozen=True, tag=True):
    """Changes to ``Services.results``. The supervisor keeps a copy for the next worker."""

    changed: tuple[tuple[CheckKey, Result], ...]
    removed: tuple[CheckKey, ...]


class SyncChanged(msgspec.Struct, frozen=True, tag=True):
    """A change of the connection sync state for the event history. Unlike ``Synced``, it is not sent for a takeover."""

    in_sync: bool


class ReconcileResult(msgspec.Struct, frozen=True, tag=True):
    """The error of a reconciliation, or an empty string. Of consecutive successes, only the first is sent."""

    error: str


class SnapshotResponse(Response, frozen=True, tag=True):
    snapshot: BalancerSnapshot


class PlaneResponse(Response, frozen=True, tag=True):
    """Response to ``PlaneCall``. ``total`` counts synced connections; ``invalid_lines`` describes errors in a prefix list."""

    total: int = 0
    invalid_lines: str = ""
    connections: ConnectionList | None = None
    access: AccessListSummary | None = None
    trace: TraceReport | None = None
    sync: SyncState | None = None
    table: TableAnswer | None = None
    log: LogBatch = LogBatch()
    ended: list[EndedConnection] = []
    error: str = ""


class DryRunResults(Response, frozen=True, tag=True):
    """Response to ``DryRunChecks``: the result of each check, or ``None`` for a check that did not finish in time."""

    results: tuple[Result | None, ...]


class RunCheck(msgspec.Struct, frozen=True, tag=True):
    """Run the command of a real server's MISC_CHECK with index ``check``. The response is ``CheckEnded``."""

    number: int
    service: str
    server: str
    check: int


class CancelCheck(msgspec.Struct, frozen=True, tag=True):
    number: int


class PrepareResize(msgspec.Struct, frozen=True, tag=True):
    """Run the data plane's ``prepare_resize`` outside the sandbox. The response is ``ResizePrepared``."""

    sizes: dict[str, int]


class ResetConnections(msgspec.Struct, frozen=True, tag=True):
    """Reset both ends of these connections, which needs CAP_NET_RAW."""

    connections: list[EndedConnection]


FromWorker = (
    Ready
    | Reportable
    | ServerChanged
    | ServerFound
    | QuorumChanged
    | FailoverChanged
    | WriterChanged
    | StandbyChanged
    | RememberWriters
    | BlockQuorumChanged
    | ServiceFound
    | PlaneReady
    | PlaneReleased
    | RouteChanged
    | FloodProtectionChanged
    | ServiceStatus
    | Drained
    | Synced
    | SyncChanged
    | ReconcileResult
    | ShutdownNotice
    | ResultsChanged
    | SnapshotResponse
    | SnapshotFailed
    | PlaneResponse
    | ReloadSteps
    | DryRunResults
    | RunCheck
    | CancelCheck
    | PrepareResize
    | StartDiagnosis
    | ResetConnections
)

# -- to the balancer --------------------------------------------------------------------------------------------------


class PlaneRestarted(msgspec.Struct, frozen=True, tag=True):
    """The data plane's process was restarted, and its table is empty."""


class ResizePrepared(msgspec.Struct, frozen=True, tag=True):
    error: str = ""


class CompleteSync(msgspec.Struct, frozen=True, tag_field="command", tag="completesync"):
    """Sync every connection to the peers now."""

    is_stopping: bool = True


class ListUntransferable(msgspec.Struct, frozen=True, tag_field="command", tag="listuntransferable"):
    """Return the connections that are lost because this node has released ``vips`` (``Plane.untransferable_connections``)."""

    vips: frozenset[str]
    has_new_master: bool


class CheckEnded(msgspec.Struct, frozen=True, tag=True):
    """Response to ``RunCheck``. ``status`` is the exit status, -1 if the command was killed, or ``None`` if it cannot run."""

    number: int
    status: int | None
    reason: str = ""
    attempted: bool = True
    """False if the command was not run because this node is temporarily out of resources."""


class DryRunChecks(msgspec.Struct, frozen=True, tag=True):
    """Run the checks of a planned configuration once, with its certificates and passwords."""

    number: int
    checks: tuple[ProbeCheck, ...]
    files: CheckFiles


class ReadAccess(msgspec.Struct, frozen=True, tag_field="command", tag="readaccess"):
    chunk: AccessPart


class ReadLog(msgspec.Struct, frozen=True, tag_field="command", tag="readlog"):
    enabled: bool


PlaneRequest = Connections | Access | Trace | Table | Sync | CompleteSync | ListUntransferable | ReadAccess | ReadLog


class PlaneCall(msgspec.Struct, frozen=True, tag=True):
    """A data plane request from a control socket client or a planned failover. The response is ``PlaneResponse``."""

    number: int
    request: PlaneRequest


ToWorker = (
    PlaneCall
    | CheckEnded
    | DrainRoutes
    | SpeakerReport
    | UseConfiguration
    | UseOverrides
    | ServersReady
    | RunChangedChecks
    | Observation
    | TakeSnapshot
    | Reload
    | CheckFiles
    | DryRun
    | DryRunChecks
    | Stop
    | LocalAddresses
    | MasterInstances
    | PeerDigests
    | PeerWriters
    | PlaneRestarted
    | InstanceHandover
    | TakeoverExpected
    | ResizePrepared
    | Diagnosed
    | TakeoverScriptsRun
)
