"""What a balancer hears: results of checks, the table of the data plane, other directors, and what people want of it.

Those that come from other processes are the messages themselves.
"""

from __future__ import annotations

import msgspec

from relevo.fsm.check import Result
from relevo.model import Configuration, ServerOrder
from relevo.model.bgp import BgpRoute
from relevo.model.service_table import Operation, ServiceState
from relevo.node.balancer.checks import CheckKey
from relevo.node.balancer.hello_exchange import Parting, Standing
from relevo.node.vrrp.effects import LocalAddresses
from relevo.node.vrrp.inputs import Observation
from relevo.wire.hello import Hello


class UseConfiguration(msgspec.Struct, frozen=True, tag="UseConfiguration"):
    """Use this configuration: a new one, or the present one with other discovered servers."""

    configuration: Configuration


class Masters(msgspec.Struct, frozen=True, tag="Masters"):
    """The VRRP instances that are master on this node now."""

    instances: frozenset[str]


class Orders(msgspec.Struct, frozen=True, tag="Orders"):
    """What an administrator says of servers now: all of it."""

    orders: tuple[ServerOrder, ...] = ()


class Recalled(msgspec.Struct, frozen=True, tag="Recalled"):
    """What the former balancer of this daemon knew: its ``Services.results``, and the services that had their quorum."""

    results: tuple[tuple[CheckKey, Result], ...]
    with_quorum: frozenset[str]


class ProbeFinished(msgspec.Struct, frozen=True, tag="ProbeFinished"):
    """The probe that ``StartProbe`` asked for has a result."""

    key: CheckKey
    result: Result


class TableMatched(msgspec.Struct, frozen=True, tag="TableMatched"):
    """The plane has taken ``operations`` but for the ``refused`` ones, which have their reasons; ``observed`` is its table now.

    ``problem`` is the reason why connections cannot be synchronised. The table is not ``current`` if a reload came meanwhile: it
    lacks what that has added.
    """

    observed: tuple[ServiceState, ...]
    operations: tuple[Operation, ...] = ()
    refused: tuple[tuple[Operation, str], ...] = ()
    problem: str = ""
    current: bool = True


class PlaneFailed(msgspec.Struct, frozen=True, tag="PlaneFailed"):
    """The plane does not answer."""

    reason: str


class Leave(msgspec.Struct, frozen=True, tag="Leave"):
    """Withdraw the routes that lead here, in peace; the answer is ``Drained``. ``back`` ends that.

    ``gone``: a former balancer has done it already.
    """

    back: bool = False
    gone: bool = False


class RoutesPresent(msgspec.Struct, frozen=True, tag="RoutesPresent"):
    """The program that speaks BGP has these routes from this node."""

    routes: frozenset[BgpRoute]


class OthersKnown(msgspec.Struct, frozen=True, tag="OthersKnown"):
    """These directors should be heard: those of the file but this one."""

    addresses: tuple[str, ...]


class HelloHeard(msgspec.Struct, frozen=True, tag="HelloHeard"):
    """What another director says of itself, or why that is refused."""

    address: str
    said: Hello | str


Input = (
    UseConfiguration
    | Masters
    | Orders
    | Recalled
    | LocalAddresses
    | Observation
    | ProbeFinished
    | TableMatched
    | PlaneFailed
    | Leave
    | RoutesPresent
    | OthersKnown
    | HelloHeard
    | Standing
    | Parting
)
