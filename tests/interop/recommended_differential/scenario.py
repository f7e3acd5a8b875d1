"""The description of a site, of the events in it, and of the expected result."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto


class Service(Enum):
    HAPROXY = auto()
    """The file of ``relevo init --check``, with HAProxy on every node."""
    PROVIDER = auto()
    """The file of ``relevo init --check``, with the unicast peers and the address provider of the guide."""
    REDIS = auto()
    """The guide's file for a Redis primary. The backups have replicas."""
    SERVERS = auto()
    """The file of ``relevo init --server``, without its connection sync."""
    SYNCED_SERVERS = auto()
    """The file of ``relevo init --server``."""

    @property
    def is_local(self) -> bool:
        """Whether the nodes run the service. The files then have ``reset_connections``."""
        return self not in (Service.SERVERS, Service.SYNCED_SERVERS)


class Role(Enum):
    """The first three are the roles before the first event."""

    MASTER = auto()
    BACKUP = auto()
    SECOND_BACKUP = auto()
    HOLDER = auto()
    """The node that has the VIP at the time of the step, or else the first master."""


class Batch(Enum):
    """The scenarios of one batch run side by side."""

    USUAL = auto()
    IDLE_CPUS = auto()
    """Clients wait for the start of a daemon, whose duration depends on the load that other sites cause."""
    SATURATED_CPUS = auto()


@dataclass(frozen=True)
class Layout:
    service: Service = Service.HAPROXY
    nodes: int = 2
    has_gateway: bool = False
    master_has_highest_address: bool = False
    """Otherwise it has the lowest, and loses VRRP's election between equal priorities."""
    previous_release: Role | None = None
    """The node that runs the previous release of Relevo."""


@dataclass(frozen=True)
class Step:
    at_s: float
    action: str
    """The name of a method of the site."""
    role: Role = Role.MASTER


@dataclass(frozen=True)
class Scenario:
    name: str
    layout: Layout
    steps: tuple[Step, ...]
    keepalived_wait_s: float
    """The time without service for new clients in keepalived's worst phase, according to its timers."""
    keepalived_survives: bool = False
    """Whether keepalived keeps all sessions in every phase, according to its timers."""
    relevo_survives: bool = False
    """Whether Relevo must keep all sessions even if keepalived does not."""
    measured_from_s: float = 0.0
    """The waits and moves before this time only prepare the scenario."""
    is_server_full: bool = False
    """Whether waiting clients find no free connection after a move."""
    max_takeovers: int = 1
    final_holder: Role | None = None
    reported_problem: str = ""
    """A kind of problem that a node must have at the step ``read_status``."""
    batch: Batch = Batch.USUAL
