"""Observes how the attempts of clients end, which IPVS does not count, with eBPF programs that only read packets.

The observation is optional, so its failures never affect the table. What it cannot count is ``None``, and the log and the status
give the cause.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from relevo.errors import HostError, PlaneError
from relevo.host.network.local_addresses import local_addresses
from relevo.model import Protocol
from relevo.model.extensions import Extension
from relevo.model.service_table import TRANSLATING, ServerKey, ServiceState
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.handshakes import attachments, counters
from relevo.planes.ipvs.handshakes.attachments import MAX_INTERFACES, Attachments, Selection, select_interfaces
from relevo.planes.ipvs.handshakes.counters import Counters
from relevo.planes.ipvs.handshakes.keys import Table
from relevo.planes.ipvs.handshakes.maps import HandshakeMaps
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.optional_part import Context, OptionalPart
from relevo.planes.run_in_thread import in_thread
from relevo.wire.netlink import Malformed

REFRESH_S: Final = 4.0
"""Minimum time between two inspections of the host while the table is unchanged."""
_NEEDS_RESTART: Final = "their eBPF programs are loaded only at startup; restart Relevo"
_ERRORS: Final = (PlaneError, HostError, Malformed, OSError)


class HandshakeObserver:
    """Adds the handshake counters to the table. Only ``load`` needs CAP_BPF."""

    def __init__(self, report: Callable[[PlaneEvent], None]) -> None:
        self.notes: tuple[str, ...] = ()
        """What is not observed, and why."""
        self._report = report
        self._observation: _Observation | None = None
        self._why_not_loaded = _NEEDS_RESTART
        self._update_lock = threading.Lock()  # readers never take it

    def load(self) -> None:
        try:
            self._observation = _Observation()
        except _ERRORS as error:
            self._why_not_loaded = _cause(error)

    def update(self, table: Sequence[ServiceState], floating: frozenset[str]) -> None:
        """Observe the services of ``table`` from now on. This blocks. The traffic counters must be at most 5 s old."""
        observed = [state for state in table if _is_observed(state)]
        if all(state.service.key.protocol is Protocol.UDP and not state.traffic.packets_out for state in observed):
            observed = []  # one-way traffic, such as syslog, would have the cost of the programs without a benefit
        with self._update_lock:
            if self._observation is None:
                self._set_notes([_note(self._why_not_loaded)] if observed else [])
                return
            try:
                self._set_notes(self._observation.update(observed, floating))
            except _ERRORS as error:
                self._set_notes([f"cannot update the observation of handshakes: {_cause(error)}"])

    def with_counters(self, table: Sequence[ServiceState]) -> list[ServiceState]:
        """Return ``table`` with the counters of the observed services. This changes nothing on the host, and does not fail."""
        observation = self._observation
        if observation is None:
            return list(table)
        return observation.counters.added_to(table)

    def _set_notes(self, notes: Sequence[str]) -> None:
        for note in notes:
            if note not in self.notes:
                self._report(PlaneEvent(f"ipvs: {note}"))
        self.notes = tuple(notes)

    async def failing_servers(self) -> list[ServerKey]:
        """Wait for notifications from the programs, and return their servers. Without the programs, wait forever."""
        observation = self._observation
        if observation is None:
            return await asyncio.Future[list[ServerKey]]()
        await observation.maps.ring.wait()
        return await in_thread(observation.counters.notified_servers)

    def close(self) -> None:
        """Detach and unload the programs."""
        with self._update_lock:
            observation, self._observation = self._observation, None
            if observation is not None:
                observation.close()


class _Observation:
    """Keeps the records and the attachments of the loaded programs in line with the table and the host."""

    def __init__(self) -> None:
        self.maps = HandshakeMaps()
        self.counters = Counters(self.maps)
        self._attachments = Attachments(self.maps.programs)
        self._table: Table = []
        self._interface_notes: list[str] = []
        self._refreshed_at = -math.inf
        self._sampled_at = -math.inf

    def update(self, states: Sequence[ServiceState], floating: frozenset[str]) -> list[str]:
        """Return what is not observed, and why."""
        now = time.monotonic()
        table = [(state.service, [each.server for each in state.servers]) for state in states]
        if table != self._table or now - self._refreshed_at >= REFRESH_S:
            self._refresh(table, floating)
            self._refreshed_at = now
        if now - self._sampled_at >= counters.SAMPLE_INTERVAL_S:
            self.counters.sample_coverage(states)
            self._sampled_at = now
        return self._interface_notes + self._service_notes()

    def _refresh(self, table: Table, floating: frozenset[str]) -> None:
        selection = select_interfaces() if table else Selection([])
        failures = self._attachments.update(selection.links)
        # If only some packets of a handshake are seen, a success is counted as a failure. So nothing is counted after a failure.
        is_complete = bool(selection.links) and not failures
        self.counters.set_table(table if is_complete else [], frozenset(local_addresses()), floating)
        self._table = table
        self._interface_notes = _selection_notes(selection)
        if failures:
            name, cause = next(iter(failures.items()))
            self._interface_notes = [_note(f"cannot observe {name}: {cause}")]

    def _service_notes(self) -> list[str]:
        notes = []
        if without_room := self.counters.without_room:
            notes.append(_note(f"the limit is {self.maps.capacity}", f" for {without_room} services and servers"))
        if missed := self.counters.services_with_missed_clients():
            services = str(missed[0]) if len(missed) == 1 else f"{missed[0]} and other services"
            notes.append(_note("IPVS counts connections whose handshakes are not visible", f" for most clients of {services}"))
        return notes

    def close(self) -> None:
        self._attachments.close()
        self.counters.clear()
        self.maps.close()


def limitations() -> list[str]:
    """Return what a daemon with the privileges of this process could not observe, and why. This changes nothing."""
    try:
        with contextlib.closing(HandshakeMaps()) as maps:
            notes = _selection_notes(select_interfaces())
            if attachments.has_tcx():
                return notes
            try:
                attachments.open_socket("lo", maps.programs[attachments.SOCKET_PROGRAM]).close()
            except OSError as error:
                return [_note(attachments.socket_failure(error))]
    except _ERRORS as error:
        return [_note(_cause(error))]
    return [*notes, _note("they require tcx (Linux 6.6)", " for clients of NAT services that run on this node")]


def _selection_notes(selection: Selection) -> list[str]:
    notes = []
    if selection.exceeds_limit:
        notes.append(_note(f"the limit is {MAX_INTERFACES}", " on some interfaces"))
    if selection.with_xdp:
        notes.append(_note("XDP runs first", f" for packets that XDP drops or redirects on {', '.join(selection.with_xdp)}"))
    return notes


def _is_observed(state: ServiceState) -> bool:
    key = state.service.key
    if key.protocol is Protocol.UDP:
        return bool(key.endpoint.port) and all(each.server.forwarding in TRANSLATING for each in state.servers)
    return key.protocol is Protocol.TCP


def _note(cause: str, scope: str = "") -> str:
    return f"no passive checks or handshake counters{scope}: {cause}"


def _cause(error: Exception) -> str:
    """Return the first line of an error. The others are the verifier's log."""
    return str(error).partition("\n")[0]


class HandshakeCounters(OptionalPart):
    """Connects the handshake observer to the table: it follows the configured services, and adds their counters."""

    subject = "handshake observer"

    def __init__(self, context: Context, report: Callable[[PlaneEvent], None]) -> None:
        self.observer = HandshakeObserver(report)
        self._context = context
        self._services: Sequence[ServiceState] = ()

    def describe(self, table: list[ServiceState]) -> list[ServiceState]:
        counted = {state.service.key: state for state in self.observer.with_counters(self._observed(table))}
        return [counted.get(state.service.key, state) for state in table]

    def follow(self, kernel: KernelIpvs, table: Sequence[ServiceState]) -> None:
        self._services = self._observed(table)

    def repair(self) -> None:
        """Each attachment waits for the kernel's read-copy-update (RCU) grace period."""
        self.observer.update(self._services, self._context.floating)

    def _observed(self, table: Sequence[ServiceState]) -> list[ServiceState]:
        return self._context.own(table) if Extension.HANDSHAKE_OBSERVER in self._context.extensions else []
