"""Requests to the daemon, and their responses.

A request is a JSON object on one line, identified by ``command``. The response is also a JSON object on one line: either the type
in brackets after the request's base class, or a ``RequestRefusal``. Times ending in ``_at`` are Unix seconds.

Existing clients must keep working, so names are only ever added, and a new field has a default. A command is the ``tag`` of its
class. Responses that the HTTP API returns also keep their class names, which appear in the OpenAPI document.

A new command needs a class, an entry in ``Request``, and a handler in ``daemon.control.request_handlers``. Set ``is_change``
if it modifies state, and ``response_timeout_s`` if it is slow. Add it to ``daemon.web.component`` if the web process may send it.

``request`` and ``event_requests`` define the requests of the most frequent commands, which then need not import this module.
"""

import enum
from collections.abc import Sequence
from typing import Final, get_args

import msgspec

from relevo.api.event_requests import EventList, Events  # noqa: F401
from relevo.api.request import LISTING_TIMEOUT_S, LONG_TIMEOUT_S, RequestRefusal, Status, _Request  # noqa: F401
from relevo.model import Endpoint, PlaneTimeouts, ServerMode, ServerOverride, ServiceKey
from relevo.model.access_lists import AccessListSummary
from relevo.model.cluster_commands import NodeResult
from relevo.model.config_diff import Difference
from relevo.model.path_check import PathResult
from relevo.model.plane_state import SyncState
from relevo.model.process import PlaneAtStop
from relevo.model.reload import Consequence, Step
from relevo.model.server_activity import ServerActivity
from relevo.model.service_table import Connection, ConnectionFilter, Flow, Operation, PlaneSettings, ServiceState
from relevo.model.service_table import Trace as PlaneTrace
from relevo.observe.event_history import Event
from relevo.observe.sample_history import ChartSamples, Sample, SeriesKey


class Done(msgspec.Struct, frozen=True):
    """Response to a successful request that has no result."""

    done: bool = True
    """Always true; a failed request returns an error response instead."""


class RollbackResult(msgspec.Struct, frozen=True):
    """Details of the previous configuration, which a rollback has made active again."""

    used_at: float
    """When the restored configuration was first loaded."""
    copy: str
    """Path of a saved copy of the restored configuration's main file."""
    file: str
    """Path of the daemon's configuration file. The daemon does not restore it; ``relevo reload --rollback`` does."""
    lists: list[str] = []
    """Paths of the prefix lists whose earlier content is active again."""
    file_rejected: bool = False
    """Whether the file still has the rejected text. A restart then does not load it until it changes."""


class Reloaded(msgspec.Struct, frozen=True):
    """Result of a reload."""

    steps: list[Step] = []
    """Operations performed, in order."""
    problems: list[str] = []
    """Errors that this reload has caused. Its other changes are in effect."""
    changes: list[Difference] = []
    """Differences from the previous configuration."""
    findings: list[str] = []
    """Errors, warnings and notes about the configuration file."""
    went_back: RollbackResult | None = None
    """Details of the restored configuration; set only after a rollback (``reloadformer``)."""
    existing_problems: list[str] = []
    """Failures that existed before the reload and continue, such as a service that cannot listen."""
    consequences: list[Consequence] | None = None
    """Client impact as in a plan without trials; ``None`` unless it was requested."""


class Reload(_Request[Reloaded], frozen=True, tag="reload"):
    """Reload the configuration file. One with a new error is rejected, unless ``force`` is set and the error is not fatal."""

    is_change = True
    response_timeout_s = LONG_TIMEOUT_S

    with_impact: bool = False
    force: bool = False


class ReloadPrevious(_Request[Reloaded], frozen=True, tag="reloadformer"):
    """Roll back to the previously active configuration. The configuration file is not modified."""

    is_change = True
    response_timeout_s = LONG_TIMEOUT_S

    with_impact: bool = False


class VerificationResult(enum.StrEnum):
    """How a verified reload has ended."""

    APPLIED = "applied"
    """Every node has the new configuration."""
    REFUSED = "refused"
    """No node has applied the change."""
    ROLLED_BACK = "rolled back"
    """Every node has the previous configuration again."""
    INCOMPLETE = "incomplete"
    """The configuration of some node is unknown, or differs from that of the others."""


class ReloadPlan(msgspec.Struct, frozen=True):
    """Result of a dry run of a reload."""

    refused: str = ""
    """Why the file would be rejected; empty if it would be accepted."""
    changes: list[Difference] = []
    """Differences from the active configuration."""
    steps: list[Step] = []
    """Operations that would be performed, in order."""
    problems: list[str] = []
    """Reasons why the list of operations may be incomplete."""
    findings: list[str] = []
    """Errors, warnings and notes about the configuration file."""
    consequences: list[Consequence] = []
    """Predicted client impact of the changes."""
    rejections: list[str] = []
    """Services that the data plane could not apply, with the causes. The reload would apply all other changes."""
    existing_problems: list[str] = []
    """The entries of ``rejections`` that also apply to the active configuration."""
    outages: list[str] = []
    """Working services that would stop working, with the causes."""
    failed_trials: list[str] = []
    """Servers that are new or in service and fail a changed health check or the path check, and trackers with a wrong result."""
    untried: list[str] = []
    """Changes that were not tried, and whose effect a verified reload cannot observe."""


class Awaited(enum.StrEnum):
    """What the command must do before a verified reload continues. It then sends ``ReloadDecision``."""

    ANSWER = "answer"
    """Ask the operator whether to remove something that has clients."""
    INSTALLATION = "installation"
    """Install the staged files, which every node has verified."""


class Verification(msgspec.Struct):
    """The state of a verified reload."""

    change: int = 0
    """Identifies the reload."""
    progress: list[str] = []
    """One line for each node that has verified the change or rolled it back, and for its failures and its client impact."""
    result: VerificationResult | None = None
    """``None`` until the reload has ended."""
    reason: str = ""
    """The cause of the result."""
    plan: ReloadPlan | None = None
    """The plan of the node that received the command, once it is known."""
    removals: list[str] = []
    """The services, servers and VIPs with clients that the change removes, with their nodes."""
    awaits: Awaited | None = None
    """What the daemon is waiting for."""
    nodes_differ: bool = False
    """Whether the result is caused by configurations that are not equal."""

    def describe(self) -> str:
        return f"{str(self.result).capitalize()}: {self.reason}"


class VerifiedReload(_Request[Verification], frozen=True, tag="verifiedreload"):
    """Start a reload that is refused or rolled back if it fails. With ``wait``, respond only when it has ended.

    ``force`` accepts new errors and failed trials, and ``asks`` permits ``Awaited.ANSWER``. The peers read the files of
    ``stage``. The ``absent`` addresses take no part, and only they may enter or leave ``directors``.
    """

    is_change = True
    response_timeout_s = LISTING_TIMEOUT_S + LONG_TIMEOUT_S

    all_nodes: bool = False
    wait: bool = False
    force: bool = False
    asks: bool = False
    stage: int = 0
    absent: tuple[str, ...] = ()


class ClusterRollback(VerifiedReload, frozen=True, tag="clusterrollback"):
    """Return every node to its previous configuration."""


class ReloadProgress(_Request[Verification], frozen=True, tag="reloadprogress"):
    """Return the state of a verified reload that this daemon has started. The plan may be large, and is needed only once."""

    response_timeout_s = LONG_TIMEOUT_S

    change: int
    omits_plan: bool = False


class ReloadDecision(_Request[Verification], frozen=True, tag="reloaddecision"):
    """Continue a verified reload that awaits the command or, with a ``refusal``, abort it for that reason."""

    response_timeout_s = LONG_TIMEOUT_S

    change: int
    refusal: str = ""


class SharedFile(msgspec.Struct, frozen=True):
    """The digests of a file's text in the new, the running and earlier configurations; empty where it is not included.

    ``earlier`` has those of the previous and of a rejected configuration, and ``history`` all that the node has loaded.
    ``is_original`` marks a file of the node's first configuration.
    """

    path: str
    new: str
    running: str
    earlier: list[str] = []
    is_main: bool = False
    history: list[str] = []
    is_original: bool = False


class SharedPeer(msgspec.Struct, frozen=True):
    """``is_equal`` is true if the peer runs the same settings as this node, except for those that may differ."""

    address: str
    name: str
    is_equal: bool = False


class SharedFiles(msgspec.Struct, frozen=True):
    """The files of this node's configuration, and the peers that get them."""

    files: list[SharedFile]
    nodes: list[SharedPeer] = []
    include_directories: list[str] = []


class PrepareCopy(_Request[SharedFiles], frozen=True, tag="preparecopy"):
    """List the files for ``relevo reload --copy``, unless a reload of all nodes would be refused before its trials."""

    response_timeout_s = LONG_TIMEOUT_S

    force: bool = False
    absent: tuple[str, ...] = ()


class Members(msgspec.Struct, frozen=True):
    """Response to ``ListMembers``."""

    addresses: tuple[str, ...]


class ListMembers(_Request[Members], frozen=True, tag="listmembers"):
    """Return the ``directors`` of the running configuration, unless a verified reload is in progress."""


class RolledBackFiles(msgspec.Struct, frozen=True):
    """Response to ``ReadRolledBack``. It has no files unless a rollback has left them different from the configuration."""

    main: str
    contents: dict[str, bytes] = {}
    includes: list[tuple[str, str]] = []
    """The pattern of each ``include``, with the file that has it."""


class ReadRolledBack(_Request[RolledBackFiles], frozen=True, tag="readrolledback"):
    """Return the texts and the prefix lists of the configuration that a rollback has restored."""

    response_timeout_s = LONG_TIMEOUT_S


class Plan(_Request[ReloadPlan], frozen=True, tag="plan"):
    """Perform a dry run of a reload with ``file`` (empty: the daemon's configuration file). Nothing is changed.

    With ``former``, plan a rollback (``reloadformer``) instead. With ``ask_checks``, run each new or changed health check once.
    """

    response_timeout_s = LONG_TIMEOUT_S

    file: str = ""
    former: bool = False
    run_checks: bool = False


class Stopping(Done, frozen=True):
    """Response to ``Stop``."""

    delay_s: float = 0.0
    """Maximum time that the configuration adds to the shutdown, by ``drain_time``, sync and ``shutdown_script_timeout``."""


class Stop(_Request[Stopping], frozen=True, tag="stop"):
    """Stop the daemon gracefully. The response is sent when the shutdown begins."""

    is_change = True

    plane: PlaneAtStop = PlaneAtStop.REMOVE


class PlaneName(msgspec.Struct, frozen=True):
    """Name of the data plane in use."""

    plane: str


class Plane(_Request[PlaneName], frozen=True, tag="plane"):
    """Return the data plane in use."""


class ExtensionList(msgspec.Struct, frozen=True):
    """Response to ``Extensions``."""

    file: str
    """Path of the configuration file."""
    plane: str
    """The data plane in use; empty without virtual servers."""
    names: list[str]
    """The rows of the table of extensions that apply."""


class Extensions(_Request[ExtensionList], frozen=True, tag="extensions"):
    """Return what the active configuration changes or sends beyond keepalived."""


class ScriptLines(msgspec.Struct, frozen=True):
    """Response to ``ScriptOutput``."""

    last_lines: dict[str, str] = {}
    """The last line of output of each ``vrrp_script`` whose last run has failed, by its name."""


class ScriptOutput(_Request[ScriptLines], frozen=True, tag="script_output"):
    """Return the output of the failed track scripts. It may contain secrets, so the web interface cannot request it."""


class ConnectionList(msgspec.Struct, frozen=True):
    """Connections in the data plane."""

    total: int = 0
    """Number of connections that match the filter, or that were dropped."""
    connections: list[Connection] = []
    """Matching connections, up to the requested limit."""


class Connections(_Request[ConnectionList], frozen=True, tag="connections"):
    """List at most ``limit`` matching connections (0: all), or with ``drop`` terminate them."""

    response_timeout_s = LISTING_TIMEOUT_S + LONG_TIMEOUT_S

    filter: ConnectionFilter = ConnectionFilter()
    limit: int = 0
    drop: bool = False

    @property
    def is_change(self) -> bool:
        return self.drop


class Access(_Request[AccessListSummary], frozen=True, tag="access"):
    """Add prefixes to the ``deny`` or ``allow`` list, or ``forget`` them; return at most ``limit`` entries of the lists.

    If any value is not a valid address or prefix, nothing is changed. ``keep`` and ``all_nodes`` are those of ``Server``.
    """

    response_timeout_s = LONG_TIMEOUT_S

    deny: list[str] = []
    allow: list[str] = []
    forget: list[str] = []
    limit: int = 100
    keep: bool = True
    all_nodes: bool | None = False

    @property
    def is_change(self) -> bool:
        return bool(self.deny or self.allow or self.forget)


class TraceReport(msgspec.Struct, frozen=True):
    """Result of tracing a hypothetical connection."""

    trace: PlaneTrace
    """Where the data plane would send the connection."""
    service: ServiceState | None = None
    """State of the matching virtual server; ``None`` if there is none."""


class Trace(_Request[TraceReport], frozen=True, tag="trace"):
    """Return the real server that a new connection would be sent to, and why. No connection is opened."""

    response_timeout_s = LISTING_TIMEOUT_S + LONG_TIMEOUT_S

    flow: Flow


class PathReport(msgspec.Struct, frozen=True):
    """Response to ``CheckPaths``: one result for each real server in the data plane."""

    results: list[PathResult] = []


class CheckPaths(_Request[PathReport], frozen=True, tag="checkpaths"):
    """Send a SYN along the clients' path to each real server of these services, or of all services."""

    response_timeout_s = LONG_TIMEOUT_S

    services: tuple[ServiceKey, ...] = ()


class TableView(msgspec.Struct, frozen=True):
    """The data plane's table, including both configured and manually added services."""

    services: list[ServiceState] = []
    settings: PlaneSettings = PlaneSettings()


class TableAnswer(msgspec.Struct, frozen=True):
    """Response to a ``Table`` request."""

    refused: list[str] = []
    """For each requested operation, in order, why it was rejected; an empty string if it succeeded."""
    problem: str = ""
    """Why the timeouts could not be set; empty if they were set or not requested."""
    table: TableView | None = None
    """The table after the changes, if the request had ``show`` or zeroed counters."""
    kinds: list[str] = []
    """Machine-readable error type for each entry of ``refused``. Later releases may add types."""


class Table(_Request[TableAnswer], frozen=True, tag="table"):
    """Modify the data plane's table manually, and return it.

    Operations are applied first, then timeouts, then counters are reset: those of the service ``zero``, or all with ``zero_all``.
    A reload does not change services that were added manually.
    """

    response_timeout_s = LONG_TIMEOUT_S

    operations: list[Operation] = []
    timeouts: PlaneTimeouts = PlaneTimeouts()
    zero: ServiceKey | None = None
    zero_all: bool = False
    show: bool = True

    @property
    def is_change(self) -> bool:
        return bool(self.operations or self.zero or self.zero_all or self.timeouts != PlaneTimeouts())


class MovedInstance(msgspec.Struct, frozen=True):
    """A VRRP instance that a planned failover has moved to another node."""

    name: str
    """Name of the instance."""
    addresses: tuple[str, ...]
    """Virtual IP addresses (VIPs) of the instance."""
    master_address: str
    """Source address of the new master's adverts."""
    master_name: str = ""
    """Name of the new master (``router_id``); empty if it is unknown, as it is without ``directors``."""

    def describe_master(self) -> str:
        return f"{self.master_name} ({self.master_address})" if self.master_name else self.master_address


class FailoverResult(msgspec.Struct, frozen=True):
    """Result of a planned failover."""

    handed_over: bool
    """Whether another node is now master of the instance; false after a request with ``back``."""
    moved: tuple[MovedInstance, ...] = ()
    """The instance and the other members of its sync group, with their new master; empty for ``bgp`` and with ``back``."""
    maintenance: tuple[str, ...] = ()
    """The instances that this node now holds in maintenance, and ``bgp`` for its routes."""


class Failover(_Request[FailoverResult], frozen=True, tag="failover"):
    """Sync all connections, then fail an instance over to another node. With ``back``, allow preemption by priority again."""

    is_change = True
    response_timeout_s = LISTING_TIMEOUT_S + LONG_TIMEOUT_S

    instance: str
    """With ``keep`` or ``back``, an empty name stands for the whole node."""
    back: bool = False
    keep: bool = False
    force: bool = False


MAX_REASON: Final = 200
"""Maximum length of an override's reason in characters: one or two terminal lines."""


class ServersSet(msgspec.Struct, frozen=True):
    """The overrides in effect after a request, including ``ready``. An unchanged override keeps its original time and user."""

    servers: list[ServerOverride] = []
    """One override for each server in the request."""
    write_error: str = ""
    """Why persistent overrides could not be saved; empty if they were. They apply now, and are saved once the disk is
    writable.
    """
    nodes: list[NodeResult] = []
    """The result on each node, the local node first; empty unless the request was for all nodes."""


class Server(_Request[ServersSet], frozen=True, tag="server"):
    """Override the state or weight of a real server until it is set to ``ready``.

    The override survives reloads that keep the server, and with ``keep`` also restarts. ``service`` is a virtual server's name as
    in the log, its address and port, its group, or ``all``. ``server`` is an address with an optional port, or a comma-separated
    list of them; if any is unknown, nothing is changed. ``weight`` applies to the mode of that name. ``reason`` is a note for
    other operators, of at most ``MAX_REASON`` characters. ``all_nodes`` needs ``directors`` and ``directors_key``; ``None``
    selects all nodes if the configuration has both. If this node rejects the request, no node is changed.
    """

    is_change = True
    response_timeout_s = LONG_TIMEOUT_S

    service: str
    server: str
    mode: ServerMode
    weight: int = 0
    keep: bool = False
    reason: str = ""
    all_nodes: bool | None = False


class ClusterServer(Server, frozen=True, tag="clusterserver"):
    """An override for all nodes, in the form that a daemon of 0.4.0 also accepts."""

    all_nodes: bool | None = True


class PeerActivities(msgspec.Struct, frozen=True):
    """Response to ``PeerActivity``."""

    peers: dict[str, ServerActivity] = {}
    """The activity on each peer, by address."""


class PeerActivity(_Request[PeerActivities], frozen=True, tag="peeractivity"):
    """Return the activity of real servers that were set to ``mode``, on the peers with these addresses."""

    response_timeout_s = LONG_TIMEOUT_S

    service: str
    server: str
    mode: ServerMode
    peers: tuple[str, ...]


class AlertQueued(Done, frozen=True):
    """Response to a test alert."""

    silent_instances: tuple[str, ...] = ()
    """The VRRP instances whose failover causes no alert, because there is no webhook and they lack ``smtp_alert``."""


class TestAlert(_Request[AlertQueued], frozen=True, tag="testalert"):
    """Send a test alert to verify delivery."""

    is_change = True

    __test__ = False  # prevents collection by pytest


class SyncReport(msgspec.Struct, frozen=True):
    """State of connection sync in the data plane."""

    plane: str
    """The data plane in use."""
    taken_at: float
    """When this report was taken."""
    state: SyncState | None = None
    """State of connection sync; ``None`` if the data plane does not synchronise connections."""


class Sync(_Request[SyncReport], frozen=True, tag="sync"):
    """Return the state of connection sync, with connection counts."""

    response_timeout_s = LONG_TIMEOUT_S


class NodeEvents(msgspec.Struct, frozen=True):
    """The events of one node, with their times on the local node's clock; none if ``node`` has an error."""

    node: NodeResult
    events: list[Event] = []


class ClusterEventList(msgspec.Struct, frozen=True):
    """Response to ``ClusterEvents``, with the local node first."""

    nodes: list[NodeEvents]


class ClusterEvents(_Request[ClusterEventList], frozen=True, tag="clusterevents"):
    """Return the events of all ``directors``. The fields are those of ``Events``."""

    response_timeout_s = LONG_TIMEOUT_S

    limit: int = 0
    since_at: float | None = None
    until_at: float | None = None


class EndedConnections(msgspec.Struct, frozen=True):
    """The part of the data plane's record stream that ends at ``position``. ``gaps`` increases when records are lost."""

    records: bytes
    position: int
    gaps: int


class Watch(_Request[EndedConnections], frozen=True, tag="watch"):
    """Record ended connections for a minute, and return those after a previous ``position``, for ``relevo trace --watch``."""

    response_timeout_s = LONG_TIMEOUT_S

    after: int | None = None


class Recording(msgspec.Struct, frozen=True):
    """A recording of the node's recent inputs and decisions, in the format that ``relevo replay`` reads."""

    content: str
    """Content of the recording: one JSON value per line, with secrets removed."""


class Record(_Request[Recording], frozen=True, tag="record"):
    """Return a recording of the node's recent inputs and decisions."""

    response_timeout_s = LONG_TIMEOUT_S


class RateHistory(msgspec.Struct, frozen=True):
    """Traffic counter samples of the last hour. They are collected only if a ``web`` block is configured."""

    services: dict[str, list[Sample]] = {}
    """Samples by virtual server (``TCP 192.0.2.1:80``), oldest first; the empty name holds the totals."""


class Rates(_Request[RateHistory], frozen=True, tag="rates"):
    """Return the counters of the last hour."""


class Charts(_Request[ChartSamples], frozen=True, tag="charts"):
    """Return the last ``range_s`` seconds of these series, and of the roles of the nodes, for the dashboard."""

    range_s: float
    keys: tuple[SeriesKey, ...] = ()


class SettingsList(msgspec.Struct, frozen=True):
    """Response to ``Settings``."""

    blocks: Sequence[tuple[str, Sequence[tuple[str, str]]]] = ()
    """The keyword of each block, with the keywords and values of its settings."""


class Settings(_Request[SettingsList], frozen=True, tag="settings"):
    """Return the effective settings of a virtual server, named as in the log, or of its real server at ``server``."""

    service: str
    server: Endpoint | None = None


Request = (
    Status
    | Events
    | ClusterEvents
    | Record
    | Rates
    | Charts
    | Settings
    | Reload
    | ReloadPrevious
    | VerifiedReload
    | ClusterRollback
    | ReloadProgress
    | ReloadDecision
    | PrepareCopy
    | ListMembers
    | ReadRolledBack
    | Plan
    | Stop
    | Plane
    | Extensions
    | ScriptOutput
    | Connections
    | Watch
    | Access
    | Trace
    | CheckPaths
    | Table
    | Failover
    | Server
    | ClusterServer
    | PeerActivity
    | Sync
    | TestAlert
)

RESPONSE_TYPES: Final = {request: request.response_type() for request in get_args(Request)}
COMMANDS: Final = {request: str(request.__struct_config__.tag) for request in RESPONSE_TYPES}
"""The ``command`` of each request."""
