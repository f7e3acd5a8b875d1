"""Connection sync for the IPVS data plane, using the kernel's sync daemons (``ipvsadm --start-daemon``).

``reconcile_daemons`` starts and stops them, and ``state`` reports on them. The kernel sends a connection only when it sees its
packets, so ``send_connections`` sends the whole table in the kernel's protocol when a peer needs all connections immediately.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.host.sockets.sync_socket import SyncSender
from relevo.model import ServiceKey
from relevo.model.configuration import KERNEL_TIMEOUTS
from relevo.model.plane_state import SyncRole, SyncState
from relevo.model.service_table import ServiceState, SyncTask
from relevo.planes.ipvs import convert
from relevo.planes.ipvs.handover.marked_connections import MarkedConnections
from relevo.planes.ipvs.kernel import KernelIpvs, is_backup_only, read_sysctl
from relevo.planes.ipvs.listing import Pages
from relevo.wire.ipvs_proc import ConnectionLine, read_connections
from relevo.wire.netlink import ipvs_netlink as wire
from relevo.wire.netlink.ipvs_netlink import Daemon, DaemonState
from relevo.wire.sync import ipvs_sync

BURST_MESSAGES: Final = 16
BURST_PAUSE_S: Final = 0.005
"""The table is sent in bursts, because the socket buffer of a kernel's backup daemon holds barely a hundred messages."""
CLOSED_RECENTLY_S: Final = 110
"""An entry in TIME_WAIT that expires in less than this has been closed for ten seconds. The peers have received its close."""
LAST_PACKET_S: Final = 3.0
"""The time after a release within which its last packets arrive, including the rounding of the listed timeouts."""
_FIELDS_TO_STATE: Final = 8
_NUMBERS: Final = {"TCP": wire.TCP, "UDP": wire.UDP, "SCTP": wire.SCTP}
_STATES: Final = {
    "TCP": {"ESTABLISHED": 1, "SYN_RECV": 3, "FIN_WAIT": 4, "TIME_WAIT": 5, "CLOSE": 6, "CLOSE_WAIT": 7, "SYNACK": 10},
    "UDP": {"UDP": 0},
    "SCTP": {"ESTABLISHED": 8},
}
"""The states that are synchronised, with their numbers in the protocol (IP_VS_TCP_S_ESTABLISHED and so on)."""
_TEMPLATE_STATES: Final = {"NONE": 0, "ASSURED": 1}
_INVALID_PORT: Final = 65_535
"""The port that a persistence template gets when its server is no longer usable (ip_vs_check_template)."""
_ROLES: Final[dict[int, SyncRole]] = {DaemonState.MASTER: SyncRole.MASTER, DaemonState.BACKUP: SyncRole.BACKUP}


class Services(NamedTuple):
    """The facts about the table that the listing of its connections omits."""

    own: Sequence[ServiceState] = ()
    foreign: Collection[ServiceKey] = ()
    tcp_timeout_s: float = KERNEL_TIMEOUTS.tcp_s


def state(kernel: KernelIpvs, task: SyncTask | None, problem: str) -> SyncState | None:
    """Return the state of the kernel's daemons; ``None`` if none runs and none is configured."""
    running = sorted(kernel.daemons(), key=lambda daemon: daemon.state)
    if not running and task is None:
        return None
    if running:
        interface, sync_id, group, port = running[0].interface, running[0].sync_id, running[0].group, running[0].port
    else:
        assert task is not None
        interface, sync_id, group, port = task.interface, task.sync_id, "", 0
    return SyncState(
        roles=tuple(role for daemon in running if (role := _ROLES[daemon.state]) in (task.roles if task else SyncRole)),
        interface=interface,
        sync_id=sync_id,
        group=group,
        port=port,
        problem=problem,
    )


def sends_every_connection() -> bool:
    """Whether the kernel sends each TCP connection when its handshake ends, which is at the client's second packet."""
    match (read_sysctl("sync_threshold") or "").split():
        case ["2", _] | ["0", "1"]:
            return read_sysctl("sync_persist_mode") != "1"
    return False


def unsupported_reason(task: SyncTask) -> str:
    if task.peers:
        return "the kernel's sync daemons send to a multicast group only: remove 'peer'"
    if task.key_file:
        return "the kernel's sync daemons cannot authenticate messages: remove lvs_sync_key"
    return ""


def reconcile_daemons(kernel: KernelIpvs, task: SyncTask | None, extra_roles: Collection[SyncRole]) -> str:
    """Start and stop the kernel's daemons so that they match the task; return the error, or an empty string.

    The daemons of ``extra_roles`` run too. With the sysctl ``backup_only``, an extra backup daemon would stop all forwarding.
    """
    if task is not None and (reason := unsupported_reason(task)):
        return reason
    desired = {}
    if task is not None:
        roles = set(extra_roles)
        if is_backup_only():
            roles.discard(SyncRole.BACKUP)
        roles |= task.roles
        desired = {number: _daemon(task, number) for number, role in _ROLES.items() if role in roles}
    running = {daemon.state: daemon for daemon in kernel.daemons()}
    # Stop before starting: the kernel has one daemon for each role, and refuses a second with EEXIST (start_sync_thread).
    for number, daemon in running.items():
        if number not in desired or not _matches(daemon, desired[number]):
            kernel.stop_daemon(number)
    for number, daemon in desired.items():
        if number in running and _matches(running[number], daemon):
            continue
        try:
            kernel.start_daemon(daemon)
        except OSError as error:
            return f"cannot start the kernel's {_ROLES[number]} sync daemon on {daemon.interface}: {error.strerror or error}"
    return ""


def _daemon(task: SyncTask, number: int) -> Daemon:
    return Daemon(
        state=number,
        interface=task.interface,
        sync_id=task.accepted_id if number == DaemonState.BACKUP else task.sync_id,
        max_length=task.max_length,
        group=task.group,
        port=task.port,
        ttl=task.ttl,
    )


def _matches(running: Daemon, desired: Daemon) -> bool:
    if desired.max_length and running.max_length != desired.max_length:  # for 0, the kernel reports the length that it chose
        return False
    return all(getattr(running, field) == getattr(desired, field) for field in ("interface", "sync_id", "group", "port", "ttl"))


def send_connections(task: SyncTask, pages: Pages, sent: set[int], services: Services, released_at: float) -> int:
    """Send the listed connections that a peer can take over; return their number.

    A peer may have a newer state of those in ``sent``, and of those that were updated after ``released_at``, so these are
    skipped. The others are added to ``sent``.
    """
    count = 0
    marked = MarkedConnections(services.own)
    foreign = {key.mark or (key.protocol.name, key.endpoint.address, key.endpoint.port) for key in services.foreign}

    def is_wanted(line: ConnectionLine) -> bool:
        if (convert.mark_of(line) or (line.protocol, line.virtual, line.virtual_port)) in foreign:
            return False
        if line.protocol != "TCP" or line.state != "ESTABLISHED":
            return True
        idle_s = services.tcp_timeout_s - line.expires_s
        return not 0 <= idle_s < time.monotonic() - released_at - LAST_PACKET_S

    def messages() -> Iterator[bytes]:
        nonlocal count
        for page in pages:  # each is sent at once, because the next may take long
            lines = filter(is_wanted, read_connections(_new_lines(page, sent)))
            entries = [ipvs_sync.encode(entry) for line in lines if (entry := _sync_entry(line, marked))]
            count += len(entries)
            yield from ipvs_sync.assemble(task.sync_id, entries, task.max_length or ipvs_sync.MAX_LENGTH)

    with SyncSender(task.interface, task.group, task.port, task.ttl) as sender:
        send_paced(sender, messages())
    return count


def send_paced(sender: SyncSender, messages: Iterable[bytes]) -> None:
    for number, message in enumerate(messages, 1):
        sender.send(message)
        if number % BURST_MESSAGES == 0:
            time.sleep(BURST_PAUSE_S)


def _new_lines(lines: Iterable[str], seen: set[int]) -> Iterator[str]:
    for line in lines:
        key = hash(tuple(line.split()[:_FIELDS_TO_STATE]))
        if key not in seen:
            seen.add(key)
            yield line


def _sync_entry(line: ConnectionLine, marked: MarkedConnections) -> ipvs_sync.Entry | None:
    """Return the sync entry for a line of /proc/net/ip_vs_conn; ``None`` if no peer would accept it."""
    template = line.client_port == 0  # a persistence template stands for all ports of a client
    states = _TEMPLATE_STATES if template else _STATES.get(line.protocol, {})
    if line.state not in states or line.server_port == _INVALID_PORT or has_two_families(line):
        return None
    if line.state == "TIME_WAIT" and line.expires_s < CLOSED_RECENTLY_S:  # it could overwrite a peer's newer connection
        return None
    inactive = template or line.state not in ("ESTABLISHED", "SYN_RECV", "SYNACK")
    mark, method = marked.find(line)
    return replace(
        entry_of(line, states[line.state]),
        flags=method | (ipvs_sync.TEMPLATE if template else 0) | (ipvs_sync.INACTIVE if inactive else 0),
        seconds=max(1, line.expires_s) if template else 0,  # 0: the peer uses the timeout of the state (ip_vs_proc_conn)
        mark=mark,
    )


def has_two_families(line: ConnectionLine) -> bool:
    """Whether a tunnel leads to a server of the other IP version. The protocol cannot express that."""
    return (":" in line.client) != (":" in line.server)


def entry_of(line: ConnectionLine, state_number: int) -> ipvs_sync.Entry:
    family = socket.AF_INET6 if ":" in line.client else socket.AF_INET
    return ipvs_sync.Entry(
        protocol=_NUMBERS.get(line.protocol, 0),
        client=socket.inet_pton(family, line.client),
        client_port=line.client_port,
        virtual=socket.inet_pton(family, line.virtual),
        virtual_port=line.virtual_port,
        server=socket.inet_pton(family, line.server),
        server_port=line.server_port,
        state=state_number,
    )
