"""Relates the records of the programs to the services and servers of the table, and finds the services that they do not cover."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.host.network.neighbour_table import mac_addresses
from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.plane_state import ClientOutcomes, increase
from relevo.model.service_table import TRANSLATING, ServerKey, ServerState, ServiceEntry, ServiceState
from relevo.planes.ipvs.handshakes.keys import Addresses, Keys, Table
from relevo.planes.ipvs.handshakes.maps import HandshakeMaps


class Counters:
    """Thread-safe. Invariant: the lock is held only for work in memory, so a reader never waits for netlink or an attachment."""

    def __init__(self, maps: HandshakeMaps) -> None:
        self.without_room = 0
        """The number of services and servers that have no record."""
        self._maps = maps
        self._lock = threading.Lock()
        self._table: Table = []
        self._addresses = Addresses()
        self._keys = Keys(self._table, self._addresses)
        self._coverage: dict[ServiceKey, Coverage] = {}

    def set_table(self, table: Table, local: frozenset[str], floating: frozenset[str]) -> None:
        """Keep records for exactly the services and servers of ``table``."""
        macs = mac_addresses(_direct_servers(table))
        with self._lock:
            self._maps.expire()  # it also frees the records of removed servers
            self._set_keys(table, Addresses(local, floating, self._with_earlier_macs(table, macs)))

    def clear(self) -> None:
        """Remove all records. ``added_to`` no longer uses the maps afterwards, so they can be closed."""
        with self._lock:
            self._set_keys([], Addresses())

    def _with_earlier_macs(self, table: Table, macs: Mapping[str, bytes]) -> Mapping[str, bytes]:
        """A DR server keeps its last MAC address, and its counters, when its neighbour entry expires."""
        known = {**self._addresses.macs, **macs}
        return {address: known[address] for address in _direct_servers(table) & known.keys()}

    def _set_keys(self, table: Table, addresses: Addresses) -> None:
        if (table, addresses) == (self._table, self._addresses) and not self.without_room:
            return
        previous = self._keys
        self._keys = Keys(table, addresses)
        self.without_room = self._maps.set_keys(self._keys.all)
        if self._keys.udp != previous.udp:
            self._maps.set_udp(is_observed=bool(self._keys.udp))
        self._table, self._addresses = table, addresses
        self._coverage = {key: coverage for key, coverage in self._coverage.items() if key in self._keys.services}

    def sample_coverage(self, table: Sequence[ServiceState]) -> None:
        with self._lock:
            for state in table:
                key = state.service.key
                if not is_comparable(state.service):
                    continue
                clients = self._maps.of_service(self._keys.services.get(key, 0))
                if clients is not None:
                    self._coverage.setdefault(key, Coverage()).add_sample(state.traffic.connections, clients)

    def services_with_missed_clients(self) -> list[ServiceKey]:
        with self._lock:
            return [key for key, coverage in self._coverage.items() if coverage.misses_clients]

    def added_to(self, table: Sequence[ServiceState]) -> list[ServiceState]:
        """Return ``table`` with the counters of the services that have records.

        No packet marks a timeout, so the overdue handshakes are counted first. They would otherwise appear an interval later
        than the successes of the same time.
        """
        with self._lock:
            if not self._table:
                return list(table)
            with contextlib.suppress(OSError):  # ``set_table`` raises the same error
                self._maps.expire()
            return [self._service_with_counters(state) for state in table]

    def _service_with_counters(self, state: ServiceState) -> ServiceState:
        key = state.service.key
        clients = self._maps.of_service(self._keys.services.get(key, 0))
        if clients is not None and key.protocol is Protocol.UDP:
            clients = replace(clients, forwarded=state.traffic.connections)
        if clients is not None and key in self._coverage:
            clients = self._coverage[key].reported(clients)
        return replace(state, servers=tuple(self._server_with_counters(key, each) for each in state.servers), clients=clients)

    def _server_with_counters(self, key: ServiceKey, state: ServerState) -> ServerState:
        if key.protocol is Protocol.UDP:
            errors, _ = self._maps.of_server(self._keys.udp_servers.get((key, state.server.endpoint), 0))
            return replace(state, icmp_errors=errors.refused if errors else 0)
        handshakes, without_data = self._maps.of_server(self._keys.servers.get((key, state.server.endpoint), 0))
        sees_replies = state.server.forwarding in TRANSLATING
        return replace(state, handshakes=handshakes, ended_without_data=without_data if sees_replies else None)

    def notified_servers(self) -> list[ServerKey]:
        """Remove the pending notifications, and return their servers."""
        with self._lock:
            notified = [self._keys.all[key] for key in self._maps.notified_keys() if key in self._keys.all]
        if not all(notified):  # a service has sent a SYN to an unknown MAC address
            macs = mac_addresses(_direct_servers(self._table))
            with self._lock:
                self._set_keys(self._table, self._addresses._replace(macs=self._with_earlier_macs(self._table, macs)))
        return [server for servers in notified for server in servers]


def _direct_servers(table: Table) -> set[str]:
    return {server.endpoint.address for _, servers in table for server in servers if server.forwarding is Forwarding.DR}


# -- services most of whose clients are not observed -------------------------------------------------------------------

SAMPLE_INTERVAL_S: Final = 4.0
"""Minimum time between two samples."""
SAMPLES: Final = 7
LAGGING_SAMPLES: Final = 2
"""IPVS updates its counters every 2 s, and a table may be 5 s old. The attempts are therefore counted from this much earlier."""
MIN_CONNECTIONS: Final = 3


def is_comparable(service: ServiceEntry) -> bool:
    """The connections of a firewall mark may include UDP flows, and the first member of a group has those of all members."""
    return service.key.protocol is Protocol.TCP and not service.key.mark and service.persistence_group is None


class _Sample(NamedTuple):
    connections: int
    attempts: int


class Coverage:
    """Whether the recent clients of one TCP service were observed.

    The attempts are compared with the connections that IPVS counts. A missing client uses an interface that is not observed, or
    runs on this node (``on_local_segment_without_socket``). A success rate of the remaining clients would be misleading.
    """

    def __init__(self) -> None:
        self.misses_clients = False
        self._samples: tuple[_Sample, ...] = ()
        self._withheld = ClientOutcomes()

    def add_sample(self, connections: int, clients: ClientOutcomes) -> None:
        """Record the totals of IPVS and of the programs."""
        self._samples = (*self._samples, _Sample(connections, clients.arrived))[-SAMPLES:]
        if len(self._samples) <= LAGGING_SAMPLES:
            return
        new_connections = connections - self._samples[LAGGING_SAMPLES].connections
        new_attempts = clients.arrived - self._samples[0].attempts
        # IPVS may schedule a retransmitted SYN again, so a small excess proves nothing.
        if new_connections >= MIN_CONNECTIONS and new_connections > 2 * new_attempts:
            self.misses_clients = True
        elif new_attempts:
            self.misses_clients = False
        if self.misses_clients:
            self._withheld = clients

    def reported(self, clients: ClientOutcomes) -> ClientOutcomes | None:
        """Return the counters to report. They restart at 0 after a gap, because the reader takes all of them as new."""
        if self.misses_clients:
            return None
        return increase(self._withheld, clients) or clients
