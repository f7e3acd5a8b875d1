"""Connection sync daemon of the eBPF data plane: sends this node's connections, and imports those of its peers.

    programs → ring → ``Exporter`` → ``SyncPeers`` → socket      as master, and during a handover
    socket → ``SyncPeers`` → ``SyncImport`` → table              in every role

It sends version 1 of the IPVS sync protocol and reads versions 0 and 1, so a peer may use the kernel's IPVS. ``SyncPeers`` is
used only with ``lvs_sync_key``. Messages are then numbered, acknowledged and authenticated, and all other messages are rejected.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import secrets
import time
from collections.abc import Callable, Sequence
from typing import Final

from relevo.errors import HostError
from relevo.fsm import sync_states
from relevo.fsm.sync_peers import SyncPeers
from relevo.host.files.secret_files import get_key
from relevo.host.sockets.sync_socket import SyncReceiver, SyncSender, interface_index
from relevo.model.plane_state import SyncPeer, SyncRole, SyncState
from relevo.model.service_table import SyncTask
from relevo.node.socket_flood_guard import SAMPLE, FloodGuard
from relevo.planes.ebpf.control_calls import SyncExport
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.sync.sync_export import Exporter
from relevo.planes.ebpf.sync.sync_import import GracePeriod, SyncImport
from relevo.planes.ebpf.table import Table
from relevo.planes.sync_transitions import HANDOVER_S, Phase, Transitions
from relevo.wire.sync import ipvs_sync, sync_messages
from relevo.wire.sync.sync_messages import Hello, Message

RECEIVE_LIMIT: Final = 32
"""Datagrams read in one iteration of the event loop."""
ACK_TIMEOUT_S: Final = 1.0
"""How long a planned failover waits for the peers to acknowledge all entries."""
ACK_POLL_S: Final = 0.005
OTHER_MASTER_WAIT_S: Final = 2.0
"""How long a node waits for the hello of its successor. A backup takes over within the advert interval, by default 1 s."""
EARLY_HELLO_S: Final = 0.2
"""The successor's first hello may arrive this much earlier, because a stopping master keeps its VIPs until the takeover."""
WINDOW_S: Final = 0.05
WINDOW_CPU_S: Final = 0.035
"""Without a key, the CPU time per ``WINDOW_S`` for received datagrams. The rest remains for the health checks."""
LOSS_REPORT_S: Final = 60.0
"""How long lost entries remain a problem. The master sends a connection again only if it carries traffic."""
BEHIND: Final = "sending is behind the rate of new connections, and catches up when the load permits"
OVERRUN: Final = "messages were lost because they arrived too fast; with lvs_sync_key they would be sent again"


def _new_guard() -> FloodGuard:
    """Return a flood guard that limits only forged messages: a sender with the key may send at any rate."""
    return FloodGuard(sender_per_s=math.inf)


class SyncDaemon:
    """Runs the synchronisation of one eBPF instance, from ``configure`` to ``close``, on the running event loop.

    ``in_sync`` is called with each change of ``SyncPeers.in_sync``.
    """

    def __init__(self, instance: Instance, table: Table, task: SyncTask, in_sync: Callable[[bool], None]) -> None:
        self.task = task
        self._in_sync = in_sync
        self._interface_index = 0
        self._open_problem = self._send_problem = self._sync_problem = ""
        # Sending.
        self._exporter = Exporter(instance, self._assemble, self._send, self._has_busy_peer)
        self._sender: SyncSender | None = None
        self._sent_at: float | None = None
        # Receiving.
        self._import = SyncImport(instance, table)
        self._receivers: list[SyncReceiver] = []
        self._received_at: float | None = None
        self._entries_received = 0
        self._window_at = self._window_cpu_s = 0.0  # the rate limit without a key
        self._overrun_at = -math.inf
        # Changes of the master.
        self._transitions = Transitions()
        self._other_master_at = -math.inf  # the time of its last hello
        self._transfers: set[asyncio.Task[int]] = set()
        self._is_table_sent = False  # in the current handover
        self._handover_timer: asyncio.TimerHandle | None = None
        self._grace = GracePeriod(instance, table)
        self._grace.update_servers()
        self._grace_timer: asyncio.TimerHandle | None = None
        # Only with a key.
        self._key = self._secondary_key = b""
        self._session_settings = _session_settings(task)
        self._peers: SyncPeers | None = None
        self._guard = _new_guard()
        self._timer: asyncio.TimerHandle | None = None  # for the next deadline of ``_peers``
        self._sync_task: asyncio.Task[None] | None = None  # sends the whole table

    # -- sockets -----------------------------------------------------------------------------------------------

    @property
    def problem(self) -> str:
        """Why synchronisation does not work now; empty when it does."""
        return self._open_problem or self._send_problem or self._sync_problem or self._load_problem()

    def _load_problem(self) -> str:
        if self._exporter.is_behind:
            return BEHIND
        return OVERRUN if time.monotonic() < self._overrun_at + LOSS_REPORT_S else ""

    def configure(self, task: SyncTask) -> str:
        """Open and close sockets as ``task`` requires; return the current problem, or an empty string.

        This is called every few seconds, so it also detects a recreated interface, on which the old sockets no longer work.
        """
        index = interface_index(task.interface)
        if self._open_problem or index != self._interface_index or _socket_settings(task) != _socket_settings(self.task):
            self._close_sockets()
        self.task, self._interface_index = task, index
        self._configure_fullnat()
        self._open_problem = ""
        try:
            self._configure_peers()
            if self._guard.expire(time.monotonic()):
                self._limit_senders()
            self._open_sockets()
        except OSError as error:
            self._open_problem = f"{task.interface}: {error.strerror or error}"
        except HostError as error:
            self._open_problem = f"{error}" + (f" ({error.hint})" if error.hint else "")
        if self._transitions.is_takeover(task):
            self._is_table_sent = False
        if self._transitions.update(task, time.monotonic()):
            self._start_transfer()
        elif not self._open_problem:
            self._configure_export()
        self._import.set_role(sole_master=self._transitions.is_sole_master, authenticated=bool(task.key_file))
        self._update_grace()
        return self.problem

    def _configure_fullnat(self) -> None:
        sources = self.task.fullnat_sources
        self._exporter.set_fullnat(on=bool(sources))
        self._import.set_fullnat_sources(sources)
        self._grace.set_fullnat(sources, self.task.fullnat_servers)

    def _open_sockets(self) -> None:
        """Open the sockets for both directions. A backup sends after a failover, and a master receives what it sends."""
        task = self.task
        if self._sender is None:
            self._sender = SyncSender(task.interface, task.group, task.port, task.ttl, task.peers)
        if not self._receivers:  # IPVS may send on several ports (sync_ports)
            for port in range(task.port, min(task.port + task.ports, 65_536)):
                receiver = SyncReceiver(task.interface, task.group, port, task.peers)
                self._receivers.append(receiver)
                asyncio.get_running_loop().add_reader(receiver.fileno(), self._receive, receiver)

    def _configure_export(self) -> None:
        sends = self._sender is not None and (SyncRole.MASTER in self.task.roles or self._exporter.is_eager)
        self._exporter.set_enabled(on=sends)
        if self._peers is not None:
            self._perform(self._peers.receive(sync_states.SetMaster(sends), time.monotonic()))

    def _close_sender(self) -> None:
        if self._exporter.is_enabled:  # otherwise the ring may hold a crashed worker's entries, which wait for the next sender
            self._exporter.set_enabled(on=False)
        if self._sender is not None:
            self._sender.close()
            self._sender = None

    def _close_receivers(self) -> None:
        while self._receivers:
            receiver = self._receivers.pop()
            asyncio.get_running_loop().remove_reader(receiver.fileno())
            receiver.close()
        self._guard = _new_guard()

    def _close_sockets(self) -> None:
        self._close_sender()
        self._close_receivers()

    def close(self) -> None:
        """Send the entries left in the ring, and stop."""
        for transfer in self._transfers:
            transfer.remove_done_callback(self._transfer_done)
        for pending in (*self._transfers, self._handover_timer, self._grace_timer):
            if pending is not None:
                pending.cancel()
        self._close_sockets()
        self._exporter.close()
        self._drop_peers()

    # -- sending -----------------------------------------------------------------------------------------------

    def _assemble(self, entries: Sequence[bytes]) -> list[bytes]:
        length = self.task.max_length or ipvs_sync.MAX_LENGTH
        if self._peers is not None:
            length -= sync_messages.OVERHEAD
        return list(ipvs_sync.assemble(self.task.sync_id, entries, length))

    def _has_busy_peer(self) -> bool:
        return self._peers is not None and self._peers.has_busy_peer

    def _send(self, message: bytes) -> None:
        if self._peers is None:
            self._send_datagram(message)
        else:
            self._perform(self._peers.receive(sync_states.SendEntries(message), time.monotonic()))

    def _send_datagram(self, datagram: bytes) -> None:
        if self._sender is None:
            return
        try:
            self._sender.send(datagram)
            self._sent_at, self._send_problem = time.time(), ""
        except OSError as error:  # the interface may be down: the entries are lost, as with IPVS
            self._send_problem = f"{self.task.interface}: {error.strerror or error}"

    # -- handover ----------------------------------------------------------------------------------------------

    async def complete(self) -> int:
        """Send the connections that the peers may be missing, including half-open ones; return how many entries were sent.

        This starts or extends a handover, in which every new connection is sent at its first packet.
        """
        if not self._transitions.is_master and not self._exporter.is_eager:
            return 0
        transfer = self._start_transfer()
        await asyncio.wait({transfer})
        return 0 if transfer.cancelled() else transfer.result()

    async def sees_other_master(self) -> bool:
        """Wait for a hello that shows that a peer is master. Without a key there are no hellos."""
        began = time.monotonic()
        while self._other_master_at < began - EARLY_HELLO_S:
            has_peers = self._peers is not None and bool(self._peers.peers)
            if not has_peers or time.monotonic() >= began + OTHER_MASTER_WAIT_S:
                return False
            await asyncio.sleep(ACK_POLL_S)
        return True

    def _start_transfer(self) -> asyncio.Task[int]:
        repeated, self._is_table_sent = self._is_table_sent, True
        self._exporter.set_eager(on=True)
        if not self._open_problem:
            self._configure_export()
        transfer = asyncio.create_task(self._transfer(repeated=repeated), name="synchronisation: handover")
        self._transfers.add(transfer)
        transfer.add_done_callback(self._transfer_done)
        return transfer

    async def _transfer(self, *, repeated: bool) -> int:
        """Send the table. With a key, then wait up to ``ACK_TIMEOUT_S`` for the acknowledgements."""
        peers, before = self._peers, self._exporter.entries_sent
        if peers is None:
            return await self._exporter.send_table(SyncExport.HALF_OPEN | (SyncExport.UNSYNCED if repeated else SyncExport(0)))
        self._perform(peers.receive(sync_states.PrepareFailover(), time.monotonic()))
        while self._sync_task is not None and peers is self._peers:
            await asyncio.wait({self._sync_task})
        last, until = peers.sent, time.monotonic() + ACK_TIMEOUT_S
        while peers.acked < last and peers is self._peers and time.monotonic() < until:
            await asyncio.sleep(ACK_POLL_S)
        return self._exporter.entries_sent - before

    def _transfer_done(self, transfer: asyncio.Task[int]) -> None:
        self._transfers.discard(transfer)
        if transfer.cancelled():
            return
        if error := transfer.exception():
            self._sync_problem = f"cannot send all connections: {error}"
        elif self._peers is None:
            self._sync_problem = ""
        self._extend_handover()

    def _extend_handover(self) -> None:
        if self._handover_timer is not None:
            self._handover_timer.cancel()
        self._handover_timer = asyncio.get_running_loop().call_later(HANDOVER_S, self._end_handover)

    def _end_handover(self) -> None:
        if self._transfers or self._sync_task is not None:
            self._extend_handover()
            return
        self._is_table_sent = False
        self._exporter.set_eager(on=False)
        self._configure_export()

    def _update_grace(self) -> None:
        now = time.monotonic()
        phase = self._transitions.phase(now, peers_settled=self._peers is None or self._peers.is_settled(now))
        self._grace.set_phase(phase)
        if self._grace_timer is not None:
            self._grace_timer.cancel()
        if phase is Phase.TRANSFER:
            self._grace_timer = asyncio.get_running_loop().call_at(self._transitions.transfer_ends_at, self._update_grace)

    # -- receiving ---------------------------------------------------------------------------------------------

    def _receive(self, receiver: SyncReceiver) -> None:
        started = time.thread_time()
        messages: list[bytes] = []
        with contextlib.suppress(OSError):  # the interface is gone: the next ``configure`` reopens the socket
            for datagram, source in receiver.receive(RECEIVE_LIMIT):
                messages += [datagram] if self._peers is None else self._verified(self._peers, datagram, source)
            if receiver.has_new_drops() and self._peers is None:
                self._overrun_at = time.monotonic()
        if entries := self._import.receive(messages, self.task.accepted_id, time.monotonic()):
            self._transitions.record_peer(time.monotonic())
            self._received_at = time.time()
            self._entries_received += entries
        self._update_grace()
        if self._peers is None:
            self._window_cpu_s += time.thread_time() - started
            self._pause_if_flooded(receiver)

    def _pause_if_flooded(self, receiver: SyncReceiver) -> None:
        """Rate-limit unauthenticated datagrams, which any host can forge. In the pause the kernel queues or drops them."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        if now - self._window_at >= WINDOW_S:
            self._window_at, self._window_cpu_s = now, 0.0
        elif self._window_cpu_s >= WINDOW_CPU_S:
            loop.remove_reader(receiver.fileno())
            loop.call_at(self._window_at + WINDOW_S, self._resume, receiver)

    def _resume(self, receiver: SyncReceiver) -> None:
        if receiver in self._receivers:
            asyncio.get_running_loop().add_reader(receiver.fileno(), self._receive, receiver)

    def _verified(self, peers: SyncPeers, datagram: bytes, source: str) -> list[bytes]:
        """Verify a datagram; return the IPVS sync messages to import."""
        message = sync_messages.verify(datagram, self._key)
        if message is sync_messages.MessageDropReason.BAD_TAG and self._secondary_key:
            message = sync_messages.verify(datagram, self._secondary_key)
        verified = isinstance(message, Message)
        if self._guard.count_packet(source, useful=verified, trusted=lambda: self.task.peers, now=time.monotonic()):
            self._limit_senders()
        if not isinstance(message, Message):
            self._import.refused[message.value] += 1
            return []
        effects = peers.receive(sync_states.MessageReceived(message, source), time.monotonic())
        is_refused = any(isinstance(effect, sync_states.Refused) for effect in effects)
        if isinstance(message.body, Hello) and message.body.master and message.session != peers.session and not is_refused:
            self._transitions.record_peer(time.monotonic())  # its connections will follow, even if it is slow
            self._other_master_at = time.monotonic()
        return self._perform(effects)

    def _limit_senders(self) -> None:
        """Set or clear the flood guard's socket filter, which saves computing a digest for each forged message."""
        for receiver in self._receivers:
            with contextlib.suppress(OSError):
                receiver.limit(self._guard.limited_to, SAMPLE)

    def table_changed(self, *, added: bool) -> None:
        """Handle a change to the table, timeouts or sysctls. With ``added``, retry the entries that wait for a server."""
        self._grace.update_servers()
        if added or self.task.fullnat_sources:  # an edited server may have the source address for which an entry waits
            self._import.table_changed(time.monotonic())
        else:
            self._import.clear_targets()

    # -- authenticated sync ------------------------------------------------------------------------------------

    def _configure_peers(self) -> None:
        key = get_key(self.task.key_file) if self.task.key_file else b""  # a reload may have changed it
        self._secondary_key = b""
        if key and self.task.secondary_key_file:
            with contextlib.suppress(HostError):  # the supervisor reports it, and sync continues with one key
                self._secondary_key = get_key(self.task.secondary_key_file)
        if self._key and self._key == self._secondary_key:  # a rotation loses no message, so the session continues
            self._key = key
        if key == self._key and (self._peers is None or self._session_settings == _session_settings(self.task)):
            return
        self._session_settings = _session_settings(self.task)
        self._drop_peers()
        self._guard = _new_guard()
        self._limit_senders()
        self._key = key
        if key:
            session = secrets.token_bytes(sync_messages.SESSION_BYTES)
            self._peers = SyncPeers(session, self.task.sync_id, time.monotonic())
            self._schedule_peers(self._peers)

    def _drop_peers(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._sync_task is not None:
            self._sync_task.cancel()
            self._sync_task = None
        if self._peers is not None and self._peers.in_sync:
            self._in_sync(False)
        self._peers = None

    def _schedule_peers(self, peers: SyncPeers) -> None:
        pause = peers.deadline() - time.monotonic()
        self._timer = asyncio.get_running_loop().call_later(pause, self._expire, peers)

    def _expire(self, peers: SyncPeers) -> None:
        load = sync_states.SetLoad(self._exporter.is_behind, any(receiver.has_backlog() for receiver in self._receivers))
        self._perform(peers.receive(load, time.monotonic()))
        self._perform(peers.expire(time.monotonic()))
        self._update_grace()
        self._schedule_peers(peers)

    def _perform(self, effects: Sequence[sync_states.Effect]) -> list[bytes]:
        """Execute the effects of ``SyncPeers``; return the IPVS sync messages to import."""
        messages = []
        for effect in effects:
            match effect:
                case sync_states.Send(message=message):
                    self._send_datagram(sync_messages.authenticate(message, self._key))
                case sync_states.Import(ipvs_message=ipvs_message):
                    messages.append(ipvs_message)
                case sync_states.StartSync(full=full, half_open=half_open):
                    half_open |= self._exporter.is_eager  # a peer that was not verified yet has rejected the handover
                    selection = (SyncExport.HALF_OPEN if half_open else 0) | (0 if full else SyncExport.UNSYNCED)
                    self._sync_task = asyncio.create_task(self._run_sync(SyncExport(selection)), name="synchronisation: resync")
                case sync_states.InSync(in_sync=in_sync):
                    self._in_sync(in_sync)
                case sync_states.Refused(reason=reason):
                    self._import.refused[reason.value] += 1
        return messages

    async def _run_sync(self, selection: SyncExport) -> None:
        """Send the table and report ``SyncComplete``. A peer that is still missing messages requests a resync itself."""
        peers, done = self._peers, False
        try:
            await self._exporter.send_table(selection)
            done, self._sync_problem = self._exporter.is_enabled, ""
        except OSError as error:
            self._sync_problem = f"cannot send all connections: {error.strerror or error}"
        if peers is not None and peers is self._peers:  # otherwise the key has changed, and the state machine was replaced
            self._sync_task = None
            self._perform(peers.receive(sync_states.SyncComplete(done), time.monotonic()))

    # -- state -------------------------------------------------------------------------------------------------

    def state(self, local: int | None, received: int | None) -> SyncState:
        """Return the state. ``local`` and ``received`` are numbers of connections, which the caller counts in the table."""
        task, peers = self.task, self._peers
        return SyncState(
            roles=tuple(role for role in SyncRole if role in task.roles),
            interface=task.interface,
            sync_id=task.sync_id,
            group="" if task.peers else task.group,
            peers=task.peers,
            port=task.port,
            local=local,
            received=received,
            waiting=self._import.waiting(time.monotonic()),
            entries_sent=self._exporter.entries_sent,
            entries_received=self._entries_received,
            last_sent_at=self._sent_at,
            last_received_at=self._received_at,
            refused=dict(self._import.refused),
            in_sync=None if peers is None else peers.in_sync,
            directors=() if peers is None else _peer_states(peers),
            problem=self.problem,
        )


def _peer_states(peers: SyncPeers) -> tuple[SyncPeer, ...]:
    to_unix_time = time.time() - time.monotonic()
    return tuple(
        SyncPeer(
            address=peer.source,
            state=peer.reported_state.value,
            heard_at=peer.received_at + to_unix_time,
            missing_here=peer.batches.lag,
            missing_there=max(0, peers.sent - peer.acked),
        )
        for peer in peers.peers.values()
    )


def _session_settings(task: SyncTask) -> tuple[object, ...]:
    """Return the settings that need a new session. Its full sync repeats the entries that the previous settings rejected."""
    return (task.sync_id, task.fullnat_sources)


def _socket_settings(task: SyncTask) -> tuple[object, ...]:
    """Return the settings that need new sockets when they change."""
    return (task.interface, task.group, task.port, task.ports, task.ttl, task.peers)
