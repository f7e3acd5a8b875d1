"""The state machine of authenticated connection sync. It tracks whether this node has every master's connections.

A master multicasts its connections in numbered ``Entries`` messages, called batches here. A backup that starts requests a resync:
the master's whole table. Each node has a random session ID, and a handshake proves that the session is live::

    backup                                      master
      │ ─── hello ────────────────────────────▶  │   Not trusted yet: it could be a replayed packet.
      │ ◀──────── hello, seen: backup ────────── │   Only a live master can repeat the backup's new session ID.
      │ ─── hello, seen: master ──────────────▶  │   The same verification in the other direction.
      │ ─── resync request ───────────────────▶  │
      │ ◀─────────── batches 41, 42, 43 … ────── │   The whole table, mixed with new connections.
      │ ─── missing: 57 ──────────────────────▶  │   As soon as a later batch has arrived.
      │ ◀─────────── batch 57 ────────────────── │
      │ ◀─────────── resync end: 41 to 90 ────── │
      │ ─── hello, seen: master up to 90 ─────▶  │   The acknowledgement. A planned failover waits for it.

The backup then stays in sync until a batch remains missing. Every hello carries the sender's batch count, so the loss of the last
batch is detected too. A batch that cannot be resent causes another resync.

A master imports too, so two masters that meet after a partition exchange their tables. A node that has released its VIPs remains
a master in this protocol until it has handed its connections over.

``SyncPeers`` classifies each message as a ``Symbol``, and runs the action that ``TRANSITIONS`` lists for the sender's state.
``BatchTracker`` tracks the batches of one sender. The caller authenticates and sends messages, and reads the connection table.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, ClassVar, Final

import msgspec

from relevo.fsm.base import Rule, Table, find_rule, ignored
from relevo.fsm.sync_batches import MAX_UNACKED, BatchTracker
from relevo.fsm.sync_states import (
    Effect,
    Import,
    Input,
    InSync,
    MessageReceived,
    PeerRefusal,
    PrepareFailover,
    Refused,
    Send,
    SendEntries,
    SetLoad,
    SetMaster,
    StartSync,
    State,
    Symbol,
    SyncComplete,
)
from relevo.wire.sync.sync_messages import MAX_SEEN, Body, Entries, Hello, Message, ResyncEnd, ResyncRequest, RetransmitRequest

HELLO_S: Final = 1.0
OVERDUE_S: Final = 1.5
"""A peer that sends nothing for this long has missed a hello."""
PEER_TIMEOUT_S: Final = 3.5
"""A peer that sends nothing for this long is removed: three hellos were lost, or it is down."""
RESYNC_RETRY_S: Final = 3.0
"""If the master runs no sync for this long, the request or the end of the resync is considered lost."""
MAX_RESYNC_BACKOFF_S: Final = 15.0
"""The maximum backoff between failed resyncs. The delay doubles up to this, to avoid adding load to a congested link."""
RESEND_GRACE_S: Final = 0.5
"""A backup stays in sync while a batch request is pending for up to this long. Otherwise each loss would be reported twice."""
RESEND_TIMEOUT_S: Final = 5.0
"""A batch that was requested for this long without success is assumed to be discarded by its sender."""
MAX_PEERS: Final = MAX_SEEN
"""A hello must list every peer, because a peer that is not listed is never verified."""
MAX_PAST_SESSIONS: Final = 1024
"""How many removed sessions keep their last sequence number, so that a replay of their messages is detected."""
REPLAY_WINDOW: Final = 1024
"""How many sequence numbers below the highest are accepted, each once (an anti-replay window as in RFC 4303 §3.4.3)."""
_ALL_RECEIVED: Final = (1 << REPLAY_WINDOW) - 1

UNVERIFIED: Final = State.UNVERIFIED
PEER: Final = State.PEER
SYNCING: Final = State.SYNCING
SYNCED: Final = State.SYNCED


class SyncPeers:
    """This node's side of the protocol, for all peers. ``session`` must be random, and new for every instance."""

    def __init__(self, session: bytes, sync_id: int, now: float) -> None:
        self.session = session
        self.sync_id = sync_id
        self.peers: dict[bytes, Peer] = {}
        self.master = False
        self._load = SetLoad()
        self.in_sync = False
        self.sent = 0  # batches
        self._unacked: deque[bytes] = deque(maxlen=MAX_UNACKED)  # the last batches, which a peer may request again
        self._sequence = 0
        self._hello_at = now
        self._past_sessions: dict[bytes, int] = {}  # the highest sequence number of each removed session
        self._running: StartSync | None = None  # the sync that this node is sending
        self._pending: StartSync | None = None  # the sync that follows it
        self._first_batch = 1  # of the running sync

    # -- inputs and timers -------------------------------------------------------------------------------------

    def receive(self, event: Input, now: float) -> list[Effect]:
        match event:
            case MessageReceived():
                return self._receive_message(event, now)
            case SendEntries(ipvs_message=ipvs_message):
                self.sent += 1
                self._unacked.append(ipvs_message)
                return [self._send(Entries(self.sent, ipvs_message))]
            case SetMaster(master=master):
                changed, self.master = master != self.master, master
                return [self._hello()] if changed else []  # immediately: backups request the table of a new master
            case SetLoad():
                self._load = event
                return []
            case PrepareFailover():  # after a partition, the hello starts the verification
                return [self._hello(), *self._queue_sync(StartSync(full=not self._peers_have_table, half_open=True))]
            case SyncComplete(done=done):
                return self._end_sync(done)

    def deadline(self) -> float:
        return self._hello_at

    def expire(self, now: float) -> list[Effect]:
        """Remove timed-out peers and acknowledged batches, and send the periodic hello."""
        if now < self._hello_at:
            return []
        self._hello_at = now + HELLO_S
        for peer in list(self.peers.values()):
            if now - peer.received_at > PEER_TIMEOUT_S:
                self._remove_peer(peer)
        acked = self.acked
        while self._unacked and len(self._unacked) > self.sent - acked:
            self._unacked.popleft()
        return [self._hello(), *self._update_in_sync()]

    @property
    def acked(self) -> int:
        """The number of batches that every verified peer has acknowledged."""
        return min((peer.acked for peer in self.peers.values() if peer.state is not UNVERIFIED), default=self.sent)

    @property
    def has_busy_peer(self) -> bool:
        """Whether a verified peer reads messages more slowly than they arrive."""
        return any(peer.busy and peer.state is not UNVERIFIED for peer in self.peers.values())

    @property
    def _peers_have_table(self) -> bool:
        """Whether every verified peer has this node's table, apart from batches that can still be resent."""
        return self.acked > 0 and self.sent - self.acked <= len(self._unacked)

    def is_settled(self, now: float) -> bool:
        """Return whether this node is in contact with its peers, and none of them may have connections that it is missing."""
        peers = self.peers.values()
        return bool(peers) and all(peer.state in (PEER, SYNCED) and now - peer.received_at < OVERDUE_S for peer in peers)

    # -- receiving and sending ---------------------------------------------------------------------------------

    def _receive_message(self, received: MessageReceived, now: float) -> list[Effect]:
        message = received.message
        if message.session == self.session:
            return []  # our own: the kernel loops multicast back
        if message.sync_id != self.sync_id:
            return [Refused(PeerRefusal.SYNC_ID)]
        peer = self.peers.get(message.session)
        if peer is None:
            if message.sequence <= self._past_sessions.get(message.session, 0):
                return [Refused(PeerRefusal.REPLAYED)]
            if len(self.peers) >= MAX_PEERS and not self._evict_unverified():
                return [Refused(PeerRefusal.TOO_MANY_PEERS)]
            peer = self.peers[message.session] = Peer(message.session, received.source, now)
            peer.highest_sequence = self._past_sessions.pop(message.session, 0)
            peer.replay_bits = _ALL_RECEIVED  # reject every message from before the session was removed
        if not peer.is_new(message.sequence):
            return [Refused(PeerRefusal.REPLAYED)]
        peer.received_at, peer.source = now, received.source
        effects = self._step(peer, self._classify(peer, message.body, now), message.body, now)
        return effects + self._request_missing(peer, now) + self._update_in_sync()

    def _classify(self, peer: Peer, body: Body, now: float) -> Symbol:
        """Update the peer's counters from a message, and return the message's symbol."""
        match body:
            case Hello(master=master, sent=sent, seen=seen):
                peer.behind, peer.busy = body.behind, body.busy
                peer.batches.expect(sent, now)
                acked = dict(seen)
                if self.session not in acked:
                    return Symbol.HELLO_UNVERIFIED
                peer.acked = acked[self.session]
                if not master:
                    return Symbol.HELLO_PEER
                return Symbol.HELLO_LAG if self._lags(peer, RESEND_GRACE_S, now) else Symbol.HELLO_CURRENT
            case Entries():
                return Symbol.ENTRIES
            case RetransmitRequest():
                return Symbol.MISSING
            case ResyncRequest():
                return Symbol.RESYNC_REQUEST
            case ResyncEnd(first=first, last=last, full=full):
                peer.batches.expect(last, now)
                if peer.state is SYNCING and not full:
                    return Symbol.RESYNC_GAP  # a partial sync for a planned failover; the requested full sync is still to come
                if peer.state in (SYNCING, SYNCED):
                    peer.resync_last = last
                    if full:
                        peer.batches.end_resync(first)
                return Symbol.RESYNC_COMPLETE if peer.batches.received_up_to >= last else Symbol.RESYNC_GAP

    def _lags(self, peer: Peer, grace_s: float, now: float) -> bool:
        """Return whether batches are missing, apart from those first requested less than ``grace_s`` ago."""
        return peer.batches.lag > 0 and peer.batches.missing_s(now) >= grace_s

    def _request_missing(self, peer: Peer, now: float) -> list[Effect]:
        if peer.state not in (SYNCING, SYNCED):
            return []
        numbers = peer.batches.to_request(now)
        return [self._send(RetransmitRequest(peer.session, numbers))] if numbers else []

    def _step(self, peer: Peer, symbol: Symbol, body: Body, now: float) -> list[Effect]:
        rule = find_rule(self.TRANSITIONS, peer.state, symbol, peer.source)
        effects = rule.action(self, peer, body, now)
        assert peer.state in rule.targets, f"{symbol} led to {peer.state}"
        return effects

    def _hello(self) -> Send:
        seen = tuple((peer.session, peer.batches.received_up_to) for peer in self.peers.values())
        running, load = self._running is not None, self._load
        return self._send(Hello(self.master, self.sent, seen, running, behind=load.behind, busy=load.busy))

    def _send(self, body: Body) -> Send:
        self._sequence += 1
        return Send(Message(self.session, self.sync_id, self._sequence, body))

    # -- actions of the transition table -----------------------------------------------------------------------

    def _reject(self, peer: Peer, _: object, now: float) -> list[Effect]:
        return [Refused(PeerRefusal.UNVERIFIED)]

    def _reply_hello(self, peer: Peer, _: object, now: float) -> list[Effect]:
        if peer.state is not UNVERIFIED:  # it has removed this node, as in a partition, and waits for a hello
            peer.greeted = False
        peer.state, peer.resync_last, peer.acked = UNVERIFIED, None, 0
        return self._greet(peer)

    def _accept_peer(self, peer: Peer, _: object, now: float) -> list[Effect]:
        peer.state = PEER
        peer.requested_at = peer.resync_last = None
        return self._greet(peer)

    def _accept_master(self, peer: Peer, _: object, now: float) -> list[Effect]:
        peer.state = SYNCING
        return self._greet(peer) + self._request_resync(peer, now)

    def _greet(self, peer: Peer) -> list[Effect]:
        """Reply to a new peer immediately, but only once: replayed hellos must not control our sending rate."""
        if peer.greeted:
            return []  # the periodic hello lists its session too
        peer.greeted = True
        return [self._hello()]

    def _request_resync(self, peer: Peer, now: float) -> list[Effect]:
        peer.batches = BatchTracker(peer.batches.sent)  # the resync brings everything that is missing, so counting starts again
        peer.resync_last = None
        peer.requested_at, peer.requests = now, peer.requests + 1
        return [self._send(ResyncRequest(peer.session))]

    def _wait_or_request(self, peer: Peer, hello: Hello, now: float) -> list[Effect]:
        """Handle a hello from a master that this node is not in sync with: request a resync, unless waiting is enough."""
        if peer.batches.has_table:
            if peer.requested_at is None and not self._lags(peer, RESEND_GRACE_S, now):  # the missing batch has arrived after all
                peer.state = SYNCED
                return []
            if not self._lags(peer, RESEND_TIMEOUT_S, now):
                return []
        if peer.requested_at is None:
            return self._request_resync(peer, now)
        # The running sync serves our request, or ours is next. It may last for many hellos, and a new request at each hello would
        # make the master send its table forever.
        if hello.sync_running:
            peer.requested_at = now
            return []
        pause_s = min(2 ** (peer.requests - 1) - 1, MAX_RESYNC_BACKOFF_S)
        if peer.resync_last is None:  # it may not have begun yet
            pause_s = max(pause_s, RESYNC_RETRY_S)
        return self._request_resync(peer, now) if now - peer.requested_at >= pause_s else []

    def _import(self, peer: Peer, entries: Entries, now: float) -> list[Effect]:
        was_missing = peer.batches.record(entries.number, now)
        if peer.state is PEER:
            batches = [entries.ipvs_message]
        else:  # a batch that was resent for another node would restore outdated states
            batches = peer.batches.in_order(entries.number, entries.ipvs_message) if was_missing else []
        effects: list[Effect] = [*map(Import, batches)]
        if peer.resync_complete:  # ``ResyncEnd`` has overtaken this batch
            effects += self._complete_resync(peer, entries, now)
        return effects

    def _complete_resync(self, peer: Peer, _: object, now: float) -> list[Effect]:
        peer.state, peer.requested_at, peer.resync_last, peer.requests = SYNCED, None, None, 0
        return [self._hello()]  # acknowledge immediately: a planned failover waits for this

    def _lose_sync(self, peer: Peer, _: object, now: float) -> list[Effect]:
        peer.state, peer.requested_at = SYNCING, None
        return []

    def _serve_resync(self, peer: Peer, request: ResyncRequest, now: float) -> list[Effect]:
        if request.session != self.session or not self.master:  # requests are multicast: most are for another node
            return []
        return self._queue_sync(StartSync(full=True, half_open=False))

    def _resend(self, peer: Peer, missing: RetransmitRequest, now: float) -> list[Effect]:
        if missing.session != self.session:
            return []
        first = self.sent - len(self._unacked) + 1
        return [
            self._send(Entries(number, self._unacked[number - first]))
            for number in missing.numbers
            if first <= number <= self.sent
        ]

    # -- syncs that this node sends ----------------------------------------------------------------------------

    def _queue_sync(self, sync: StartSync) -> list[Effect]:
        """Start a sync. Requests during a running sync have missed its beginning: they are merged into one that follows it."""
        self._pending = sync.merge(self._pending)
        return self._start_sync() if self._running is None else []

    def _start_sync(self) -> list[Effect]:
        if self._pending is None:
            return []
        self._running, self._pending = self._pending, None
        self._first_batch = self.sent + 1
        return [self._running]

    def _end_sync(self, done: bool) -> list[Effect]:
        full = done and self._running is not None and self._running.full
        self._running = None
        return [self._send(ResyncEnd(self._first_batch, self.sent, full)), *self._start_sync()]

    # -- the set of peers --------------------------------------------------------------------------------------

    def _update_in_sync(self) -> list[Effect]:
        """Report a change of ``in_sync``: there is a verified master, and this node has the connections of every master."""
        masters = [peer.reported_state for peer in self.peers.values() if peer.state in (SYNCING, SYNCED)]
        in_sync = bool(masters) and all(state is SYNCED for state in masters)
        if in_sync == self.in_sync:
            return []
        self.in_sync = in_sync
        return [InSync(in_sync)]

    def _evict_unverified(self) -> bool:
        """Remove the unverified peer that has been idle longest, so that replayed sessions cannot lock out a new node."""
        unverified = [peer for peer in self.peers.values() if peer.state is UNVERIFIED]
        if unverified:
            self._remove_peer(min(unverified, key=lambda peer: peer.received_at))
        return bool(unverified)

    def _remove_peer(self, peer: Peer) -> None:
        del self.peers[peer.session]
        if len(self._past_sessions) >= MAX_PAST_SESSIONS:
            del self._past_sessions[next(iter(self._past_sessions))]
        self._past_sessions[peer.session] = peer.highest_sequence

    TRANSITIONS: ClassVar[Table[State, Symbol, Callable[[SyncPeers, Peer, Any, float], list[Effect]]]] = {
        # UNVERIFIED: it has not echoed our session ID. Its messages may be replays, so only hellos are processed.
        (UNVERIFIED, Symbol.HELLO_UNVERIFIED): Rule(_reply_hello, (UNVERIFIED,)),
        (UNVERIFIED, Symbol.HELLO_PEER): Rule(_accept_peer, (PEER,)),
        (UNVERIFIED, Symbol.HELLO_CURRENT): Rule(_accept_master, (SYNCING,)),
        (UNVERIFIED, Symbol.HELLO_LAG): Rule(_accept_master, (SYNCING,)),
        (UNVERIFIED, Symbol.ENTRIES): Rule(_reject, (UNVERIFIED,)),
        (UNVERIFIED, Symbol.MISSING): Rule(_reject, (UNVERIFIED,)),
        (UNVERIFIED, Symbol.RESYNC_REQUEST): Rule(_reject, (UNVERIFIED,)),
        (UNVERIFIED, Symbol.RESYNC_COMPLETE): Rule(_reject, (UNVERIFIED,)),
        (UNVERIFIED, Symbol.RESYNC_GAP): Rule(_reject, (UNVERIFIED,)),
        # PEER: not a master, so it has no connections to sync.
        # It has dropped our session, and must verify it again.
        (PEER, Symbol.HELLO_UNVERIFIED): Rule(_reply_hello, (UNVERIFIED,)),
        (PEER, Symbol.HELLO_CURRENT): Rule(_accept_master, (SYNCING,)),
        (PEER, Symbol.HELLO_LAG): Rule(_accept_master, (SYNCING,)),
        (PEER, Symbol.ENTRIES): Rule(_import, (PEER,)),
        (PEER, Symbol.MISSING): Rule(_resend, (PEER,)),
        (PEER, Symbol.RESYNC_REQUEST): Rule(_serve_resync, (PEER,)),
        **ignored(PEER, Symbol.HELLO_PEER, Symbol.RESYNC_COMPLETE, Symbol.RESYNC_GAP),
        # SYNCING: a resync is requested, or will be at the next hello. Entries are imported meanwhile.
        (SYNCING, Symbol.HELLO_UNVERIFIED): Rule(_reply_hello, (UNVERIFIED,)),
        (SYNCING, Symbol.HELLO_PEER): Rule(_accept_peer, (PEER,)),
        (SYNCING, Symbol.HELLO_CURRENT): Rule(_wait_or_request, (SYNCING, SYNCED)),
        (SYNCING, Symbol.HELLO_LAG): Rule(_wait_or_request, (SYNCING,)),
        (SYNCING, Symbol.ENTRIES): Rule(_import, (SYNCING, SYNCED)),
        (SYNCING, Symbol.MISSING): Rule(_resend, (SYNCING,)),
        (SYNCING, Symbol.RESYNC_REQUEST): Rule(_serve_resync, (SYNCING,)),
        (SYNCING, Symbol.RESYNC_COMPLETE): Rule(_complete_resync, (SYNCED,)),
        **ignored(SYNCING, Symbol.RESYNC_GAP),  # a late batch may close it; else a hello leads to another request
        # SYNCED: this node has every connection of this master.
        (SYNCED, Symbol.HELLO_UNVERIFIED): Rule(_reply_hello, (UNVERIFIED,)),
        (SYNCED, Symbol.HELLO_PEER): Rule(_accept_peer, (PEER,)),
        (SYNCED, Symbol.HELLO_LAG): Rule(_lose_sync, (SYNCING,)),  # no request yet: a hello may overtake entries
        (SYNCED, Symbol.ENTRIES): Rule(_import, (SYNCED,)),
        (SYNCED, Symbol.MISSING): Rule(_resend, (SYNCED,)),
        (SYNCED, Symbol.RESYNC_REQUEST): Rule(_serve_resync, (SYNCED,)),
        (SYNCED, Symbol.RESYNC_COMPLETE): Rule(_complete_resync, (SYNCED,)),  # a sync for another node, or before a failover
        **ignored(SYNCED, Symbol.HELLO_CURRENT, Symbol.RESYNC_GAP),
    }


class Peer(msgspec.Struct):
    """The state of one session of a peer.

    There are two counters. Every message has a sequence number, to detect replays. Batches also have a batch number, to detect
    loss.
    """

    session: bytes
    source: str
    """The source address of its last message."""
    received_at: float
    state: State = UNVERIFIED
    behind: bool = False
    """Whether its last hello announced connections that it has not sent yet."""
    busy: bool = False
    batches: BatchTracker = msgspec.field(default_factory=BatchTracker)
    acked: int = 0
    """How many of this node's batches the peer has received without a gap."""
    requests: int = 0
    """How many resyncs have been requested since the last complete one."""
    requested_at: float | None = None
    """When a resync was requested, or last seen running. ``None`` if this node is not waiting for a resync."""
    resync_last: int | None = None
    """The last batch of a sync that has ended and is not acknowledged yet."""
    greeted: bool = False
    """Whether the one immediate hello has been sent to this peer."""
    highest_sequence: int = 0
    replay_bits: int = 0
    """The replay window: bit n is set if sequence number ``highest_sequence - n`` was received."""

    def is_new(self, sequence: int) -> bool:
        """Mark a sequence number as received; return false if it is a replay, or outside the window."""
        ahead = sequence - self.highest_sequence
        if ahead > 0:
            # The shift is capped: a number may be 2^64 ahead, and Python would try to make an integer of that many bits.
            self.replay_bits = (self.replay_bits << min(ahead, REPLAY_WINDOW) | 1) & _ALL_RECEIVED
            self.highest_sequence = sequence
            return True
        if -ahead >= REPLAY_WINDOW:
            return False
        bit = 1 << -ahead
        if self.replay_bits & bit:
            return False
        self.replay_bits |= bit
        return True

    @property
    def reported_state(self) -> State:
        """A master that is behind counts as ``SYNCING``. It catches up by itself, and a resync would only add to its load."""
        return SYNCING if self.behind and self.state is SYNCED else self.state

    @property
    def resync_complete(self) -> bool:
        """Whether a sync has ended, and every batch of it has been received."""
        return self.resync_last is not None and self.batches.has_table and self.batches.received_up_to >= self.resync_last
