"""What the balancer and the supervisor say to each other."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from relevo.api.schema import Access, ConnectionList, Connections, Sync, Table, TableAnswer, Trace, TraceReport
from relevo.daemon.bgp.messages import SpeakerReport
from relevo.daemon.messages import Answer, Ready, Rehearse, Reload, StepsTaken, Stop, TakeSnapshot
from relevo.fsm.check import Result
from relevo.fsm.events import QuorumChanged, ServerChanged
from relevo.fsm.reporting import Said
from relevo.host.files.tls_files import TlsFiles
from relevo.model import Configuration, ServerOrder, ServiceKey
from relevo.model.access_lists import AccessPart, Listings
from relevo.model.checks import AskedCheck
from relevo.model.service_table import SyncState
from relevo.node.balancer.bgp import Drained, RouteChanged
from relevo.node.balancer.checks import CheckKey
from relevo.node.balancer.effects import ServerFound, ServiceFound
from relevo.node.balancer.flood_protection import ShieldChanged
from relevo.node.balancer.hello_exchange import HelloTaken, Parting, Standing
from relevo.node.balancer.inputs import Input, Leave, Masters, Orders, Recalled, UseConfiguration
from relevo.node.vrrp.effects import DirectorChanged, LocalAddresses
from relevo.node.vrrp.inputs import Observation, PlaneReady, Synced
from relevo.observe.snapshot import BalancerSnapshot


class Start(msgspec.Struct, frozen=True):
    """What a balancer begins with.

    ``local`` are the virtual addresses on this node, ``None`` without VRRP; ``masters`` are the instances that are master,
    ``observed`` the values of trackers that checks look at, ``orders`` what an administrator says of servers. ``left``: the node
    announces no routes, because somebody said so. ``removed`` are services that this daemon had, and ``None`` at its start.
    """

    configuration: Configuration
    plane_reason: str = ""
    local: frozenset[str] | None = None
    masters: frozenset[str] = frozenset()
    observed: tuple[Observation, ...] = ()
    orders: tuple[ServerOrder, ...] = ()
    left: bool = False
    removed: frozenset[ServiceKey] | None = None
    parting: Parting = Parting()
    """For the first hello already: it may be the one for which a successor waits."""
    recalled: Recalled | None = None

    def inputs(self) -> Iterator[Input]:
        """Yield what a balancer must hear before its first configuration, to go on where the former one was."""
        yield Masters(self.masters)
        yield from self.observed
        yield Orders(self.orders)
        yield self.parting
        if self.recalled is not None:
            yield self.recalled
        if self.local is not None:
            yield LocalAddresses(self.local, frozenset())
        if self.left:
            yield Leave(gone=True)


# -- from the balancer ------------------------------------------------------------------------------------------------


class ShutdownNotice(msgspec.Struct, frozen=True, tag=True):
    """The balancer is stopping; ``services`` are those with ``omega``, whose down-notifiers must run, with their live servers."""

    services: dict[str, tuple[str, ...]]


class ResultsChanged(msgspec.Struct, frozen=True, tag=True):
    """How ``Services.results`` differs from what the supervisor keeps for the next balancer."""

    changed: tuple[tuple[CheckKey, Result], ...]
    gone: tuple[CheckKey, ...]


class Report(Answer, frozen=True, tag=True):
    """Answer to ``TakeSnapshot``."""

    snapshot: BalancerSnapshot


class PlaneAnswer(Answer, frozen=True, tag=True):
    """Answer to ``PlaneCall``: a result or the ``error``. ``total`` counts synced connections, ``mistakes`` are of a list."""

    total: int = 0
    mistakes: str = ""
    connections: ConnectionList | None = None
    access: Listings | None = None
    trace: TraceReport | None = None
    sync: SyncState | None = None
    table: TableAnswer | None = None
    error: str = ""


class AskedOnce(Answer, frozen=True, tag=True):
    """Answer to ``AskOnce``: the result of each check, ``None`` of one that has none in time."""

    results: tuple[Result | None, ...]


class RunCheck(msgspec.Struct, frozen=True, tag=True):
    """Run the command of MISC_CHECK ``check`` of a real server, counted from 0; the answer is ``CheckEnded``."""

    number: int
    service: str
    server: str
    check: int


class CancelCheck(msgspec.Struct, frozen=True, tag=True):
    """Nobody needs the result of this ``RunCheck`` any more."""

    number: int


FromWorker = (
    Ready
    | Said
    | ServerChanged
    | ServerFound
    | QuorumChanged
    | ServiceFound
    | PlaneReady
    | RouteChanged
    | ShieldChanged
    | DirectorChanged
    | HelloTaken
    | Drained
    | Synced
    | ShutdownNotice
    | ResultsChanged
    | Report
    | PlaneAnswer
    | StepsTaken
    | AskedOnce
    | RunCheck
    | CancelCheck
)

# -- to the balancer --------------------------------------------------------------------------------------------------


class PlaneRestarted(msgspec.Struct, frozen=True, tag=True):
    """The plane's process was restarted, and its table is empty."""


class CompleteSync(msgspec.Struct, frozen=True, tag_field="command", tag="completesync"):
    """Sync every connection to the other directors now."""


class CheckEnded(msgspec.Struct, frozen=True, tag=True):
    """Answer to ``RunCheck``: the exit status, -1 of a command that was killed, ``None`` of one that cannot run; and why."""

    number: int
    status: int | None
    reason: str = ""
    asked: bool = True
    """False if this node had no room for the command just now."""


class AskOnce(msgspec.Struct, frozen=True, tag=True):
    """Ask the checks of a planned file once, with its certificates."""

    number: int
    checks: tuple[AskedCheck, ...]
    tls_files: TlsFiles


class ReadAccess(msgspec.Struct, frozen=True, tag_field="command", tag="readaccess"):
    """Some lines of a file of prefixes."""

    part: AccessPart


PlaneRequest = Connections | Access | Trace | Table | Sync | CompleteSync | ReadAccess


class PlaneCall(msgspec.Struct, frozen=True, tag=True):
    """Call the plane for a client of the control socket or a hand-over. The answer is ``PlaneAnswer``."""

    number: int
    request: PlaneRequest


ToWorker = (
    PlaneCall
    | CheckEnded
    | Leave
    | SpeakerReport
    | UseConfiguration
    | Orders
    | Observation
    | TakeSnapshot
    | Reload
    | TlsFiles
    | Rehearse
    | AskOnce
    | Stop
    | LocalAddresses
    | Masters
    | Standing
    | Parting
    | PlaneRestarted
)
