"""The exchange of hellos between nodes (``directors`` in ``global_defs``).

Each node sends a ``Hello`` every second: its name, its health, its routes and master instances, and digests of its configuration
and its table. ``HelloExchange`` builds these hellos and dispatches those of the peers::

    hello ─▶ peer_table            which peers are up, and which are silent
         └─▶ config_consistency    whether most peers have different servers; this node then withdraws its routes
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import copy

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.reporting import RaiseProblem
from relevo.model import Configuration
from relevo.model.reason import Reason
from relevo.model.service_table import ServiceState
from relevo.node.balancer.config_consistency import ConsistencyCheck
from relevo.node.balancer.peer_table import HELLO_INTERVAL_S, PeerTable
from relevo.node.vrrp.effects import PeerChanged
from relevo.wire.hello import MAX_MASTERS, MAX_NAME, MAX_PREFIXES, MAX_TEXT, Hello, StepDownReport, truncate


class NodeHealth(msgspec.Struct, frozen=True, tag="Standing"):
    """The health of a node: the level of its worst problem, the number of problems, and the worst one as text."""

    level: str = ""
    problems: int = 0
    worst: str = ""
    why: Reason | None = None
    """The worst problem as a structured value."""


class StepDownReasons(msgspec.Struct, frozen=True, tag="Parting"):
    """Why this node has stepped down, so that the new master can name the cause in its alert."""

    left: tuple[tuple[bytes, Reason, float], ...] = ()
    """The virtual router IDs that it has released, with the reason and the time."""
    ending: Reason | None = None
    """Why its daemon is stopping, if it is."""


class HelloTaken(msgspec.Struct, frozen=True, tag=True):
    """The latest hello from the peer at ``address``."""

    address: str
    hello: Hello


class SendHello(msgspec.Struct, frozen=True):
    hello: Hello


Effect = Log | RaiseProblem | SendHello | PeerChanged


class HelloExchange:
    """Exchanges hellos. Peers identify this node by its ``router_id`` or else ``host``; ``started_at`` is in Unix seconds."""

    def __init__(self, host: str = "", started_at: float = 0.0) -> None:
        self.peer_table = PeerTable()
        self.consistency = ConsistencyCheck()
        self._configuration = Configuration()
        self._next_at: float | None = None  # of the next hello; ``None`` without ``directors``

        # The contents of this node's hellos:
        self._host = host
        self._started_at = started_at
        self._number = 0  # of the last hello
        self.health = NodeHealth()
        self.step_down = StepDownReasons()
        self.connections = 0

        self.rate = 0.0  # new connections per second
        self._connections_before = 0  # at the last periodic hello

    @property
    def name(self) -> str:
        """The name by which peers identify this node."""
        return self._configuration.global_defs.router_id or self._host

    def copy(self) -> HelloExchange:
        """Return a copy for ``relevo plan``, which can be reconfigured without affecting this object."""
        clone = copy(self)  # the peer table can be shared: ``configure`` replaces it
        clone.consistency = self.consistency.copy()
        return clone

    def configure(self, configuration: Configuration, now: float) -> None:
        self._configuration = configuration
        self.peer_table = self.peer_table.limited_to(configuration.directors.addresses)
        if not configuration.directors.addresses:
            self._next_at = None
            return
        self.consistency.configure(configuration)
        if self._next_at is None:
            self._next_at = now

    def observe(self, table: Sequence[ServiceState]) -> None:
        """Update the digest and the connection count from the data plane's table."""
        if self._next_at is not None:
            self.consistency.observe(table)
            self.connections = sum(state.traffic.connections for state in table)

    # -- receiving ---------------------------------------------------------------------------------------------

    def receive(self, address: str, message: Hello | str, now: float) -> Sequence[Effect]:
        """Process a hello. A string in its place is the reason why it could not be decoded."""
        if isinstance(message, str):
            return self.peer_table.reject(address, message, now)
        return self.peer_table.receive(address, message, self.consistency.services.digest, now)

    def mismatch(self, now: float) -> str:
        """Return why this node must withdraw its routes; empty if it need not."""
        difference = self.consistency.mismatch((peer.hello for peer in self.peer_table.peers.values()), now)
        bgp = self._configuration.bgp
        return "" if bgp is not None and bgp.announce_differing else difference

    # -- sending -----------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        return self._next_at

    def expire(self, announced: Sequence[str], now: float, masters: Iterable[str] = ()) -> list[Effect]:
        """Send the periodic hello, with this node's routes and master instances, and detect peers that have gone silent."""
        if self._next_at is None or self._next_at > now:
            return []
        self._next_at = max(self._next_at + HELLO_INTERVAL_S, now)  # a process that was suspended does not send the missed hellos
        self.rate = max(0, self.connections - self._connections_before) / HELLO_INTERVAL_S
        self._connections_before = self.connections
        return [*self.peer_table.expire(now), SendHello(self._next_hello(announced, masters, now))]

    def report_step_down(
        self, step_down: StepDownReasons, announced: Sequence[str], masters: Iterable[str], now: float
    ) -> list[SendHello]:
        """Send changed reasons immediately: the new master takes over within the skew time and then sends its alert."""
        changed = step_down != self.step_down
        self.step_down = step_down
        if self._next_at is None or not changed:
            return []
        return [SendHello(self._next_hello(announced, masters, now))]

    def _next_hello(self, announced: Sequence[str], masters: Iterable[str], now: float) -> Hello:
        """Return a hello with the next number. Texts and lists are truncated to the limits of the format."""
        self._number += 1
        return Hello(
            name=self.name,
            started_at=self._started_at,
            number=self._number,
            services=self.consistency.services.digest,
            table=self.consistency.table.digest,
            routes=len(announced),
            announced=tuple(announced[:MAX_PREFIXES]),
            connections=self.connections,
            level=self.health.level,
            problems=self.health.problems,
            worst=truncate(self.health.worst, MAX_TEXT),
            masters=tuple(truncate(name, MAX_NAME) for name in sorted(masters)[:MAX_MASTERS]),
            why=self.health.why,  # ``worst`` has the same as text, for releases without this field
            departures=tuple(StepDownReport(routers, why, now - at) for routers, why, at in self.step_down.left),
            ending=self.step_down.ending,
            heartbeats=bool(self._configuration.vrrp_instances),
        )
