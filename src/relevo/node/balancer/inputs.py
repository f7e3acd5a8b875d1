"""Inputs of a balancer: check results, the data plane's table, the digests of peers, and operator commands.

Inputs that come from other processes are the inter-process messages themselves.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from relevo.fsm.check import Result
from relevo.model import (
    Configuration,
    Endpoint,
    ServerOverride,
    ServiceKey,
)
from relevo.model.bgp import BgpRoute
from relevo.model.path_check import ClientSample, PathResult
from relevo.model.reload import CheckName
from relevo.model.service_table import Operation, ServerKey, ServiceState
from relevo.model.single_writer import WriterClaim, WriterMemory
from relevo.node.balancer.select_bgp_routes import RouteState
from relevo.node.cluster.hello import Hello
from relevo.node.vrrp.effects import InstanceHandover, LocalAddresses
from relevo.node.vrrp.inputs import Observation


class UseConfiguration(msgspec.Struct, frozen=True, tag=True):
    """Apply this configuration: a new one, or the current one with different discovered servers."""

    configuration: Configuration


class MasterInstances(msgspec.Struct, frozen=True, tag=True):
    """The VRRP instances that are master on this node now."""

    instances: frozenset[str]


class UseOverrides(msgspec.Struct, frozen=True, tag=True):
    """The complete set of current server overrides."""

    overrides: tuple[ServerOverride, ...] = ()


class RunChangedChecks(msgspec.Struct, frozen=True, tag=True):
    """A verified reload waits for results: checks without one skip their warm-up, and the rates begin a new period."""


class ServersReady(msgspec.Struct, frozen=True, tag=True):
    """An operator has run ``relevo server … ready`` for these servers, whether or not they had an override."""

    servers: tuple[ServerOverride, ...]


class RestoredState(msgspec.Struct, frozen=True, tag=True):
    """The state of a previous balancer's checks and pools: its ``Services.results``, and the services that had quorum."""

    results: tuple[tuple[CheckKey, Result], ...]
    with_quorum: frozenset[str]
    retries: tuple[tuple[CheckKey, int], ...] = ()
    """The checks that are still up, with their consecutive failures, and those still down, with their consecutive passes."""
    may_fail_open: tuple[CheckKey, ...] = ()
    """The failing checks whose servers ``max_unavailable`` may have kept in service, the likeliest first."""
    writers: dict[str, Endpoint | None] = {}
    """The writers of the ``single_writer`` services."""


class ProbeFinished(msgspec.Struct, frozen=True, tag=True):
    """The result of a probe that ``StartProbe`` requested."""

    key: CheckKey
    result: Result


class TableReconciled(msgspec.Struct, frozen=True, tag=True):
    """The data plane has applied ``operations``, except the ``refused`` ones (with reasons); ``observed`` is its table now.

    ``problem`` is the reason why connection sync fails. The table is not ``current`` if a reload happened in the meantime: the
    additions of that reload are missing. While a large change is in progress, ``pending`` has the services that are changing.
    """

    observed: tuple[ServiceState, ...]
    operations: tuple[Operation, ...] = ()
    refused: tuple[tuple[Operation, str], ...] = ()
    problem: str = ""
    current: bool = True
    pending: frozenset[ServiceKey] = frozenset()


class CountersRead(msgspec.Struct, frozen=True, tag=True):
    """The data plane's table before a reconciliation changes it. The next two fields are from its ``Capabilities``."""

    observed: tuple[ServiceState, ...]
    terminates: bool = False
    counts_refusals: bool = True
    denies_clients: bool = False
    """Whether its deny list has entries."""
    discarded: int = 0
    """The packets that this host has dropped, for example in its firewall."""


class Diagnosed(msgspec.Struct, frozen=True, tag=True):
    """The result of ``StartDiagnosis``."""

    paths: tuple[PathResult, ...] = ()
    samples: tuple[ClientSample, ...] = ()
    carrying_data: tuple[ServiceKey, ...] = ()
    """The sampled services of which an established connection has delivered data to its client."""


class TakeoverScriptsRun(msgspec.Struct, frozen=True, tag=True):
    """The notify scripts of the takeover of these VIPs have not ended. It is repeated every few seconds until they have."""

    vips: frozenset[str]


class HandshakesFailing(msgspec.Struct, frozen=True, tag=True):
    """These servers refuse the TCP handshakes of clients, do not respond to them, or have a closed UDP port."""

    servers: tuple[ServerKey, ...]


class PlaneFailed(msgspec.Struct, frozen=True, tag=True):
    """The data plane does not respond."""

    reason: str


class DrainRoutes(msgspec.Struct, frozen=True, tag=True):
    """Withdraw this node's routes gracefully; the balancer responds with ``Drained``. ``back`` cancels the drain.

    ``gone``: a previous balancer process has already drained the node.
    """

    back: bool = False
    gone: bool = False


class RoutesInstalled(msgspec.Struct, frozen=True, tag=True):
    """This node's routes that are installed in the BGP speaker."""

    routes: frozenset[BgpRoute]


class PeerDigests(msgspec.Struct, frozen=True, tag=True):
    """The digests of the configuration and of the table of each peer that has a vote in ``config_consistency``."""

    services: tuple[str, ...] = ()
    tables: tuple[str, ...] = ()

    @classmethod
    def of(cls, hellos: Iterable[Hello]) -> PeerDigests:
        voters = [hello for hello in hellos if hello.routes and hello.table]
        return cls(tuple(hello.services for hello in voters), tuple(hello.table for hello in voters))


class PeerWriters(msgspec.Struct, frozen=True, tag=True):
    """The claims in the valid hellos of all peers."""

    claims: tuple[WriterClaim, ...] = ()


Input = (
    UseConfiguration
    | MasterInstances
    | UseOverrides
    | ServersReady
    | RunChangedChecks
    | RestoredState
    | LocalAddresses
    | InstanceHandover
    | Observation
    | ProbeFinished
    | TableReconciled
    | CountersRead
    | Diagnosed
    | TakeoverScriptsRun
    | HandshakesFailing
    | PlaneFailed
    | DrainRoutes
    | RoutesInstalled
    | PeerDigests
    | PeerWriters
)


class BalancerState(msgspec.Struct, frozen=True, kw_only=True):
    """The state from which a replacement worker or a replay starts. The field names are part of the recording format."""

    removed: frozenset[ServiceKey] | None = None
    """The services that belong to this daemon even if the configuration lacks them; ``None`` when the daemon starts."""
    masters: frozenset[str] = frozenset()
    local: frozenset[str] | None = None
    """The VIPs on this node; ``None`` without VRRP."""
    overrides: tuple[ServerOverride, ...] = ()
    observed: tuple[Observation, ...] = ()
    """The tracker values that checks use."""
    drained: bool = False
    """Whether the BGP routes were withdrawn on request."""
    routes: dict[str, RouteState] = {}
    restored: RestoredState | None = None
    writer_memory: dict[str, WriterMemory] = {}

    def inputs(self) -> Iterator[Input]:
        """Yield the inputs that restore this state. They precede the first configuration."""
        yield MasterInstances(self.masters)
        yield from self.observed
        yield UseOverrides(self.overrides)
        if self.restored is not None:
            yield self.restored
        if self.local is not None:
            yield LocalAddresses(self.local, frozenset())
        if self.drained:
            yield DrainRoutes(gone=True)


class CheckKey(NamedTuple):
    """The identity of a check across reloads."""

    service: str
    server: Endpoint
    check: CheckName
