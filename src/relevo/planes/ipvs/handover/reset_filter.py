"""Drops the TCP resets that an unknown connection causes while the master changes. The client or server then retransmits.

IPVS passes a segment without a connection to the host's stack, so two resets can end a connection that is still being synced:

    from a VIP           this host's reply to a client's segment, or that of a wrong server, which an outdated entry selected
    to a NAT server      a client's reply to a server's segment that this node forwarded untranslated

The program drops only resets without the ACK flag, and only of connections that have shown no other segment at that place.
``filter_window`` limits it to the seconds around a takeover.

In three cases it cannot tell these packets from others, so they need ``Extension.WIDE_RESET_FILTER``:

    firewall mark          The service has no port, so the filter must cover all ports of all VIPs.
    server on this node    Its own resets come from the VIP too.
    one-arm NAT            The client's reset bypasses this node, so the filter must drop the untranslated segment itself.
                           A reply on a direct connection to that server looks the same.

The second does not apply with the sysctl ``backup_only``. IPVS then ignores every segment until the backup sync daemon has
stopped, so without the filter, this node's server would reset the established connections of all other servers.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from relevo.errors import HostError, PlaneError
from relevo.host.network.local_addresses import local_addresses
from relevo.host.network.route_lookup import route_to
from relevo.host.sockets.sync_socket import interface_index
from relevo.model import Endpoint, Forwarding, Protocol
from relevo.model.extensions import Extension
from relevo.model.service_table import ServiceState
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.handover.filter_program import FilterProgram, Protected, Role
from relevo.planes.ipvs.handover.filter_window import FilterWindow
from relevo.planes.ipvs.handover.tc_filters import Attachments, load_kernel_modules
from relevo.planes.ipvs.kernel import is_backup_only
from relevo.planes.ipvs.optional_part import Context
from relevo.planes.run_in_thread import in_thread


class ResetFilter:
    """Keeps the program and its attachments in line with ``window``. Call ``wake`` after a change of the window."""

    def __init__(self, context: Context, report: Callable[[PlaneEvent], None]) -> None:
        self.window = FilterWindow()
        self.interfaces: frozenset[str] = frozenset()
        """The interfaces of the VRRP instances; none while connection sync is off."""
        self.services: Sequence[ServiceState] = ()
        self._context = context
        self._report = report
        self._loaded: tuple[FilterProgram, Attachments] | None = None
        self._load_error = ""
        self._protected: set[Protected] = set()  # as in the program
        self._updating = asyncio.Lock()
        self._updates: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    def load(self) -> None:
        """This needs CAP_BPF. Without the program, the rest of a handover still works."""
        try:
            program = FilterProgram()
        except (PlaneError, OSError) as error:
            self._load_error = str(error).partition("\n")[0]  # the other lines are the verifier's log
            self._report(PlaneEvent(f"ipvs: {self.notes[0]}"))
        else:
            self._loaded = program, Attachments(program.pair)
            load_kernel_modules()

    @property
    def notes(self) -> tuple[str, ...]:
        if not self._load_error:
            return ()
        return (f"no reset filter, so a connection that opens during a failover may be reset: {self._load_error}",)

    def expect_takeover(self, at: float | None) -> None:
        self.window.expect_takeover(at)
        self.wake()

    def wake(self) -> None:
        if self._loaded is not None:
            update = asyncio.create_task(self.update(), name="reset filter")
            self._updates.add(update)
            update.add_done_callback(self._updates.discard)

    async def update(self) -> None:
        async with self._updating:
            if self._loaded is None:
                return
            program, attachments = self._loaded
            now = time.monotonic()
            self.window.expire(now)
            self._schedule(self.window.deadline(now))
            is_allowed = bool(self.interfaces) and Extension.RESET_FILTER in self._context.extensions
            if is_allowed and self.window.is_open(now):
                program.set_deadlines(self.window.resets_until, self.window.untranslated_until, self.window.generation)
                await in_thread(self._attach, program, attachments)
            elif attachments.interfaces:
                program.set_deadlines(0, 0, self.window.generation)
                await in_thread(self._detach, attachments, attachments.interfaces)

    def _schedule(self, due: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if due is None else asyncio.get_running_loop().call_at(due, self.wake)

    def _attach(self, program: FilterProgram, attachments: Attachments) -> None:
        names = {index: name for name in self.interfaces if (index := interface_index(name))}
        try:
            is_wide = Extension.WIDE_RESET_FILTER in self._context.extensions
            protected = protected_endpoints(self.services, self._context.floating, is_wide=is_wide)
            if protected != self._protected:
                self._protected = protected
                program.set_endpoints(protected)
        except (HostError, OSError) as error:
            self._report_failure("cannot fill the reset filter", error)
            return
        wanted = names.keys() if protected else set[int]()
        may_add_qdisc = Extension.RESET_FILTER_QDISC in self._context.extensions
        for index in wanted - attachments.interfaces:
            try:
                if not attachments.attach(index, may_add_qdisc=may_add_qdisc):
                    self._report(PlaneEvent(f"ipvs: another tc filter on {names[index]} runs before the reset filter"))
            except OSError as error:
                self._report_failure(f"cannot attach the reset filter to {names[index]}", error)
        self._detach(attachments, attachments.interfaces - wanted)

    def _report_failure(self, text: str, error: Exception) -> None:
        """This is only logged, because the takeover is then no worse than with keepalived."""
        cause = error.strerror if isinstance(error, OSError) and error.strerror else error
        self._report(PlaneEvent(f"ipvs: {text} ({cause}), so a connection that opens during this takeover may be reset"))

    def _detach(self, attachments: Attachments, indexes: Iterable[int]) -> None:
        for index in indexes:
            try:
                attachments.detach(index)
            except OSError as error:
                text = f"cannot remove the reset filter from interface {index}, where it no longer drops packets: {error}"
                self._report(PlaneEvent(text, subject="connection sync"))

    async def close(self) -> None:
        self.interfaces = frozenset()
        await self.update()
        async with self._updating:
            self._schedule(None)
            for each in self._loaded or ():
                each.close()
            self._loaded = None


def protected_endpoints(services: Iterable[ServiceState], floating: Collection[str], *, is_wide: bool) -> set[Protected]:
    """Return the endpoints of the TCP services, and of their NAT servers."""
    protected: set[Protected] = set()
    own = {*local_addresses(), *floating}
    covers_local_servers = is_wide or is_backup_only()
    for state in services:
        key = state.service.key
        if not key.mark and key.protocol is not Protocol.TCP:
            continue
        servers = [each.server for each in state.servers]
        remote = [server for server in servers if not _is_local(server.endpoint.address, own)]
        if key.mark and not is_wide:
            continue
        if len(remote) < len(servers) and not covers_local_servers:
            continue
        addresses = [Endpoint(address, 0) for address in floating] if key.mark else [key.endpoint]
        protected.update(Protected(Role.SERVICE, address) for address in addresses)
        for server in remote:
            if server.forwarding is Forwarding.NAT:
                protected.update(_for_nat_server(server.endpoint, is_wide=is_wide))
    return protected


def _is_local(address: str, own: Collection[str]) -> bool:
    return address in own or address.startswith("127.")


def _for_nat_server(server: Endpoint, *, is_wide: bool) -> Iterator[Protected]:
    """A server without a port may be reached directly on any port, including that of SSH."""
    if server.port or is_wide:
        yield Protected(Role.NAT_SERVER, server)
    if not is_wide:
        return
    try:
        route = route_to(server.address)
    except OSError:  # no segment of that server can arrive either
        return
    if route.next_hop == server.address:
        yield Protected(Role.ONE_ARM_SERVER, server, route.link)
