"""Effects of a balancer. Those that report an event are also the messages that are sent to other processes."""

from __future__ import annotations

import msgspec

from relevo.fsm.events import BlockQuorumChanged, FailoverChanged, QuorumChanged, ServerChanged, StandbyChanged, WriterChanged
from relevo.fsm.reporting import Reportable
from relevo.model import Check, ServiceKey
from relevo.model.path_check import PathTarget
from relevo.model.single_writer import WriterMemory
from relevo.node.balancer.flood_reports import FloodProtectionChanged
from relevo.node.balancer.inputs import CheckKey
from relevo.node.balancer.select_bgp_routes import Drained, RouteChanged
from relevo.node.vrrp.inputs import PlaneReady


class StartProbe(msgspec.Struct, frozen=True):
    """Run ``check``; the worker responds with ``ProbeFinished`` and the same ``key``."""

    key: CheckKey
    check: Check


class CancelProbe(msgspec.Struct, frozen=True):
    """Cancel this probe; its result is not needed."""

    key: CheckKey


class ReconcileTable(msgspec.Struct, frozen=True):
    """Reconcile the data plane's table now. The worker responds with ``TableReconciled`` or ``PlaneFailed``."""


class StartDiagnosis(msgspec.Struct, frozen=True, tag=True):
    """Run the path check of ``targets``, and sample the clients of ``sampled``. The supervisor responds with ``Diagnosed``."""

    targets: tuple[PathTarget, ...]
    sampled: tuple[ServiceKey, ...]
    awaited: tuple[ServiceKey, ...] = ()
    """The services whose only failing client may be between two retransmissions. Another diagnosis replaces this one."""
    awaits_retransmission: bool = False
    """Whether to wait until one of them has received a SYN twice, instead of once."""


class ServerFound(msgspec.Struct, frozen=True, tag=True):
    """A server is in service from the start (keepalived.conf(5), "rs_init_notifies")."""

    service: str
    server: str


class ServiceFound(msgspec.Struct, frozen=True, tag=True):
    """The initial quorum state of a virtual server that a VRRP instance has started to track."""

    service: str
    up: bool


class RememberWriters(msgspec.Struct, frozen=True, tag=True):
    """The state of all ``single_writer`` services, by name, for the next balancer process."""

    memory: dict[str, WriterMemory]


Effect = (
    Reportable
    | StartProbe
    | CancelProbe
    | ReconcileTable
    | StartDiagnosis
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
    | RouteChanged
    | Drained
    | FloodProtectionChanged
)
