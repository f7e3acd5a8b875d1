"""The state from which a VRRP engine starts: after a crash of the worker, in a replay, and in the simulator."""

from __future__ import annotations

import msgspec

from relevo.node.vrrp.inputs import AddressKey, Observation, PlaneFailing, Standby


class ResumeState(msgspec.Struct, frozen=True, kw_only=True):
    """The defaults describe a first start. The field names are part of the recording format."""

    masters: frozenset[str] = frozenset()
    """The instances that were master."""
    stalled: frozenset[str] = frozenset()
    """Those of the ``masters`` that sent no adverts for so long that a peer may have taken over."""
    handed_over: frozenset[str] = frozenset()
    """The instances that ``relevo failover`` has moved to another node. They do not preempt."""
    placed: frozenset[AddressKey] = frozenset()
    """The addresses that the previous engine has set."""
    plane_ready: bool = True
    """Whether the data plane has its services. No instance preempts before that."""
    plane_failing: PlaneFailing = PlaneFailing()
    """The instances that a failure of the data plane affects."""
    standby: Standby = Standby()
    """The instances that are in maintenance, or wait for the first health checks."""
    synced: bool = False
    """Whether connection sync is complete, for ``preempt_when_synced``."""
    observed: tuple[Observation, ...] = ()
    """The tracker values that are already known."""
    hold_s: float = 0.0
    """The seconds during which no instance takes over."""


FIRST_START = ResumeState()
