"""The channel between supervisor and workers delivers the same messages in order, however the stream is split."""

from __future__ import annotations

import asyncio
import socket
from contextlib import closing
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.daemon.balancer import ipc_messages as balancer
from relevo.daemon.balancer.ipc_messages import PlaneRestarted, ShutdownNotice
from relevo.daemon.ipc_channel import AsyncChannel, Unpacker, VrrpChannel, pack
from relevo.daemon.ipc_messages import Ready, Reload, Stop, TakeSnapshot
from relevo.daemon.vrrp import ipc_messages as director
from relevo.fsm.events import Log, QuorumChanged, ServerChanged
from relevo.model import Configuration, GlobalDefs
from relevo.model.reason import text_reason
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged, LocalAddresses
from relevo.node.vrrp.inputs import Synced
from relevo.severity import Severity
from relevo.wire.ipc_framing import InvalidMessage, frame

FromWorker = balancer.FromWorker | GroupChanged | InstanceChanged | LocalAddresses
ToWorker = balancer.ToWorker
TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=30)
FROM_WORKER = st.one_of(
    st.just(Ready()),
    st.builds(Log, TEXT, st.sampled_from(Severity)),
    st.builds(InstanceChanged, TEXT, TEXT, st.integers(0, 255), st.builds(text_reason, TEXT)),
    st.builds(GroupChanged, TEXT, TEXT),
    st.builds(LocalAddresses, st.frozensets(TEXT, max_size=5), st.just(frozenset())),
    st.builds(ServerChanged, TEXT, TEXT, st.booleans(), st.booleans(), TEXT, st.builds(text_reason, TEXT)),
    st.builds(QuorumChanged, TEXT, st.booleans(), st.integers(0, 1 << 40)),
    st.builds(ShutdownNotice, st.dictionaries(TEXT, st.lists(TEXT, max_size=3).map(tuple), max_size=3)),
)
TO_WORKER = st.one_of(
    st.sampled_from([TakeSnapshot(1), Stop(), PlaneRestarted()]),
    st.builds(LocalAddresses, st.frozensets(TEXT, max_size=5), st.just(frozenset())),
    st.builds(lambda label: Reload(1, Configuration(global_defs=GlobalDefs(router_id=label))), TEXT),
)


def pieces(stream: bytes, cuts: list[int]) -> list[bytes]:
    places = sorted({cut % (len(stream) + 1) for cut in cuts} | {0, len(stream)})
    return [stream[begin:end] for begin, end in pairwise(places)]


@given(st.lists(FROM_WORKER, max_size=8), st.lists(st.integers(0, 10_000), max_size=30))
def test_stream_split_anywhere_yields_the_messages_in_order(messages: list[FromWorker], cuts: list[int]) -> None:
    unpacker: Unpacker[FromWorker] = Unpacker(FromWorker)
    stream = b"".join(map(pack, messages))
    assert [m for piece in pieces(stream, cuts) for m in unpacker.feed(piece)] == messages
    assert unpacker.feed(b"") == []


@given(st.lists(TO_WORKER, max_size=8))
def test_a_message_is_complete_with_its_last_byte(messages: list[ToWorker]) -> None:
    unpacker: Unpacker[ToWorker] = Unpacker(ToWorker)
    for message in messages:
        *front, last = pack(message)
        assert not any(unpacker.feed(bytes([byte])) for byte in front)
        assert unpacker.feed(bytes([last])) == [message]


@given(st.lists(TO_WORKER, min_size=1, max_size=5), st.integers(1, 20))
def test_partial_message_is_buffered(messages: list[ToWorker], missing: int) -> None:
    unpacker: Unpacker[ToWorker] = Unpacker(ToWorker)
    stream = b"".join(map(pack, messages))
    last = pack(messages[-1])
    cut = len(stream) - min(missing, len(last))
    assert unpacker.feed(stream[:cut]) == messages[:-1]
    assert unpacker.feed(stream[cut:]) == messages[-1:]


NESTED = b"\x83\xa4type\xa3Log\xa4text\xa1a\xa5other" + b"\x91" * 100_000 + b"\x90"
"""A log message with an unknown field that is nested so deeply that skipping it exhausts the stack."""


@pytest.mark.parametrize(
    "stream",
    [
        frame(b""),
        frame(b"\xc1"),
        frame(b"\x80"),
        frame(b"\x81\xa4type\xa5Other"),
        frame(NESTED),
        b"\xff\xff\xff\xff",
        frame(NESTED[:40]),
    ],
    ids=["empty", "reserved", "untyped", "unknown", "nested", "oversized", "truncated"],
)
def test_invalid_message_raises_unreadable(stream: bytes) -> None:
    with pytest.raises(InvalidMessage):
        Unpacker(FromWorker).feed(stream)


def test_vrrp_channel_never_blocks_on_a_supervisor_that_does_not_read() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        channel: VrrpChannel[Any] = VrrpChannel(ours, director.ToWorker)
        lines = [Log(f"{n} " + "x" * 5000) for n in range(400)]
        for line in lines:
            channel.send(line)
        assert channel.unsent
        unpacker: Unpacker[FromWorker] = Unpacker(FromWorker)
        received: list[FromWorker] = []
        theirs.settimeout(5.0)
        while len(received) < len(lines):
            received += unpacker.feed(theirs.recv(1 << 20))
            channel.flush()
        assert received == lines
        assert not channel.unsent


def test_vrrp_channel_returns_pending_messages_and_then_eof() -> None:
    ours, theirs = socket.socketpair()
    with ours:
        channel: VrrpChannel[Any] = VrrpChannel(ours, director.ToWorker)
        assert channel.receive() == []
        theirs.sendall(pack(TakeSnapshot(1)) + pack(Stop())[:-1])
        assert channel.receive() == [TakeSnapshot(1)]
        theirs.sendall(pack(Stop())[-1:])
        assert channel.receive() == [Stop()]
        theirs.close()
        assert channel.receive() is None
        channel.send(Ready())  # the other side has ended
        channel.flush()
        assert not channel.unsent


async def test_last_message_is_received_after_its_sender_exits() -> None:
    ours, theirs = socket.socketpair()
    with ours:
        channel: AsyncChannel[FromWorker] = AsyncChannel(ours, FromWorker)
        theirs.sendall(pack(Log("farewell")) + pack(Ready())[:3])
        theirs.close()

        await channel.open()
        assert [message async for message in channel.messages()] == [Log("farewell")]


async def test_messages_from_a_killed_sender_survive_a_failed_write() -> None:
    ours, theirs = socket.socketpair()
    sent_by_peer: list[FromWorker] = [Log(f"{n} " + "x" * 500) for n in range(200)]

    channel: AsyncChannel[FromWorker] = AsyncChannel(ours, FromWorker)
    await channel.open()
    theirs.sendall(b"".join(map(pack, sent_by_peer)))
    theirs.close()
    channel.send(Stop())  # which fails, so that asyncio closes the socket
    await asyncio.sleep(0)
    assert [message async for message in channel.messages()] == sent_by_peer
    assert ours.fileno() == -1


async def test_messages_flow_both_ways_including_those_sent_before_open() -> None:
    ours, theirs = socket.socketpair()
    here: AsyncChannel[FromWorker] = AsyncChannel(ours, FromWorker)
    there: AsyncChannel[ToWorker] = AsyncChannel(theirs, ToWorker)
    there.send(Ready())
    there.send(Log("early"))
    await there.open()
    await here.open()
    messages = here.messages()
    assert [await anext(messages), await anext(messages)] == [Ready(), Log("early")]
    big = Reload(1, Configuration(global_defs=GlobalDefs(router_id="x" * 3_000_000)))
    here.send(big)
    back = there.messages()
    assert await anext(back) == big
    there.close()
    assert [m async for m in messages] == []
    here.send(Stop())  # without an error: its end was reported
    here.close()


def test_message_for_another_worker_is_reported_and_skipped() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        channel: VrrpChannel[Any] = VrrpChannel(ours, director.ToWorker)
        theirs.sendall(pack(PlaneRestarted()) + pack(Synced(True)))
        assert channel.receive() == [Synced(True)]
        ((sent_by_peer),) = Unpacker[Log](FromWorker).feed(theirs.recv(1 << 16))
        assert sent_by_peer.severity is Severity.ERROR
        assert "PlaneRestarted" in sent_by_peer.text


async def test_worker_reports_an_invalid_message_and_returns_each_probe() -> None:
    near, far = socket.socketpair()
    supervisor, worker = AsyncChannel[Any](near, FromWorker), AsyncChannel[Any](far, ToWorker, worker=True)
    with closing(supervisor), closing(worker):
        await supervisor.open()
        await worker.open()
        for _ in range(2):
            returned = supervisor.probe()
            assert not returned.is_set()
            supervisor.send("invalid")
            supervisor.send(Stop())
            assert await anext(worker.messages()) == Stop()
            assert (await anext(supervisor.messages())).text.startswith("the worker received an invalid message: ")
            assert returned.is_set()
        worker.send("invalid")
        with pytest.raises(InvalidMessage):
            await anext(supervisor.messages())
