"""Authenticated connection sync: verification, resyncs, acknowledgements and replayed messages."""

import heapq
import itertools
import math
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from relevo.fsm.sync_batches import MAX_UNACKED, BatchTracker
from relevo.fsm.sync_peers import MAX_PEERS, PEER_TIMEOUT_S, RESEND_GRACE_S, RESEND_TIMEOUT_S, RESYNC_RETRY_S, SyncPeers
from relevo.fsm.sync_states import (
    Import,
    InSync,
    MessageReceived,
    PeerRefusal,
    PrepareFailover,
    Refused,
    Send,
    SendEntries,
    SetMaster,
    StartSync,
    State,
    Symbol,
    SyncComplete,
)
from relevo.wire.sync.sync_messages import MAX_MISSING, Entries, Hello, Message, ResyncEnd, ResyncRequest, RetransmitRequest
from tests.unit.fsm.transition_coverage import assert_table_is_covered

US, THEM = b"ourselve", b"themselv"
KNOWN = ((US, 0),)
BODY = {
    Symbol.HELLO_UNVERIFIED: Hello(True, 0),
    Symbol.HELLO_PEER: Hello(False, 0, KNOWN),
    Symbol.HELLO_CURRENT: Hello(True, 0, KNOWN),
    Symbol.HELLO_LAG: Hello(True, 9, KNOWN),
    Symbol.ENTRIES: Entries(1, b"message"),
    Symbol.MISSING: RetransmitRequest(US, (1,)),
    Symbol.RESYNC_REQUEST: ResyncRequest(US),
    Symbol.RESYNC_COMPLETE: ResyncEnd(1, 0),
    Symbol.RESYNC_GAP: ResyncEnd(1, 5),
}


class OnePeer:
    """A state machine with one peer, after messages of the given symbols."""

    def __init__(self, *symbols):
        self.machine = SyncPeers(US, 51, 0.0)
        self.numbers = itertools.count(1)
        for symbol in symbols:
            self.receive(BODY[symbol])

    def receive(self, body, now=0.0):
        message = Message(THEM, 51, next(self.numbers), body)
        return self.machine.receive(MessageReceived(message, "192.0.2.2"), now)

    @property
    def peer(self):
        return self.machine.peers[THEM]

    @property
    def state(self):
        return self.peer.state if THEM in self.machine.peers else State.UNVERIFIED


def synced():
    return OnePeer(Symbol.HELLO_CURRENT, Symbol.RESYNC_COMPLETE)


def deliver(machine, session, sequence, body, now):
    return machine.receive(MessageReceived(Message(session, 51, sequence, body), ""), now)


REPLAYED = [Refused(PeerRefusal.REPLAYED)]
BUILDERS = {
    State.UNVERIFIED: OnePeer,
    State.PEER: lambda: OnePeer(Symbol.HELLO_PEER),
    State.SYNCING: lambda: OnePeer(Symbol.HELLO_CURRENT),
    State.SYNCED: synced,
}


FULL_SYNC = StartSync(full=True, half_open=False)


def bodies(effects):
    return [effect.message.body for effect in effects if isinstance(effect, Send)]


def test_every_state_is_reachable_and_every_transition_works(monkeypatch):
    def feed(one, symbol):
        if symbol is Symbol.HELLO_LAG and one.state is State.SYNCED:
            one.peer.batches.expect(9, -RESEND_GRACE_S)
        one.receive(BODY[symbol])

    assert_table_is_covered(monkeypatch, SyncPeers, {State.UNVERIFIED}, BUILDERS, feed)
    assert SyncPeers.TRANSITIONS.keys() == set(itertools.product(State, Symbol))


def test_backup_is_not_in_sync_while_the_master_is_behind_and_requests_no_resync():
    one = synced()
    assert one.receive(Hello(True, 0, KNOWN, behind=True)) == [InSync(False)]
    assert one.receive(Hello(True, 0, KNOWN, behind=True), now=60.0) == []
    assert one.receive(Hello(True, 0, KNOWN), now=61.0) == [InSync(True)]


def test_only_the_latest_hello_of_a_verified_peer_slows_down_a_sync():
    one = OnePeer()
    for seen, busy, expected in (((), True, False), (KNOWN, True, True), (KNOWN, False, False)):
        one.receive(Hello(False, 0, seen, busy=busy))
        assert one.machine.has_busy_peer is expected


# -- verification ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("symbol", [Symbol.ENTRIES, Symbol.MISSING, Symbol.RESYNC_REQUEST, Symbol.RESYNC_COMPLETE])
def test_messages_of_unverified_peer_are_rejected(symbol):
    one = OnePeer(Symbol.HELLO_UNVERIFIED)
    one.machine.receive(SetMaster(True), 0.0)
    assert one.receive(BODY[symbol]) == [Refused(PeerRefusal.UNVERIFIED)]


def test_unverified_peer_gets_one_immediate_hello():
    one = OnePeer()
    assert bodies(one.receive(Hello(False, 0))) == [Hello(False, 0, ((THEM, 0),))]
    assert one.receive(Hello(False, 0)) == []


def test_a_sequence_number_is_accepted_once_and_reordering_is_allowed():
    one = OnePeer(Symbol.HELLO_PEER)

    def receive(sequence):
        return deliver(one.machine, THEM, sequence, Entries(1, b"m"), 0.0)

    assert receive(10) == [Import(b"m")]
    assert receive(8) == [Import(b"m")]
    assert receive(10) == receive(8) == REPLAYED
    assert receive(5000) == [Import(b"m")]
    assert receive(5000 - 1024) == REPLAYED, "below the replay window"
    assert receive(5000 - 1023) == receive(4999) == receive(5001) == receive(4997) == [Import(b"m")]
    assert receive(4999) == receive(5000) == receive(5001) == REPLAYED
    receive(2**64 - 1)
    assert receive(11) == REPLAYED


def test_replay_from_timed_out_peer_is_rejected():
    one = OnePeer(Symbol.HELLO_PEER)
    one.machine.expire(3.5)
    assert (one.state, one.peer.source) == (State.PEER, "192.0.2.2")
    one.machine.expire(4.5)
    assert one.machine.peers == {}
    for sequence in (0, 1):
        assert deliver(one.machine, THEM, sequence, BODY[Symbol.HELLO_PEER], PEER_TIMEOUT_S + 1) == REPLAYED
    one.receive(BODY[Symbol.HELLO_PEER], PEER_TIMEOUT_S + 1)
    assert one.state is State.PEER
    assert deliver(one.machine, THEM, 1, BODY[Symbol.ENTRIES], 5.0) == REPLAYED


def test_wrong_sync_id_own_messages_and_excess_sessions_are_not_accepted():
    machine = SyncPeers(US, 51, 0.0)
    assert machine.receive(MessageReceived(Message(THEM, 52, 1, Hello(False, 0)), ""), 0.0) == [Refused(PeerRefusal.SYNC_ID)]
    assert deliver(machine, US, 1, Hello(False, 0), 0.0) == []
    for number in range(MAX_PEERS):
        deliver(machine, number.to_bytes(8, "big"), 1, BODY[Symbol.HELLO_PEER], 0.0)
    assert deliver(machine, THEM, 1, Hello(False, 0), 0.0) == [Refused(PeerRefusal.TOO_MANY_PEERS)]


def test_replays_of_the_last_1024_removed_sessions_are_rejected():
    machine = SyncPeers(US, 51, 0.0)
    hellos = [MessageReceived(Message(b"%8d" % number, 51, 1, Hello(False, 0)), "") for number in range(MAX_PEERS + 1025)]
    for hello in hellos:
        machine.receive(hello, 0.0)
    assert [machine.receive(hellos[number], 0.0) == REPLAYED for number in (1, 0)] == [True, False]


def test_replayed_sessions_cannot_lock_out_a_peer():
    one = OnePeer()
    for number in range(3 * MAX_PEERS):
        deliver(one.machine, number.to_bytes(8, "big"), 1, Hello(False, 0), number / 100)
    one.receive(BODY[Symbol.HELLO_PEER], 1.0)
    assert one.state is State.PEER
    assert len(one.machine.peers) == MAX_PEERS
    assert min(one.machine.peers) == (2 * MAX_PEERS + 1).to_bytes(8, "big"), "the sessions that were idle longest are removed"
    assert deliver(one.machine, bytes(8), 1, Hello(False, 0), 1.0) == REPLAYED


# -- resyncs -----------------------------------------------------------------------------------------------------------


def test_a_backup_requests_a_resync_from_a_master_and_is_in_sync_when_it_is_complete():
    one = OnePeer()
    assert bodies(one.receive(Hello(True, 40, KNOWN))) == [Hello(False, 0, ((THEM, 0),)), ResyncRequest(THEM)]
    for number in (41, 43, 42):
        assert one.receive(Entries(number, b"m"))[0] == Import(b"m")
    effects = one.receive(ResyncEnd(41, 43))
    assert bodies(effects) == [Hello(False, 0, ((THEM, 43),))]
    assert effects[-1] == InSync(True)


@pytest.mark.parametrize("numbers", [(10, 12), (11, 12)], ids=["with-a-gap", "begun-before-the-request"])
def test_an_incomplete_resync_is_requested_again_if_no_batch_is_resent(numbers):
    one = OnePeer(Symbol.HELLO_LAG)
    for number in numbers:
        one.receive(Entries(number, b"m"))
    assert one.receive(ResyncEnd(10, 12)) == []
    assert ResyncRequest(THEM) not in bodies(one.receive(Hello(True, 12, KNOWN), RESEND_TIMEOUT_S - 1))
    assert bodies(one.receive(Hello(True, 12, KNOWN), RESEND_TIMEOUT_S)) == [ResyncRequest(THEM)]


def test_a_resync_of_a_hundred_thousand_messages_completes():
    one = OnePeer(Symbol.HELLO_CURRENT)
    first, last = 3, 100_000  # the earlier messages carried new connections
    for number in (1, 2, *range(first, last + 1)):
        one.peer.batches.record(number, 0.0)
    one.receive(ResyncEnd(first, last))
    assert one.state is State.SYNCED
    assert one.peer.batches._missing == one.peer.batches._ahead == {}


def test_a_partial_sync_does_not_complete_a_resync():
    one = OnePeer(Symbol.HELLO_CURRENT)
    one.receive(Entries(5, b"m"))
    assert one.receive(ResyncEnd(5, 5, full=False)) == []
    assert one.receive(Hello(True, 5, KNOWN, sync_running=True)) == []
    assert one.receive(ResyncEnd(5, 5))[-1] == InSync(True)


def test_a_resync_whose_end_arrives_early_completes_with_its_last_message():
    one = OnePeer(Symbol.HELLO_LAG)
    one.receive(Entries(11, b"m"))
    one.receive(ResyncEnd(10, 12))
    assert InSync(True) not in one.receive(Entries(10, b"m"))
    assert one.receive(Entries(12, b"m"))[-1] == InSync(True)


def test_a_hello_reveals_a_lost_message():
    one = synced()
    one.receive(Entries(1, b"m"))
    assert one.receive(Hello(True, 1, KNOWN)) == []
    assert bodies(one.receive(Hello(True, 2, KNOWN))) == [RetransmitRequest(THEM, (2,))]


def test_a_message_that_arrives_after_its_hello_closes_the_gap():
    one = synced()
    one.receive(Hello(True, 1, KNOWN))
    assert one.receive(Hello(True, 1, KNOWN), RESEND_GRACE_S)[-1] == InSync(False)
    one.receive(Entries(1, b"m"), RESEND_GRACE_S)
    assert one.receive(Hello(True, 1, KNOWN), RESEND_GRACE_S) == [InSync(True)]


def test_resync_is_requested_again_if_master_runs_no_sync():
    one = OnePeer(Symbol.HELLO_CURRENT)
    assert one.receive(Hello(True, 0, KNOWN), 2.9) == one.receive(Hello(True, 0, KNOWN, sync_running=True), 3.0) == []
    assert one.receive(Hello(True, 0, KNOWN), 5.9) == []
    assert bodies(one.receive(Hello(True, 0, KNOWN), 6.0)) == [ResyncRequest(THEM)]


def test_live_entries_do_not_complete_a_resync():
    one = OnePeer(Symbol.HELLO_CURRENT)
    for number in range(1, 40):
        one.receive(Entries(number, b"m"), number / 10)
    assert bodies(one.receive(Hello(True, 40, KNOWN), 4.0)) == [ResyncRequest(THEM)]


def test_master_imports_and_requests_the_table_of_a_second_master():
    one = OnePeer()
    one.machine.receive(SetMaster(True), 0.0)
    assert bodies(one.receive(Hello(True, 0, KNOWN)))[-1] == ResyncRequest(THEM)
    assert one.receive(Entries(1, b"m")) == [Import(b"m")]


def test_peer_that_has_removed_this_node_gets_one_immediate_hello():
    one = OnePeer(Symbol.HELLO_PEER)
    assert bodies(one.receive(Hello(True, 0))) == [Hello(False, 0, ((THEM, 0),))]
    assert one.receive(Hello(True, 0)) == []


@pytest.mark.parametrize(
    ("state", "now", "settled"),
    [
        (State.UNVERIFIED, 0, False),
        (State.SYNCING, 0, False),
        (State.PEER, 1.49, True),
        (State.SYNCED, 1, True),
        (State.PEER, 1.5, False),
    ],
)
def test_node_is_settled_only_with_peers_that_are_reachable_and_synced(state, now, settled):
    assert BUILDERS[state]().machine.is_settled(now) is settled


def test_every_peer_must_be_synced_and_recent_and_only_verified_ones_must_acknowledge():
    one = synced()
    one.receive(Hello(True, 0, ((US, 2),)), 10.0)
    assert (one.machine.is_settled(11.0), one.machine.acked) == (True, 2)
    for sequence, seen, acked, in_sync in ((1, (), 2, True), (2, ((US, 1),), 1, False), (3, (), 2, True)):
        deliver(one.machine, b"another!", sequence, Hello(True, 0, seen), 10.0)
        assert (one.machine.is_settled(11.0), one.machine.acked, one.machine.in_sync) == (False, acked, in_sync)


def test_change_of_role_and_running_sync_are_announced_in_numbered_hellos():
    machine = SyncPeers(US, 51, 0.0)
    assert machine.receive(SetMaster(False), 0.0) == []
    assert machine.receive(SetMaster(True), 0.0) == [Send(Message(US, 51, 1, Hello(True, 0)))]
    machine.receive(PrepareFailover(), 0.0)
    assert machine.expire(0.0) == [Send(Message(US, 51, 3, Hello(True, 0, sync_running=True)))]


def test_requests_share_a_resync_and_one_that_arrives_during_it_gets_another():
    one = OnePeer(Symbol.HELLO_PEER)
    assert one.receive(ResyncRequest(US)) == [], "a backup answers no requests"
    one.machine.receive(SetMaster(True), 0.0)
    assert one.receive(ResyncRequest(THEM)) == [], "the request is for another node"
    assert one.receive(ResyncRequest(US)) == [FULL_SYNC]
    assert one.receive(ResyncRequest(US)) == []
    one.machine.receive(SendEntries(b"m"), 0.0)
    done, again = one.machine.receive(SyncComplete(), 0.0)
    assert (done.message.body, again) == (ResyncEnd(1, 1), FULL_SYNC)
    assert bodies(one.machine.receive(SyncComplete(), 0.0)) == [ResyncEnd(2, 1)]


def test_request_during_resync_for_another_node_waits_for_next_resync():
    """A resync may take many hellos; a request at each of them would keep the master sending for ever."""
    one = OnePeer(Symbol.HELLO_CURRENT)
    for second in range(10):
        assert ResyncRequest(THEM) not in bodies(one.receive(Hello(True, 5 + second, KNOWN, sync_running=True), float(second)))
    one.receive(Entries(15, b"m"))
    assert InSync(True) not in one.receive(ResyncEnd(3, 15), 10.0), "its batches are missing"
    for second in range(10, 20):
        one.receive(Entries(second + 6, b"m"), float(second))
        assert ResyncRequest(THEM) not in bodies(one.receive(Hello(True, second + 6, KNOWN, sync_running=True), float(second)))
    assert one.receive(ResyncEnd(16, 25), 20.0)[-1] == InSync(True)


def test_a_resync_that_failed_is_requested_again():
    master = OnePeer(Symbol.HELLO_PEER)
    master.machine.receive(SetMaster(True), 0.0)
    assert master.receive(ResyncRequest(US)) == [FULL_SYNC]
    (done,) = bodies(master.machine.receive(SyncComplete(done=False), 0.0))
    backup = OnePeer(Symbol.HELLO_CURRENT)
    assert backup.receive(done) == []
    assert bodies(backup.receive(Hello(True, 0, KNOWN), RESYNC_RETRY_S + 0.1)) == [ResyncRequest(THEM)]
    assert master.receive(ResyncRequest(US)) == [FULL_SYNC]


def test_planned_failover_sends_all_connections_and_peers_acknowledge_them():
    master = OnePeer(Symbol.HELLO_PEER)
    assert master.machine.receive(PrepareFailover(), 0.0)[1:] == [StartSync(full=True, half_open=True)]
    master.machine.receive(SendEntries(b"m"), 0.0)
    (done,) = bodies(master.machine.receive(SyncComplete(), 0.0))
    assert master.machine.acked == 0
    backup = synced()
    backup.receive(Entries(1, b"m"))
    (hello,) = bodies(backup.receive(done))
    assert hello.seen == ((THEM, 1),)
    master.receive(Hello(False, 0, ((US, 1),)))
    assert master.machine.acked == 1
    assert master.machine.receive(PrepareFailover(), 0.0)[1:] == [StartSync(full=False, half_open=True)], (
        "a partial sync is enough"
    )
    assert bodies(master.machine.receive(SyncComplete(), 0.0)) == [ResyncEnd(2, 1, full=False)]


def test_planned_failover_under_load_is_partial_if_unacknowledged_batches_can_be_resent():
    master = OnePeer(Symbol.HELLO_PEER)
    for _ in range(3):
        master.machine.receive(SendEntries(b"m"), 0.0)
    master.receive(Hello(False, 0, ((US, 1),)))
    hello, start = master.machine.receive(PrepareFailover(), 0.0)
    assert (type(hello.message.body), start) == (Hello, StartSync(full=False, half_open=True))


def test_planned_failover_during_resync_starts_full_sync_with_half_open_connections():
    master = OnePeer(Symbol.HELLO_PEER)
    master.machine.receive(SetMaster(True), 0.0)
    assert master.receive(ResyncRequest(US)) == [FULL_SYNC]
    assert master.machine.receive(PrepareFailover(), 0.0)[1:] == []
    assert master.receive(ResyncRequest(US)) == []
    assert master.machine.receive(SyncComplete(), 0.0)[-1] == StartSync(full=True, half_open=True)
    partial = StartSync(full=False, half_open=True)
    assert FULL_SYNC.merge(partial) == partial.merge(FULL_SYNC) == StartSync(full=True, half_open=True)


def test_a_node_without_a_master_is_not_in_sync():
    one = synced()
    assert one.machine.in_sync
    assert one.machine.expire(PEER_TIMEOUT_S + 1)[-1] == InSync(False)


def test_a_hello_every_second_lists_sessions_and_acknowledges_their_entries():
    one = synced()
    one.receive(Entries(1, b"m"))
    assert one.machine.deadline() == 0.0
    assert bodies(one.machine.expire(0.0)) == [Hello(False, 0, ((THEM, 1),))]
    assert (one.machine.deadline(), one.machine.expire(0.99)) == (1.0, [])


def test_failed_resyncs_are_retried_with_backoff():
    one, requested = OnePeer(Symbol.HELLO_CURRENT), [0]
    for second in range(1, 60):
        sent = 2 * len(requested)
        one.receive(ResyncEnd(sent - 1, sent), second)
        if ResyncRequest(THEM) in bodies(one.receive(Hello(True, sent, KNOWN), second)):
            requested.append(second)
    assert requested == [0, 6, 12, 18, 25, 40, 55], "first the time for a retransmission, then 7 s and 15 s"
    assert one.receive(ResyncEnd(sent + 1, sent), 60)[-1] == InSync(True)
    assert (one.peer.requests, one.peer.requested_at, one.peer.resync_last) == (0, None, None)


# -- retransmission ----------------------------------------------------------------------------------------------------


def test_lost_batch_is_requested_and_later_ones_are_imported_again():
    one = synced()
    effects = one.receive(Entries(2, b"closed"))
    assert (effects[0], bodies(effects)) == (Import(b"closed"), [RetransmitRequest(THEM, (1,))])
    assert one.receive(Hello(True, 2, KNOWN), 0.1) == [], "the request is pending, and the node is still in sync"
    one.receive(Entries(4, b"after the next gap"), 0.1)
    assert one.receive(Entries(1, b"established"), 0.1)[:-1] == [Import(b"established"), Import(b"closed")]
    assert one.receive(Entries(1, b"established"), 0.1) == [], "resent for another node"
    assert one.receive(Entries(3, b"m"), 0.1) == [Import(b"m"), Import(b"after the next gap")]
    assert one.receive(Entries(5, b"m"), 0.1) == [Import(b"m")]


def test_batch_that_stays_missing_ends_sync_and_finally_causes_resync():
    one = synced()
    assert bodies(one.receive(Hello(True, 1, KNOWN))) == [RetransmitRequest(THEM, (1,))]
    assert one.receive(Hello(True, 1, KNOWN), 0.19) == []
    assert bodies(one.receive(Entries(2, b"m"), 0.2)) == [RetransmitRequest(THEM, (1,))]
    assert [InSync(False) in one.receive(Hello(True, 2, KNOWN), now) for now in (0.49, 0.5)] == [False, True]
    assert bodies(one.receive(Hello(True, 2, KNOWN), 4.99)) == [RetransmitRequest(THEM, (1,))]
    assert bodies(one.receive(Hello(True, 2, KNOWN), 5.0)) == [ResyncRequest(THEM)]


@pytest.mark.parametrize(("arrived", "sent", "has_table"), [(0, 4096, True), (0, 4097, False), (2, 4096, True), (2, 4097, False)])
def test_table_is_incomplete_once_sender_has_discarded_a_missing_batch(arrived, sent, has_table):
    batches = BatchTracker()
    batches.end_resync(1)
    batches.record(arrived, 7.0)
    batches.expect(sent, 7.0)
    assert (batches.has_table, batches.missing_s(9.0)) == (has_table, 2.0 if has_table else math.inf)
    batches.end_resync(1)
    assert batches.has_table is has_table
    batches.end_resync(2)
    assert (batches.received_up_to, batches.lag) == (arrived or 1, sent - (arrived or 1))


def test_lost_batches_are_requested_in_chunks_unless_sender_discarded_them():
    one = synced()
    assert bodies(one.receive(Hello(True, MAX_MISSING + 1, KNOWN))) == [RetransmitRequest(THEM, tuple(range(1, MAX_MISSING + 1)))]
    requests = [body for number in range(1, MAX_MISSING + 1) for body in bodies(one.receive(Entries(number, b"m")))]
    assert requests == [RetransmitRequest(THEM, (MAX_MISSING + 1,))]
    assert one.receive(Hello(True, 2**64 - 1, KNOWN))[-1] == InSync(False)
    assert bodies(one.receive(Hello(True, 2**64 - 1, KNOWN))) == [ResyncRequest(THEM)]


@pytest.mark.parametrize("step", [2, MAX_UNACKED - 1, 10 * MAX_UNACKED])
def test_receiver_buffers_no_more_batches_than_sender_keeps(step):
    batches = BatchTracker()
    for number in range(step, 40 * MAX_UNACKED if step > 2 else MAX_UNACKED + 200, step):
        assert batches.record(number, 0.0)
        batches.in_order(number, b"m")
        assert len(batches._missing) + len(batches._ahead) <= MAX_UNACKED


def test_last_batch_of_planned_failover_is_requested_and_acknowledged_immediately():
    one = synced()
    assert bodies(one.receive(ResyncEnd(1, 1, full=False))) == [RetransmitRequest(THEM, (1,))]
    assert bodies(one.receive(Entries(1, b"m"))) == [Hello(False, 0, ((THEM, 1),))]


def test_master_resends_unacknowledged_batches():
    master = OnePeer(Symbol.HELLO_PEER)
    for number in range(1, MAX_UNACKED + 2):
        master.machine.receive(SendEntries(b"%d" % number), 0.0)
    assert bodies(master.receive(RetransmitRequest(US, (1, 2, 3, MAX_UNACKED + 2)))) == [Entries(2, b"2"), Entries(3, b"3")]
    assert len(master.receive(RetransmitRequest(US, (MAX_UNACKED + 1,)))) == 1
    assert master.receive(RetransmitRequest(THEM, (2,))) == [], "the request is for another node"
    master.receive(Hello(False, 0, ((US, 2),)))
    master.machine.expire(0.0)
    assert bodies(master.receive(RetransmitRequest(US, (2, 3)))) == [Entries(3, b"3")], (
        "batches that all peers acknowledged are discarded"
    )


# -- a network that loses, duplicates and delays -----------------------------------------------------------------------


class Network:
    """Nodes with connection tables (of numbers), on a network with seeded random faults. ``replay`` sends an old message."""

    def __init__(self, seed, names, loss):
        self.random = random.Random(seed)
        self.loss = loss
        self.now = 0.0
        self.order = itertools.count()
        self.in_flight = []
        self.recorded = []
        self.nodes = {}
        for name in names:
            self.start(name)

    def start(self, name):
        session = self.random.randbytes(8)
        self.nodes[name] = (SyncPeers(session, 1, self.now), set())

    def perform(self, name, effects):
        machine, table = self.nodes[name]
        for effect in effects:
            if isinstance(effect, Send):
                self.send(name, effect.message)
            elif isinstance(effect, Import):
                table.add(effect.ipvs_message)
            elif isinstance(effect, StartSync):
                self.send_sync(name, machine, sorted(table), self.random.choice((0.0, 3.0, 8.0)))

    def send_sync(self, name, machine, messages, seconds):
        """Send ``messages`` evenly over ``seconds``, unless the node restarts meanwhile."""
        for at, message in enumerate((*messages, None), 1):
            given = SyncComplete() if message is None else SendEntries(message)
            when = self.now + seconds * at / (len(messages) + 1)
            heapq.heappush(self.in_flight, (when, next(self.order), name, (machine, given)))

    def send(self, source, message):
        self.recorded.append(message)
        for name in self.nodes:
            for _ in range(self.random.choice((1, 1, 1, 2))):
                if name != source and self.random.random() >= self.loss:
                    self.deliver(name, message)

    def deliver(self, name, message):
        heapq.heappush(self.in_flight, (self.now + self.random.random() / 50, next(self.order), name, message))

    def add(self, name, message):
        machine, table = self.nodes[name]
        table.add(message)
        self.perform(name, machine.receive(SendEntries(message), self.now))

    def replay(self, name):
        self.deliver(name, self.random.choice(self.recorded))

    def run(self, seconds):
        until = self.now + seconds
        while True:
            due = [(machine.deadline(), name) for name, (machine, _) in self.nodes.items()]
            when, name = min(due)
            if self.in_flight and self.in_flight[0][0] <= min(when, until):
                self.now, _, name, item = heapq.heappop(self.in_flight)
                machine, given = (self.nodes[name][0], MessageReceived(item, "")) if isinstance(item, Message) else item
                if machine is self.nodes[name][0]:
                    self.perform(name, machine.receive(given, self.now))
            elif when <= until:
                self.now = max(self.now, when)
                self.perform(name, self.nodes[name][0].expire(self.now))
            else:
                self.now = until
                return


@settings(max_examples=60)
@given(st.integers(0, 2**32), st.sampled_from([0.0, 0.05, 0.3]))
def test_all_nodes_have_master_connections_once_network_recovers(seed, loss):
    """After any loss, duplication, delay or replay, a node that reports being in sync has every connection."""
    network = Network(seed, ("a", "b", "c"), loss)
    network.perform("a", network.nodes["a"][0].receive(SetMaster(True), 0.0))
    for step in range(60):
        network.add("a", b"%d" % step)
        if step % 7 == 3:
            network.replay(network.random.choice(("a", "b", "c")))
        if step == 30:
            network.start("b")  # its table is empty
        network.run(network.random.random())
    network.loss = 0.0
    network.run(40.0)
    master = network.nodes["a"][1]
    for name in ("b", "c"):
        machine, table = network.nodes[name]
        assert machine.in_sync
        assert table == master


@pytest.mark.parametrize("seed", range(3))
def test_one_percent_loss_causes_little_extra_traffic(seed):
    network = Network(seed, ("a", "b"), 0.01)
    network.nodes["a"][1].update(b"old %d" % number for number in range(1000))
    network.perform("a", network.nodes["a"][0].receive(SetMaster(True), 0.0))
    network.run(20.0)
    network.recorded.clear()
    for step in range(1000):
        network.add("a", b"%d" % step)
        network.run(0.05)
        assert network.nodes["b"][0].in_sync
    assert len(network.recorded) < 1200, "including a hundred hellos"
    network.run(3.0)
    assert network.nodes["b"][1] == network.nodes["a"][1]


@settings(max_examples=40)
@given(st.integers(0, 2**32))
def test_node_that_receives_only_replays_imports_nothing(seed):
    network = Network(seed, ("a", "b"), 0.0)
    network.perform("a", network.nodes["a"][0].receive(SetMaster(True), 0.0))
    for step in range(10):
        network.add("a", b"%d" % step)
        network.run(0.3)
    recorded, machine = network.recorded, SyncPeers(b"restarts", 1, network.now)
    for message in network.random.sample(recorded, len(recorded)):
        effects = machine.receive(MessageReceived(message, ""), network.now)
        assert not any(isinstance(effect, Import | StartSync | InSync) for effect in effects)
